//! Copies the queues of a Tidelog source. Each becomes a *resting* queue here, which starts to run at the promotion.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tidelog_broker::mirrors::{self, SourceQueue};
use tidelog_proto::api::v1;
use tidelog_proto::group::GroupId;
use tidelog_proto::queue::DLQ_SUFFIX;
use tidelog_raft::metadata::{MetadataState, MirrorPhase, Queue, Topic};
use tokio::time::Instant;

use super::error::SurveyError;
use super::held::{Ends, HeldStates, Reading};
use super::{Offer, unlisted};
use crate::differences::Differences;
use crate::divergence;
use crate::image::{Image, Part};
use crate::run::Run;
use crate::source::Source;
use crate::source::error::SourceError;
use crate::source::layout::Layout;
use crate::source::native::{Native, QueueScope};
use crate::source::records::Bound;

/// The topics that are being copied, by name.
pub(super) type Followed<'a> = BTreeMap<&'a str, &'a Topic>;

pub(super) struct Queues {
    image: Image,
    /// How long the source took to return the queues in the last round.
    pub(super) reading_time: Duration,
    /// The state of each queue that this leader has last stored.
    stored: BTreeMap<GroupId, SourceQueue>,
    pub(super) held: HeldStates,
    /// Whether the deletion of a copy waits for the ends of all queues.
    pub(super) has_deletions: bool,
}

impl Queues {
    pub(super) fn new(run: &Run) -> Self {
        Self {
            image: Image::new(&run.protocol),
            reading_time: Duration::ZERO,
            stored: BTreeMap::new(),
            held: HeldStates::default(),
            has_deletions: false,
        }
    }

    /// Reads all selected queues, and stores those that have changed.
    pub(super) async fn copy(
        &mut self,
        run: &Run,
        source: &mut Source,
        native: &Native,
        offer: &Offer,
        scope: QueueScope<'_>,
        problems: &mut Vec<String>,
    ) -> Result<Differences, SurveyError> {
        let state = run.changes.state();
        let followed = followed(run, &state, &offer.layout);
        let listings = offer.queues.iter().filter(|queue| followed.contains_key(queue.topic.as_str()));
        let (of_letters, of_jobs): (Vec<_>, Vec<_>) = listings.partition(|queue| queue.name.ends_with(DLQ_SUFFIX));
        let listings = [&of_jobs[..], &of_letters[..]].concat();
        let topics: BTreeMap<_, _> = listings.iter().map(|queue| (queue.name.clone(), queue.topic.as_str())).collect();

        for name in unlisted::review(run, source, offer, &followed, problems).await? {
            self.stored.remove(&name);
        }
        let resting = run.changes.state();
        // A dead-letter topic that is deleted here comes back with another ID.
        let is_whole = |queue: &Arc<Queue>| queue.dead_letter_topic.is_none_or(|id| resting.topic(id).is_some());
        self.stored.retain(|name, _| resting.mirrors().resting_queue(name).is_some_and(is_whole));
        self.held.begin_round(&resting, topics.keys());

        let mut changed = Vec::new();
        let mut differences = Differences::default();
        let began = Instant::now();
        // Queues of dead letters are read first and stored last; `held` has the reason.
        let letters = native.read(&of_letters, scope, &mut differences).await?;
        let mut read = native.read(&of_jobs, scope, &mut differences).await?;
        read.extend(letters);
        self.reading_time = began.elapsed();

        // Members of a queue of dead letters do not delay a promotion, because for AMQP they are the brokers
        // themselves.
        let busy = read.iter().flatten().filter(|it| it.has_members && !it.name.as_str().ends_with(DLQ_SUFFIX));
        *run.progress.busy_queues.lock() =
            busy.map(|it| running(it.name.as_str(), vec![it.topic.to_string()])).collect();

        for (listing, queue) in listings.iter().zip(read) {
            if queue.as_ref().is_ok_and(|queue| self.stored.get(&queue.name) == Some(queue)) {
                self.held.note_unchanged(&queue?.name);
                continue;
            }
            // A dead letter that is redriven returns to the topic of its queue.
            let of_main = listing.name.strip_suffix(DLQ_SUFFIX).and_then(|main| topics.get(main).copied());
            let related = [Some(listing.topic.as_str()), listing.dead_letter_topic.as_deref(), of_main];
            let related: Vec<_> =
                related.into_iter().flatten().filter_map(|name| followed.get(name).copied()).collect();
            let ends = source_ends(source, &offer.layout, &related).await.map_err(SurveyError::Source);
            match ends.and_then(|ends| Ok((queue?, ends))) {
                Ok((queue, ends)) => changed.push(self.held.reading(queue, ends)),
                Err(reason) => problems.push(format!("queue {} is not copied: {reason}", listing.name)),
            }
        }

        if self.has_deletions || changed.iter().any(|reading| reading.queue.name.as_str().ends_with(DLQ_SUFFIX)) {
            let names: BTreeSet<_> = of_jobs.iter().map(|queue| queue.topic.as_str()).collect();
            let all: Vec<_> = names.into_iter().filter_map(|name| followed.get(name).copied()).collect();
            match source_ends(source, &offer.layout, &all).await {
                Ok(ends) => {
                    let copied = mirrors::ends(run.node(), ends.keys().copied().collect::<Vec<_>>()).await;
                    self.held.note_ends_of_all(ends, &copied);
                }
                Err(reason) => problems.push(format!("the state of dead letters is not copied: {reason}")),
            }
        }

        self.store_all(run, source, &offer.layout, changed, problems).await;
        Ok(differences)
    }

    /// Stores each changed queue, as far as the records that its state depends on are copied.
    async fn store_all(
        &mut self,
        run: &Run,
        source: &mut Source,
        layout: &Layout,
        changed: Vec<Reading>,
        problems: &mut Vec<String>,
    ) {
        self.image.forget_old_writes();
        let resting = run.changes.state();
        let logs: BTreeSet<_> = changed.iter().flat_map(|reading| reading.ends.keys().copied()).collect();
        let copied = mirrors::ends(run.node(), logs).await;
        let possibly_diverged = divergence::possibly_diverged(run, source, layout, &copied).await;

        for reading in changed {
            let Reading { queue, ends: needed, .. } = &reading;
            if needed.keys().any(|log| possibly_diverged.contains(log)) {
                problems.push(format!("queue {} is not copied: the source may lack copied records", queue.name));
                continue;
            }
            // The topics of a new queue may still be electing their leaders.
            if resting.mirrors().resting_queue(&queue.name).is_some()
                && needed.keys().any(|log| !copied.contains_key(log))
            {
                problems.push(format!("queue {} is not copied: a partition has no leader here", queue.name));
            }

            let (queue, round) = self.held.choose(&resting, reading, &copied);
            match self.store(run, &queue).await {
                Ok(()) => {
                    self.held.note_stored(&queue.name, round);
                    self.stored.insert(queue.name.clone(), queue);
                }
                Err(reason) => problems.push(format!("queue {} is not copied: {reason}", queue.name)),
            }
        }
    }

    /// Stores the first unsettled offsets in the metadata, and then the rest of the state in the image. The order
    /// matters, because a promotion assumes that the image is not the newer one.
    async fn store(&mut self, run: &Run, queue: &SourceQueue) -> Result<(), SurveyError> {
        if let Some(excluded) = queue.dead_letter_topic.as_ref().filter(|topic| run.selection.excludes(topic.as_str()))
        {
            run.changes.create_dead_letters(queue, excluded).await?;
        }
        run.changes.put_queue(queue).await?;

        let topic_id = run.changes.state().mirrors().resting_queue(&queue.name).map(|resting| resting.topic_id);
        let Some((topic_id, delivery)) = topic_id.zip(queue.delivery.as_deref()) else { return Ok(()) };
        self.image.put(Part::Queue(topic_id, &queue.name), Some(delivery).filter(|bytes| !bytes.is_empty())).await?;
        Ok(())
    }
}

/// Reports a queue with members at the source like such a group, so that a promotion waits for them.
pub(super) fn running(name: &str, topics: Vec<String>) -> v1::MirroredGroup {
    v1::MirroredGroup { name: name.to_owned(), topics, has_members_at_source: true, ..Default::default() }
}

/// Returns the topics whose copies still follow the source.
pub(super) fn followed<'a>(run: &'a Run, state: &'a MetadataState, layout: &Layout) -> Followed<'a> {
    let copies = run.topics_in(state, MirrorPhase::Copying).into_iter().filter(|copy| copy.follows(layout));
    copies.map(|copy| (copy.topic.name.as_str(), &**copy.topic)).collect()
}

async fn source_ends(source: &mut Source, layout: &Layout, topics: &[&Topic]) -> Result<Ends, SourceError> {
    let mut ends = Ends::new();
    for topic in topics {
        let theirs = source.bounds(&layout.partitions(&topic.name)?, Bound::End).await?;
        ends.extend(topic.partitions().map(|(log, _)| log).zip(theirs));
    }
    Ok(ends)
}
