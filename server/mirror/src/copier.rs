//! Copies the records of the partitions that this broker leads.
//!
//! - `link`: one task for each broker of the source, with all partitions that are fetched from that broker
//! - `partition`: decides what to fetch and to append for one partition
//! - `writer`: commits its batches
//! - `error`: why it fails, and whether a retry can help
//!
//! A new leader brings its metadata up to date before it copies. Otherwise it could miss a promotion for which an
//! earlier leader has ended the copy, and append the source's records after those of a producer.

mod error;
mod link;
mod partition;
mod writer;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tidelog_broker::mirrors::Target;
use tidelog_log::LogIdentity;
use tidelog_proto::ids::Offset;
use tidelog_proto::security::{Operation, Resource};
use tidelog_raft::metadata::{ConfigValue, MetadataState, MirrorPhase, TopicConfigKey};
use tidelog_raft::tasks::{AbortOnDrop, TaskKind, spawn};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use self::error::CopyError;
use self::partition::Assignment;
use crate::run::{ROUND_INTERVAL, Run, TopicCopy};
use crate::source::error::{SourceError, UNKNOWN_TOPIC};
use crate::source::layout::Layout;

/// How often the copier checks which partitions this broker leads.
const TICK: Duration = Duration::from_millis(250);

/// The source counts as keeping its tombstones for at least this long. Otherwise any change of leader could stop a
/// copy.
const TOMBSTONES_KEPT_MIN: Duration = Duration::from_secs(60);

/// The result of the last request for the source's layout.
struct LastLayout {
    /// This cluster's metadata at the time of the request. The layout says nothing about topics that were added since.
    asked_for: MetadataState,
    layout: Result<Layout, SourceError>,
}

/// The handle of a link's task, which is aborted when this is dropped.
struct Link {
    assignments: watch::Sender<Vec<Assignment>>,
    _task: AbortOnDrop,
}

pub(crate) async fn run(run: Arc<Run>) {
    let (sender, found) = watch::channel(None);
    tokio::join!(find_leaders(&run, sender), assign(&run, found));
}

/// Reads the source's layout in each round, and sooner when a link has found it outdated.
async fn find_leaders(run: &Run, found: watch::Sender<Option<LastLayout>>) {
    let mut source = run.source();
    let mut pause = TICK;
    loop {
        let state = run.changes.state();
        let names: Vec<_> =
            run.topics_in(&state, MirrorPhase::Copying).iter().map(|it| it.topic.name.clone()).collect();
        let layout = source.layout(Some(&names)).await;
        found.send_replace(Some(LastLayout { asked_for: state, layout }));

        sleep(pause).await;
        let is_troubled = timeout(ROUND_INTERVAL, run.layout_is_outdated.notified()).await.is_ok();
        pause = if is_troubled { (pause + TICK).min(ROUND_INTERVAL / 2) } else { TICK };
        // The layout keeps being wrong, so the broker that answers may be cut off from its cluster. Ask another one.
        if pause == ROUND_INTERVAL / 2 {
            source.disconnect();
        }
    }
}

/// Keeps one link running for each broker of the source that leads a partition which this broker copies.
async fn assign(run: &Arc<Run>, mut found: watch::Receiver<Option<LastLayout>>) {
    let mut links = BTreeMap::<String, Link>::new();
    let mut confirmed = BTreeMap::new();
    loop {
        confirm_leaderships(run, &mut confirmed).await;
        let plan = found.borrow_and_update().as_ref().map_or_default(|found| plan(run, &confirmed, found));

        links.retain(|address, _| plan.contains_key(address));
        for (address, assignments) in plan {
            let link = links.entry(address.clone()).or_insert_with(|| {
                let (assignments, receiver) = watch::channel(Vec::new());
                let task = spawn(
                    TaskKind::Owned(run.node().supervisor()),
                    "link of a mirror",
                    link::run(Arc::clone(run), address, receiver),
                );
                Link { assignments, _task: AbortOnDrop(task) }
            });
            if *link.assignments.borrow() != assignments {
                link.assignments.send_replace(assignments);
            }
        }
        drop(timeout(TICK, found.changed()).await);
    }
}

/// Updates `confirmed`, the partitions that this broker may copy. It adds a newly led partition only after the metadata
/// has caught up.
async fn confirm_leaderships(run: &Run, confirmed: &mut BTreeMap<LogIdentity, Target>) {
    let state = run.changes.state();
    let mut led = BTreeMap::new();
    for copy in run.topics_in(&state, MirrorPhase::Copying) {
        led.extend(copy.topic.partitions().filter_map(|(log, _)| Some((log, Target::find(run.node(), log)?))));
    }

    let is_promoted =
        |log: &LogIdentity| state.mirrors().topic(log.topic_id).is_some_and(|it| it.phase != MirrorPhase::Copying);
    run.progress.partitions.lock().retain(|log, _| led.contains_key(log) || is_promoted(log));
    confirmed.retain(|log, target| led.get(log) == Some(target));
    if confirmed.len() == led.len() {
        return;
    }

    match run.changes.catch_up().await {
        Ok(()) => *confirmed = led,
        Err(error) => {
            let problem = CopyError::OutdatedMetadata(error).to_problem();
            for log in led.into_keys().filter(|log| !confirmed.contains_key(log)) {
                run.progress.note_problem(log, problem.clone());
            }
        }
    }
}

/// Returns the partitions to copy, by the address of their leader at the source. Notes a problem for each other one.
fn plan(run: &Run, led: &BTreeMap<LogIdentity, Target>, found: &LastLayout) -> BTreeMap<String, Vec<Assignment>> {
    let state = run.changes.state();
    let mut plan = BTreeMap::<_, Vec<_>>::new();
    for copy in run.topics_in(&state, MirrorPhase::Copying) {
        let authorized = run.changes.authorize(Operation::Write, Resource::Topic(copy.topic.name.as_str()));
        let authorized = authorized.map_err(CopyError::Suspended);
        let described = found.layout.as_ref().map(|layout| layout.topic_id(&copy.topic.name));
        let is_missing = matches!(described, Ok(Err(SourceError::Refused { code: UNKNOWN_TOPIC, .. })));

        for (log, target) in copy.topic.partitions().filter_map(|(log, _)| Some((log, led.get(&log)?))) {
            let is_missing = is_missing && found.asked_for.topic(log.topic_id).is_some();
            let is_orphaned = run.progress.partition(log, |progress| {
                progress.missing_since = is_missing.then(|| progress.missing_since.unwrap_or_else(Instant::now));
                progress.is_orphaned()
            });
            if is_orphaned {
                continue;
            }

            if found.asked_for.topic(log.topic_id).and_then(|topic| topic.partition(log.partition)).is_none() {
                run.layout_is_outdated.notify_one();
            } else if let Err(error) = &authorized {
                run.progress.note_problem(log, error.to_problem());
            } else if copy.mirrored.stops.get(&log.partition).is_none_or(|stop| stop.is_accepted) {
                match assignment(copy, log, target, found) {
                    Ok(assignment) => {
                        plan.entry(assignment.source_partition.address.clone()).or_default().push(assignment);
                    }
                    Err(error) => {
                        run.progress.note_problem(log, CopyError::Source(error).to_problem());
                        run.layout_is_outdated.notify_one();
                    }
                }
            }
        }
    }
    plan
}

fn assignment(
    copy: TopicCopy<'_>,
    log: LogIdentity,
    target: &Target,
    found: &LastLayout,
) -> Result<Assignment, SourceError> {
    let TopicCopy { topic, mirrored } = copy;
    let layout = found.layout.as_ref().map_err(SourceError::clone)?;
    layout.check_topic(&topic.name, mirrored.source_id)?;

    let tombstones_kept = match mirrored.source_configs.get(TopicConfigKey::DeleteRetentionMs) {
        Some(ConfigValue::Number(ms)) => Duration::from_millis(ms).max(TOMBSTONES_KEPT_MIN),
        _ => Duration::MAX,
    };
    Ok(Assignment {
        log,
        target: target.clone(),
        source_partition: layout.partition(&topic.name, log.partition)?,
        first_offset: mirrored.starts.get(log.partition.get() as usize).copied().unwrap_or(Offset::ZERO),
        tombstones_kept: copy.is_compacted().then_some(tombstones_kept),
        is_transient: copy.is_transient(),
        accepts_loss: mirrored.stops.contains_key(&log.partition),
    })
}
