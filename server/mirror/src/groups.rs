//! Copies the committed offsets of the groups that this broker coordinates.
//!
//! An offset is lowered to the end of the copy. After a forced promotion, new records follow there, and the group must
//! not skip them.

mod compare;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tidelog_broker::consumer_groups::Groups;
use tidelog_broker::mirrors::{self, Target};
use tidelog_log::LogIdentity;
use tidelog_proto::api::v1;
use tidelog_proto::group::{GroupId, GroupNameError};
use tidelog_proto::ids::Offset;
use tidelog_raft::coordinator::CommittedOffset;
use tidelog_raft::metadata::{MirrorPhase, Topic};
use tokio::time::{Instant, sleep, timeout};

use self::compare::differences;
use crate::divergence;
use crate::progress::GroupsRound;
use crate::run::{ROUND_INTERVAL, ROUND_INTERVAL_MIN, Run, coordinator_topic};
use crate::source::Source;
use crate::source::error::SourceError;
use crate::source::groups::{Position, SourceGroup};
use crate::source::layout::Layout;

/// An unchanged offset is stored again after this time, so that its group does not expire soon after a promotion.
const RENEW_AFTER_MS: i64 = 60 * 60 * 1000;

/// A group as the source has it, with its offsets in mirrored partitions.
struct GroupToCopy {
    id: GroupId,
    coordinator: Arc<Groups>,
    has_members: bool,
    positions: BTreeMap<LogIdentity, Position>,
    /// The other topics in which it has offsets.
    other_topics: BTreeSet<String>,
    /// The other groups whose names start with this one's. Their state topics must not be taken for this group's.
    namesakes: Vec<GroupId>,
}

/// Why a round does not copy a group.
#[derive(Debug, thiserror::Error)]
enum GroupError {
    #[error(transparent)]
    Source(#[from] SourceError),
    #[error(transparent)]
    Name(#[from] GroupNameError),
    #[error("its coordinator is changing")]
    CoordinatorChanging,
}

/// Copies the groups in rounds, for those partitions of `__coordinator` that this broker leads.
pub(crate) async fn run(run: Arc<Run>) {
    let mut source = run.source();
    let mut refresh = run.progress.refresh.subscribe();
    while !run.changes.definition.groups.is_empty() {
        let began = Instant::now();
        let state = run.changes.state();
        let all = coordinator_topic(&state).map(|topic| topic.partitions().map(|(log, _)| log).collect());
        let mut led: Vec<LogIdentity> = all.unwrap_or_default();
        led.retain(|log| Target::find(run.node(), *log).is_some());
        if led.is_empty() {
            *run.progress.groups.lock() = GroupsRound::default();
            sleep(ROUND_INTERVAL / 5).await;
            continue;
        }

        let mut problems = Vec::new();
        let copied = match read_all(&run, &mut source, &led, &mut problems).await {
            Ok((wanted, layout)) => {
                run.progress.groups.lock().round.differences = differences(&run, &wanted, &layout).into_report();
                Some(store_all(&run, &mut source, &layout, &wanted, &mut problems).await)
            }
            Err(error) => {
                run.changes.note_source_groups(None);
                problems.push(error.to_string());
                None
            }
        };
        {
            let mut progress = run.progress.groups.lock();
            if problems.is_empty() {
                progress.round.complete_at = Some(began);
                progress.coordinators = led.iter().map(|log| log.partition.get()).collect();
            }
            progress.round.problems = problems;
            progress.groups = copied.unwrap_or_else(|| std::mem::take(&mut progress.groups));
        }

        sleep(ROUND_INTERVAL_MIN).await;
        drop(timeout(ROUND_INTERVAL, refresh.changed()).await);
    }
}

/// Reads the groups that this broker must copy, and then the source's layout. Adds each unreadable group to `problems`.
async fn read_all(
    run: &Run,
    source: &mut Source,
    led: &[LogIdentity],
    problems: &mut Vec<String>,
) -> Result<(Vec<GroupToCopy>, Layout), SourceError> {
    let state = run.changes.state();
    let copies = run.topics_in(&state, MirrorPhase::Copying);
    let mut all = Vec::<GroupToCopy>::new();
    if copies.is_empty() {
        return Ok((all, Layout::default()));
    }

    let topics: BTreeMap<_, _> = copies.iter().map(|copy| (copy.topic.name.as_str(), &**copy.topic)).collect();
    let mut listed = BTreeSet::<GroupId>::new();
    for address in source.layout(Some(&[])).await?.brokers.values() {
        let groups = source.groups(address).await.inspect_err(|error| problems.push(error.to_string()));
        for group in groups.unwrap_or_default() {
            listed.extend(GroupId::new(group.name.as_str()));
            match read(run, source, &group, led, &topics).await {
                Ok(wanted) => all.extend(wanted),
                Err(reason) => problems.push(format!("group {} is not copied: {reason}", group.name)),
            }
        }
    }

    // Offsets name their topic only, so its ID is checked after they were read.
    let layout = source.layout(None).await?;
    for group in &mut all {
        let later = listed.range(&group.id..).skip(1);
        group.namesakes = later.take_while(|other| other.as_str().starts_with(group.id.as_str())).cloned().collect();
    }
    run.changes.note_source_groups(problems.is_empty().then_some(listed));

    let followed: BTreeSet<_> = copies.iter().filter(|copy| copy.follows(&layout)).map(|copy| copy.topic.id).collect();
    all.iter_mut().for_each(|group| group.positions.retain(|log, _| followed.contains(&log.topic_id)));
    all.retain(|group| !group.positions.is_empty());
    Ok((all, layout))
}

/// Reads a group; `None` if it is not this broker's to copy.
async fn read(
    run: &Run,
    source: &mut Source,
    group: &SourceGroup,
    led: &[LogIdentity],
    topics: &BTreeMap<&str, &Topic>,
) -> Result<Option<GroupToCopy>, GroupError> {
    let id = GroupId::new(group.name.as_str());
    let is_elsewhere = |id| run.node().coordinator_log(id).is_none_or(|log| !led.contains(&log));
    if group.is_share_group || !run.selection.has_group(&group.name) || id.as_ref().is_ok_and(is_elsewhere) {
        return Ok(None);
    }

    let mut positions = BTreeMap::new();
    let mut other_topics = BTreeSet::new();
    for position in source.committed(group).await? {
        if let Some(topic) = topics.get(position.topic.as_str()).filter(|it| it.partition(position.partition).is_some())
        {
            positions.insert(LogIdentity { topic_id: topic.id, partition: position.partition }, position);
        } else {
            other_topics.insert(position.topic);
        }
    }
    if positions.is_empty() {
        return Ok(None);
    }

    let id = id?;
    let coordinator = run.changes.coordinator(&id).ok_or(GroupError::CoordinatorChanging)?;
    Ok(Some(GroupToCopy {
        id,
        coordinator,
        has_members: group.has_members,
        positions,
        other_topics,
        namesakes: Vec::new(),
    }))
}

/// Stores the offsets of the groups, and returns a report for each group that is stored.
async fn store_all(
    run: &Run,
    source: &mut Source,
    layout: &Layout,
    all: &[GroupToCopy],
    problems: &mut Vec<String>,
) -> Vec<v1::MirroredGroup> {
    // Only an offset that has risen can lie beyond the end of the copy.
    let mut risen = BTreeSet::new();
    for wanted in all {
        let stored = wanted.coordinator.stored(&wanted.id);
        let known = |log| stored.as_ref().and_then(|group| group.offset(log)).map(|it| it.offset);
        risen.extend(wanted.positions.iter().filter(|(log, it)| known(**log) < Some(it.offset)).map(|(log, _)| *log));
    }
    let ends = mirrors::ends(run.node(), risen).await;
    // After a promotion, these ends may include the records of producers. Catch up, so that `plan` sees the promotion.
    if !ends.is_empty()
        && let Err(reason) = run.changes.catch_up().await
    {
        problems.push(format!("groups are not copied: {reason}"));
        return Vec::new();
    }
    let possibly_diverged = divergence::possibly_diverged(run, source, layout, &ends).await;

    let mut reports = Vec::new();
    for wanted in all {
        let (report, offsets) = plan(run, wanted, &ends, &possibly_diverged, problems);
        match run.changes.copy_offsets(&wanted.coordinator, &wanted.id, &offsets).await {
            Ok(()) => reports.push(report),
            Err(reason) => problems.push(format!("group {} is not copied: {reason}", wanted.id)),
        }
    }
    reports
}

/// Returns the state that a group will have, and the offsets to store for it.
fn plan(
    run: &Run,
    wanted: &GroupToCopy,
    ends: &BTreeMap<LogIdentity, Offset>,
    possibly_diverged: &BTreeSet<LogIdentity>,
    problems: &mut Vec<String>,
) -> (v1::MirroredGroup, Vec<(LogIdentity, CommittedOffset)>) {
    let state = run.changes.state();
    let stored = wanted.coordinator.stored(&wanted.id);
    let time_ms = run.node().clock().now_ms();
    let mut report = v1::MirroredGroup {
        name: wanted.id.to_string(),
        has_members_at_source: wanted.has_members,
        ..Default::default()
    };

    let mut offsets = Vec::new();
    for (&log, position) in wanted.positions.iter().filter(|(log, _)| state.mirrors().read_only(log.topic_id).is_some())
    {
        if report.topics.last() != Some(&position.topic) {
            report.topics.push(position.topic.clone());
        }
        if stored.as_ref().is_some_and(|group| group.has_own_offset(log)) {
            report.moved += 1;
            continue;
        }
        if possibly_diverged.contains(&log) {
            report.lowered += 1;
            problems.push(format!("offsets are not copied: the source may lack copied records of {}", position.topic));
            continue;
        }

        let known = stored.as_ref().and_then(|group| group.offset(log));
        let end = ends.get(&log).copied().or(known.map(|it| it.offset).filter(|known| *known >= position.offset));
        let Some(end) = end else {
            report.lowered += 1;
            problems.push(format!("offsets are not copied: {}/{} has no leader here", position.topic, log.partition));
            continue;
        };

        let offset = position.offset.min(end);
        let is_exact = offset == position.offset;
        report.exact += u32::from(is_exact);
        report.lowered += u32::from(!is_exact);
        // An application's metadata belongs to the offset that it has committed, so a lowered offset gets none.
        let metadata = if is_exact { position.metadata.clone() } else { String::new() };
        if known
            .is_none_or(|it| it.offset != offset || it.metadata != metadata || it.time_ms < time_ms - RENEW_AFTER_MS)
        {
            offsets.push((log, CommittedOffset { offset, leader_epoch: None, metadata, time_ms }));
        }
    }
    (report, offsets)
}
