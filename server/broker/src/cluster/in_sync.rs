//! Finds out whether the replicas of this broker are in sync, so that a rollout can wait before it stops the next one.
//!
//! Only the leader of a partition knows that, so the check asks the other brokers. Their heartbeats would not do: those
//! of older releases lack it, and an upgrade is when the check matters. If the brokers cannot tell, the last result
//! stands, because the failure of one broker must not make the others look as if they were behind.

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::join_all;
use tidelog_proto::api::v1;
use tidelog_proto::ids::BrokerId;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

use crate::replicas::Node;
use crate::replicas::health::troubles;

/// How long a result is used again. The check needs no login, so its callers must not be able to load the cluster.
const REUSE: Duration = Duration::from_secs(1);

/// How long a broker must have been in sync. A single check can miss a partition whose leader is changing, and a
/// new leader of release 0.4.0 needs 5 s to notice a follower that lags.
const SETTLING: Duration = Duration::from_secs(6);

/// How long another broker may take to answer.
const ASK_TIMEOUT: Duration = Duration::from_secs(2);

/// Checks a broker on request. It costs nothing between requests.
#[derive(Debug)]
pub struct InSyncCheck {
    /// Weak, because the HTTP port must not keep a broker from closing its logs.
    node: Weak<Node>,
    /// The lock is held during a check, so that concurrent callers share one.
    history: Mutex<History>,
}

/// What the earlier checks have found.
#[derive(Debug, Default)]
struct History {
    /// The last result, and its time.
    last: Option<(Result<(), String>, Instant)>,
    /// The first of the latest checks in a row that found the broker in sync.
    in_sync_since: Option<Instant>,
}

/// What one check has found.
enum Finding {
    InSync,
    Behind(String),
    Unknown(String),
}

impl InSyncCheck {
    pub fn new(node: &Arc<Node>) -> Self {
        Self { node: Arc::downgrade(node), history: Mutex::default() }
    }

    /// Checks that every replica of the broker is in sync.
    ///
    /// # Errors
    /// Says why not. The text names no topic, because any caller may read it.
    pub async fn run(&self) -> Result<(), String> {
        let mut history = self.history.lock().await;
        if let Some((result, _)) = history.last.as_ref().filter(|(_, at)| at.elapsed() < REUSE) {
            return result.clone();
        }
        let node = self.node.upgrade().ok_or("the broker has stopped")?;
        let finding = examine(&node).await;
        history.judge(finding, Instant::now())
    }
}

impl History {
    /// Adds a finding, and returns the result of its check.
    fn judge(&mut self, finding: Finding, now: Instant) -> Result<(), String> {
        let result = match finding {
            Finding::InSync if now - *self.in_sync_since.get_or_insert(now) >= SETTLING => Ok(()),
            Finding::InSync => {
                Err(format!("the broker is in sync, but that must last {} s; ask again", SETTLING.as_secs()))
            }
            Finding::Unknown(_) if matches!(self.last, Some((Ok(()), _))) => Ok(()),
            Finding::Behind(reason) | Finding::Unknown(reason) => {
                self.in_sync_since = None;
                Err(reason)
            }
        };
        self.last = Some((result.clone(), now));
        result
    }
}

async fn examine(node: &Node) -> Finding {
    let me = node.config.node_id;
    let state = node.metadata.state().borrow().clone();
    let partitions = state.topics().flat_map(|topic| &topic.partitions);
    let copied = partitions.filter(|it| it.joining.iter().any(|replica| replica.broker() == me)).count();
    if copied > 0 {
        return Finding::Behind(format!("the broker is still copying replicas: {copied}"));
    }

    let own = troubles(node);
    let mut behind = own.iter().filter(|trouble| trouble.out_of_sync.contains(&me)).count();
    let leaderless = own.iter().filter(|trouble| !trouble.is_led).count();
    let mut unknown = (leaderless > 0).then(|| format!("replicas of the broker have no leader: {leaderless}"));
    let others: Vec<BrokerId> = state.brokers().map(|(id, _)| id).filter(|id| *id != me && node.is_up(*id)).collect();
    let answers = join_all(others.iter().map(|broker| describe(node, *broker))).await;
    for (broker, answer) in others.into_iter().zip(answers) {
        let Some(answer) = answer else {
            unknown = Some(format!("broker {broker} does not answer"));
            continue;
        };
        behind += answer.troubled_partitions.iter().filter(|it| it.missing_broker_ids.contains(&me.get())).count();
        if answer.troubled_partitions_left_out > 0 {
            unknown = Some(format!("broker {broker} leads more under-replicated partitions than it can list"));
        }
    }

    if behind > 0 {
        return Finding::Behind(format!("replicas of the broker are not in sync: {behind}"));
    }
    unknown.map_or(Finding::InSync, Finding::Unknown)
}

async fn describe(node: &Node, broker: BrokerId) -> Option<v1::DescribeBrokerResponse> {
    let asked =
        node.plane.other_brokers().ok()?.describe_broker(node.peers(), broker, v1::DescribeBrokerRequest::default());
    timeout(ASK_TIMEOUT, asked).await.ok()?.ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether each of these checks passes, if they are 5 s apart.
    fn passes<const N: usize>(findings: [Finding; N]) -> [bool; N] {
        let mut history = History::default();
        let mut now = Instant::now();
        findings.map(|finding| {
            now += Duration::from_secs(5);
            history.judge(finding, now).is_ok()
        })
    }

    /// Regression: a broker that was far behind passed for 5 s after a change of the leader.
    #[test]
    fn a_broker_passes_only_after_it_has_stayed_in_sync() {
        let behind = || Finding::Behind(String::new());
        assert_eq!(passes([behind(), Finding::InSync, Finding::InSync, behind()]), [false; 4]);
        assert_eq!(passes([Finding::InSync, Finding::InSync, Finding::InSync, behind()]), [false, false, true, false]);
    }

    #[test]
    fn the_last_result_stands_while_nothing_is_known() {
        let unknown = || Finding::Unknown(String::new());
        let findings = [unknown(), Finding::InSync, Finding::InSync, Finding::InSync, unknown(), Finding::InSync];
        assert_eq!(passes(findings), [false, false, false, true, true, true]);
    }
}
