//! Copies the queues of Tidelog, as resting queues.
//!
//! A position may pass a job only once that job's dead letter is copied, and a schedule may pass a tick only once its
//! task is. So a new state of a queue is held back until its topics have reached the ends that the source had after it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tidelog_broker::mirrors::{self, SourceQueue};
use tidelog_log::LogIdentity;
use tidelog_proto::api::v1;
use tidelog_proto::group::GroupId;
use tidelog_proto::ids::Offset;
use tidelog_proto::queue::DLQ_SUFFIX;
use tidelog_raft::metadata::{MetadataState, MirrorPhase, Queue, Topic};
use tokio::time::Instant;

use super::{Offer, unlisted};
use crate::differences::Differences;
use crate::doubt;
use crate::image::{Image, Part};
use crate::run::Run;
use crate::source::Source;
use crate::source::layout::Layout;
use crate::source::native::{Extent, Native};
use crate::source::records::Bound;

type Ends = BTreeMap<LogIdentity, Offset>;

/// The topics that are being copied, by name.
pub(super) type Followed<'a> = BTreeMap<&'a str, &'a Topic>;

pub(super) struct Queues {
    image: Image,
    /// How long the source took to return the queues in the last round.
    pub(super) reading_time: Duration,
    /// The state of each queue that this leader has last stored.
    stored: BTreeMap<GroupId, SourceQueue>,
    /// The oldest state of each queue that is held back, and the ends that it waits for.
    held: BTreeMap<GroupId, (SourceQueue, Ends)>,
}

impl Queues {
    pub(super) fn new(run: &Run) -> Self {
        Self {
            image: Image::new(&run.home),
            reading_time: Duration::ZERO,
            stored: BTreeMap::new(),
            held: BTreeMap::new(),
        }
    }

    pub(super) async fn copy(
        &mut self,
        run: &Run,
        source: &mut Source,
        native: &Native,
        offer: &Offer,
        extent: Extent<'_>,
        problems: &mut Vec<String>,
    ) -> Result<Differences, String> {
        let state = run.changes.state();
        let followed = followed(run, &state, &offer.layout);
        let listings: Vec<_> =
            offer.queues.iter().filter(|queue| followed.contains_key(queue.topic.as_str())).collect();
        let topics: BTreeMap<_, _> = listings.iter().map(|queue| (queue.name.clone(), queue.topic.as_str())).collect();
        for name in unlisted::review(run, source, offer, &followed, problems).await? {
            self.stored.remove(&name);
        }
        let resting = run.changes.state();
        // A dead-letter topic that is deleted here comes back with another ID.
        let is_whole = |queue: &Arc<Queue>| queue.dead_letter_topic.is_none_or(|id| resting.topic(id).is_some());
        self.stored.retain(|name, _| resting.mirrors().resting_queue(name).is_some_and(is_whole));
        self.held.retain(|name, _| resting.mirrors().resting_queue(name).is_some());

        let mut changed = Vec::new();
        let mut differences = Differences::default();
        let began = Instant::now();
        let read = native.read(&listings, extent, &mut differences).await?;
        self.reading_time = began.elapsed();
        // The brokers themselves read the dead letters of AMQP.
        let busy = read.iter().flatten().filter(|it| it.has_members && !it.name.as_str().ends_with(DLQ_SUFFIX));
        *run.progress.busy_queues.lock() =
            busy.map(|it| running(it.name.as_str(), vec![it.topic.to_string()])).collect();
        for (listing, queue) in listings.iter().zip(read) {
            if queue.as_ref().is_ok_and(|queue| self.stored.get(&queue.name) == Some(queue)) {
                continue;
            }
            // A dead letter that is redriven returns to the topic of its queue.
            let of_main = listing.name.strip_suffix(DLQ_SUFFIX).and_then(|main| topics.get(main).copied());
            let related = [Some(listing.topic.as_str()), listing.dead_letter_topic.as_deref(), of_main];
            let related: Vec<_> =
                related.into_iter().flatten().filter_map(|name| followed.get(name).copied()).collect();
            match source_ends(source, &offer.layout, &related).await.and_then(|ends| Ok((queue?, ends))) {
                Ok(change) => changed.push(change),
                Err(reason) => problems.push(format!("queue {} is not copied: {reason}", listing.name)),
            }
        }
        self.store_all(run, source, &offer.layout, changed, problems).await;
        Ok(differences)
    }

    /// Stores as much of each changed queue as the copy supports.
    async fn store_all(
        &mut self,
        run: &Run,
        source: &mut Source,
        layout: &Layout,
        changed: Vec<(SourceQueue, Ends)>,
        problems: &mut Vec<String>,
    ) {
        self.image.forget_old_writes();
        let resting = run.changes.state();
        let logs: BTreeSet<_> = changed.iter().flat_map(|(_, ends)| ends.keys().copied()).collect();
        let copied = mirrors::ends(run.node(), logs).await;
        let doubtful = doubt::doubtful(run, source, layout, &copied).await;
        for (queue, needed) in changed {
            if needed.keys().any(|log| doubtful.contains(log)) {
                problems.push(format!("queue {} is not copied: the source may lack copied records", queue.name));
                continue;
            }
            // The topics of a new queue may still be electing their leaders.
            if resting.mirrors().resting_queue(&queue.name).is_some()
                && needed.keys().any(|log| !copied.contains_key(log))
            {
                problems.push(format!("queue {} is not copied: a partition has no leader here", queue.name));
            }
            let queue = self.choose(&resting, queue, needed, &copied);
            match self.store(run, &queue).await {
                Ok(()) => drop(self.stored.insert(queue.name.clone(), queue)),
                Err(reason) => problems.push(format!("queue {} is not copied: {reason}", queue.name)),
            }
        }
    }

    /// Stores the first unsettled offsets before the rest of the state, which a promotion takes to be no newer.
    async fn store(&mut self, run: &Run, queue: &SourceQueue) -> Result<(), String> {
        if let Some(excluded) = queue.dead_letter_topic.as_ref().filter(|topic| run.selection.excludes(topic.as_str()))
        {
            run.changes.create_dead_letters(queue, excluded).await?;
        }
        run.changes.put_queue(queue).await?;
        let topic_id = run.changes.state().mirrors().resting_queue(&queue.name).map(|resting| resting.topic_id);
        let Some((topic_id, delivery)) = topic_id.zip(queue.delivery.as_deref()) else { return Ok(()) };
        self.image.put(Part::Queue(topic_id, &queue.name), Some(delivery).filter(|bytes| !bytes.is_empty())).await
    }

    /// Returns the newest state of a queue that the copy supports. Configs, and moves backwards, never wait.
    fn choose(
        &mut self,
        state: &MetadataState,
        mut queue: SourceQueue,
        mut needed: Ends,
        copied: &Ends,
    ) -> SourceQueue {
        let is_reached =
            |needed: &Ends| needed.iter().all(|(log, end)| copied.get(log).unwrap_or(&Offset::ZERO) >= end);
        let held = self.held.remove(&queue.name);
        let resting = state.mirrors().resting_queue(&queue.name);
        if resting.is_none() {
            // The first copy of a topic may take days. Waiting for it would repeat all the settled jobs in it.
            needed.retain(|log, _| state.topic(log.topic_id).is_some_and(|topic| topic.name != queue.topic));
        }
        if is_reached(&needed) {
            return queue;
        }
        let Some(resting) = resting else {
            self.held.insert(queue.name.clone(), (queue.clone(), needed));
            queue.starts.fill(Offset::ZERO);
            queue.delivery = None;
            return queue;
        };
        let (reached, waiting) =
            if held.as_ref().is_some_and(|(_, ends)| is_reached(ends)) { (held, None) } else { (None, held) };
        let reached = reached.map(|(earlier, _)| earlier);
        self.held.insert(queue.name.clone(), waiting.unwrap_or_else(|| (queue.clone(), needed)));

        let starts = reached.as_ref().map_or(&resting.starts, |earlier| &earlier.starts);
        queue.starts = queue.starts.iter().zip(starts).map(|(new, safe)| *new.min(safe)).collect();
        queue.delivery = reached.as_ref().and_then(|earlier| earlier.delivery.clone());
        for schedule in &mut queue.schedules {
            let name = &schedule.schedule.name;
            let earlier = reached.iter().flat_map(|it| &it.schedules).find(|it| it.schedule.name == *name);
            let safe_ms = earlier.map(|it| it.after_ms).or(resting.schedules.get(name).map(|it| it.cursor.after_ms));
            schedule.after_ms = schedule.after_ms.min(safe_ms.unwrap_or(i64::MAX));
        }
        queue
    }
}

/// Reports a queue with members at the source like such a group, so that a promotion waits for them.
pub(super) fn running(name: &str, topics: Vec<String>) -> v1::MirroredGroup {
    v1::MirroredGroup { name: name.to_owned(), topics, has_members_at_source: true, ..Default::default() }
}

pub(super) fn followed<'a>(run: &'a Run, state: &'a MetadataState, layout: &Layout) -> Followed<'a> {
    let copies = run.topics_in(state, MirrorPhase::Copying).into_iter().filter(|copy| copy.follows(layout));
    copies.map(|copy| (copy.topic.name.as_str(), &**copy.topic)).collect()
}

async fn source_ends(source: &mut Source, layout: &Layout, topics: &[&Topic]) -> Result<Ends, String> {
    let mut ends = Ends::new();
    for topic in topics {
        let theirs = source.bounds(&layout.places(&topic.name)?, Bound::End).await?;
        ends.extend(topic.partitions().map(|(log, _)| log).zip(theirs));
    }
    Ok(ends)
}
