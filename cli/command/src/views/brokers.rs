//! The brokers of a cluster, and the status that each of them reports.

use std::time::Duration;

use futures_util::future::join_all;
use tidelog_client::{Admin, AdminError, BrokerDescription, BrokerId, BrokerStatus, ClusterDescription, ErrorCode};
use tokio::time::timeout;

/// How long commands wait for a broker before they treat it as unreachable.
pub const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// Interval between two checks of the cluster's state.
pub const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// A cluster, and the status of its brokers.
#[derive(Debug)]
pub struct Brokers {
    /// The brokers, and their roles in the metadata group.
    pub cluster: ClusterDescription,
    /// The status of each broker, in the order of `cluster.brokers`; `None` for a broker that does not answer.
    pub statuses: Vec<Option<BrokerStatus>>,
    /// Set if the statuses are missing because the caller may not see them.
    pub refusal: Option<AdminError>,
}

impl Brokers {
    /// Requests the status of all brokers at once, and waits at most `patience` for each answer.
    ///
    /// # Errors
    /// The cluster cannot be described, or the caller may not see the statuses.
    pub async fn ask(admin: &Admin, patience: Duration) -> Result<Self, AdminError> {
        let cluster = admin.describe_cluster().await?;
        let mut brokers = Self::of(admin, cluster, patience).await;
        brokers.refusal.take().map_or(Ok(brokers), Err)
    }

    /// Requests the status of every broker listed in `cluster`.
    pub async fn of(admin: &Admin, cluster: ClusterDescription, patience: Duration) -> Self {
        let asked = cluster.brokers.iter().map(|broker| timeout(patience, admin.describe_broker(broker.id)));
        let asked: Vec<_> = asked.collect();
        let answers = join_all(asked).await;
        let is_refusal = |error: &&AdminError| matches!(error, AdminError::Refused { error, .. } if error.code == Some(ErrorCode::ClusterAuthorizationFailed));
        let refusal = answers.iter().flatten().filter_map(|answer| answer.as_ref().err()).find(is_refusal).cloned();
        Self { cluster, statuses: answers.into_iter().map(|status| status.ok()?.ok()).collect(), refusal }
    }

    /// Returns each broker with its status.
    pub fn all(&self) -> impl Iterator<Item = (&BrokerDescription, Option<&BrokerStatus>)> {
        self.cluster.brokers.iter().zip(self.statuses.iter().map(Option::as_ref))
    }

    /// Returns the label for a broker's role in the metadata group: `leader`, `voter` or `learner`.
    pub fn role(&self, broker: BrokerId, [leader, voter, learner]: [&'static str; 3]) -> &'static str {
        match (self.cluster.controller == Some(broker), self.cluster.voters.contains(&broker)) {
            (true, _) => leader,
            (false, true) => voter,
            (false, false) => learner,
        }
    }
}

/// Checks whether an alert rule is about queues. If so, the `group_id` of its alerts is a queue name.
pub fn is_queue_rule(rule: &str) -> bool {
    rule.starts_with("queue-")
}
