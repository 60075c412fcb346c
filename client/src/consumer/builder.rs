//! Configuration of a consumer.

use std::collections::HashSet;
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use tidelog_proto::api::{Assignor, IsolationLevel, v1};
use tidelog_proto::batch::DecodeLimits;
use tidelog_proto::filter::Filter;
use tidelog_proto::group::{GroupId, InstanceId};
use tidelog_proto::ids::{Offset, PartitionId, TopicName};
use tokio::time::Instant;

use super::Parts;
use super::fetch::fetcher::{FetchSettings, Fetcher};
use super::fetch::monitor::WholeTopics;
use super::fetch::partition::{Assignment, offset_of};
use super::group::ends::Ends;
use super::group::membership::{AutoCommit, GroupSettings};
use super::start_hook::StartHook;
use super::whole_topic::{Extent, WholeTopic};
use crate::admin::lookups::Lookup;
use crate::cluster::Cluster;
use crate::cluster::metadata_cache::MetadataError;
use crate::setters::setters;
use crate::{Admin, AssignedPartition, Consumer, ConsumerConfigError, OffsetSpec, OutOfRange, Position};

/// The most text that a coordinator stores with an offset.
const OFFSET_METADATA_BYTES_MAX: u64 = 4096;

/// Configures and starts a [`Consumer`].
#[derive(Debug)]
#[must_use = "nothing is started before `build`"]
pub struct ConsumerBuilder {
    cluster: Arc<Cluster>,
    assigned: Vec<Assigned>,
    whole_topics: Vec<WholeTopic>,
    fetch: FetchSettings,
    rack: Option<Arc<str>>,
    filter: Option<String>,
    group_id: Option<String>,
    /// The subscribed topics, client id and instance id of a group member, not yet validated.
    subscription: v1::MemberSubscription,
    start: Position,
    start_hook: Option<StartHook>,
    assignor: Assignor,
    session_timeout: Duration,
    pub(super) rebalance_timeout: Duration,
    auto_commit: AutoCommit,
    auto_commit_interval: Duration,
    offset_metadata: String,
}

/// A partition to read, not yet validated: topic, partition, start position, and end if there is one.
pub(super) type Assigned = (String, u32, Position, Option<Offset>);

impl ConsumerBuilder {
    pub(crate) fn new(cluster: Arc<Cluster>) -> Self {
        let fetch = FetchSettings {
            buffer_bytes: 16 * 1024 * 1024,
            isolation: IsolationLevel::ReadCommitted,
            out_of_range: OutOfRange::Error,
            decode_limits: DecodeLimits::DEFAULT,
            backoff: cluster.backoff,
            open_timeout: cluster.request_timeout,
        };
        Self {
            cluster,
            assigned: Vec::new(),
            whole_topics: Vec::new(),
            fetch,
            rack: None,
            filter: None,
            group_id: None,
            subscription: v1::MemberSubscription::default(),
            start: Position::End,
            start_hook: None,
            assignor: Assignor::Sticky,
            session_timeout: Duration::from_secs(10),
            rebalance_timeout: Duration::from_secs(60),
            auto_commit: AutoCommit::Taken,
            auto_commit_interval: Duration::from_secs(1),
            offset_metadata: String::new(),
        }
    }

    /// Makes the consumer return only records that match a filter, such as `header.region == "eu"`. A filter can test
    /// keys, values, headers and timestamps; see [`Filter`] for the syntax. Brokers skip batches without a match.
    /// [`Consumer::unreadable_count`] tells how many values were skipped because they are not JSON.
    pub fn filter(mut self, filter: impl Into<String>) -> Self {
        self.filter = Some(filter.into());
        self
    }

    /// Makes the consumer a member of a group. The members share the partitions of the subscribed topics, and start at
    /// the group's committed offsets.
    pub fn group(mut self, group_id: impl Into<String>) -> Self {
        self.group_id = Some(group_id.into());
        self
    }

    /// Subscribes to topics, including topics that do not exist yet.
    pub fn subscribe<T: Into<String>>(mut self, topics: impl IntoIterator<Item = T>) -> Self {
        self.subscription.topics.extend(topics.into_iter().map(Into::into));
        self
    }

    /// Subscribes to all topics whose whole name matches a regular expression, including topics that are created later.
    pub fn subscribe_pattern(mut self, pattern: impl Into<String>) -> Self {
        self.subscription.topic_pattern = Some(pattern.into());
        self
    }

    setters! {
        /// Sets where a new group starts to read. Default: at the end that the topics have at [`build`](Self::build).
        ///
        /// Applies only to the partitions of the group's first assignment. Partitions that the group gets later are
        /// read from their first record, even if their topic existed before the group subscribed to it.
        start(start: Position);
    }

    /// Lets the application say where each partition starts, for offsets that it keeps in its own database.
    ///
    /// The consumer awaits `hook` whenever it is assigned a partition, before it returns a record of that partition. If
    /// it had the partition before, it first waits until the application has finished those records. `Ok(None)` keeps
    /// the usual start: the group's offset, or else the position that the builder was given.
    ///
    /// An error stops the partition with [`ConsumeError::Refused`](crate::ConsumeError::Refused), and so ends a worker.
    /// The calls start while the application asks for records, and up to 16 run at a time, each as its own task.
    ///
    /// ```no_run
    /// # use tidelog_client::{AssignedPartition, Client, Offset, Position};
    /// # async fn next_offset(topic: &str, partition: u32) -> std::io::Result<Option<u64>> { Ok(None) }
    /// async fn stored_start(assigned: AssignedPartition) -> std::io::Result<Option<Position>> {
    ///     let stored = next_offset(&assigned.topic, assigned.partition.get()).await?;
    ///     Ok(Some(stored.map_or(Position::Start, |next| Position::Offset(Offset::new(next)))))
    /// }
    ///
    /// # async fn example(client: Client) -> Result<(), Box<dyn std::error::Error>> {
    /// let consumer = client.consumer().group("ledger").subscribe(["orders"]).start_with(stored_start).build().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn start_with<F, E>(mut self, hook: impl Fn(AssignedPartition) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<Option<Position>, E>> + Send + 'static,
        E: Into<Box<dyn Error + Send + Sync>> + 'static,
    {
        self.start_hook = Some(StartHook::new(hook));
        self
    }

    /// Makes the consumer a static member. If it restarts with the same id, it gets its partitions back at once.
    ///
    /// The partitions stay assigned for the session timeout, even after [`Consumer::close`].
    pub fn instance_id(mut self, instance_id: impl Into<String>) -> Self {
        self.subscription.instance_id = Some(instance_id.into());
        self
    }

    /// Sets the client id that identifies this consumer when the group's members are listed.
    pub fn client_id(mut self, client_id: impl Into<String>) -> Self {
        self.subscription.client_id = client_id.into();
        self
    }

    setters! {
        /// Sets the assignor, which distributes the partitions. Default: sticky. If the members disagree, the group
        /// uses the most common choice.
        assignor(assignor: Assignor);
        /// Sets how long the member may be silent before the group reassigns its partitions. Range: 1 s to 30 min.
        /// Default: 10 s.
        session_timeout(session_timeout: Duration);
        /// Sets how long the application may keep processing its current record after the record's partition is
        /// revoked. If it takes longer, the group removes the member. Range: 1 s to 30 min. Default: 60 s.
        rebalance_timeout(rebalance_timeout: Duration);
    }

    /// Sets what is committed automatically, and how often. Default: `AutoCommit::Taken`, every second. With `Taken`, a
    /// record counts as processed once the application asks for the next one.
    pub const fn auto_commit(mut self, auto_commit: AutoCommit, interval: Duration) -> Self {
        self.auto_commit = auto_commit;
        self.auto_commit_interval = interval;
        self
    }

    /// Sets the text that the group stores with each offset of this member, at most 4,096 bytes.
    /// [`Admin::describe_group`](crate::Admin::describe_group) returns it. The offsets of [`Consumer::commit_offsets`]
    /// have their own text. Default: none.
    pub fn offset_metadata(mut self, metadata: impl Into<String>) -> Self {
        self.offset_metadata = metadata.into();
        self
    }

    /// Commits only marked records, at the configured interval.
    pub(super) const fn committing_marked(mut self) -> Self {
        self.auto_commit = AutoCommit::Marked;
        self
    }

    /// Assigns partitions to read with no end offset. Each item is a topic, a partition number and a start position.
    pub fn assign<T: Into<String>>(mut self, partitions: impl IntoIterator<Item = (T, u32, Position)>) -> Self {
        let assigned = partitions.into_iter();
        self.assigned.extend(assigned.map(|(topic, partition, start)| (topic.into(), partition, start, None)));
        self
    }

    /// Assigns all partitions that a topic has at [`build`](Self::build), with no end offset.
    pub fn assign_topic(mut self, topic: impl Into<String>, start: Position) -> Self {
        self.whole_topics.push(WholeTopic { topic: topic.into(), start, extent: Extent::CurrentPartitions });
        self
    }

    /// Like [`assign_topic`](Self::assign_topic), but also reads the partitions that are added later, from their first
    /// record. A partition that is also named in [`assign`](Self::assign) starts at the position given there.
    pub fn follow(mut self, topic: impl Into<String>, start: Position) -> Self {
        self.whole_topics.push(WholeTopic { topic: topic.into(), start, extent: Extent::Everything });
        self
    }

    /// Replays a topic: reads all its partitions from `start` up to the end that they have at [`build`](Self::build).
    /// The stream then ends. An offset as `start` applies to each partition.
    pub fn replay(mut self, topic: impl Into<String>, start: Position) -> Self {
        self.whole_topics.push(WholeTopic { topic: topic.into(), start, extent: Extent::CurrentRecords });
        self
    }

    /// Adds a partition that is read up to `end`, exclusive. The stream ends when all partitions have reached their
    /// end.
    pub fn assign_until(mut self, topic: impl Into<String>, partition: u32, start: Position, end: Offset) -> Self {
        self.assigned.push((topic.into(), partition, start, Some(end)));
        self
    }

    setters! {
        /// Sets whether records of open and aborted transactions are visible. Default: they are not
        /// (`ReadCommitted`), so an open transaction holds back the later records of its partitions.
        isolation_level(fetch.isolation: IsolationLevel);
        /// Sets what happens if the offset to read lies outside the log. Default: an error.
        out_of_range(fetch.out_of_range: OutOfRange);
        /// Limits the bytes that the consumer has buffered or requested, summed over all partitions. Default: 16 MiB.
        /// Each broker may exceed the limit by one batch.
        buffer_bytes(fetch.buffer_bytes: u32);
        /// Sets the limits for decompressing a batch. Default: 64 MiB and a ratio of 1000:1.
        decode_limits(fetch.decode_limits: DecodeLimits);
    }

    /// Sets the consumer's rack, zone or room. If a partition has a replica in the same rack, the consumer reads from
    /// that replica. Otherwise, or if no rack is set, it reads from the leader.
    ///
    /// Followers may lag slightly behind the leader. A broker's rack is set by its `rack` config.
    pub fn rack(mut self, rack: impl Into<Arc<str>>) -> Self {
        self.rack = Some(rack.into());
        self
    }

    /// Looks up the topics and starts the consumer. A consumer that starts at the end gets the records that are sent
    /// after this call has returned.
    ///
    /// # Errors
    /// If nothing is assigned, a setting is out of range, a topic or partition does not exist, or the client has
    /// [`consumers_max`](crate::ClientBuilder::consumers_max) consumers.
    pub async fn build(mut self) -> Result<Consumer, ConsumerConfigError> {
        let mut group = self.group_settings()?;
        if self.assigned.is_empty() && self.whole_topics.is_empty() && group.is_none() {
            return Err(ConsumerConfigError::NothingAssigned);
        }
        let filter = self.filter.as_deref().map(str::parse::<Filter>).transpose();
        let filter = filter.map_err(ConsumerConfigError::Filter)?;
        in_range("buffer_bytes", self.fetch.buffer_bytes.into(), 1, i32::MAX.unsigned_abs().into())?;
        let permit = Arc::clone(&self.cluster.consumers).try_acquire_owned().map_err(|_| {
            let max = u64::from(self.cluster.settings.consumers_max);
            let name = "the number of consumers of this client (ClientBuilder::consumers_max)";
            ConsumerConfigError::OutOfRange { name, value: max + 1, min: 1, max }
        })?;
        let deadline = Instant::now() + self.cluster.request_timeout;
        let topics = self.assign_whole_topics(deadline).await?;
        let mut seen = HashSet::new();
        let mut assignments = Vec::with_capacity(self.assigned.len());
        for assigned in &self.assigned {
            let assignment = check(&self.cluster, assigned, deadline).await?;
            let topic = TopicName::clone(&assignment.topic);
            let partition = assignment.partition;
            if !seen.insert((topic.clone(), partition)) {
                return Err(ConsumerConfigError::AssignedTwice { topic, partition });
            }
            assignments.push(assignment);
        }
        self.fix_starts(&mut assignments).await;
        if let Some(group) = group.as_mut().filter(|group| group.start == Position::End) {
            group.ends = Ends::look_up(&self.cluster, &group.subscription, self.fetch.isolation).await;
        }
        let Self { cluster, fetch, rack, start_hook, .. } = self;
        let fetcher = Fetcher::new(fetch, assignments, filter);
        Ok(Consumer::start(Parts { cluster, fetcher, rack, group, topics, start_hook, permit }))
    }

    /// Adds the partitions of whole topics to `assigned`, and returns the topics whose changes concern the consumer.
    async fn assign_whole_topics(&mut self, deadline: Instant) -> Result<WholeTopics, ConsumerConfigError> {
        let subscribed = self.subscription.topics.iter().map(|topic| topic_name(topic)).collect::<Result<_, _>>()?;
        let mut topics = WholeTopics { subscribed, group: self.group_id.clone(), ..WholeTopics::default() };
        let listed = self.assigned.len();
        for whole in &self.whole_topics {
            let mut partitions = whole.partitions(&self.cluster, self.fetch.isolation, deadline).await?;
            match whole.extent {
                Extent::CurrentRecords => {}
                Extent::CurrentPartitions => topics.fixed.push(topic_name(&whole.topic)?),
                Extent::Everything => {
                    let of_topic = self.assigned[..listed].iter().filter(|(topic, ..)| *topic == whole.topic);
                    let named: HashSet<u32> = of_topic.map(|(_, partition, ..)| *partition).collect();
                    partitions.retain(|(_, partition, ..)| !named.contains(partition));
                    topics.followed.push(topic_name(&whole.topic)?);
                }
            }
            self.assigned.extend(partitions);
        }
        Ok(topics)
    }

    /// Replaces each start at the end by the current end. An offline partition keeps its start, because the consumer
    /// must still read the others.
    async fn fix_starts(&self, assignments: &mut [Assignment]) {
        let at_end: Vec<&mut Assignment> =
            assignments.iter_mut().filter(|it| it.next == Position::End.into()).collect();
        let latest = OffsetSpec::Latest(self.fetch.isolation);
        let lookups: Vec<_> =
            at_end.iter().map(|it| Lookup::new(it.topic.as_str(), it.partition.get(), latest)).collect();
        let answers = Admin::new(Arc::clone(&self.cluster)).ask_leaders(&lookups).await;
        for (assignment, listed) in at_end.into_iter().zip(answers) {
            if let Some(end) = listed.and_then(|listed| listed.offset) {
                assignment.fix_start(Offset::new(end));
            }
        }
    }

    /// Validates the settings of a group member; `None` without a group.
    fn group_settings(&self) -> Result<Option<GroupSettings>, ConsumerConfigError> {
        let names = &self.subscription;
        let is_subscribed = !names.topics.is_empty() || names.topic_pattern.is_some();
        let Some(group_id) = &self.group_id else {
            return if is_subscribed { Err(ConsumerConfigError::NoGroup) } else { Ok(None) };
        };
        if !self.assigned.is_empty() || !self.whole_topics.is_empty() {
            return Err(ConsumerConfigError::AssignedInGroup);
        }
        if !is_subscribed {
            return Err(ConsumerConfigError::NothingAssigned);
        }
        in_range("offset_metadata", self.offset_metadata.len() as u64, 0, OFFSET_METADATA_BYTES_MAX)?;
        let refused = |name| move |error| ConsumerConfigError::GroupName { name, error };
        let session_timeout_ms = timeout_ms("session_timeout_ms", self.session_timeout)?;
        let rebalance_timeout_ms = timeout_ms("rebalance_timeout_ms", self.rebalance_timeout)?;
        let group_id = GroupId::new(group_id.as_str()).map_err(refused("group"))?;
        names.instance_id.as_deref().map(InstanceId::new).transpose().map_err(refused("instance_id"))?;
        names.topics.iter().try_for_each(|topic| topic_name(topic).map(drop))?;
        let subscription = v1::MemberSubscription {
            group_id: group_id.to_string(),
            rack: self.rack.as_ref().map(ToString::to_string),
            session_timeout_ms,
            rebalance_timeout_ms,
            assignor: v1::Assignor::from(self.assignor).into(),
            ..names.clone()
        };
        Ok(Some(GroupSettings {
            group_id,
            subscription,
            session_timeout: self.session_timeout,
            start: self.start,
            ends: None,
            auto_commit: self.auto_commit,
            auto_commit_interval: self.auto_commit_interval.max(Duration::from_millis(1)),
            offset_metadata: self.offset_metadata.clone(),
        }))
    }
}

/// Validates an assigned partition against the metadata of its topic.
async fn check(
    cluster: &Cluster,
    (topic, partition, start, end): &Assigned,
    deadline: Instant,
) -> Result<Assignment, ConsumerConfigError> {
    let topic = topic_name(topic)?;
    let start = (*start).into();
    for (name, offset) in [("position", offset_of(start)), ("end_offset", *end)] {
        in_range(name, offset.map_or(0, Offset::get), 0, Offset::MAX.get())?;
    }
    let is_missing = is_missing(cluster, &topic).await;
    let known = cluster.metadata.topic(&topic, deadline).await.map_err(|error| lookup_failed(&topic, error))?;
    if is_missing && cluster.settings.metadata.allow_auto_create_topics {
        crate::events::assigned_topic_missing(&topic);
    }
    let partition = PartitionId::new(*partition);
    let partition_count = known.partitions.len();
    if partition.get() as usize >= partition_count {
        return Err(ConsumerConfigError::Partition { topic, partition, partition_count });
    }
    Ok(Assignment::new(Arc::new(topic), partition, start, *end))
}

/// Checks whether a broker says that a topic does not exist.
async fn is_missing(cluster: &Cluster, topic: &TopicName) -> bool {
    cluster.metadata.known_topic(topic).is_none()
        && cluster.metadata.find(topic.clone()).await.is_ok_and(|errors| errors.contains_key(topic))
}

pub(super) fn lookup_failed(topic: &TopicName, error: MetadataError) -> ConsumerConfigError {
    match error {
        MetadataError::Topic(error) => ConsumerConfigError::Topic { topic: topic.clone(), error },
        MetadataError::Call(error) => ConsumerConfigError::Metadata { topic: topic.clone(), error },
    }
}

pub(super) fn topic_name(topic: &str) -> Result<TopicName, ConsumerConfigError> {
    TopicName::new(topic).map_err(|error| ConsumerConfigError::TopicName { topic: topic.to_owned(), error })
}

fn timeout_ms(name: &'static str, timeout: Duration) -> Result<u32, ConsumerConfigError> {
    let value = u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX);
    in_range(name, value, 1_000, 1_800_000)?;
    Ok(u32::try_from(value).unwrap_or(u32::MAX))
}

fn in_range(name: &'static str, value: u64, min: u64, max: u64) -> Result<(), ConsumerConfigError> {
    if (min..=max).contains(&value) { Ok(()) } else { Err(ConsumerConfigError::OutOfRange { name, value, min, max }) }
}
