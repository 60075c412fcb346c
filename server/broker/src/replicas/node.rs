//! The node: the state that the parts of a broker share, with its replicas and its copy of the cluster metadata.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use futures_util::{StreamExt, stream};
use parking_lot::{Mutex, MutexGuard};
use tidelog_log::LogIdentity;
use tidelog_proto::api::{TopicSelector, v1};
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::group::GroupId;
use tidelog_proto::ids::{BrokerId, RaftIndex, TopicId};
use tidelog_raft::metadata::{Address, MetadataCommand};
use tidelog_raft::peers::Peers;
use tidelog_raft::tasks::Scope;
use tidelog_raft::{ClusterClock, Host, Leadership, MetadataGroup, ReplicatedLog as _, Supervisor};
use tokio::sync::{Notify, watch};

use super::defaults::Defaults;
use super::feature::Feature;
use super::old_replicas::OldReplicas;
use super::open_partition::OpenPartition;
use super::outage_history::OutageHistory;
use super::queue_index::QueueIndex;
use super::reach::UnreachableBrokers;
use super::routing::{self, Routing};
use super::status::Statuses;
use super::unopened::Unopened;
use crate::access::Access;
use crate::alert_book::{AlertBook, OnDemand};
use crate::config::BrokerConfig;
use crate::data_plane::DataPlane;
use crate::fetch::list_offsets::list_offsets;
use crate::partitions::table::ClusterSnapshot;
use crate::queue_manager::QueueManager;
use crate::replicas::producer_ids::ProducerIds;

/// How long shutdown waits for other brokers to take over leadership.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(10);

/// How many leaderships are transferred at a time. Each transfer is an election, and too many at once time out.
const TRANSFERS_MAX: usize = 64;

/// How long a call waits for partitions to elect a leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(10);

/// A running broker; one per process.
#[derive(Debug)]
pub struct Node {
    pub config: Arc<BrokerConfig>,
    /// The advertised address.
    pub address: Address,
    /// The broker's configs, in the form that the admin API returns.
    pub described: Vec<v1::Config>,
    pub host: Host,
    pub metadata: MetadataGroup,
    pub(super) features: Vec<Box<dyn Feature>>,
    pub plane: Arc<DataPlane>,
    pub producer_ids: ProducerIds,
    pub started_ms: i64,
    /// The open replicas. Changed only by the reconciling task, and drained at shutdown.
    partitions: Mutex<BTreeMap<LogIdentity, Arc<OpenPartition>>>,
    /// The assigned replicas that have stopped or failed to open, until they are open. Changed only by the reconciling
    /// task.
    pub(crate) offline: Mutex<BTreeSet<LogIdentity>>,
    /// The defaults in force. Changed only by the reconciling task.
    pub(crate) defaults: watch::Sender<Arc<Defaults>>,
    pub(super) routing: Routing,
    pub(super) statuses: Statuses,
    pub(super) unopened: Unopened,
    pub(crate) queue_index: QueueIndex,
    pub(crate) outage_history: OutageHistory,
    /// Held while the disk is checked.
    pub(super) disk_check_turn: Arc<tokio::sync::Mutex<()>>,
    /// The reconciling task has finished opening and closing replicas up to this metadata version.
    pub(crate) reconciled: watch::Sender<RaftIndex>,
    /// Whether a partition failed to open for lack of file descriptors. Changed only by the reconciling task.
    pub lacks_descriptors: AtomicBool,
    /// Makes the reconciling task rebuild the replicas that are damaged beyond repair.
    pub(crate) reconcile_again: Notify,
    /// Becomes `true` once the broker has registered with the cluster, which it does after every start.
    pub registered: watch::Sender<bool>,
    /// Becomes `true` once the broker is registered and its partitions are open, or have had some time to open.
    pub(crate) joined: watch::Sender<bool>,
    /// `true` while the start waits for an operator or another broker, because the cluster version cannot be raised.
    pub(crate) is_blocked: watch::Sender<bool>,
    /// The background tasks. They stop before the replicas close.
    pub scope: Scope,
    pub(super) reach: watch::Sender<UnreachableBrokers>,
    pub(super) old_replicas: Mutex<OldReplicas>,
    pub alerts: Mutex<AlertBook>,
    pub alert_checks: OnDemand,
    /// Why schedules cannot submit their tasks, by queue and name.
    pub(crate) schedule_failures: Mutex<BTreeMap<(GroupId, String), String>>,
    /// Held while a change is derived from the current security settings.
    pub(crate) security_turn: tokio::sync::Mutex<()>,
    /// The last version of the security settings whose consequences a protocol has stored. Empty without such a protocol.
    pub(crate) followed_rules: OnceLock<watch::Sender<u64>>,
    /// Set when a protocol that defines queues has started. Weak, because that protocol holds the node.
    pub queue_manager: OnceLock<Weak<dyn QueueManager>>,
}

impl Node {
    /// Creates the state of a broker that has not joined its cluster yet.
    pub(crate) fn new(
        plane: Arc<DataPlane>,
        address: Address,
        described: Vec<v1::Config>,
        host: Host,
        metadata: MetadataGroup,
        features: Vec<Box<dyn Feature>>,
    ) -> Self {
        plane.gate.follow(metadata.security());
        plane.cold.bucket.follow(metadata.state());
        plane.clock.get_or_init(|| host.peers().clock().clone());
        let defaults = Defaults::new(&metadata.state().borrow(), &plane.config);
        Self {
            defaults: watch::Sender::new(Arc::new(defaults)),
            reach: watch::Sender::default(),
            old_replicas: Mutex::default(),
            alerts: Mutex::new(AlertBook::new(plane.config.alert_after)),
            alert_checks: OnDemand::default(),
            schedule_failures: Mutex::default(),
            security_turn: tokio::sync::Mutex::default(),
            scope: Scope::new(host.peers().supervisor()),
            started_ms: host.environment().now_ms(),
            config: Arc::clone(&plane.config),
            address,
            described,
            host,
            metadata,
            features,
            plane,
            producer_ids: ProducerIds::default(),
            partitions: Mutex::default(),
            offline: Mutex::default(),
            routing: Routing::default(),
            statuses: Statuses::default(),
            unopened: Unopened::default(),
            queue_index: QueueIndex::default(),
            followed_rules: OnceLock::new(),
            queue_manager: OnceLock::new(),
            outage_history: OutageHistory::default(),
            disk_check_turn: Arc::default(),
            reconciled: watch::Sender::new(RaftIndex::ZERO),
            lacks_descriptors: AtomicBool::new(false),
            reconcile_again: Notify::new(),
            registered: watch::Sender::new(false),
            joined: watch::Sender::new(false),
            is_blocked: watch::Sender::new(false),
        }
    }

    /// Waits until [`Node::join_or_found`] is done. Before that, most requests cannot be answered.
    pub async fn joined(&self) {
        // Cannot fail: `self` holds the sender.
        drop(self.joined.subscribe().wait_for(|joined| *joined).await);
    }

    /// Waits until the broker has joined its cluster, or cannot join before the cluster version is raised. The metadata is
    /// current in both cases.
    ///
    /// # Errors
    /// The broker waits for the cluster version, and has opened no partition.
    pub async fn joined_or_blocked(&self) -> Result<(), v1::Error> {
        let mut is_blocked = self.is_blocked.subscribe();
        tokio::select! {
            biased;
            () = self.joined() => Ok(()),
            _ = is_blocked.wait_for(|is_blocked| *is_blocked) => {
                // The message names no user, because the caller is unknown.
                let broker = self.config.node_id;
                let message =
                    format!("broker {broker} opens no partition until the cluster version is raised; its log names the steps");
                Err(v1::Error::new(ErrorCode::LeaderNotAvailable, message))
            }
        }
    }

    /// Returns the metadata group.
    #[must_use]
    pub fn metadata(&self) -> &MetadataGroup {
        &self.metadata
    }

    /// Returns the current snapshot of the partitions.
    #[must_use]
    pub fn topology(&self) -> Arc<ClusterSnapshot> {
        self.plane.table.snapshot()
    }

    /// Returns the connections to the other brokers.
    #[must_use]
    pub fn peers(&self) -> &Peers {
        self.host.peers()
    }

    /// Returns the guarded clock.
    #[must_use]
    pub fn clock(&self) -> &ClusterClock {
        self.peers().clock()
    }

    /// Returns the supervisor of the background tasks.
    #[must_use]
    pub fn supervisor(&self) -> &Supervisor {
        self.peers().supervisor()
    }

    /// Returns the protocol whose clients define queues, while it runs.
    pub(crate) fn queue_manager(&self) -> Option<Arc<dyn QueueManager>> {
        self.queue_manager.get()?.upgrade()
    }

    /// Returns the defaults in force for topics and groups.
    #[must_use]
    pub fn defaults(&self) -> Arc<Defaults> {
        Arc::clone(&self.defaults.borrow())
    }

    /// Returns the leadership of a partition, as its replica here or the other brokers report it.
    pub fn leadership(&self, partition: LogIdentity) -> Option<Leadership> {
        let open = self.partitions().get(&partition).cloned();
        let here = open.as_ref().map(|open| *open.group.leadership().borrow());
        // A new replica hears nothing from its leader until it is the turn of its move.
        let is_empty = open.is_none_or(|open| open.group.reader().end_index().get() == 0);
        if is_empty { self.peers().leader(partition).or(here) } else { here }
    }

    /// Returns whether `broker` is reachable. This broker itself always counts as reachable.
    pub fn is_up(&self, broker: BrokerId) -> bool {
        broker == self.config.node_id || self.peers().is_up(broker)
    }

    /// Waits until every partition currently assigned to this broker is open or has failed to open.
    pub async fn wait_until_reconciled(&self) {
        let version = self.metadata.state().borrow().metadata_version();
        // The wait cannot fail, because `self` holds the sender.
        drop(self.reconciled.subscribe().wait_for(|reconciled| *reconciled >= version).await);
    }

    /// Waits until every partition of `topics` has a leader that accepts writes, and until this broker's replicas of
    /// them are open. Stops waiting after `LEADER_TIMEOUT`.
    pub async fn wait_until_led(&self, topics: &[TopicSelector]) {
        let ids: BTreeSet<TopicId> = {
            let state = self.metadata.state().borrow().clone();
            topics.iter().filter_map(|topic| state.select(topic)).map(|topic| topic.id).collect()
        };
        self.wait_until_settled(Some(&ids)).await;
    }

    /// Like [`Node::wait_until_led`], for `topics`, or for all topics if that is `None`.
    pub(crate) async fn wait_until_settled(&self, topics: Option<&BTreeSet<TopicId>>) {
        let me = self.config.node_id;
        let led = async {
            self.wait_until_reconciled().await;
            let (mut leaderships, mut elsewhere) = (Vec::new(), Vec::new());
            {
                let state = self.metadata.state().borrow().clone();
                let topics: Vec<_> = match topics {
                    Some(ids) => ids.iter().filter_map(|id| state.topic(*id)).collect(),
                    None => state.topics().collect(),
                };
                let open = self.partitions();
                for (identity, _) in topics.into_iter().flat_map(|topic| topic.partitions()) {
                    match open.get(&identity) {
                        Some(partition) => leaderships.push(partition.group.leadership()),
                        None => elsewhere.push(identity),
                    }
                }
            }
            for leadership in &mut leaderships {
                // The wait fails if the Raft group has stopped. There is no leader to wait for then.
                drop(leadership.wait_for(|leadership| leadership.is_settled(me)).await);
            }
            let mut leaders = self.peers().leaders();
            for identity in elsewhere {
                // Do not keep the watch channel borrowed while waiting, because that would block its sender.
                while self.peers().leader(identity).is_none() && leaders.changed().await.is_ok() {}
            }
            routing::update(self);
        };
        if tokio::time::timeout(LEADER_TIMEOUT, led).await.is_err() {
            tracing::warn!(seconds = LEADER_TIMEOUT.as_secs(), "some partitions still have no leader");
        }
    }

    /// Asks a leader, which may be this broker, for offsets. The error says why the call failed.
    pub(crate) async fn list_offsets(
        &self,
        leader: BrokerId,
        request: v1::ListOffsetsRequest,
    ) -> Result<v1::ListOffsetsResponse, String> {
        if leader != self.config.node_id {
            return self.plane.other_brokers()?.list_offsets(self.peers(), leader, request).await;
        }
        list_offsets(&self.plane, &Access::own(&self.plane.gate), request).await.map_err(|error| error.to_string())
    }

    /// Proposes an idempotent metadata change, and logs a failure; returns `false` if it failed.
    pub(crate) async fn propose_or_log(&self, command: &MetadataCommand) -> bool {
        let proposed = tokio::select! {
            proposed = self.metadata.propose(command) => proposed,
            // Abandon the proposal at shutdown, because it may wait for a quorum forever.
            () = self.scope.until_stopping() => return false,
        };
        match proposed {
            Ok(_) => true,
            Err(error) => {
                tracing::warn!(?command, %error, "metadata change failed, will retry");
                false
            }
        }
    }

    /// Transfers leadership to other brokers, so that clients hardly notice a shutdown. Skips groups with fewer than
    /// `voters_min` voters.
    pub async fn transfer_leadership(&self, voters_min: usize) {
        let open: Vec<_> = self.partitions().values().map(|partition| Arc::clone(&partition.group)).collect();
        let open: Vec<_> = open.into_iter().filter(|group| group.voters().len() >= voters_min).collect();
        let transfers: Vec<_> = open.iter().map(|group| group.transfer_leadership(None)).collect();
        let partitions = stream::iter(transfers).buffer_unordered(TRANSFERS_MAX).collect::<Vec<_>>();
        // Transfer the metadata group last: partitions do not need it to elect their leaders.
        let all = async {
            let transferred = partitions.await.into_iter().filter(Result::is_ok).count();
            if self.metadata.voters().len() >= voters_min {
                self.metadata.transfer_leadership().await.ok();
            }
            // Wait for the requests still in flight. This broker can answer them only once the new leaders report them
            // as committed, and it receives no such reports after it shuts down.
            futures_util::future::join_all(open.iter().map(|group| group.drained())).await;
            self.metadata.drained().await;
            transferred
        };
        match tokio::time::timeout(TRANSFER_TIMEOUT, all).await {
            // Nothing was transferred, as when this is the only broker or it leads no partition.
            Ok(0) => {}
            Ok(partitions) => tracing::info!(partitions, "leadership transferred"),
            Err(_) => tracing::warn!("leadership of some partitions not transferred in time"),
        }
    }

    pub fn partitions(&self) -> MutexGuard<'_, BTreeMap<LogIdentity, Arc<OpenPartition>>> {
        self.partitions.lock()
    }
}
