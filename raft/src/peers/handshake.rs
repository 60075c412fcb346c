//! Peer handshake: rejects brokers whose data directory was wiped or restored from an old copy.

mod marks;
mod processes;

use bytes::Bytes;
use tidelog_proto::api::peer;
use tidelog_proto::ids::BrokerId;
use tidelog_state::metadata::{
    Address, BootId, Broker, ClusterVersion, DirectoryId, MetadataCommand, MetadataError, MetadataState, Rack,
    RegisterBroker,
};

pub(super) use self::processes::{Process, Processes};
use crate::directory::DirectoryIdentity;

/// Identifies a running broker process and its data directory. The peer handshake sends these values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BrokerStart {
    /// The cluster, the broker and the data directory.
    pub identity: DirectoryIdentity,
    /// How often a broker has started on this data directory, including this start.
    pub boot_counter: u64,
    /// Identifies this run of the process.
    pub boot_id: BootId,
}

impl BrokerStart {
    /// Returns the command that registers the broker in the cluster metadata.
    #[must_use]
    pub fn registration(&self, address: Address, rack: Option<Rack>) -> MetadataCommand {
        MetadataCommand::RegisterBroker(RegisterBroker {
            broker_id: self.identity.broker_id,
            address,
            rack,
            directory_id: self.identity.directory_id,
            boot_counter: self.boot_counter,
            boot_id: self.boot_id,
            cluster_version_max: ClusterVersion::NEWEST,
        })
    }

    pub(super) fn introduction(&self, to: BrokerId, metadata: Option<&MetadataState>) -> peer::Introduction {
        let DirectoryIdentity { broker_id, directory_id, .. } = self.identity;
        let is_mine = |known: &Broker| known.directory_id == directory_id && !known.is_replaced;
        let registered = metadata.filter(|metadata| metadata.broker(broker_id).is_some_and(is_mine));
        peer::Introduction {
            cluster_id: Bytes::copy_from_slice(&self.identity.cluster_id.get()),
            broker_id: self.identity.broker_id.get(),
            directory_id: Bytes::copy_from_slice(&self.identity.directory_id.get()),
            boot_counter: self.boot_counter,
            boot_id: Bytes::copy_from_slice(&self.boot_id.get()),
            to_broker_id: to.get(),
            registered_version: registered.map_or(0, |metadata| metadata.metadata_version().get()),
            fork_id: self.identity.fork.id().unwrap_or(0),
            ..peer::Introduction::default()
        }
    }

    /// Checks whether a request was meant for another broker of this cluster. That happens when this broker listens at
    /// the other broker's former address.
    pub(super) fn is_for_another(&self, introduction: &peer::Introduction) -> bool {
        let is_same_cluster = introduction.cluster_id.as_ref() == self.identity.cluster_id.get();
        is_same_cluster && introduction.to_broker_id != self.identity.broker_id.get()
    }

    /// Checks a caller's handshake against the local metadata. Returns the caller's broker ID, or the reason for
    /// rejecting it.
    pub(super) fn judge(
        &self,
        introduction: Option<&peer::Introduction>,
        metadata: Option<&MetadataState>,
    ) -> Result<BrokerId, String> {
        let introduction = introduction.ok_or("the request has no handshake")?;
        let id =
            |bytes: &Bytes| <[u8; 16]>::try_from(bytes.as_ref()).map_err(|_| "an id must have 16 bytes".to_owned());
        let (me, caller) = (self.identity.broker_id, BrokerId::new(introduction.broker_id));
        if id(&introduction.cluster_id)? != self.identity.cluster_id.get() {
            return Err(format!("broker {me} belongs to cluster {}, the caller to another", self.identity.cluster_id));
        }
        if introduction.fork_id != self.identity.fork.id().unwrap_or(0) {
            return Err(format!(
                "brokers {me} and {caller} belong to different forks of their cluster; all copies of a fork need \
                 tidelog cluster fork with the same --name and --own, and --join must name only them"
            ));
        }
        if introduction.to_broker_id != me.get() {
            return Err(format!("this is broker {me}, not {}", introduction.to_broker_id));
        }
        let directory_id = DirectoryId::new(id(&introduction.directory_id)?);
        let Some(metadata) = metadata else { return Ok(caller) };
        let Some(known) = metadata.broker(caller) else { return Ok(caller) };
        let boot_id = BootId::new(id(&introduction.boot_id)?);
        let version = metadata.cluster_version().unwrap_or(ClusterVersion::FIRST);
        match known.check_start(version, caller, directory_id, (introduction.boot_counter, boot_id)) {
            // The caller has registered a new data directory, but this broker's metadata does not show that yet. Accept
            // the caller, because it may be the only broker that can deliver the newer metadata.
            Err(MetadataError::OtherDirectory { .. })
                if introduction.registered_version > metadata.metadata_version().get()
                    && !known.is_replaced
                    && !metadata.is_given_up(directory_id) =>
            {
                Ok(caller)
            }
            start => start.map(|()| caller).map_err(|error| error.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use tidelog_proto::ids::RaftIndex;

    use super::*;
    use tidelog_state::metadata::ClusterId;

    fn start(broker_id: u32, directory: u8, boot_counter: u64) -> BrokerStart {
        let (cluster_id, directory_id) = (ClusterId::new([1; 16]), DirectoryId::new([directory; 16]));
        let identity = DirectoryIdentity {
            cluster_id,
            broker_id: BrokerId::new(broker_id),
            directory_id,
            is_founder: false,
            fork: crate::Fork::default(),
        };
        BrokerStart { identity, boot_counter, boot_id: BootId::new([9; 16]) }
    }

    /// Applies `commands` to `state` at consecutive Raft indexes.
    fn know(state: &mut MetadataState, commands: &[MetadataCommand]) {
        for command in commands {
            let next = RaftIndex::new(state.metadata_version().get() + 1);
            state.apply(next, command).expect("it is valid");
        }
    }

    /// Regression: a broker reused the address of a removed broker, and so received requests meant for that broker. It
    /// mistook the resulting error for a rejection by the cluster, and shut down.
    #[test]
    fn request_for_another_broker_is_not_a_rejection() {
        let (first, second) = (start(1, 1, 1), start(2, 2, 1));
        assert!(second.is_for_another(&second.introduction(first.identity.broker_id, None)));
        assert!(!first.is_for_another(&second.introduction(first.identity.broker_id, None)));
        let mut foreign = second.introduction(first.identity.broker_id, None);
        foreign.cluster_id = Bytes::from_static(&[7; 16]);
        assert!(!second.is_for_another(&foreign), "a broker of another cluster");
    }

    #[test]
    fn rejects_an_old_data_directory_but_accepts_a_replacement_not_known_here() {
        let register = |start: &BrokerStart| start.registration(Address::new("127.0.0.1:1").expect("an address"), None);
        let (first, second, renewed) = (start(1, 1, 1), start(2, 2, 5), start(2, 3, 1));
        let (cluster_id, cluster_version) = (first.identity.cluster_id, ClusterVersion::FIRST);
        let mut old = MetadataState::new();
        know(
            &mut old,
            &[MetadataCommand::FormatCluster { cluster_id, cluster_version }, register(&first), register(&second)],
        );
        let mut new = old.clone();
        let me = first.identity.broker_id;
        know(&mut new, &[MetadataCommand::ReplaceBroker { broker_id: second.identity.broker_id }, register(&renewed)]);

        let judge = |caller: &BrokerStart, its: Option<&MetadataState>, mine: &MetadataState| {
            first.judge(Some(&caller.introduction(me, its)), Some(mine)).is_ok()
        };
        assert!(judge(&second, Some(&old), &old) && judge(&renewed, Some(&new), &new));
        assert!(!judge(&start(2, 2, 4), Some(&old), &old), "an older copy of the directory");
        assert!(judge(&renewed, Some(&new), &old), "the caller has newer metadata");
        assert!(!judge(&renewed, None, &old) && !judge(&renewed, Some(&old), &old), "not registered anywhere");
        assert!(!judge(&second, Some(&old), &new), "a replaced directory");
    }
}
