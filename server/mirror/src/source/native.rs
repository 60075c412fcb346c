//! Reads what only a Tidelog source has: queues, schedules, and mirrors of its own.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use tidelog_broker::mirrors::{SourceQueue, SourceSchedule};
use tidelog_client::{Client, Credentials, QueueDescription, QueueListing, ScheduleListing};
use tidelog_proto::api::v1;
use tidelog_proto::group::GroupId;
use tidelog_proto::ids::{Offset, TopicName};
use tidelog_proto::security::Name;
use tidelog_raft::metadata::ConfigChange;

use super::Source;
use crate::differences::{Difference, Differences};

const TIMEOUT: Duration = Duration::from_secs(10);

/// What kind of cluster a source is.
#[derive(Debug, Default)]
pub(crate) enum Kind {
    /// The source has shown no topic yet.
    #[default]
    Unknown,
    Kafka,
    Tidelog(Native),
}

#[derive(Debug)]
pub(crate) struct Native(Client);

impl Kind {
    pub(crate) async fn find(source: &mut Source, topics: &[TopicName]) -> Result<Self, String> {
        match source.is_tidelog(topics).await? {
            None => Ok(Self::Unknown),
            Some(false) => Ok(Self::Kafka),
            Some(true) => {
                let file = source.file().await?;
                let mut client = Client::builder(source.known.join(",")).request_timeout(TIMEOUT);
                if let Some(tls) = file.tls {
                    client = client.tls(tls);
                }
                if let Some(login) = file.login {
                    client = client.credentials(Credentials::password(login.user, login.password.expose()));
                }
                Ok(Self::Tidelog(Native(client.connect().await.map_err(failed)?)))
            }
        }
    }

    /// Returns the topics that the source copies itself, each with the clusters that its records come from.
    pub(crate) async fn origins(&self) -> Result<BTreeMap<String, Vec<String>>, String> {
        let Self::Tidelog(Native(client)) = self else { return Ok(BTreeMap::new()) };
        let topics = client.admin().list_mirrors().await.map_err(failed)?.into_iter().flat_map(|mirror| mirror.topics);
        Ok(topics.filter(|topic| !topic.is_promoted).map(|topic| (topic.name, topic.origins)).collect())
    }
}

impl Native {
    pub(crate) async fn queues(&self) -> Result<Vec<QueueListing>, String> {
        self.0.queues().await.map_err(failed)
    }

    /// Reads the positions and the schedules of queues, in their order. Adds the jobs that will repeat to `differences`.
    pub(crate) async fn read(
        &self,
        queues: &[&QueueListing],
        differences: &mut Differences,
    ) -> Result<Vec<Result<SourceQueue, String>>, String> {
        if queues.is_empty() {
            return Ok(Vec::new());
        }
        let scheduled = self.0.scheduled_queues().await.map_err(failed)?;
        let scheduled: BTreeSet<_> = scheduled.into_iter().map(|queue| queue.name).collect();
        let described = self.0.describe_queues(queues, TIMEOUT).await;
        let suspended = self.suspended_owners().await?;
        let mut all = Vec::new();
        for queue in queues {
            let settled = described.get(&queue.name).map_or(0, settled_out_of_order);
            if settled > 0 {
                let message =
                    format!("up to {settled} settled jobs will run again, because an earlier one is unsettled");
                let remedy = "let the workers finish the earlier jobs at the source, or cancel those";
                differences
                    .add(Difference::change("queue-state", message, remedy).of_group(&queue.name), [&queue.topic]);
            }
            let read = self.read_one(queue, described.get(&queue.name), scheduled.contains(&queue.name)).await;
            all.push(read.map(|read| SourceQueue { suspended_owner: suspended.get(&queue.name).cloned(), ..read }));
        }
        Ok(all)
    }

    /// Returns the owner of each suspended queue.
    async fn suspended_owners(&self) -> Result<BTreeMap<String, Name>, String> {
        let mut owners = BTreeMap::new();
        for (queue, owner) in self.0.queues_with_owners().await.map_err(failed)? {
            if let Some(owner) = owner.filter(|owner| owner.suspension.is_some()) {
                owners.insert(queue.name, Name::new(owner.user).map_err(failed)?);
            }
        }
        Ok(owners)
    }

    async fn read_one(
        &self,
        listing: &QueueListing,
        described: Option<&QueueDescription>,
        has_schedules: bool,
    ) -> Result<SourceQueue, String> {
        let described = described.ok_or("not all its partitions have a leader at the source")?;
        let queue = self.0.listed_queue(listing.clone()).map_err(failed)?;
        let schedules = if has_schedules { queue.schedules().await.map_err(failed)? } else { Vec::new() };
        let set = listing.configs.iter().filter(|(_, (_, is_default))| !is_default);
        Ok(SourceQueue {
            name: GroupId::new(listing.name.as_str()).map_err(failed)?,
            topic: TopicName::new(listing.topic.as_str()).map_err(failed)?,
            dead_letter_topic: listing.dead_letter_topic.as_deref().map(TopicName::new).transpose().map_err(failed)?,
            configs: set
                .map(|(key, (value, _))| ConfigChange { key: key.clone(), value: Some(value.clone()) })
                .collect(),
            has_members: !described.members.is_empty(),
            suspended_owner: None,
            starts: described.partitions.iter().map(|it| Offset::new(it.first_unsettled_offset)).collect(),
            schedules: schedules
                .into_iter()
                .filter_map(|listed| schedule(listed).transpose())
                .collect::<Result<_, _>>()?,
        })
    }
}

/// Counts the offsets after the first unsettled one of each partition that have no unsettled job.
fn settled_out_of_order(queue: &QueueDescription) -> u64 {
    let settled = queue.partitions.iter().map(|it| {
        let unsettled = it.undelivered + it.available + it.acquired + it.backoff + it.dead + it.delayed + it.blocked;
        it.end_offset.saturating_sub(it.first_unsettled_offset).saturating_sub(unsettled)
    });
    settled.sum()
}

/// Converts a schedule; `None` if it has no further tick.
fn schedule(listed: ScheduleListing) -> Result<Option<SourceSchedule>, String> {
    let ScheduleListing { schedule: it, has_task, next_ms, last_ms, owner, suspension, .. } = listed;
    if !has_task {
        return Err(format!("the source's user may not read the task of schedule {}", it.name));
    }
    let headers = it.headers.into_iter().map(|(key, value)| v1::RecordHeader { key, value }).collect();
    let task = Some(v1::Record { key: it.key, value: it.value, headers, ..v1::Record::default() });
    let schedule = v1::Schedule { name: it.name, cron: it.cron, time_zone: it.time_zone, task };
    let suspended_owner = owner.filter(|_| suspension.is_some()).map(Name::new).transpose().map_err(failed)?;
    Ok(next_ms.map(|next_ms| SourceSchedule {
        schedule,
        after_ms: next_ms.saturating_sub(1),
        last_ms,
        suspended_owner,
    }))
}

fn failed(error: impl fmt::Display) -> String {
    format!("cannot read the queues and mirrors of the source: {error}")
}
