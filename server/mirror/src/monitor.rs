//! The metrics and the alerts of mirrors. Each broker reports the partitions that it leads.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, Weak};
use std::time::Duration;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric as _};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::gauge::ConstGauge;
use tidelog_broker::amqp_topology::may_have_bindings;
use tidelog_broker::finding::{AlertRule, Finding};
use tidelog_broker::mirrors::Target;
use tidelog_broker::replicas::Node;
use tidelog_proto::api::v1::{self, MirrorState};
use tidelog_proto::ids::TopicId;
use tidelog_proto::security::Name;
use tidelog_raft::metadata::MetadataState;

use crate::differences::{GROUP_ON_BOTH_SIDES, STANDBY_DENIED};
use crate::progress::AllProgress;
use crate::run::topics_of;
use crate::status;
use crate::survey::DECLARED_AGAIN;

/// A mirror is behind if it lacks records that are older than this.
const BEHIND_MAX: Duration = Duration::from_secs(60);

/// How long a standby may take to replace the copy of an AMQP queue without an alert.
const REPLACEMENT_TIME: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(crate) struct Gauges {
    pub(crate) node: Weak<Node>,
    pub(crate) mirrors: Arc<AllProgress>,
}

/// The partitions of a mirror that this broker leads, and that are not promoted.
struct LedPartitions {
    name: Name,
    report: v1::DescribeMirrorResponse,
    /// The longest time for which one of them has been behind its source. A partition that has not caught up under this
    /// leader counts from the start of the leadership.
    behind: Duration,
}

impl LedPartitions {
    fn all(node: &Node, mirrors: &AllProgress) -> Vec<Self> {
        let state = node.metadata.state().borrow().clone();
        let led = |name: &Name| {
            let progress = mirrors.of(name);
            let mut report = status::local(node, &progress, name, false);
            report.partitions.retain(|partition| partition.state() != MirrorState::Promoted);
            if state.mirrors().standby().is_some_and(|(standby, _)| standby == name) {
                excuse_amqp_queues(&state, &mut report);
            }

            let copies = topics_of(&state, name).filter(|copy| state.mirrors().read_only(copy.topic.id).is_some());
            let behind = copies.flat_map(|copy| copy.topic.partitions()).filter_map(|(log, _)| {
                let end = Target::find(node, log)?.offsets().end;
                progress.partition(log, |it| {
                    (!it.is_orphaned()).then(|| it.level_at(end).unwrap_or(it.led_since).elapsed())
                })
            });
            Self { name: name.clone(), report, behind: behind.max().unwrap_or_default() }
        };
        state.mirrors().all().map(|(name, _)| led(name)).collect()
    }

    /// Counts the offsets that the copies lacked at their last fetch.
    fn lag(&self) -> u64 {
        let lags = self.report.partitions.iter().filter_map(|it| it.source_end_offset?.checked_sub(it.end_offset?));
        lags.fold(0, u64::saturating_add)
    }

    fn count(&self, state: MirrorState) -> u64 {
        self.report.partitions.iter().filter(|partition| partition.state() == state).count() as u64
    }
}

/// Drops the recent problems of AMQP queues. Applications delete and declare them all the time, and a standby replaces
/// their copies by itself.
fn excuse_amqp_queues(state: &MetadataState, report: &mut v1::DescribeMirrorResponse) {
    let is_running = |topic_id: &TopicId| state.mirrors().topic(*topic_id).is_some_and(|copy| copy.stops.is_empty());
    let queues = state.mirrors().resting_queues().filter(|queue| may_have_bindings(queue));
    let topics = queues.map(|queue| queue.topic_id).filter(is_running).filter_map(|topic_id| state.topic(topic_id));
    let names: BTreeSet<_> = topics.map(|topic| topic.name.as_str()).collect();
    for partition in &mut report.partitions {
        let is_recent = partition.behind_ms.is_some_and(|behind_ms| behind_ms < status::millis(REPLACEMENT_TIME));
        if is_recent && names.contains(partition.topic.as_str()) && partition.problem.take().is_some() {
            partition.set_state(MirrorState::Copying);
        }
    }
    report.problems.retain(|problem| !problem.ends_with(DECLARED_AGAIN));
}

/// Returns at most one finding for each rule about mirrors.
pub fn findings(node: &Node, mirrors: &AllProgress) -> Vec<Finding> {
    let mut messages = BTreeMap::<AlertRule, Vec<String>>::new();
    for led in LedPartitions::all(node, mirrors) {
        let name = &led.name;
        let mut add = |rule, text: &str| messages.entry(rule).or_default().push(format!("mirror {name}: {text}"));

        for it in &led.report.partitions {
            if it.state() == MirrorState::Orphaned && it.partition == 0 {
                add(
                    AlertRule::MirrorOrphaned,
                    &format!("the source has deleted topic {}; promote its copy, or delete it", it.topic),
                );
            }
            let Some(problem) = &it.problem else { continue };
            let rule =
                if it.state() == MirrorState::Stopped { AlertRule::MirrorStopped } else { AlertRule::MirrorWaiting };
            add(rule, &format!("{}/{}: {problem}", it.topic, it.partition));
        }

        let left_behind = mirrors.of(name).left_behind.lock().clone();
        for problem in &led.report.problems {
            add(
                if Some(problem) == left_behind.as_ref() {
                    AlertRule::MirrorSourceInUse
                } else {
                    AlertRule::MirrorWaiting
                },
                problem,
            );
        }

        for split in led.report.differences.iter().filter(|difference| difference.kind == GROUP_ON_BOTH_SIDES) {
            let group = split.group.as_deref().unwrap_or_default();
            add(AlertRule::MirrorGroupSplit, &format!("group {group}: {}; {}", split.message, split.remedy));
        }
        for denied in led.report.differences.iter().filter(|difference| difference.kind == STANDBY_DENIED) {
            add(AlertRule::MirrorWaiting, &format!("{}; {}", denied.message, denied.remedy));
        }

        if led.behind > BEHIND_MAX {
            let seconds = led.behind.as_secs();
            add(
                AlertRule::MirrorBehind,
                &format!("the copy is {seconds} s behind; see: tidelog mirror describe {name}"),
            );
        }
    }

    let finding = |(rule, messages): (AlertRule, Vec<String>)| {
        let more = if messages.len() > 1 { format!(" (and {} more)", messages.len() - 1) } else { String::new() };
        Finding { rule, group: None, message: format!("{}{more}", messages[0]) }
    };
    messages.into_iter().map(finding).collect()
}

impl Collector for Gauges {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let all = self.node.upgrade().map_or_default(|node| LedPartitions::all(&node, &self.mirrors));
        let mut gauge = |name, help, value: fn(&LedPartitions) -> u64| {
            let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            all.iter().try_for_each(|led| {
                ConstGauge::new(value(led)).encode(family.encode_family(&[("mirror", led.name.as_str())])?)
            })
        };

        gauge("mirror_partitions", "Partitions that this broker copies, by mirror.", |it| {
            it.report.partitions.len() as u64
        })?;
        gauge("mirror_partitions_waiting", "Copies that retry after a problem, by mirror.", |it| {
            it.count(MirrorState::Waiting)
        })?;
        gauge("mirror_partitions_stopped", "Copies that need an operator, by mirror.", |it| {
            it.count(MirrorState::Stopped)
        })?;
        gauge(
            "mirror_lag_offsets",
            "Offsets that this broker's copies lacked at their last fetch, by mirror.",
            LedPartitions::lag,
        )?;
        gauge("mirror_behind_seconds", "The longest time since a copy was level with its source, by mirror.", |it| {
            it.behind.as_secs()
        })
    }
}
