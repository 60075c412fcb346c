//! Self-healing: the controller moves replicas off lost brokers and filling disks, if `heal_after_ms` is set.
//!
//! It only starts ordinary moves, in which a replica leaves after its successor has caught up. So a wrong diagnosis
//! costs a copy, but no record.

mod plan;
pub(super) mod policy;
#[cfg(test)]
mod tests;
mod watch;

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tidelog_log::LogIdentity;
use tidelog_proto::ids::BrokerId;
use tidelog_raft::metadata::MetadataState;
use tokio::time::{Instant, sleep, timeout};

use self::plan::{Obstacle, Plan, PlannedMove, Situation};
use self::policy::Policy;
use self::watch::Watch;
use super::survey::Survey;
use crate::finding::{AlertRule, Finding};
use crate::replicas::Node;

/// The pause after moves were started, because small partitions are copied by then.
const PAUSE_MIN: Duration = Duration::from_secs(1);

/// The longest pause. Each round costs a call to every broker.
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// How long the moves of one round may take to commit. The next round plans the remaining ones again.
const START_TIMEOUT: Duration = Duration::from_secs(10);

/// The message of the alert, if the last round has met an obstacle.
#[derive(Debug, Default)]
pub struct HealingAlert(Mutex<Option<String>>);

impl HealingAlert {
    /// Reports problems that self-healing cannot solve.
    pub fn finding(&self) -> Option<Finding> {
        let message = self.0.lock().clone()?;
        Some(Finding { rule: AlertRule::HealBlocked, group: None, message })
    }
}

/// Heals the cluster whenever this broker is its controller. Never returns.
pub(crate) async fn run(node: Arc<Node>, alert: Arc<HealingAlert>) {
    let mut watch = Watch::default();
    let mut pause = PAUSE_MIN;
    loop {
        sleep(pause).await;
        pause = PAUSE_MIN;
        let state = node.metadata.state().borrow().clone();
        let is_controller = node.metadata.leadership().borrow().is_serving;
        let Some(policy) = Policy::of(&state).filter(|_| is_controller) else {
            watch = Watch::default();
            report(&node, &alert, &state, &[]);
            continue;
        };
        let plan = examine(&node, state.clone(), policy, &mut watch).await;
        report(&node, &alert, &state, &plan.obstacles);
        if plan.moves.is_empty() {
            pause = (policy.delay / 10).clamp(PAUSE_MIN, PAUSE_MAX);
        } else if timeout(START_TIMEOUT, start(&node, &state, &plan.moves)).await.is_err() {
            tracing::warn!("failed to start the moves of self-healing in time, will retry");
        }
    }
}

async fn examine(node: &Arc<Node>, state: MetadataState, policy: Policy, watch: &mut Watch) -> Plan {
    let survey = Survey::collect(node, &state, false).await;
    let diagnosis = watch.observe(&state, &survey, policy, |broker| node.is_up(broker), Instant::now());
    let has_lost_replicas = diagnosis.lost.iter().any(|broker| state.replicas_on(*broker).next().is_some());
    if !has_lost_replicas && diagnosis.filling.is_empty() {
        return Plan::default();
    }
    let survey = Survey::collect(node, &state, true).await;
    let node = Arc::clone(node);
    let plan = move || {
        let has_leader = |log| node.leadership(log).and_then(|it| it.leader).is_some_and(|leader| node.is_up(leader));
        Situation { state: &state, survey: &survey, diagnosis: &diagnosis, policy, has_leader: &has_leader }.plan()
    };
    // In a large cluster, planning takes long enough to delay heartbeats.
    tidelog_raft::blocking(plan).await.unwrap_or_else(|error| {
        tracing::warn!(%error, "failed to plan the moves of self-healing, will retry");
        Plan::default()
    })
}

async fn start(node: &Node, state: &MetadataState, moves: &[PlannedMove]) {
    let listed = |brokers: &[BrokerId]| brokers.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
    for planned in moves {
        let is_still_on = Policy::of(&node.metadata.state().borrow()).is_some();
        if !is_still_on {
            return;
        }
        if !node.propose_or_log(&planned.command()).await {
            continue;
        }
        node.plane.metrics.heal_moves.inc();
        tracing::info!(
            partition = %name(state, planned.log),
            from = %listed(&planned.from),
            to = %listed(&planned.to),
            cause = %planned.cause,
            "self-healing move started"
        );
    }
}

fn report(node: &Node, alert: &HealingAlert, state: &MetadataState, obstacles: &[Obstacle]) {
    let message = obstacles.split_first().map(|(first, others)| match others.len() {
        0 => describe(state, *first),
        more => format!("{} (and {more} more)", describe(state, *first)),
    });
    node.plane.metrics.heal_blocked.set(i64::from(message.is_some()));
    *alert.0.lock() = message;
}

fn describe(state: &MetadataState, obstacle: Obstacle) -> String {
    match obstacle {
        Obstacle::NoQuorum(log) => format!(
            "{} cannot heal without a leader and a majority of its replicas: start their brokers, or, if those are \
             lost, see tidelog cluster recover --all --dry-run",
            name(state, log)
        ),
        Obstacle::NoTarget(log) => format!(
            "no broker can take a replica of {}: add one with disk space, in the rack of the failed one, and with the \
             object store if the topic is tiered",
            name(state, log)
        ),
        Obstacle::NoRelief(broker) => format!(
            "the disk of broker {broker} stays too full, because no more of its replicas can move: add a broker in its \
             rack, enlarge the disk, or shorten retention"
        ),
        Obstacle::Restart(broker) => format!(
            "self-healing waits, because broker {broker} has stopped or restarted within heal_after_ms: if it keeps \
             restarting, stop it"
        ),
    }
}

fn name(state: &MetadataState, log: LogIdentity) -> String {
    state.topic(log.topic_id).map_or_else(|| log.to_string(), |topic| format!("{}/{}", topic.name, log.partition))
}
