//! Finds moves that cannot end, so that commands do not wait for them without a word.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use tidelog_client::{Admin, BrokerId, PartitionDescription};
use tokio::time::{Instant, sleep};

use super::targets::{answers, partitions};
use crate::error::{ClusterError, CommandError};
use crate::terminal::{listed, note};
use crate::views::health::{Group, is_led, some_of};

/// The pause before each check.
const CHECK_INTERVAL: Duration = Duration::from_secs(3);

/// How long moves may be blocked before the command fails. A restart of a broker takes less.
const PATIENCE: Duration = Duration::from_secs(60);

/// Runs `wait`, which waits for the moves of the partition `only`, or of all. Says why moves are blocked.
///
/// # Errors
/// `wait` has failed, or moves stay blocked.
pub(super) async fn unless_blocked(
    admin: &Admin,
    only: Option<Group>,
    wait: impl Future<Output = Result<(), CommandError>>,
) -> Result<(), CommandError> {
    let blocked = async {
        let mut blocked_since: Option<Instant> = None;
        loop {
            sleep(CHECK_INTERVAL).await;
            match (obstacle(admin, only.as_ref()).await, blocked_since) {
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
async fn obstacle(admin: &Admin, only: Option<&Group>) -> Option<String> {
    let brokers = admin.describe_cluster().await.ok()?.brokers;
    let asked = brokers.iter().map(async |broker| (!answers(admin, broker.id).await).then_some(broker.id));
    let down: Vec<BrokerId> = join_all(asked).await.into_iter().flatten().collect();
    if down.is_empty() || down.len() == brokers.len() {
        return None;
    }
    let group = |topic: &str, held: &PartitionDescription| Group::Partition(topic.to_owned(), held.partition.get());
    let mut moving = partitions(admin).await.ok()?;
    moving.retain(|(topic, held)| held.is_moving && only.is_none_or(|only| *only == group(topic, held)));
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
