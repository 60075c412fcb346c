//! A share session: the partitions that a member reads at this broker, and its membership in their queues.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tidelog_broker::access::permission::{ReadGroup, ReadTopic};
use tidelog_broker::access::permit::Permit;
use tidelog_broker::fetch::locate;
use tidelog_broker::metrics::OpenStream;
use tidelog_broker::queues::share::member::{Acknowledgement, Admission, Pull, Receipt, ShareMember, not_held};
use tidelog_broker::replicas::Node;
use tidelog_log::LogIdentity;
use tidelog_proto::api::{TopicSelector, v1};
use tidelog_proto::group::MemberId;
use tidelog_proto::ids::{PartitionId, TopicId};
use tidelog_raft::ProduceError;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use crate::call::Call;

/// How often a waiting fetch looks again at a partition without a queue or a leader.
const RECHECK_INTERVAL: Duration = Duration::from_millis(100);

/// How long a request waits for the commit of its acknowledgements. Clients give up after 30 s.
const COMMIT_WAIT_MAX: Duration = Duration::from_secs(20);

pub(super) struct Session {
    member_id: MemberId,
    /// The epoch of the next request.
    pub(super) epoch: i32,
    /// The partitions to read, and whether the client was told that each has failed. Only a new failure ends a wait,
    /// so a client that keeps such a partition does not spin.
    pub(super) partitions: BTreeMap<LogIdentity, bool>,
    members: BTreeMap<TopicId, ShareMember>,
    /// Counts the pulls, so that topics take turns at being first.
    turn: usize,
    draining: watch::Sender<bool>,
    /// Delays a shutdown while the session holds records.
    holding: Option<watch::Receiver<bool>>,
    _counted: OpenStream,
}

/// What a fetch asks for.
pub(super) struct Demand {
    pub(super) records_max: usize,
    pub(super) bytes_max: usize,
    pub(super) deadline: Instant,
}

/// The result of a request for one partition.
#[derive(Default)]
pub(super) struct Served {
    pub(super) records: Vec<v1::DeliveredRecord>,
    pub(super) fetch_error: Option<Box<v1::Error>>,
    pub(super) acknowledge_error: Option<Box<v1::Error>>,
}

/// One request of a session.
pub(super) struct Exchange<'a> {
    call: &'a Call,
    permit: Permit<ReadGroup>,
    session: &'a mut Session,
    uncommitted: Vec<(LogIdentity, Receipt)>,
    served: BTreeMap<LogIdentity, Served>,
}

impl Session {
    pub(super) fn new(node: &Node, member_id: MemberId, draining: watch::Sender<bool>) -> Self {
        Self {
            member_id,
            epoch: 0,
            partitions: BTreeMap::new(),
            members: BTreeMap::new(),
            turn: 0,
            draining,
            holding: None,
            _counted: node.plane.metrics.stream("ShareFetch"),
        }
    }

    /// Returns the shortest lock of the session's queues. A response has room for only one.
    pub(super) fn lock_duration(&self) -> Option<Duration> {
        self.members.values().map(ShareMember::lock_duration).min()
    }

    pub(super) fn exchange<'a>(&'a mut self, call: &'a Call, permit: Permit<ReadGroup>) -> Exchange<'a> {
        let metadata = call.node.metadata.state();
        let state = metadata.borrow();
        let queue_of = |topic_id: &TopicId| state.share_group(permit.target())?.queues.get(topic_id);
        self.members
            .retain(|topic_id, member| queue_of(topic_id).is_some_and(|it| member.reads(it)) && member.refresh());
        Exchange { call, permit, session: self, uncommitted: Vec::new(), served: BTreeMap::new() }
    }
}

impl Exchange<'_> {
    /// Adds a partition to the response, and starts to settle its records.
    pub(super) async fn acknowledge(
        &mut self,
        partition: LogIdentity,
        ranges: Result<Vec<Acknowledgement>, v1::Error>,
    ) {
        let started = async {
            let ranges = ranges?;
            let Some(first) = ranges.first() else { return Ok(()) };
            let member = self.member(partition).await?.ok_or_else(|| not_held(*first.offsets.start()))?;
            let receipt = member.acknowledge(partition.partition, &ranges).await?;
            self.uncommitted.push((partition, receipt));
            Ok(())
        };
        let acknowledge_error = started.await.err();
        self.served.insert(partition, Served { acknowledge_error, ..Served::default() });
    }

    /// Waits for records, a new failure or the deadline. The first pull overlaps the sync of the acknowledgements.
    pub(super) async fn fetch(&mut self, demand: &Demand) {
        loop {
            let (ready, has_new_failure) = self.check_partitions().await;
            let is_complete = ready.values().map(BTreeSet::len).sum::<usize>() == self.session.partitions.len();
            // In this order, a shutdown either stops the pull or waits for its records.
            let is_draining = *self.session.holding.insert(self.session.draining.subscribe()).borrow();
            let has_records = !is_draining && self.pull(ready, demand).await;
            let is_awaited = is_draining && !self.uncommitted.is_empty();
            self.commit().await;
            let now = Instant::now();
            if has_records || has_new_failure || is_awaited || now >= demand.deadline {
                return;
            }
            let due = if is_complete { demand.deadline } else { demand.deadline.min(now + RECHECK_INTERVAL) };
            let mut changes: FuturesUnordered<_> =
                self.session.members.values_mut().map(ShareMember::changed).collect();
            tokio::select! {
                Some(()) = changes.next() => {}
                () = sleep_until(due) => {}
            }
            drop(changes);
            // If a newer session has replaced this one, joining again would take the queue from it.
            if !self.session.members.values_mut().all(ShareMember::refresh) {
                return;
            }
        }
    }

    /// Waits until the acknowledgements are durable, and returns the results.
    pub(super) async fn finish(mut self) -> BTreeMap<LogIdentity, Served> {
        self.commit().await;
        let topics: BTreeSet<_> = self.session.partitions.keys().map(|partition| partition.topic_id).collect();
        self.session.members.retain(|topic_id, member| topics.contains(topic_id) || member.holds_records());
        self.served
    }

    /// Authorizes the use of a partition that this broker leads. Returns the member of its queue, if that runs.
    async fn member(&mut self, partition: LogIdentity) -> Result<Option<&mut ShareMember>, Box<v1::Error>> {
        let Call { node, shared, access, client_id, .. } = self.call;
        let LogIdentity { topic_id, partition } = partition;
        access.renew(&mut self.permit)?;
        let (hosted, topic) = locate::find::<ReadTopic>(&node.plane, access, &TopicSelector::Id(topic_id), partition)?;
        let leadership = *hosted.log().leadership().borrow();
        if !leadership.is_serving {
            return Err(locate::log_error(&node.plane, &hosted, &ProduceError::NotLeader(leadership)));
        }
        let queue = node
            .metadata
            .state()
            .borrow()
            .share_group(self.permit.target())
            .and_then(|group| group.queues.get(&topic_id).cloned());
        let Some(queue) = queue else { return Ok(None) };
        let admission = Admission::new(access, &self.permit, &topic, &queue)?;
        if !self.session.members.contains_key(&topic_id) {
            let joined = ShareMember::join(node, &shared.queues, admission, &self.session.member_id, client_id).await;
            self.session.members.extend(joined.map(|member| (topic_id, member)));
        }
        Ok(self.session.members.get_mut(&topic_id).filter(|member| member.reads(&queue)))
    }

    /// Returns the partitions that can deliver, and whether another one has newly failed.
    async fn check_partitions(&mut self) -> (BTreeMap<TopicId, BTreeSet<PartitionId>>, bool) {
        let mut ready = BTreeMap::<_, BTreeSet<_>>::new();
        let mut has_new_failure = false;
        for (partition, had_failed) in self.session.partitions.clone() {
            let checked = self.member(partition).await.map(|member| member.is_some());
            self.session.partitions.insert(partition, checked.is_err());
            has_new_failure |= checked.is_err() && !had_failed;
            if matches!(checked, Ok(true)) {
                ready.entry(partition.topic_id).or_default().insert(partition.partition);
            }
            if checked.is_err() || had_failed {
                self.served.entry(partition).or_default().fetch_error = checked.err();
            }
        }
        (ready, has_new_failure)
    }

    /// Adds available records to the response. Returns whether there were any.
    async fn pull(&mut self, ready: BTreeMap<TopicId, BTreeSet<PartitionId>>, demand: &Demand) -> bool {
        let mut topics = Vec::from_iter(ready);
        self.session.turn = self.session.turn.wrapping_add(1);
        let first = self.session.turn.checked_rem(topics.len()).unwrap_or(0);
        topics.rotate_left(first);
        let mut pull = Pull {
            records_max: demand.records_max,
            bytes_max: demand.bytes_max,
            partitions: BTreeSet::new(),
            has_records: false,
            deadline: demand.deadline,
        };
        for (topic_id, partitions) in topics {
            let Some(member) = self.session.members.get_mut(&topic_id) else { continue };
            pull.partitions = partitions;
            for run in member.pull(&mut pull).await.chunk_by_mut(|one, next| one.partition == next.partition) {
                let partition = LogIdentity { topic_id, partition: PartitionId::new(run[0].partition) };
                self.served.entry(partition).or_default().records.extend(run.iter_mut().map(std::mem::take));
            }
        }
        pull.has_records
    }

    async fn commit(&mut self) {
        let deadline = Instant::now() + COMMIT_WAIT_MAX;
        for (partition, receipt) in self.uncommitted.drain(..) {
            let member = self.session.members.get_mut(&partition.topic_id).expect("members stay during a request");
            if let Err(error) = member.committed(receipt, deadline).await {
                self.served.entry(partition).or_default().acknowledge_error = Some(Box::new(error));
            }
        }
        if !self.session.members.values().any(ShareMember::holds_records) {
            self.session.holding = None;
        }
    }
}
