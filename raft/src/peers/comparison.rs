//! Compares the log of a replica that was moved away with those of the remaining replicas.

use std::time::Duration;

use futures_util::future::join_all;
use tidelog_proto::api::peer::answer::Message as Reply;
use tidelog_proto::api::peer::request::Message;
use tidelog_state::ReplicaId;
use tokio::time::timeout;

use super::{Peers, wire};
use crate::consensus::replica_log::ReplicaLog;
use crate::consensus::type_config::LogId;

/// How long a broker waits for the answer of a replica.
const ASK_TIMEOUT: Duration = Duration::from_secs(2);

impl Peers {
    /// Asks `replicas` whether they have committed `log` up to `last`. One denial decides; `None` if none can tell.
    pub(crate) async fn have_committed(&self, replicas: &[ReplicaId], log: &ReplicaLog, last: LogId) -> Option<bool> {
        let others = self.others();
        let mut questions = Vec::new();
        for &replica in replicas {
            if others.contains(&replica.broker()) && !self.is_down(replica.broker()) {
                questions.push(self.has_committed(replica, log, last));
            }
        }
        join_all(questions).await.into_iter().flatten().min()
    }

    async fn has_committed(&self, replica: ReplicaId, log: &ReplicaLog, last: LogId) -> Option<bool> {
        let request = wire::request(log.identity, replica, Message::Compare(wire::log_end(last, &log.history)));
        let link = self.link(replica.broker());
        match timeout(ASK_TIMEOUT, link.urgent.ask(request, ASK_TIMEOUT)).await {
            Ok(Some(Reply::HasLog(has_log))) => Some(has_log),
            _ => None,
        }
    }
}
