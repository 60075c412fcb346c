//! Compares the log of a replica that was moved away with those of the remaining replicas.

use std::time::Duration;

use futures_util::future::join_all;
use tidelog_proto::api::peer::LogEnd;
use tidelog_proto::api::peer::answer::Message as Reply;
use tidelog_proto::api::peer::request::Message;
use tidelog_proto::frame::FrameStamp;
use tidelog_proto::ids::RaftIndex;
use tidelog_state::ReplicaId;
use tokio::time::timeout;

use super::{Peers, wire};
use crate::consensus::replica_log::ReplicaLog;
use crate::consensus::type_config::LogId;
use crate::tasks::blocking;

/// How long a broker waits for the answer of a replica.
const COMPARE_TIMEOUT: Duration = Duration::from_secs(2);

impl Peers {
    /// Asks `replicas` whether they have committed `log` up to `last`. One denial decides; `None` if none can tell.
    pub(crate) async fn have_committed(&self, replicas: &[ReplicaId], log: &ReplicaLog, last: LogId) -> Option<bool> {
        let append_time_ms = stamp_of(log, last).await.map(|stamp| stamp.append_time_ms);
        let end = wire::log_end(last, append_time_ms, &log.history);
        let others = self.others();
        let mut questions = Vec::new();
        for &replica in replicas {
            if others.contains(&replica.broker()) && !self.is_down(replica.broker()) {
                questions.push(self.has_committed(replica, log, end.clone()));
            }
        }
        join_all(questions).await.into_iter().flatten().min()
    }

    async fn has_committed(&self, replica: ReplicaId, log: &ReplicaLog, end: LogEnd) -> Option<bool> {
        let request = wire::request(log.identity, replica, Message::Compare(end));
        let link = self.link(replica.broker());
        match timeout(COMPARE_TIMEOUT, link.urgent.ask(request, COMPARE_TIMEOUT)).await {
            Ok(Some(Reply::HasLog(has_log))) => Some(has_log),
            _ => None,
        }
    }
}

/// Checks whether `log` has committed all of the log with this `end`; `None` if it cannot tell.
pub(super) async fn answer_comparison(log: &ReplicaLog, end: &LogEnd) -> Option<bool> {
    let last = wire::read_entry_id(end.last?)?;
    if let Some(has_log) = log.history.has_committed(&wire::read_terms(&end.term_starts), last) {
        return Some(has_log);
    }
    // A replica that has restarted below cluster version 4 knows no starts of earlier terms, so the entry itself decides.
    let append_time_ms = end.append_time_ms?;
    log.history.committed().filter(|committed| committed.index() >= last.index())?;
    let own = stamp_of(log, last).await?;
    Some(own.term.get() == **last.committed_leader_id() && own.append_time_ms == append_time_ms)
}

/// Reads the stamp at the index of `entry`; `None` if the log has deleted or compacted it, or cannot read it.
async fn stamp_of(log: &ReplicaLog, entry: LogId) -> Option<FrameStamp> {
    let reader = log.reader.clone();
    let index = RaftIndex::new(entry.index());
    let frames = blocking(move || reader.read_entries(index, index.next(), u64::MAX)).await.ok()?.ok()?;
    Some(frames.first()?.stamp())
}
