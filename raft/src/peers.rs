//! Connections to the other brokers of the cluster: requests to them, and the service that answers theirs.
//!
//! Brokers connect to each other on the client port, so a broker needs only one address to join.
//!
//! | Module | Contents |
//! |---|---|
//! | `connector` | opens connections |
//! | `resolver` | resolves the names of brokers |
//! | `link_failures` | reports links that keep failing |
//! | `rpc_stream` | streams of requests and heartbeats to a broker, and its responses |
//! | `network` | openraft's network, over streams that all groups share |
//! | `service` | answers requests of other brokers |
//! | `groups` | the replicas open on this broker |
//! | `segment_transfer` | copies segments to replicas that are damaged or lack compacted entries |
//! | `throttle` | limits the bandwidth for replicas that join a group |
//! | `heartbeat` | which brokers are up, and which groups they lead |
//! | `led_groups` | the groups that this broker leads, as its heartbeats report them |
//! | `handshake` | rejects brokers of other clusters and brokers that lost their data directory |
//! | `address_book` | the addresses of brokers, also before the metadata are known |
//! | `discovery` | finds brokers that moved, and announces the address of this one |
//! | `link_faults` | drops messages for fault injection |
//! | `wire` | encodes and decodes Raft messages |

mod address_book;
mod connector;
mod discovery;
mod groups;
mod handshake;
mod heartbeat;
mod led_groups;
mod link_failures;
mod link_faults;
mod network;
mod replication;
mod resolver;
mod rpc_stream;
#[cfg(test)]
mod scale_tests;
pub(crate) mod segment_transfer;
mod service;
mod throttle;
pub(crate) mod wire;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use parking_lot::Mutex;
use tidelog_log::LogIdentity;
use tidelog_proto::api::peer;
use tidelog_proto::api::peer::LogEnd;
use tidelog_proto::api::peer::answer::Message as Reply;
use tidelog_proto::api::peer::peer_client::PeerClient;
use tidelog_proto::api::peer::request::Message;
use tidelog_proto::frame::FrameStamp;
use tidelog_proto::ids::{BrokerId, LeaderEpoch, RaftIndex};
use tidelog_state::ReplicaId;
use tidelog_state::metadata::METADATA_LOG;
use tidelog_state::metadata::{Address, ClusterId, ClusterVersion, MetadataState};
use tokio::sync::{Semaphore, watch};
use tokio::task::AbortHandle;
use tokio::time::{Instant, timeout};
use tonic::Status;
use tonic::transport::Channel;

pub(crate) use self::address_book::AddressBook;
use self::connector::is_refused;
pub use self::connector::{
    Connector, Found, KnownBroker, OPERATOR_WINDOW_BYTES, PEER_MESSAGE_BYTES_MAX, PEER_WINDOW_BYTES,
};
pub use self::discovery::Stranger;
pub(crate) use self::groups::{Groups, Open};
use self::handshake::{HandshakeError, Processes};
use self::link_failures::LinkFailures;
pub(crate) use self::network::GroupNetwork;
pub use self::resolver::connect_tcp;
pub use self::service::{PeerService, Untrusted};
use crate::clock::{ClusterClock, Comparison};
use crate::consensus::replica_log::ReplicaLog;
use crate::consensus::type_config::LogId;
use crate::directory::marks::Marks;
use crate::metrics::ReplicationMetrics;
pub use crate::peers::handshake::BrokerStart;
pub(crate) use crate::peers::heartbeat::{Heartbeats, PeerHeartbeats};
pub(crate) use crate::peers::led_groups::{LeaderClaim, LedGroups};
pub(crate) use crate::peers::link_faults::Cuts;
use crate::peers::rpc_stream::Link;
pub(crate) use crate::peers::throttle::Pace;
use crate::replicated_log::Leadership;
use crate::tasks::{Supervisor, blocking};

/// At most this many groups of a broker renew their leases in the background. The others renew theirs before a write.
const KEPT_LEASES_MAX: usize = 100;

/// How long a broker waits for the answer of a replica.
const COMPARE_TIMEOUT: Duration = Duration::from_secs(2);

/// The interface through which peer requests reach this broker's replica of the metadata group.
#[tonic::async_trait]
pub(crate) trait MetadataReplica: Send + Sync {
    /// Watches the metadata as applied on this broker.
    fn state(&self) -> watch::Receiver<MetadataState>;

    /// Checks whether this replica leads, and has applied all earlier changes.
    fn is_serving(&self) -> bool;

    /// Checks whether this replica believes that it leads, but no majority confirms it.
    async fn may_be_deposed(&self) -> bool;

    /// Proposes a command on behalf of another broker, if this one is the leader.
    async fn propose_for_peer(
        &self,
        command: Bytes,
        addresses: &AddressBook,
    ) -> Result<peer::propose_response::Result, Status>;
}

/// Marks a refusal that may end: the broker does not lead the metadata group and may have missed a replacement, or it
/// still hears an earlier process of the caller.
pub(crate) const MAY_BE_STALE: &str = "tidelog-may-be-stale";

/// How long a call of another cluster is remembered. Its brokers call again twice a second.
const FOREIGN_CALL_KEPT: Duration = Duration::from_secs(5);

/// The connections of this broker to the others. Clones share them.
#[derive(Clone)]
pub struct Peers(Arc<Shared>);

struct Shared {
    me: BrokerStart,
    /// The address that this broker advertises, if it serves.
    address: Option<Address>,
    addresses: AddressBook,
    connector: Connector,
    processes: Processes,
    link_failures: LinkFailures,
    /// The link to each other broker. A link is opened on first use and then kept.
    links: Mutex<BTreeMap<BrokerId, Arc<Link>>>,
    groups: Groups,
    cuts: Cuts,
    pace: Pace,
    /// A place for each lease that this broker may renew in the background.
    kept_leases: Arc<Semaphore>,
    marks: Marks,
    space: DiskSpace,
    /// This broker's replica of the metadata group, while it is open.
    metadata: Mutex<Option<Arc<dyn MetadataReplica>>>,
    /// Becomes `true` at shutdown, which ends the streams that other brokers opened to this one.
    ending: watch::Sender<bool>,
    /// A round-robin counter for requests that any other broker can answer.
    turn: AtomicUsize,
    liveness: Heartbeats,
    /// The groups that this broker leads.
    led: watch::Sender<LedGroups>,
    /// The failure detector task. It starts when this broker opens its first replica.
    failure_detector: OnceLock<AbortHandle>,
    metrics: ReplicationMetrics,
    supervisor: Supervisor,
    /// The last other cluster that has taken this broker for one of its own, and when.
    foreign_caller: Mutex<Option<(ClusterId, Instant)>>,
}

/// The latest measurements. No other memory depends on them, so their ordering is relaxed.
#[derive(Debug)]
struct DiskSpace {
    /// How many bytes of records the followers on this broker may take until the next measurement.
    budget_bytes: AtomicU64,
    /// Whether any broker lacks its reserve. While none does, a batch costs no further check.
    is_any_full: AtomicBool,
}

impl DiskSpace {
    fn new() -> Self {
        Self { budget_bytes: AtomicU64::new(u64::MAX), is_any_full: AtomicBool::new(false) }
    }
}

impl Peers {
    pub(crate) fn new(
        me: BrokerStart,
        address: Option<Address>,
        addresses: AddressBook,
        connector: Connector,
        pace: Pace,
        marks: Marks,
    ) -> Self {
        Self(Arc::new(Shared {
            me,
            liveness: Heartbeats::new(Arc::clone(addresses.environment())),
            address,
            addresses,
            connector,
            processes: Processes::default(),
            link_failures: LinkFailures::default(),
            links: Mutex::default(),
            groups: Groups::new(),
            cuts: Cuts::new(),
            pace,
            kept_leases: Arc::new(Semaphore::new(KEPT_LEASES_MAX)),
            marks,
            space: DiskSpace::new(),
            metadata: Mutex::default(),
            ending: watch::Sender::new(false),
            turn: AtomicUsize::new(0),
            led: watch::Sender::new(LedGroups::new(me.boot_counter)),
            failure_detector: OnceLock::new(),
            metrics: ReplicationMetrics::new(),
            supervisor: Supervisor::default(),
            foreign_caller: Mutex::default(),
        }))
    }

    pub(crate) fn me(&self) -> &BrokerStart {
        &self.0.me
    }

    pub(crate) fn addresses(&self) -> &AddressBook {
        &self.0.addresses
    }

    pub(crate) fn groups(&self) -> &Groups {
        &self.0.groups
    }

    pub(crate) fn cuts(&self) -> &Cuts {
        &self.0.cuts
    }

    pub(crate) fn pace(&self) -> &Pace {
        &self.0.pace
    }

    pub(crate) fn kept_leases(&self) -> Arc<Semaphore> {
        Arc::clone(&self.0.kept_leases)
    }

    /// Returns this broker's replica of the metadata group; `None` before it is opened and after it is closed.
    pub(crate) fn metadata(&self) -> Option<Arc<dyn MetadataReplica>> {
        self.0.metadata.lock().clone()
    }

    pub(crate) fn set_metadata(&self, metadata: Option<Arc<dyn MetadataReplica>>) {
        *self.0.metadata.lock() = metadata;
    }

    /// Returns the next value of a counter, for choosing a broker round-robin.
    pub(crate) fn turn(&self) -> usize {
        self.0.turn.fetch_add(1, Ordering::Relaxed)
    }

    /// Ends the streams that other brokers opened to this one. Call it before shutdown.
    pub fn end_streams(&self) {
        self.0.ending.send_replace(true);
    }

    /// Resolves when the incoming streams from other brokers must end.
    pub(crate) fn ended(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut ending = self.0.ending.subscribe();
        async move {
            // An error means that `Peers` was dropped, in which case the streams must end too.
            drop(ending.wait_for(|is_ending| *is_ending).await);
        }
    }

    /// For fault injection: drops all future messages to the brokers in `to`. Replaces the previous set of blocked
    /// brokers.
    pub fn set_cuts(&self, to: BTreeSet<BrokerId>) {
        self.cuts().set(to);
    }

    /// Returns the link to a broker. Its streams are opened in the background.
    pub(crate) fn link(&self, to: BrokerId) -> Arc<Link> {
        let mut links = self.0.links.lock();
        Arc::clone(links.entry(to).or_insert_with(|| Arc::new(Link::new(self, to))))
    }

    /// Lists the other brokers.
    pub(crate) fn others(&self) -> Vec<BrokerId> {
        let me = self.0.me.identity.broker_id;
        self.0.addresses.all().into_keys().filter(|broker| *broker != me).collect()
    }

    /// Opens streams to every other broker.
    pub(crate) fn link_all(&self) {
        self.others().into_iter().for_each(|broker| drop(self.link(broker)));
    }

    /// Returns the task that monitors the leaders of all groups. Empty until the first replica is open.
    pub(crate) fn failure_detector(&self) -> &OnceLock<AbortHandle> {
        &self.0.failure_detector
    }

    pub(crate) fn liveness(&self) -> &Heartbeats {
        &self.0.liveness
    }

    pub(crate) fn led(&self) -> &watch::Sender<LedGroups> {
        &self.0.led
    }

    /// Returns the supervisor of this broker's background tasks.
    #[must_use]
    pub fn supervisor(&self) -> &Supervisor {
        &self.0.supervisor
    }

    /// Returns the metrics of all groups.
    #[must_use]
    pub fn metrics(&self) -> &ReplicationMetrics {
        &self.0.metrics
    }

    /// Returns the leader of a group according to broker heartbeats; `None` if no other live broker claims to lead it.
    #[must_use]
    pub fn leader(&self, group: LogIdentity) -> Option<Leadership> {
        let claim = self.0.liveness.heard().leader(group)?;
        let epoch = LeaderEpoch::new(u32::try_from(claim.term.get()).unwrap_or(u32::MAX));
        Some(Leadership { leader: Some(claim.leader.broker()), epoch, is_serving: false })
    }

    /// Sets what the heartbeats tell the other brokers about this one's progress: the version of its metadata, and the
    /// replicas that are out of sync. Only the groups that this broker leads are reported.
    pub fn report_progress(&self, metadata_version: RaftIndex, out_of_sync: BTreeMap<LogIdentity, Vec<BrokerId>>) {
        self.0.liveness.metadata_version.store(metadata_version.get(), Ordering::Relaxed);
        self.led().send_if_modified(|led| led.set_out_of_sync(out_of_sync));
    }

    /// Returns the brokers whose replicas of a group `leader` has last reported as out of sync. `leader` may be this
    /// broker.
    #[must_use]
    pub fn out_of_sync(&self, leader: BrokerId, group: LogIdentity) -> Vec<BrokerId> {
        if leader == self.me().identity.broker_id {
            return self.led().borrow().out_of_sync(group).to_vec();
        }
        self.0.liveness.heard().out_of_sync(leader, group).to_vec()
    }

    /// Returns the version of the metadata that another broker has last reported.
    #[must_use]
    pub fn metadata_version(&self, broker: BrokerId) -> Option<RaftIndex> {
        self.0.liveness.heard().metadata_version(broker).map(RaftIndex::new)
    }

    /// Checks whether another broker sent a heartbeat recently.
    #[must_use]
    pub fn is_up(&self, broker: BrokerId) -> bool {
        self.0.liveness.heard().is_up(broker)
    }

    /// Checks whether another broker has fallen silent or refuses connections.
    #[must_use]
    pub fn is_down(&self, broker: BrokerId) -> bool {
        self.0.liveness.heard().is_down(broker)
    }

    /// Checks whether another broker is down, or has not answered the last heartbeat. A link may fail in one direction.
    #[must_use]
    pub fn is_unreachable(&self, broker: BrokerId) -> bool {
        let heard = self.0.liveness.heard();
        heard.is_down(broker) || heard.is_unanswered(broker)
    }

    /// Checks whether another broker rejects records for lack of disk space.
    #[must_use]
    pub fn is_full(&self, broker: BrokerId) -> bool {
        self.0.liveness.heard().is_full(broker)
    }

    /// Sets whether this broker rejects records for lack of disk space. Others then prefer other leaders.
    pub fn set_full(&self, is_full: bool) {
        self.0.liveness.is_full.store(is_full, Ordering::Relaxed);
    }

    /// Checks whether another broker says that it cannot read from the object store.
    #[must_use]
    pub fn is_any_store_down(&self) -> bool {
        self.0.liveness.heard().is_any_store_down()
    }

    /// Tells the other brokers whether this one cannot read from the object store.
    pub fn set_store_down(&self, is_down: bool) {
        self.0.liveness.is_store_down.store(is_down, Ordering::Relaxed);
    }

    /// Checks whether another broker is up, and may write to the object store.
    #[must_use]
    pub fn is_any_store_writer(&self) -> bool {
        self.0.liveness.heard().is_any_store_writer()
    }

    /// Tells the other brokers that this one may write to the object store, so that they may too.
    pub fn announce_store_writer(&self) {
        self.0.liveness.is_store_writer.store(true, Ordering::Relaxed);
    }

    /// Checks whether another broker is up, and the stream that carries entries to it is open.
    pub(crate) fn reaches(&self, broker: BrokerId) -> bool {
        self.is_up(broker) && self.0.links.lock().get(&broker).is_some_and(|link| link.bulk.is_open())
    }

    /// Returns the other brokers that are up, each with whether entries can be sent to it.
    #[must_use]
    pub fn reachable(&self) -> Vec<(BrokerId, bool)> {
        let up = self.others().into_iter().filter(|broker| self.is_up(*broker));
        up.map(|broker| (broker, self.reaches(broker))).collect()
    }

    /// Removes and returns the groups whose replica on this broker was appended to, or changed its role or state. A
    /// replica that is appended to appears once a second.
    #[must_use]
    pub fn take_active(&self) -> BTreeSet<LogIdentity> {
        self.groups().active.take()
    }

    /// Returns how far each other broker's wall clock is ahead of the local one, in milliseconds; negative if it is
    /// behind. Leaves out brokers that are down or do not report their time.
    #[must_use]
    pub fn clocks_ahead_ms(&self) -> BTreeMap<BrokerId, i64> {
        let local = self.clock().local_origin();
        let origins = self.0.liveness.heard().clock_origins();
        origins.into_iter().map(|(broker, origin)| (broker, origin.saturating_sub(local))).collect()
    }

    /// Returns the cluster's clock.
    #[must_use]
    pub fn clock(&self) -> &ClusterClock {
        &self.0.liveness.clock
    }

    /// Sets the cluster's clock by the wall clocks of the brokers in `metadata`, which must be current. The clock
    /// confirms no time until then. Call it several times a second: a longer pause between two calls is lost time.
    pub fn compare_clocks(&self, metadata: &MetadataState) {
        self.clock().compare(self.comparison(metadata));
    }

    /// Like [`Peers::compare_clocks`], for a broker that does not serve clients yet. The time until then is lost.
    pub fn compare_clocks_while_starting(&self, metadata: &MetadataState) {
        self.clock().compare(Comparison { is_serving: false, ..self.comparison(metadata) });
    }

    fn comparison(&self, metadata: &MetadataState) -> Comparison {
        let mut heard = self.0.liveness.heard();
        let mut origins = heard.clock_origins();
        origins.retain(|broker, _| metadata.broker(*broker).is_some());
        Comparison {
            lists: origins.keys().filter_map(|broker| heard.take_lost_time(*broker)).collect(),
            agreed_origins: origins.keys().filter_map(|broker| heard.agreed_origin(*broker)).collect(),
            origins: origins.into_values().collect(),
            broker_count: metadata.brokers().len(),
            is_serving: true,
            requires_lost_time: metadata.cluster_version() >= Some(ClusterVersion::FIFTH),
        }
    }

    /// Removes and returns the followers that have lost acknowledged entries and must be replaced. Covers the
    /// partitions that this broker leads, but not the metadata group: only `cluster replace` can replace its replicas.
    #[must_use]
    pub fn take_lost(&self) -> Vec<(LogIdentity, ReplicaId)> {
        self.groups().lost().extract_if(.., |(group, _)| *group != METADATA_LOG).collect()
    }

    /// Returns a watch that fires when the result of [`Peers::leader`] may have changed.
    #[must_use]
    pub fn leaders(&self) -> watch::Receiver<u64> {
        self.0.liveness.news()
    }

    /// Returns the groups for which [`Peers::leader`] may have changed since the last call. Only one task may call it.
    #[must_use]
    pub fn take_rerouted(&self) -> BTreeSet<LogIdentity> {
        self.0.liveness.heard().take_rerouted()
    }

    /// Waits until replicas on this broker have stopped after an error, and returns their groups. Each stays stopped
    /// until it is closed and opened again. Only one task may call it; dropping the future loses nothing.
    ///
    /// The metadata group is not among them, see [`MetadataGroup::stopped`](crate::MetadataGroup::stopped).
    pub async fn stopped(&self) -> BTreeSet<LogIdentity> {
        self.groups().stopped.take_some().await
    }

    /// Closes all connections to other brokers.
    pub(crate) fn close(&self) {
        self.0.failure_detector.get().inspect(|task| task.abort());
        self.0.links.lock().clear();
    }

    /// Connects to another broker's client API.
    ///
    /// # Errors
    /// The broker is unreachable.
    pub async fn channel(&self, to: BrokerId) -> Result<Channel, Status> {
        self.0.connector.channel_to(&self.0.addresses.get(to).await, Some(to)).await
    }

    /// Connects to another broker's peer API.
    pub(crate) async fn client(&self, to: BrokerId) -> Result<PeerClient<Channel>, Status> {
        let address = self.0.addresses.get(to).await;
        self.0.connector.connect(&address, Some(to)).await
    }

    /// Returns the handshake with which this broker identifies itself to broker `to`.
    pub(crate) fn introduction(&self, to: BrokerId) -> peer::Introduction {
        peer::Introduction {
            mark: self.0.marks.to_check(),
            current_mark: Some(self.0.marks.own()),
            address: self.0.address.as_ref().map_or_default(ToString::to_string),
            ..self.0.me.introduction(to, self.known_metadata().as_ref())
        }
    }

    /// Checks a caller's handshake against the local metadata, and returns the caller's broker ID.
    ///
    /// # Errors
    /// `NOT_FOUND` if the request is for another broker that used to have this broker's address; `FAILED_PRECONDITION`
    /// if the cluster rejects the caller.
    pub(crate) fn judge(&self, introduction: Option<&peer::Introduction>) -> Result<BrokerId, Status> {
        introduction.inspect(|introduction| self.note_if_foreign(introduction));
        let may_be_stale = self.may_be_stale();
        let metadata = self.known_metadata();
        let refusal = |reason: HandshakeError<'_>, may_end: bool| {
            let mut status = Status::failed_precondition(reason.to_string());
            may_end.then(|| status.metadata_mut().insert(MAY_BE_STALE, 1_u32.into()));
            status
        };
        if let Some(introduction) = introduction {
            self.check_not_own_copy(introduction).map_err(|reason| refusal(reason, true))?;
        }
        let caller = self.0.me.judge(introduction, metadata.as_ref()).map_err(|reason| match introduction {
            Some(introduction) if self.0.me.is_for_another(introduction) => Status::not_found(reason.to_string()),
            _ => refusal(reason, may_be_stale),
        })?;
        if let Some(introduction) = introduction {
            self.check_not_running(caller, introduction, metadata.as_ref()).map_err(|reason| refusal(reason, true))?;
            self.check_mark(caller, introduction.mark)?;
            self.check_move(caller, introduction, metadata.as_ref()).map_err(|reason| refusal(reason, may_be_stale))?;
        }
        Ok(caller)
    }

    fn note_if_foreign(&self, introduction: &peer::Introduction) {
        let me = self.0.me.identity;
        let Ok(cluster_id) = introduction.cluster_id.as_ref().try_into().map(ClusterId::new) else { return };
        if cluster_id != me.cluster_id && introduction.to_broker_id == me.broker_id.get() {
            *self.0.foreign_caller.lock() = Some((cluster_id, Instant::now()));
        }
    }

    /// Returns another cluster that currently expects its own broker with this ID at this address.
    #[must_use]
    pub fn foreign_caller(&self) -> Option<ClusterId> {
        let (cluster_id, called_at) = (*self.0.foreign_caller.lock())?;
        (called_at.elapsed() < FOREIGN_CALL_KEPT).then_some(cluster_id)
    }

    fn may_be_stale(&self) -> bool {
        !self.metadata().is_some_and(|metadata| metadata.is_serving())
    }

    pub(super) fn known_metadata(&self) -> Option<MetadataState> {
        self.metadata().map(|metadata| metadata.state().borrow().clone())
    }

    /// Records that a broker answered.
    pub(crate) fn note_reached(&self, to: BrokerId) {
        tracing::debug!(broker = %to, "connected to peer");
        self.0.link_failures.note_success(to);
        self.0.liveness.note_linked(to);
    }

    /// Returns the address and the cause for each broker to which connections keep failing, unless it is simply down.
    #[must_use]
    pub fn failing_links(&self) -> BTreeMap<BrokerId, String> {
        self.0.link_failures.lasting()
    }

    /// Records that a broker was unreachable.
    pub(crate) fn note_unreached(&self, to: BrokerId, error: &Status) {
        tracing::debug!(broker = %to, %error, "peer unreachable");
        // A removed broker has no address, and a broker of a fork has none until it has started.
        if let Some(address) = self.0.addresses.all().get(&to).map(ToString::to_string) {
            let silent =
                resolver::is_awaited(&address).then(|| Status::unavailable("the name server has not answered"));
            self.0.link_failures.note(to, &address, silent.as_ref().unwrap_or(error));
        }
        if is_refused(error) {
            self.0.liveness.note_gone(to);
        }
    }
}

// Keeps replication from filling a disk, because a replica needs a little space to delete records.
//
// A follower takes records only within a budget. A leader accepts records only while a majority has its reserve.
impl Peers {
    /// Sets how many bytes of records the followers on this broker may take, and notes which brokers are full. Call it
    /// after each measurement of the disk.
    pub fn set_space_budget(&self, budget_bytes: u64) {
        self.0.space.budget_bytes.store(budget_bytes, Ordering::Relaxed);
        let is_any_full = self.others().into_iter().any(|broker| self.is_full(broker));
        self.0.space.is_any_full.store(is_any_full, Ordering::Relaxed);
    }

    /// Tells the other brokers whether this one is close to its reserve.
    pub fn set_low(&self, is_low: bool) {
        self.liveness().is_low.store(is_low, Ordering::Relaxed);
    }

    /// Checks whether another broker has said that it is close to its reserve.
    #[must_use]
    pub fn is_low(&self, broker: BrokerId) -> bool {
        self.liveness().heard().is_low(broker)
    }

    /// Tells the other brokers whether this one's disk is fuller than the cluster wants.
    pub fn set_filling(&self, is_filling: bool) {
        self.liveness().is_filling.store(is_filling, Ordering::Relaxed);
    }

    /// Checks whether another broker has said that its disk is fuller than the cluster wants.
    #[must_use]
    pub fn is_filling(&self, broker: BrokerId) -> bool {
        self.liveness().heard().is_filling(broker)
    }

    /// Takes bytes from the budget. Returns `false` if it was used up before.
    fn take_space(&self, bytes: u64) -> bool {
        let take = |budget: u64| (budget > 0).then(|| budget.saturating_sub(bytes));
        bytes == 0 || self.0.space.budget_bytes.try_update(Ordering::Relaxed, Ordering::Relaxed, take).is_ok()
    }

    fn lacks_space(&self) -> bool {
        self.0.space.budget_bytes.load(Ordering::Relaxed) == 0
    }

    /// Returns the other voters of a group that lack their reserve, if there is no majority without them.
    pub(crate) fn full_voters_needed(&self, group: LogIdentity) -> Option<Vec<BrokerId>> {
        if !self.0.space.is_any_full.load(Ordering::Relaxed) {
            return None;
        }
        let voters: Vec<BrokerId> = self.groups().raft(group)?.voter_ids().map(ReplicaId::broker).collect();
        let up = voters.iter().copied().filter(|voter| !self.is_down(*voter));
        let (full, with_space): (Vec<_>, Vec<_>) = up.partition(|voter| self.is_full(*voter));
        (!full.is_empty() && 2 * with_space.len() <= voters.len()).then_some(full)
    }
}

// Compares the log of a replica that was moved away with those of the remaining replicas.
impl Peers {
    /// Asks `replicas` whether they have committed `log` up to `last`. One denial decides; `None` if none can tell.
    pub(crate) async fn have_committed(&self, replicas: &[ReplicaId], log: &ReplicaLog, last: LogId) -> Option<bool> {
        let append_time_ms = stamp_of(log, last).await.map(|stamp| stamp.append_time_ms);
        let end = wire::log_end(last, append_time_ms, &log.history);
        let others = self.others();
        let mut questions = Vec::new();
        for &replica in replicas {
            if others.contains(&replica.broker()) && !self.is_down(replica.broker()) {
                questions.push(self.has_committed(replica, log, end.clone()));
            }
        }
        join_all(questions).await.into_iter().flatten().min()
    }

    async fn has_committed(&self, replica: ReplicaId, log: &ReplicaLog, end: LogEnd) -> Option<bool> {
        let request = wire::request(log.identity, replica, Message::Compare(end));
        let link = self.link(replica.broker());
        match timeout(COMPARE_TIMEOUT, link.urgent.ask(request, COMPARE_TIMEOUT)).await {
            Ok(Some(Reply::HasLog(has_log))) => Some(has_log),
            _ => None,
        }
    }
}

impl fmt::Debug for Peers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Peers").field("me", &self.0.me).finish_non_exhaustive()
    }
}

/// Checks whether `log` has committed all of the log with this `end`; `None` if it cannot tell.
async fn answer_comparison(log: &ReplicaLog, end: &LogEnd) -> Option<bool> {
    let last = wire::read_entry_id(end.last?)?;
    if let Some(has_log) = log.history.has_committed(&wire::read_terms(&end.term_starts), last) {
        return Some(has_log);
    }
    // A replica that has restarted below cluster version 4 knows no starts of earlier terms, so the entry itself decides.
    let append_time_ms = end.append_time_ms?;
    log.history.committed().filter(|committed| committed.index() >= last.index())?;
    let own = stamp_of(log, last).await?;
    Some(own.term.get() == **last.committed_leader_id() && own.append_time_ms == append_time_ms)
}

/// Reads the stamp at the index of `entry`; `None` if the log has deleted or compacted it, or cannot read it.
async fn stamp_of(log: &ReplicaLog, entry: LogId) -> Option<FrameStamp> {
    let reader = log.reader.clone();
    let index = RaftIndex::new(entry.index());
    let frames = blocking(move || reader.read_entries(index, index.next(), u64::MAX)).await.ok()?.ok()?;
    Some(frames.first()?.stamp())
}
