//! Restores the groups and queues of a cluster whose topics have their records.

use std::collections::BTreeMap;

use tidelog_client::{Client, ErrorCode, Name, Queue, QueueError};
use tidelog_command::error::CommandError;
use tidelog_command::options::Options;
use tidelog_command::terminal::{Progress, listed};
use tidelog_proto::ids::TopicId;
use tidelog_proto::queue::DLQ_SUFFIX;

use super::index::{Index, TOPICS_DIR};
use super::journal::{Journal, Step};
use super::omissions::Kind;
use super::verified::Topic;
use crate::commands::backup::groups;
use crate::commands::backup::queues::SavedQueue;

/// The cluster that is being restored.
pub(super) struct Target<'a> {
    pub(super) client: &'a Client,
    pub(super) journal: Journal,
    /// The topics that have all their records.
    pub(super) filled: BTreeMap<String, TopicId>,
    pub(super) options: Options,
}

/// A queue that exists, and waits for its state.
pub(super) struct Prepared<'a> {
    topic: &'a Topic,
    saved: &'a SavedQueue,
    step: Step<'a>,
    queue: Queue,
}

impl Target<'_> {
    pub(super) async fn commit_offsets(&self, topic: &Topic) -> Result<(), CommandError> {
        let step = Step::Groups(self.filled[&topic.name]);
        if topic.saved.manifest.groups.is_empty() || self.journal.has(step) {
            return Ok(());
        }
        for (group, committed) in &topic.saved.manifest.groups {
            let commits = groups::converted(&topic.name, committed, &topic.partitions);
            self.client.admin().commit_group_offsets(group, &commits).await?;
        }
        Ok(self.journal.add(step).await?)
    }

    /// Creates the selected queues of the filled topics, paused. Those of dead letters come last, because their sources
    /// create them.
    pub(super) async fn prepare_queues<'a>(
        &self,
        topics: &'a [Topic],
        is_selected: impl Fn(&str) -> bool,
    ) -> Result<Vec<Prepared<'a>>, CommandError> {
        let filled = topics.iter().filter(|topic| self.filled.contains_key(&topic.name));
        let mut queues: Vec<_> =
            filled.flat_map(|topic| topic.saved.queues.iter().map(move |it| (topic, it))).collect();
        queues.retain(|(_, saved)| is_selected(&saved.summary.queue));
        queues.sort_by_key(|(_, saved)| saved.summary.queue.ends_with(DLQ_SUFFIX));
        let progress = Progress::step("queues created", queues.len(), self.options.quiet);
        let mut prepared = Vec::new();
        for (topic, saved) in queues {
            let step = Step::Queue(self.filled[&topic.name], &saved.summary.queue);
            let letters = saved.summary.dead_letter_topic.as_deref();
            let builder = self.client.queue(&saved.summary.queue).topic(&topic.name).dead_letter_topic(letters);
            let queue = if self.journal.has(step) { builder.open().await? } else { saved.prepare(builder).await? };
            if let Some(letters) = letters.filter(|_| queue.listing().dead_letter_topic.is_none()) {
                queue.attach_dead_letter_topic(letters).await?;
            }
            prepared.push(Prepared { topic, saved, step, queue });
            progress.advance(1);
        }
        Ok(prepared)
    }

    /// Gives all queues their delivery state, and only then starts them and their schedules.
    pub(super) async fn start_queues(&self, queues: &[Prepared<'_>]) -> Result<(), CommandError> {
        let progress = Progress::step("queues restored", queues.len(), self.options.quiet);
        // A queue of dead letters has its state before its source can add to it.
        for Prepared { topic, saved, step, queue } in queues.iter().rev() {
            if !self.journal.has(*step) {
                saved.import(queue, &topic.partitions).await?;
                self.journal.add(*step).await?;
            }
            progress.advance(1);
        }
        drop(progress);
        let progress = Progress::step("queues started", queues.len(), self.options.quiet);
        for Prepared { saved, queue, .. } in queues {
            saved.resume(queue).await?;
            progress.advance(1);
        }
        Ok(())
    }
}

/// Pauses the queues that withheld their dead letters, because with another owner they would write them.
pub(super) fn pause_suspended(topics: &mut [Topic], index: &mut Index) {
    for queue in topics.iter_mut().flat_map(|topic| &mut topic.saved.queues) {
        let name = &queue.summary.queue;
        if index.owners.get(name).is_some_and(|owner| owner.is_suspended) {
            queue.configs.insert("paused".to_owned(), "true".to_owned());
            index.omissions.add(Kind::QueueState, format!("the suspension of queue {name}, which is paused instead"));
        }
    }
}

/// Leaves out the schedules that were suspended, because they would run with the permissions of the caller.
pub(super) fn omit_suspended_schedules(topics: &mut [Topic], index: &mut Index) {
    for topic in topics {
        for queue in &mut topic.saved.queues {
            for name in index.suspended_schedules.get(&queue.summary.queue).into_iter().flatten() {
                queue.remove_schedule(name);
                index.omissions.add(Kind::QueueState, format!(
                    "schedule {name} of queue {}, which was suspended; its definition is in {TOPICS_DIR}/{}/queues.json",
                    queue.summary.queue, topic.name
                ));
            }
        }
    }
}

/// Gives the queues their former owners, and adds those that the brokers refuse to the omissions.
pub(super) async fn set_owners(client: &Client, index: &mut Index, options: Options) -> Result<(), QueueError> {
    let queues = client.queues_with_owners().await?;
    let progress = Progress::step("owners restored", queues.len(), options.quiet);
    let mut refused = BTreeMap::<&str, Vec<String>>::new();
    for (listing, current) in queues {
        progress.advance(1);
        let Some(owner) = index.owners.get(&listing.name) else { continue };
        let queue = client.listed_queue(listing)?;
        if current.is_none_or(|current| current.user != owner.user) && !set_owner(&queue, &owner.user).await? {
            refused.entry(&owner.user).or_default().push(queue.name().to_owned());
        }
    }
    for (user, queues) in refused {
        index.omissions.add(
            Kind::QueueState,
            format!("user {user} as the owner of these queues, which are yours: {}", listed(queues)),
        );
    }
    Ok(())
}

/// Returns `false` if the user is not stored, or has no rules for the queue's topics, or if a rule protects the queue.
async fn set_owner(queue: &Queue, user: &str) -> Result<bool, QueueError> {
    let refusals = [ErrorCode::ResourceNotFound, ErrorCode::InvalidRequest, ErrorCode::GroupAuthorizationFailed];
    let Ok(user) = Name::new(user) else { return Ok(false) };
    match queue.set_owner(&user).await {
        Err(error) if error.code().is_some_and(|code| refusals.contains(&code)) => Ok(false),
        // An AMQP queue can expire meanwhile.
        Err(error) if error.code() == Some(ErrorCode::GroupIdNotFound) => Ok(true),
        result => result.map(|()| true),
    }
}
