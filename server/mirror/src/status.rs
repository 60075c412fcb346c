//! Reports the progress of a mirror: that of this broker, or that of all.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use tidelog_broker::limits::MESSAGE_BYTES_MAX;
use tidelog_broker::mirrors::Target;
use tidelog_broker::replicas::Node;
use tidelog_log::LogIdentity;
use tidelog_proto::api::v1::mirrors_client::MirrorsClient;
use tidelog_proto::api::v1::{self, MirrorState};
use tidelog_proto::ids::{BrokerId, Offset};
use tidelog_proto::security::Name;
use tidelog_raft::metadata::{MetadataState, MirrorPhase, Stop, StopCause};
use tokio::time::timeout;
use tonic::Status;
use tonic::transport::Channel;

use crate::differences;
use crate::progress::{MAY_HAVE_DIVERGED, Problem, Progress};
use crate::run::{TopicCopy, coordinator_topic, topics_of};

/// How long a broker has to report.
const REPORT_TIMEOUT: Duration = Duration::from_secs(3);

/// The copy counts as caught up only if the source's end was read within this time.
const SOURCE_ENDS_AGE_MAX: Duration = Duration::from_secs(5);

/// The most problems that a broker reports, beside those of its partitions.
const PROBLEMS_MAX: usize = 100;

pub(crate) fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

pub(crate) async fn client(node: &Node, broker: BrokerId) -> Result<MirrorsClient<Channel>, Status> {
    Ok(MirrorsClient::new(node.peers().channel(broker).await?).max_decoding_message_size(MESSAGE_BYTES_MAX))
}

/// Lists the other brokers that are running.
pub(crate) fn other_brokers(node: &Node, state: &MetadataState) -> Vec<BrokerId> {
    state.brokers().map(|(id, _)| id).filter(|id| *id != node.config.node_id && node.is_up(*id)).collect()
}

/// Reports the partitions that this broker leads, and its rounds.
pub(crate) fn local(node: &Node, progress: &Progress, name: &Name, refresh: bool) -> v1::DescribeMirrorResponse {
    let state = node.metadata.state().borrow().clone();
    if refresh {
        progress.refresh.send_replace(());
    }

    let mut partitions = Vec::new();
    for copy in topics_of(&state, name) {
        for (log, target) in copy.topic.partitions().filter_map(|(log, _)| Some((log, Target::find(node, log)?))) {
            partitions.push(with_progress(from_metadata(&state, copy, log), copy, log, &target, progress));
        }
    }

    let survey = progress.survey.lock().clone();
    let groups = progress.groups.lock().clone();
    let mut differences = [survey.differences, groups.round.differences].concat();
    let copied: BTreeSet<_> = topics_of(&state, name)
        .filter(|copy| copy.mirrored.phase == MirrorPhase::Copying)
        .map(|copy| copy.topic.name.as_str())
        .collect();
    differences::retain_topics(&mut differences, |topic| copied.contains(topic));
    differences.retain(|_| !copied.is_empty() || state.mirrors().standby().is_some_and(|(it, _)| it == name));

    let problems =
        progress.promotion_problems.lock().clone().into_iter().chain(survey.problems).chain(groups.round.problems);
    v1::DescribeMirrorResponse {
        partitions,
        groups: [groups.groups, progress.busy_queues.lock().clone()].concat(),
        problems: problems.take(PROBLEMS_MAX).chain(progress.left_behind.lock().clone()).collect(),
        topics_age_ms: survey.complete_at.map(|at| millis(at.elapsed())),
        groups_age_ms: groups.round.complete_at.map(|at| millis(at.elapsed())),
        coordinators: groups.coordinators,
        metadata_version: state.metadata_version().get(),
        differences,
        ..Default::default()
    }
}

/// Asks all running brokers, and reports every partition that this broker's metadata has.
pub(crate) async fn gather(node: &Node, progress: &Progress, name: &Name, refresh: bool) -> v1::DescribeMirrorResponse {
    let ask = |broker| {
        let request = v1::DescribeMirrorRequest { name: name.to_string(), only_local: true, refresh };
        timeout(REPORT_TIMEOUT, async move { client(node, broker).await?.describe_mirror(request).await })
    };
    let before = node.metadata.state().borrow().clone();
    let others = other_brokers(node, &before);
    let answers = join_all(others.into_iter().map(ask)).await.into_iter().flatten().flatten();
    let reports: Vec<_> =
        answers.map(tonic::Response::into_inner).chain([local(node, progress, name, refresh)]).collect();

    let state = node.metadata.state().borrow().clone();
    let mut partitions = BTreeMap::new();
    for copy in topics_of(&state, name) {
        let unreported = copy.topic.partitions().map(|(log, _)| from_metadata(&state, copy, log));
        partitions.extend(unreported.map(|it| ((it.topic.clone(), it.partition), it)));
    }
    // During an election, two brokers can report the same partition. The later epoch counts.
    for reported in reports.iter().flat_map(|report| &report.partitions) {
        let known = partitions.get_mut(&(reported.topic.clone(), reported.partition));
        if let Some(known) = known.filter(|known| known.leader_epoch <= reported.leader_epoch) {
            known.clone_from(reported);
        }
    }

    let groups: BTreeMap<_, _> = reports.iter().flat_map(|it| &it.groups).map(|it| (&it.name, it.clone())).collect();
    let problems: BTreeSet<_> = reports.iter().flat_map(|report| report.problems.clone()).collect();
    let mut differences: Vec<_> = reports.iter().flat_map(|report| report.differences.clone()).collect();
    differences::sort(&mut differences);
    let coordinators: BTreeSet<_> = reports.iter().flat_map(|report| report.coordinators.clone()).collect();
    let has_all = coordinator_topic(&state).is_some_and(|topic| topic.partitions.len() == coordinators.len());
    v1::DescribeMirrorResponse {
        partitions: partitions.into_values().collect(),
        groups: groups.into_values().collect(),
        problems: problems.into_iter().collect(),
        topics_age_ms: reports.iter().filter_map(|report| report.topics_age_ms).min(),
        groups_age_ms: reports.iter().filter_map(|report| report.groups_age_ms).max().filter(|_| has_all),
        coordinators: coordinators.into_iter().collect(),
        metadata_version: reports.iter().map(|report| report.metadata_version).min().unwrap_or(0),
        differences,
        ..Default::default()
    }
}

/// Reports what the metadata says about a partition.
fn from_metadata(
    state: &MetadataState,
    TopicCopy { topic, mirrored }: TopicCopy<'_>,
    log: LogIdentity,
) -> v1::MirroredPartition {
    let stop = mirrored.stops.get(&log.partition).filter(|stop| !stop.is_accepted);
    let is_paused = state.mirrors().get(&mirrored.mirror).is_some_and(|mirror| mirror.is_paused);
    let known = match mirrored.phase {
        MirrorPhase::Promoted => MirrorState::Promoted,
        MirrorPhase::Importing => MirrorState::Promoting,
        MirrorPhase::Copying if stop.is_some() => MirrorState::Stopped,
        MirrorPhase::Copying if is_paused => MirrorState::Paused,
        MirrorPhase::Copying | MirrorPhase::Promoting => MirrorState::Unspecified,
    };
    v1::MirroredPartition {
        topic: topic.name.to_string(),
        partition: log.partition.get(),
        state: known.into(),
        end_offset: mirrored.ends.get(log.partition.get() as usize).copied().map(Offset::get),
        problem: stop.map(|stop| explained(*stop, &mirrored.mirror)),
        ..Default::default()
    }
}

/// Adds what only the partition's leader knows: its end, its lag and its last problem.
fn with_progress(
    mut report: v1::MirroredPartition,
    copy: TopicCopy<'_>,
    log: LogIdentity,
    target: &Target,
    progress: &Progress,
) -> v1::MirroredPartition {
    let progress = progress.partition(log, |progress| progress.clone());
    report.leader_epoch = target.epoch.get();
    report.source_end_offset = progress.seen.map(|seen| seen.end.get());
    if copy.mirrored.phase >= MirrorPhase::Importing {
        return report;
    }

    let end = progress.final_end.unwrap_or(target.offsets().end);
    report.end_offset = Some(end.get());
    report.behind_ms = progress.level_at(end).map(|at| millis(at.elapsed()));
    report.compared_ms = progress.seen.map(|seen| millis(seen.at.elapsed()));
    report.quiet_ms = millis(progress.quiet_for());
    report.has_open_transaction = progress.seen.is_some_and(|seen| seen.stable_end < seen.end);

    if report.state() == MirrorState::Unspecified && progress.is_orphaned() && progress.final_end.is_none() {
        report.set_state(MirrorState::Orphaned);
    } else if report.state() == MirrorState::Unspecified {
        let is_level =
            progress.seen.is_some_and(|seen| seen.stable_end <= end && seen.at.elapsed() < SOURCE_ENDS_AGE_MAX);
        let problem = progress.problem.filter(|_| copy.mirrored.phase == MirrorPhase::Copying);
        report.set_state(match &problem {
            _ if progress.final_end.is_some() => MirrorState::Promoting,
            Some(problem) if problem.needs_operator => MirrorState::Stopped,
            Some(_) => MirrorState::Waiting,
            // As long as a loss is accepted, the copy could still skip records.
            None if is_level && !copy.mirrored.stops.contains_key(&log.partition) => MirrorState::CaughtUp,
            None => MirrorState::Copying,
        });
        report.problem = problem.map(|Problem { text, .. }| {
            match progress.may_have_diverged && !text.starts_with(MAY_HAVE_DIVERGED) {
                true => format!("{MAY_HAVE_DIVERGED}, and {text}"),
                false => text,
            }
        });
    }
    report
}

/// Says why a copy has stopped, and what the operator can do.
fn explained(Stop { cause, offset, .. }: Stop, mirror: &Name) -> String {
    let again = "to copy the topic again, delete it here";
    let accept = format!("to continue without them, run: tidelog mirror resume {mirror} --accept-loss");
    match cause {
        StopCause::Diverged => format!(
            "the source has diverged: it has lost or replaced the copied record at offset {offset}; to keep the copy, \
             promote the topic with --force; {again}"
        ),
        StopCause::RecordsDeleted => {
            format!("the source has deleted records from offset {offset} on before their copy; {accept}")
        }
        StopCause::TombstonesDeleted => format!(
            "the copy was behind for longer than the source's delete.retention.ms, so tombstones from offset {offset} on \
             may be missing; {again}; {accept}"
        ),
    }
}
