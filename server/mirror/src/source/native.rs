//! Reads what only a Tidelog source has: queues, schedules, and mirrors of its own.

pub(crate) mod standby;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{FutureExt as _, StreamExt as _, stream};
use tidelog_broker::mirrors::{SourceOwner, SourceQueue, SourceSchedule};
use tidelog_client::{
    AdminError, CallError, Client, Credentials, Queue, QueueDescription, QueueError, QueueListing, QueueOwner,
    ScheduleListing, embedded,
};
use tidelog_proto::api::v1::{self, mirrors_client};
use tidelog_proto::group::{GroupId, GroupNameError};
use tidelog_proto::ids::{TopicName, TopicNameError};
use tidelog_proto::security::{Name, ParseError};
use tidelog_raft::metadata::ConfigChange;

use super::error::SourceError;
use super::{Source, network};
use crate::delivery::{Delivery, PartitionDelivery};
use crate::differences::{Difference, Differences};
use crate::image::PART_BYTES_MAX;

const UNREADABLE: &str = "cannot read the queues and mirrors of the source";

const TIMEOUT: Duration = Duration::from_secs(10);

/// How many queues are read at a time. Each may have the state of millions of jobs.
const QUEUES_AT_ONCE: usize = 8;

/// What a mirror copies of queues, beside their definitions and first unsettled offsets.
#[derive(Clone, Copy, Debug)]
pub(crate) struct QueueScope<'a> {
    /// The users that a promotion imports, and that can therefore remain owners.
    pub(crate) users: &'a BTreeSet<Name>,
}

/// What kind of cluster a source is.
#[derive(Debug, Default)]
pub(crate) enum Kind {
    /// The source has shown no topic yet.
    #[default]
    Unknown,
    Kafka,
    Tidelog(Native),
}

/// A gRPC client of a Tidelog source.
#[derive(Debug)]
pub(crate) struct Native(Client);

/// Why the queues, schedules or mirrors of a Tidelog source cannot be read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NativeError {
    #[error(transparent)]
    Source(#[from] SourceError),
    #[error("{UNREADABLE}: {0}")]
    Call(#[from] CallError),
    #[error("{UNREADABLE}: {0}")]
    Admin(#[from] AdminError),
    #[error("{UNREADABLE}: {0}")]
    Queue(#[from] QueueError),
    #[error("{UNREADABLE}: {0}")]
    QueueName(#[from] GroupNameError),
    #[error("{UNREADABLE}: {0}")]
    TopicName(#[from] TopicNameError),
    #[error("{UNREADABLE}: {0}")]
    UserName(#[from] ParseError),
    #[error("not all its partitions have a leader at the source")]
    NoLeader,
    #[error("the source's user may not read the task of schedule {schedule}")]
    HiddenTask { schedule: String },
}

impl Kind {
    /// Finds out what the source is, by the configs of `topics`. Connects to it if it is Tidelog.
    pub(crate) async fn find(source: &mut Source, topics: &[TopicName]) -> Result<Self, NativeError> {
        match source.is_tidelog(topics).await? {
            None => Ok(Self::Unknown),
            Some(false) => Ok(Self::Kafka),
            Some(true) => Native::connect(source).await.map(Self::Tidelog),
        }
    }

    /// Returns the topics that the source copies itself, each with the clusters that its records come from.
    pub(crate) async fn origins(&self) -> Result<BTreeMap<String, Vec<String>>, NativeError> {
        let Self::Tidelog(Native(client)) = self else { return Ok(BTreeMap::new()) };
        let topics = client.admin().list_mirrors().await?.into_iter().flat_map(|mirror| mirror.topics);
        Ok(topics.filter(|topic| !topic.is_promoted).map(|topic| (topic.name, topic.origins)).collect())
    }
}

impl Native {
    /// Connects to the brokers of the source's last layout.
    pub(crate) async fn connect(source: &mut Source) -> Result<Self, NativeError> {
        let file = source.file().await?;
        let mut client = network::client(&source.known).request_timeout(TIMEOUT);
        if let Some(tls) = file.tls {
            client = client.tls(tls);
        }
        if let Some(login) = file.login {
            client = client.credentials(Credentials::password(login.user, login.password.expose()));
        }
        Ok(Self(client.connect().await?))
    }

    pub(crate) async fn queues(&self) -> Result<Vec<QueueListing>, NativeError> {
        Ok(self.0.queues().await?)
    }

    /// Lists the topics that the source's own mirrors have created.
    pub(crate) async fn mirrored_topics(&self) -> Result<Vec<v1::MirroredTopic>, NativeError> {
        let listed = embedded::call_any(&self.0, mirrors_client::LIST_MIRRORS, v1::ListMirrorsRequest {}).await;
        Ok(listed?.mirrors.into_iter().flat_map(|mirror| mirror.topics).collect())
    }

    /// Reads the state and the schedules of queues, in their order. Adds the jobs that will repeat to `differences`.
    pub(crate) async fn read(
        &self,
        queues: &[&QueueListing],
        scope: QueueScope<'_>,
        differences: &mut Differences,
    ) -> Result<Vec<Result<SourceQueue, NativeError>>, NativeError> {
        if queues.is_empty() {
            return Ok(Vec::new());
        }

        let scheduled = self.0.scheduled_queues().await?;
        let scheduled: BTreeSet<_> = scheduled.into_iter().map(|queue| queue.name).collect();
        let described = self.0.describe_queues(queues, TIMEOUT).await;
        let owners = self.0.queues_with_owners().await?;
        let owners: BTreeMap<_, _> = owners.into_iter().filter_map(|(it, owner)| Some((it.name, owner?))).collect();

        let mut reads = Vec::new();
        for queue in queues {
            let name = &queue.name;
            reads.push(self.read_one(queue, described.get(name), owners.get(name), scheduled.contains(name), scope));
        }
        let mut all: Vec<_> = stream::iter(reads).buffered(QUEUES_AT_ONCE).collect().boxed().await;

        for queue in all.iter_mut().flatten().filter(|queue| queue.delivery.is_none()) {
            // The state cannot be copied. Remove any older one from the image, because it would hide jobs that were
            // reset since.
            queue.delivery = Some(Bytes::new());
            let settled = described.get(queue.name.as_str()).map_or(0, settled_out_of_order);
            if settled > 0 {
                let message =
                    format!("up to {settled} settled jobs will run again, because an earlier one is unsettled");
                let remedy = "its state is too large to copy; let the workers finish the earlier jobs at the source";
                differences
                    .add(Difference::change("queue-state", message, remedy).of_group(&queue.name), [&queue.topic]);
            }
        }
        Ok(all)
    }

    async fn read_one(
        &self,
        listing: &QueueListing,
        described: Option<&QueueDescription>,
        owner: Option<&QueueOwner>,
        has_schedules: bool,
        scope: QueueScope<'_>,
    ) -> Result<SourceQueue, NativeError> {
        let described = described.ok_or(NativeError::NoLeader)?;
        let queue = self.0.listed_queue(listing.clone())?;
        let schedules = if has_schedules { queue.schedules().await? } else { Vec::new() };
        let set = listing.configs.iter().filter(|(_, (_, is_default))| !is_default);
        let delivery = delivery(&queue, described).await?;
        let bytes = Some(delivery.to_bytes()).filter(|bytes: &Bytes| bytes.len() <= PART_BYTES_MAX);
        Ok(SourceQueue {
            name: GroupId::new(listing.name.as_str())?,
            topic: TopicName::new(listing.topic.as_str())?,
            dead_letter_topic: listing.dead_letter_topic.as_deref().map(TopicName::new).transpose()?,
            configs: set
                .map(|(key, (value, _))| ConfigChange { key: key.clone(), value: Some(value.clone()) })
                .collect(),
            has_members: !described.members.is_empty(),
            owner: scope.owner(owner.map(|it| it.user.clone()), owner.is_some_and(|it| it.suspension.is_some()))?,
            starts: delivery.partitions.iter().map(PartitionDelivery::first_unsettled).collect(),
            delivery: bytes,
            schedules: schedules
                .into_iter()
                .filter_map(|listed| schedule(listed, scope).transpose())
                .collect::<Result<_, _>>()?,
        })
    }
}

impl QueueScope<'_> {
    /// Decides who owns the copy of a queue or a schedule.
    fn owner(self, user: Option<String>, is_suspended: bool) -> Result<SourceOwner, NativeError> {
        Ok(match user.map(Name::new) {
            Some(user) if is_suspended => SourceOwner::Suspended(user?),
            Some(Ok(user)) if self.users.contains(&user) => SourceOwner::Copied(user),
            _ => SourceOwner::Unknown,
        })
    }
}

/// Reads the delivery state of a queue. Only a partition with unsettled jobs needs a call.
async fn delivery(queue: &Queue, described: &QueueDescription) -> Result<Delivery, NativeError> {
    let mut partitions = Vec::new();
    for it in &described.partitions {
        partitions.push(if it.first_unsettled_offset < it.end_offset {
            PartitionDelivery::of(&queue.export_state(it.partition).await?)
        } else {
            PartitionDelivery::starting_at(it.first_unsettled_offset)
        });
    }
    Ok(Delivery { partitions })
}

/// Counts the settled offsets after the first unsettled one of each partition. Without the state, their jobs repeat.
fn settled_out_of_order(queue: &QueueDescription) -> u64 {
    let settled = queue.partitions.iter().map(|it| {
        let unsettled = it.undelivered + it.available + it.acquired + it.backoff + it.dead + it.delayed + it.blocked;
        it.end_offset.saturating_sub(it.first_unsettled_offset).saturating_sub(unsettled)
    });
    settled.sum()
}

/// Converts a schedule; `None` if it has no further tick.
fn schedule(listed: ScheduleListing, scope: QueueScope<'_>) -> Result<Option<SourceSchedule>, NativeError> {
    let ScheduleListing { schedule: it, has_task, next_ms, last_ms, owner, suspension, .. } = listed;
    if !has_task {
        return Err(NativeError::HiddenTask { schedule: it.name });
    }
    let headers = it.headers.into_iter().map(|(key, value)| v1::RecordHeader { key, value }).collect();
    let task = Some(v1::Record { key: it.key, value: it.value, headers, ..v1::Record::default() });
    let schedule = v1::Schedule { name: it.name, cron: it.cron, time_zone: it.time_zone, task };
    let owner = scope.owner(owner, suspension.is_some())?;
    Ok(next_ms.map(|next_ms| SourceSchedule { schedule, after_ms: next_ms.saturating_sub(1), last_ms, owner }))
}
