//! The brokers of a cluster, and the status that each of them reports.

use std::time::Duration;

use futures_util::future::join_all;
use tidelog_client::{Admin, AdminError, BrokerDescription, BrokerId, BrokerStatus, ClusterDescription};
use tokio::time::timeout;

/// How long commands wait for a broker before they treat it as unreachable.
pub(crate) const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// Interval between two checks of the cluster's state.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug)]
pub(crate) struct Brokers {
    pub(crate) cluster: ClusterDescription,
    /// The status of each broker, in the order of `cluster.brokers`; `None` for a broker that does not answer.
    pub(crate) statuses: Vec<Option<BrokerStatus>>,
}

impl Brokers {
    /// Requests the status of all brokers at once, and waits at most `patience` for each answer.
    pub(crate) async fn ask(admin: &Admin, patience: Duration) -> Result<Self, AdminError> {
        let cluster = admin.describe_cluster().await?;
        Ok(Self::of(admin, cluster, patience).await)
    }

    /// Requests the status of every broker listed in `cluster`.
    pub(crate) async fn of(admin: &Admin, cluster: ClusterDescription, patience: Duration) -> Self {
        let asked = cluster.brokers.iter().map(|broker| timeout(patience, admin.describe_broker(broker.id)));
        let asked: Vec<_> = asked.collect();
        let statuses = join_all(asked).await.into_iter().map(|status| status.ok()?.ok()).collect();
        Self { cluster, statuses }
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = (&BrokerDescription, Option<&BrokerStatus>)> {
        self.cluster.brokers.iter().zip(self.statuses.iter().map(Option::as_ref))
    }

    /// Returns the label for a broker's role in the metadata group: `leader`, `voter` or `learner`.
    pub(crate) fn role(&self, broker: BrokerId, [leader, voter, learner]: [&'static str; 3]) -> &'static str {
        match (self.cluster.controller == Some(broker), self.cluster.voters.contains(&broker)) {
            (true, _) => leader,
            (false, true) => voter,
            (false, false) => learner,
        }
    }
}
