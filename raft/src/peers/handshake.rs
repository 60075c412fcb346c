//! Peer handshake: rejects brokers whose data directory was wiped or restored from an old copy.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use tidelog_proto::api::peer;
use tidelog_proto::api::peer::answer::Message as Reply;
use tidelog_proto::api::peer::request::Message;
use tidelog_proto::ids::BrokerId;
use tidelog_state::metadata::{
    Address, BootId, Broker, ClusterId, ClusterVersion, DirectoryId, MetadataCommand, MetadataError, MetadataState,
    Rack, RegisterBroker,
};
use tokio::time::timeout;
use tonic::Status;

use crate::directory::DirectoryIdentity;
use crate::peers::Peers;
use crate::tasks::blocking;

/// The advice of all refusals of a copy. Following it cannot harm the original.
const FORK_ADVICE: &str =
    "to restore all brokers from copies, or for a drill, first run tidelog cluster fork on each copy";

/// How long a broker waits for the mark of another.
const MARK_TIMEOUT: Duration = Duration::from_secs(2);

/// Marks the refusal of a directory's mark. It is final, whichever broker sends it.
const OUTDATED: &str = "tidelog-outdated-directory";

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

/// Why the handshake of a caller was refused. The caller gets the message, and shows it to the operator.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HandshakeError<'a> {
    #[error("the request has no handshake")]
    Missing,
    #[error("an id must have 16 bytes")]
    MalformedId,
    #[error("broker {me} belongs to cluster {cluster_id}, the caller to another")]
    OtherCluster { me: BrokerId, cluster_id: ClusterId },
    #[error(
        "brokers {me} and {caller} belong to different forks of their cluster; all copies of a fork need \
         tidelog cluster fork with the same --name and --own, and --join must name only them"
    )]
    OtherFork { me: BrokerId, caller: BrokerId },
    #[error("this is broker {me}, not {wanted}")]
    OtherBroker { me: BrokerId, wanted: BrokerId },
    /// The metadata do not allow the caller's data directory, or this start of it.
    #[error(transparent)]
    Start(MetadataError),
    /// The caller is a copy of a running broker. `address` is empty if that broker's release does not send it.
    #[error(
        "broker {broker} is already running{at}{address}, so this is a copy of its data directory; {FORK_ADVICE}",
        at = if address.is_empty() { "" } else { " at " }
    )]
    AlreadyRunning { broker: BrokerId, address: String },
    #[error(
        "broker {caller} comes from a new address, {address}, with a data directory that is an older copy or lacks its \
         file marks; to replace the broker, run tidelog cluster replace {caller}, then start it with an empty \
         directory; {FORK_ADVICE}"
    )]
    MovedWithoutMarks { caller: BrokerId, address: &'a str },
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
    ) -> Result<BrokerId, HandshakeError<'static>> {
        let introduction = introduction.ok_or(HandshakeError::Missing)?;
        let id = |bytes: &Bytes| <[u8; 16]>::try_from(bytes.as_ref()).map_err(|_| HandshakeError::MalformedId);

        let me = self.identity.broker_id;
        let caller = BrokerId::new(introduction.broker_id);
        if id(&introduction.cluster_id)? != self.identity.cluster_id.get() {
            return Err(HandshakeError::OtherCluster { me, cluster_id: self.identity.cluster_id });
        }
        if introduction.fork_id != self.identity.fork.id().unwrap_or(0) {
            return Err(HandshakeError::OtherFork { me, caller });
        }
        if introduction.to_broker_id != me.get() {
            return Err(HandshakeError::OtherBroker { me, wanted: BrokerId::new(introduction.to_broker_id) });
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
            start => start.map(|()| caller).map_err(HandshakeError::Start),
        }
    }
}

/// A process of another broker. Its streams to this broker hold it.
#[derive(Debug)]
pub(crate) struct Process {
    directory_id: Bytes,
    boot_id: Bytes,
    address: String,
}

/// The process of each broker that has last opened a stream to this one.
#[derive(Debug, Default)]
pub(crate) struct Processes(Mutex<BTreeMap<BrokerId, Weak<Process>>>);

impl Processes {
    fn of(&self, broker: BrokerId) -> Option<Arc<Process>> {
        self.0.lock().get(&broker)?.upgrade()
    }
}

// Keeps a copy of a broker from displacing its original.
//
// While this broker hears a process, it refuses a second one with the same data directory. A broker that comes from a
// new address must also show the marks that this broker knows, so that deleting them does not get a copy in.
impl Peers {
    /// Notes the caller of an accepted stream. It counts as connected until the result is dropped.
    pub(crate) fn note_process(&self, caller: BrokerId, introduction: &peer::Introduction) -> Arc<Process> {
        let peer::Introduction { directory_id, boot_id, address, .. } = introduction.clone();
        let former = self.0.processes.of(caller);
        if let Some(former) = former {
            if former.boot_id == boot_id {
                return former;
            }
            // A copy may have reached this broker first, and announced its address.
            self.note_moved(caller, address.clone());
        }
        let process = Arc::new(Process { directory_id, boot_id, address });
        self.0.processes.0.lock().insert(caller, Arc::downgrade(&process));
        process
    }

    /// Refuses a copy of this broker, however old. Another copy may send it here to register, if this broker leads the
    /// metadata.
    pub(crate) fn check_not_own_copy(&self, introduction: &peer::Introduction) -> Result<(), HandshakeError<'static>> {
        let me = self.me();
        let is_copy = introduction.directory_id == me.identity.directory_id.get()[..]
            && introduction.fork_id == me.identity.fork.id().unwrap_or(0)
            && introduction.boot_id != me.boot_id.get()[..];
        if !is_copy {
            return Ok(());
        }
        let address = self.0.address.as_ref().map_or_default(ToString::to_string);
        Err(HandshakeError::AlreadyRunning { broker: me.identity.broker_id, address })
    }

    /// Returns why the caller must be a copy, if its original is running. That ends with the original, so the caller
    /// tries again.
    pub(crate) fn check_not_running(
        &self,
        caller: BrokerId,
        introduction: &peer::Introduction,
        metadata: Option<&MetadataState>,
    ) -> Result<(), HandshakeError<'static>> {
        let is_registered = registration(caller, introduction, metadata)
            .is_some_and(|known| introduction.boot_id == known.boot_id.get()[..]);
        let is_other_process =
            |it: &Arc<Process>| it.directory_id == introduction.directory_id && it.boot_id != introduction.boot_id;
        let Some(running) = self.0.processes.of(caller).filter(is_other_process) else { return Ok(()) };
        if is_registered || !self.is_up(caller) {
            return Ok(());
        }
        Err(HandshakeError::AlreadyRunning { broker: caller, address: running.address.clone() })
    }

    /// Returns why the caller may be a copy, if it comes from a new address without the marks of its original.
    pub(crate) fn check_move<'a>(
        &self,
        caller: BrokerId,
        introduction: &'a peer::Introduction,
        metadata: Option<&MetadataState>,
    ) -> Result<(), HandshakeError<'a>> {
        let Some(known) = registration(caller, introduction, metadata) else { return Ok(()) };
        // Earlier releases send neither their address nor this mark.
        let Some(mark) = introduction.current_mark else { return Ok(()) };
        let has_moved = !introduction.address.is_empty() && introduction.address != known.address.to_string();
        if !has_moved || self.0.marks.is_continued_by(caller, mark) {
            return Ok(());
        }
        Err(HandshakeError::MovedWithoutMarks { caller, address: &introduction.address })
    }
}

// Exchanges and checks the marks of data directories.
impl Peers {
    /// Stores the marks of the other brokers' directories, and advances that of this one. Call it regularly, once the
    /// broker has registered. With `is_last`, the others advance first, so that this broker will recognize every copy
    /// that was made before its shutdown.
    ///
    /// # Errors
    /// The marks could not be written.
    pub fn exchange_marks(&self, is_last: bool) -> BoxFuture<'_, io::Result<()>> {
        async move {
            self.0.marks.admit();
            let others = self.others();
            if others.is_empty() {
                return Ok(());
            }
            let connected = others.into_iter().filter(|broker| self.link(*broker).urgent.is_open());
            join_all(connected.map(|broker| self.fetch_mark(broker, is_last))).await;
            self.advance_mark().await
        }
        .boxed()
    }

    /// Returns the brokers that take part in the cluster with an older copy of their data directory.
    #[must_use]
    pub fn restored_brokers(&self) -> BTreeSet<BrokerId> {
        self.0.marks.restored()
    }

    /// Asks the live brokers for their marks, and checks whether any has run on an older copy of its data directory.
    pub async fn meets_restored_broker(&self) -> bool {
        let others = self.others();
        let live = others.iter().filter(|broker| !self.is_down(**broker));
        join_all(live.map(|broker| self.fetch_mark(*broker, false))).await;
        self.0.marks.has_met_restored(&others)
    }

    /// Checks whether this broker has ever found another on an older copy, also in an earlier run.
    #[must_use]
    pub fn has_ever_met_restored_broker(&self) -> bool {
        self.0.marks.has_ever_met_restored()
    }

    async fn fetch_mark(&self, broker: BrokerId, advance: bool) {
        let message = Some(Message::Mark(peer::MarkRequest { advance }));
        let link = self.link(broker);
        let reply = link.urgent.ask(peer::Request { message, ..peer::Request::default() }, MARK_TIMEOUT);
        if let Ok(Some(Reply::Mark(mark))) = timeout(MARK_TIMEOUT, reply).await {
            self.0.marks.note(broker, mark);
        }
    }

    async fn advance_mark(&self) -> io::Result<()> {
        let peers = self.clone();
        blocking(move || peers.0.marks.advance()).await?
    }

    pub(crate) async fn answer_mark(&self, request: peer::MarkRequest) -> Option<Reply> {
        // A new series is stored before another broker learns it. Otherwise, a crash would make this one look like a copy.
        if request.advance || self.0.marks.own().count == 0 {
            self.advance_mark().await.ok()?;
        }
        self.0.marks.to_store().map(Reply::Mark)
    }

    /// Rejects a broker that starts on an older copy of its data directory.
    pub(crate) fn check_mark(&self, caller: BrokerId, mark: Option<peer::DirectoryMark>) -> Result<(), Status> {
        if !mark.is_some_and(|mark| self.0.marks.is_outdated(caller, mark)) {
            return Ok(());
        }
        let mut status = Status::failed_precondition(format!(
            "the data directory of broker {caller} is an older copy, which may lack votes and acknowledged records; \
             run tidelog cluster replace {caller}, then start it with an empty directory; {FORK_ADVICE}"
        ));
        status.metadata_mut().insert(OUTDATED, 1_u32.into());
        Err(status)
    }

    /// Records another broker's refusal of this one, if it is about the mark.
    pub(crate) fn note_refusal(&self, status: &Status) {
        if status.metadata().contains_key(OUTDATED) {
            self.0.marks.note_rejection(status.message());
        }
    }

    /// Returns why this broker must not register.
    #[must_use]
    pub fn rejection(&self) -> Option<String> {
        self.0.marks.rejection()
    }
}

/// Returns the registration of the caller's data directory. A broker that was replaced has none yet.
fn registration<'a>(
    caller: BrokerId,
    introduction: &peer::Introduction,
    metadata: Option<&'a MetadataState>,
) -> Option<&'a Broker> {
    metadata?.broker(caller).filter(|known| introduction.directory_id == known.directory_id.get()[..])
}

#[cfg(test)]
mod tests {
    use tidelog_proto::ids::RaftIndex;

    use super::*;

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

    #[test]
    fn refusal_of_a_copy_names_the_address_of_the_original_only_if_it_is_known() {
        let broker = BrokerId::new(2);
        let refusal =
            |address: &str| HandshakeError::AlreadyRunning { broker, address: address.to_owned() }.to_string();
        assert!(refusal("b2:9092").starts_with("broker 2 is already running at b2:9092, so this is a copy"));
        assert!(refusal("").starts_with("broker 2 is already running, so this is a copy"));
    }
}
