//! Finds moves that cannot end, so that commands do not wait for them without a word.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use tidelog_client::{Admin, AdminError, BrokerId, PartitionDescription};
use tokio::time::{Instant, sleep, timeout};

use crate::error::{ClusterError, CommandError};
use crate::session::ANSWER_TIMEOUT;
use crate::terminal::{listed, note};
use crate::views::health::{Group, is_deleted, is_led, some_of};
use crate::views::partitions::describe_listed;

/// If a partition's replicas differ from the requested ones for this long, the command assumes that a later
/// reassignment has overridden its request. A shorter mismatch may just be stale metadata on one broker.
pub const SUPERSEDED_AFTER: Duration = Duration::from_secs(5);

/// The pause before each check.
const CHECK_INTERVAL: Duration = Duration::from_secs(3);

/// How long moves may be blocked before the command fails. A restart of a broker takes less.
const PATIENCE: Duration = Duration::from_secs(60);

/// Runs `wait`, which waits for the moves that `is_awaited` selects by topic and partition. Says why they are blocked.
///
/// # Errors
/// `wait` has failed, or moves stay blocked.
pub async fn unless_blocked(
    admin: &Admin,
    is_awaited: impl Fn(&str, u32) -> bool,
    wait: impl Future<Output = Result<(), CommandError>>,
) -> Result<(), CommandError> {
    let blocked = async {
        let mut blocked_since: Option<Instant> = None;
        loop {
            sleep(CHECK_INTERVAL).await;
            match (obstacle(admin, &is_awaited).await, blocked_since) {
                (None, _) => blocked_since = None,
                (Some(reason), None) => {
                    note(reason);
                    blocked_since = Some(Instant::now());
                }
                (Some(reason), Some(since)) if since.elapsed() >= PATIENCE => return reason,
                (Some(_), Some(_)) => {}
            }
        }
    };
    tokio::select! {
        ended = wait => ended,
        reason = blocked => Err(ClusterError::MovesBlocked { reason }.into()),
    }
}

/// Describes what blocks moves, with the remedy. Finds nothing for a user that may not describe the cluster.
async fn obstacle(admin: &Admin, is_awaited: &impl Fn(&str, u32) -> bool) -> Option<String> {
    let brokers = admin.describe_cluster().await.ok()?.brokers;
    let asked = brokers.iter().map(async |broker| (!answers(admin, broker.id).await).then_some(broker.id));
    let down: Vec<BrokerId> = join_all(asked).await.into_iter().flatten().collect();
    if down.is_empty() {
        return damage(admin, brokers.iter().map(|broker| broker.id), is_awaited).await;
    }
    if down.len() == brokers.len() {
        return None;
    }
    let group = |topic: &str, held: &PartitionDescription| Group::Partition(topic.to_owned(), held.partition.get());
    let mut moving = partitions(admin).await.ok()?;
    moving.retain(|(topic, held)| held.is_moving && is_awaited(topic, held.partition.get()));
    let asked = moving
        .iter()
        .map(async |(topic, held)| (!is_led(admin, topic, held.partition.get()).await).then(|| group(topic, held)));
    let unled: BTreeSet<Group> = join_all(asked).await.into_iter().flatten().collect();
    if !unled.is_empty() {
        return Some(format!(
            "{} cannot move without a leader; start broker {}, or, if that is lost, see: tidelog cluster recover --all \
             --dry-run",
            some_of(&unled),
            listed(&down)
        ));
    }
    let mut waiting = BTreeSet::new();
    for (topic, held) in moving.iter().filter(|(_, held)| held.replicas.iter().any(|it| down.contains(it))) {
        let moves = admin.partition_moves(topic).await.ok()?;
        let mut joining = moves.iter().filter(|it| it.partition == held.partition).flat_map(|it| &it.joining);
        if joining.any(|broker| down.contains(broker) && held.replicas.contains(broker)) {
            waiting.insert(group(topic, held));
        }
    }
    (!waiting.is_empty()).then(|| {
        format!(
            "{} cannot move to a broker that is down; start broker {}, or, if that is lost, run: tidelog cluster \
             remove N",
            some_of(&waiting),
            listed(&down)
        )
    })
}

/// Describes a move that cannot copy a damaged log. The alert of each broker names only the first damage that it has.
async fn damage(
    admin: &Admin,
    brokers: impl Iterator<Item = BrokerId>,
    is_awaited: &impl Fn(&str, u32) -> bool,
) -> Option<String> {
    let problems = join_all(brokers.map(|broker| admin.broker_problems(broker))).await;
    for problem in problems.into_iter().flatten().flatten().filter(|problem| problem.rule == "damaged-log") {
        let (place, what) = problem.message.split_once(' ')?;
        let (topic, number) = place.rsplit_once('/')?;
        let number: u32 = number.parse().ok()?;
        if !is_awaited(topic, number) {
            continue;
        }
        let moves = admin.partition_moves(topic).await.ok()?;
        if moves.iter().any(|it| it.partition.get() == number && !it.joining.is_empty()) {
            return Some(format!(
                "{place} cannot move, because it {what}; the move continues once retention or tidelog topic \
                 delete-records has deleted the damaged segment"
            ));
        }
    }
    None
}

/// Checks whether a broker answers.
pub async fn answers(admin: &Admin, broker: BrokerId) -> bool {
    timeout(ANSWER_TIMEOUT, admin.describe_broker(broker)).await.is_ok_and(|status| status.is_ok())
}

/// Lists all partitions, each with the name of its topic.
pub async fn partitions(admin: &Admin) -> Result<Vec<(String, PartitionDescription)>, AdminError> {
    let mut all = Vec::new();
    for described in describe_listed(admin, &admin.list_topics(true).await?).await {
        match described {
            Ok(topic) => all.extend(topic.partitions.into_iter().map(|it| (topic.name.to_string(), it))),
            Err(error) if is_deleted(&error) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(all)
}
