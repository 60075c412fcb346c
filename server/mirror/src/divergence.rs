//! Finds the partitions in which the source may have diverged from the copy.
//!
//! A source can lose records that are already copied, as when it is restored from an old backup. Its state is then no
//! guide for the copy. Its offsets could skip copied records that no client has processed, its retention could delete
//! them, and a queue that it lacks may be lost instead of deleted.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tidelog_broker::mirrors;
use tidelog_log::LogIdentity;
use tidelog_proto::api::v1::{self, MirrorState};
use tidelog_proto::ids::{Offset, TopicId};
use tidelog_raft::metadata::{MetadataState, StopCause, Topic};
use tokio::time::{Instant, sleep};

use crate::run::Run;
use crate::source::Source;
use crate::source::layout::Layout;
use crate::source::records::Bound;
use crate::status::{self, millis};

/// How long to wait for the next fetch of each leader.
const FETCH_AWAITED: Duration = Duration::from_secs(5);

/// How often the leaders are asked meanwhile.
const ASK_INTERVAL: Duration = Duration::from_millis(300);

/// Returns the partitions whose source may have lost records. Callers must ignore the offsets, configs and queues that
/// they have read for them.
///
/// `copied` has the end of each partition to check. Call this after reading from the source: a partition passes only if
/// the source is at least as long as the copy, and its leader has fetched without a mismatch since the call began.
pub(crate) async fn possibly_diverged(
    run: &Run,
    source: &mut Source,
    layout: &Layout,
    copied: &BTreeMap<LogIdentity, Offset>,
) -> BTreeSet<LogIdentity> {
    let began = Instant::now();
    let state = run.changes.state();
    let mut possibly_diverged = shorter_at_source(&state, source, layout, copied).await;

    let with_records = copied.iter().filter(|(_, end)| **end > Offset::ZERO).map(|(log, _)| *log);
    let comparable =
        with_records.filter(|log| !possibly_diverged.contains(log) && !lacks_records(&state, *log)).collect();
    possibly_diverged.extend(not_compared_since(run, &state, began, comparable).await);
    possibly_diverged
}

/// Returns the topics that have a [`possibly_diverged`] partition, or one without a leader here.
pub(crate) async fn possibly_diverged_topics(
    run: &Run,
    source: &mut Source,
    layout: &Layout,
    topics: &[&Topic],
) -> BTreeSet<TopicId> {
    let logs: BTreeSet<_> = topics.iter().flat_map(|topic| topic.partitions()).map(|(log, _)| log).collect();
    let copied = mirrors::ends(run.node(), logs.clone()).await;
    let possibly_diverged = possibly_diverged(run, source, layout, &copied).await;
    logs.iter()
        .filter(|log| possibly_diverged.contains(log) || !copied.contains_key(log))
        .map(|log| log.topic_id)
        .collect()
}

/// Returns the partitions that are shorter at the source than here, or whose end at the source is unknown.
async fn shorter_at_source(
    state: &MetadataState,
    source: &mut Source,
    layout: &Layout,
    copied: &BTreeMap<LogIdentity, Offset>,
) -> BTreeSet<LogIdentity> {
    let copied: Vec<_> = copied.iter().collect();
    let mut shorter = BTreeSet::new();
    for of_topic in copied.chunk_by(|(one, _), (next, _)| one.topic_id == next.topic_id) {
        let Some(topic) = state.topic(of_topic[0].0.topic_id) else { continue };
        let (asked, partitions): (Vec<_>, Vec<_>) =
            of_topic.iter().filter_map(|it| Some((it, layout.partition(&topic.name, it.0.partition).ok()?))).unzip();
        let theirs = source.bounds(&partitions, Bound::End).await.unwrap_or_default();

        shorter.extend(of_topic.iter().map(|(log, _)| **log));
        for ((log, _), _) in asked.into_iter().zip(theirs).filter(|((_, end), theirs)| theirs >= *end) {
            shorter.remove(log);
        }
    }
    shorter
}

/// Checks whether a copy has stopped because the source has deleted records. Its leader then compares nothing.
fn lacks_records(state: &MetadataState, log: LogIdentity) -> bool {
    let stop = state.mirrors().topic(log.topic_id).and_then(|topic| topic.stops.get(&log.partition));
    stop.is_some_and(|stop| stop.cause != StopCause::Diverged && !stop.is_accepted)
}

/// Waits until the leader of each partition in `open` has a matching answer to a fetch that it sent after `since`.
/// Returns the partitions for which that has not happened in time.
async fn not_compared_since(
    run: &Run,
    state: &MetadataState,
    since: Instant,
    mut open: BTreeSet<LogIdentity>,
) -> BTreeSet<LogIdentity> {
    let mut is_worth_waiting = !open.is_empty();
    while is_worth_waiting && since.elapsed() < FETCH_AWAITED {
        sleep(ASK_INTERVAL).await;
        let age_max_ms = millis(since.elapsed());
        let partitions = status::gather(run.node(), &run.progress, &run.changes.name, false).await.partitions;
        let reports: BTreeMap<_, _> = partitions.iter().map(|it| ((it.topic.as_str(), it.partition), it)).collect();
        let report = |log: &LogIdentity| -> Option<&v1::MirroredPartition> {
            reports.get(&(state.topic(log.topic_id)?.name.as_str(), log.partition.get())).copied()
        };

        open.retain(|log| report(log).and_then(|it| it.compared_ms).is_none_or(|age_ms| age_ms >= age_max_ms));
        is_worth_waiting =
            open.iter().filter_map(report).any(|it| matches!(it.state(), MirrorState::Copying | MirrorState::CaughtUp));
    }
    open
}
