//! The addresses of brokers. They are stored in a file, because a starting broker must find its peers before it has the
//! metadata.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use prost::Message;
use tidelog_log::environment::Environment;
use tidelog_log::small_file::{self, SmallFileError, SmallFileKind};
use tidelog_proto::ids::BrokerId;
use tidelog_state::metadata::{Address, MetadataState, is_same_fork};
use tokio::sync::watch;

const FILE: &str = "brokers";

/// The known addresses of all brokers.
#[derive(Debug)]
pub(crate) struct AddressBook {
    environment: Arc<dyn Environment>,
    path: PathBuf,
    /// The current address of each broker. It is the registered address, unless discovery has found the broker
    /// elsewhere.
    known: watch::Sender<BTreeMap<BrokerId, Address>>,
    /// Each broker's registered address, as of the last metadata update. A discovered address stays in use until the
    /// registered address changes.
    registered: Mutex<BTreeMap<BrokerId, Address>>,
}

/// The protobuf encoding of the address book file. Field numbers are never reused.
#[derive(Clone, PartialEq, Message)]
struct StoredBook {
    #[prost(message, repeated, tag = "1")]
    brokers: Vec<StoredAddress>,
}

#[derive(Clone, PartialEq, Message)]
struct StoredAddress {
    #[prost(uint32, tag = "1")]
    broker_id: u32,
    #[prost(string, tag = "2")]
    address: String,
}

impl AddressBook {
    /// Reads the stored addresses and merges `seeds` into them. A seed address overrides the stored address of its
    /// broker.
    ///
    /// # Errors
    /// The file could not be read or written.
    pub(crate) fn open(
        environment: Arc<dyn Environment>,
        dir: &Path,
        seeds: BTreeMap<BrokerId, Address>,
    ) -> Result<Self, SmallFileError> {
        let path = dir.join(FILE);
        let stored = match small_file::read(environment.as_ref(), &path, SmallFileKind::AddressBook) {
            Ok(stored) => stored.unwrap_or_default(),
            Err(error @ SmallFileError::Io { .. }) => return Err(error),
            // An unreadable file is not fatal, because the metadata holds the addresses too.
            Err(error) => {
                tracing::error!(%error, "address book damaged, fetching addresses from peers");
                Vec::new()
            }
        };
        let stored = StoredBook::decode(stored.as_slice()).unwrap_or_default().brokers.into_iter();
        let known =
            stored.filter_map(|broker| Some((BrokerId::new(broker.broker_id), Address::new(broker.address).ok()?)));
        let has_seeds = !seeds.is_empty();
        let registered: BTreeMap<BrokerId, Address> = known.collect();
        // Seed addresses override the stored ones, because brokers answered at the seed addresses a moment ago.
        let mut known = registered.clone();
        known.extend(seeds);
        if has_seeds {
            // Persist the seeds now. Even if the cluster rejects this broker, the broker must find its peers at the
            // next start.
            write(environment.as_ref(), &path, &known)
                .map_err(|error| SmallFileError::Io { path: path.clone(), error })?;
        }
        Ok(Self { environment, path, known: watch::Sender::new(known), registered: Mutex::new(registered) })
    }

    /// Deletes the address book of a directory, if it exists.
    pub(crate) fn remove(environment: &dyn Environment, dir: &Path) -> io::Result<()> {
        match environment.remove_file(&dir.join(FILE)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    /// Returns a broker's address. Waits until one is known.
    pub(crate) async fn get(&self, broker: BrokerId) -> Address {
        let mut known = self.known.subscribe();
        loop {
            if let Some(address) = known.borrow_and_update().get(&broker) {
                return address.clone();
            }
            // The wait cannot fail, because `self` owns the sender of the channel.
            drop(known.changed().await);
        }
    }

    /// Returns the environment through which the address file is accessed.
    pub(crate) fn environment(&self) -> &Arc<dyn Environment> {
        &self.environment
    }

    /// Returns all known addresses.
    pub(crate) fn all(&self) -> BTreeMap<BrokerId, Address> {
        self.known.borrow().clone()
    }

    /// Adds the address of a broker that has none yet. The metadata may replace it later.
    pub(crate) fn add(&self, broker: BrokerId, address: Address) {
        self.known.send_if_modified(|known| {
            let is_new = !known.contains_key(&broker);
            if is_new {
                known.insert(broker, address);
            }
            is_new
        });
    }

    /// Records that a broker has moved, overriding its address in the metadata. Returns whether the address changed.
    pub(crate) fn move_to(&self, broker: BrokerId, address: &Address) -> bool {
        self.known.send_if_modified(|known| known.insert(broker, address.clone()).as_ref() != Some(address))
    }

    /// Copies the registered addresses from the metadata, and persists them. Blocks on the disk if something changed.
    /// Only those count that were made in the fork of `own_boot`, this broker's boot counter.
    ///
    /// # Errors
    /// The file could not be written. The new addresses are used nevertheless.
    pub(crate) fn learn(&self, metadata: &MetadataState, own_boot: u64) -> io::Result<()> {
        let of_this_fork = metadata.brokers().filter(|(_, broker)| is_same_fork(broker.boot_counter, own_boot));
        let now: BTreeMap<_, _> = of_this_fork.map(|(id, broker)| (id, broker.address.clone())).collect();
        let before = std::mem::replace(&mut *self.registered.lock(), now.clone());
        // Discovery may have found a new address first, without storing it.
        let is_registered_as_before = before == now;
        let mut brokers = BTreeMap::new();
        let is_news = self.known.send_if_modified(|known| {
            let current = |(broker, registered): (BrokerId, Address)| {
                let found = known.get(&broker).filter(|_| before.get(&broker) == Some(&registered));
                (broker, found.cloned().unwrap_or(registered))
            };
            brokers = now.into_iter().map(current).collect();
            // Keep a removed broker's address until this broker restarts. The removed broker may still be a member of
            // the metadata group. Until a broker has registered in a fork, only discovery knows its address.
            let is_unregistered =
                |broker| metadata.broker(broker).is_some_and(|it| !is_same_fork(it.boot_counter, own_boot));
            let kept = known.iter().filter(|(broker, _)| metadata.was_removed(**broker) || is_unregistered(**broker));
            brokers.extend(kept.map(|(broker, address)| (*broker, address.clone())));
            std::mem::replace(known, brokers.clone()) != brokers
        });
        if !is_news && is_registered_as_before {
            return Ok(());
        }
        write(self.environment.as_ref(), &self.path, &brokers)
    }
}

fn write(environment: &dyn Environment, path: &Path, brokers: &BTreeMap<BrokerId, Address>) -> io::Result<()> {
    let stored =
        |(id, address): (&BrokerId, &Address)| StoredAddress { broker_id: id.get(), address: address.to_string() };
    let book = StoredBook { brokers: brokers.iter().map(stored).collect() };
    small_file::write(environment, path, SmallFileKind::AddressBook, &book.encode_to_vec())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use tidelog_log::environment::RealEnvironment;
    use tidelog_proto::ids::RaftIndex;

    use super::*;
    use tidelog_state::metadata::{BootId, ClusterId, ClusterVersion, DirectoryId, MetadataCommand, RegisterBroker};

    fn address(port: u16) -> Address {
        Address::new(format!("127.0.0.1:{port}")).unwrap()
    }

    fn apply(state: &mut MetadataState, command: &MetadataCommand) {
        state.apply(RaftIndex::new(state.metadata_version().get() + 1), command).unwrap();
    }

    fn register(state: &mut MetadataState, broker_id: BrokerId, port: u16, boot_counter: u64) {
        let command = MetadataCommand::RegisterBroker(RegisterBroker {
            broker_id,
            address: address(port),
            rack: None,
            directory_id: DirectoryId::new([2; 16]),
            boot_counter,
            boot_id: BootId::new([3; 16]),
            cluster_version_max: ClusterVersion::NEWEST,
        });
        apply(state, &command);
    }

    #[test]
    fn found_address_is_kept_until_the_broker_registers_again() {
        let dir = tempfile::tempdir().unwrap();
        let open = || AddressBook::open(Arc::new(RealEnvironment::new()), dir.path(), BTreeMap::new()).unwrap();
        let (book, broker) = (open(), BrokerId::new(2));
        let mut metadata = MetadataState::new();
        let (cluster_id, cluster_version) = (ClusterId::new([1; 16]), ClusterVersion::NEWEST);
        apply(&mut metadata, &MetadataCommand::FormatCluster { cluster_id, cluster_version });
        register(&mut metadata, broker, 1000, 1);
        book.learn(&metadata, 0).unwrap();

        drop(book);
        let book = open();
        assert!(book.move_to(broker, &address(2000)) && !book.move_to(broker, &address(2000)));
        book.learn(&metadata, 0).unwrap();
        assert_eq!(book.all()[&broker], address(2000), "the registration has not changed");
        register(&mut metadata, broker, 3000, 2);
        book.learn(&metadata, 0).unwrap();
        assert_eq!(book.all()[&broker], address(3000));
    }
}
