//! Deletes the oldest segments of a replica, once an intact snapshot covers them.

use std::io;
use std::sync::atomic::Ordering;

use futures_util::FutureExt;
use openraft::async_runtime::WatchReceiver;
use tidelog_log::LogWriter;
use tidelog_proto::ids::RaftIndex;
use tokio::time::Instant;

use super::{Release, Replica};
use crate::consensus::progress::{STALL_MAX, end_of};
use crate::consensus::storage_requests::with_writer;
use crate::consensus::type_config::LogId;
use crate::state_machine::advance_snapshot;
use crate::tasks::blocking;

/// How far a follower's log has matched when the leader last looked, and since when it has lagged there.
#[derive(Debug)]
pub(super) struct FollowerEnd {
    end: u64,
    since: Instant,
}

impl Replica {
    /// Deletes the segments that `release` selects, if a snapshot covers them. Keeps entries from index `held` on.
    ///
    /// # Errors
    /// The snapshots are unreadable, or the group has stopped.
    pub(crate) async fn release_segments(&self, release: Release, held: Option<RaftIndex>) -> io::Result<()> {
        let reader = &self.log.reader;
        let log_start_offset = reader.log_start_offset();
        let raft_start = reader.raft_start();
        let segments = reader.segments();
        let needed = self.needed_by_others().filter(|_| release == Release::Applied).into_iter().chain(held).min();
        let files = self.files.clone();
        let truncated = self.truncated.clone();
        let purged = raft_start.get().checked_sub(1).map(RaftIndex::new);
        let written = blocking(move || {
            truncated.remove_below(log_start_offset)?;
            // Remove only the snapshots before the last purged entry. The snapshot at that entry is needed until the
            // next purge is durable in the journal.
            purged.map_or(Ok(()), |purged| files.remove_below(purged))?;
            files.list()
        });
        let written = written.await??;
        let ends = segments
            .iter()
            .filter_map(|segment| segment.summary)
            .take_while(|summary| release == Release::Applied || summary.end_offset <= log_start_offset)
            .map(|summary| summary.end_index)
            .filter(|end| *end > raft_start && needed.is_none_or(|needed| *end <= needed))
            .filter_map(|end| end.get().checked_sub(1).map(RaftIndex::new));
        // Deleted records do not wait for the snapshot at a segment's end, which a full disk may have prevented.
        let is_due = |last: &RaftIndex| release == Release::BelowLogStart && *last < reader.committed_end();
        let Some(last) = ends.filter(|last| written.binary_search(last).is_ok() || is_due(last)).last() else {
            return Ok(());
        };
        let Some(covering) = self.snapshot_covering(last).await? else { return Ok(()) };
        advance_snapshot(&self.chosen_snapshot, covering);
        let trigger = self.raft.trigger();
        trigger.snapshot().await.map_err(io::Error::other)?;
        let is_reached = |snapshot: &Option<LogId>| snapshot.is_some_and(|snapshot| snapshot.index() >= last.get());
        let mut snapshot = self.raft.watch_snapshot_progress();
        if snapshot.wait_until(is_reached).await.is_err() {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        self.log.released_end.store(last.get() + 1, Ordering::Relaxed);
        trigger.purge_log(last.get()).await.map_err(io::Error::other)
    }

    /// Returns the first intact snapshot that covers entry `last`. Writes a new one if there is none.
    async fn snapshot_covering(&self, last: RaftIndex) -> io::Result<Option<RaftIndex>> {
        let last = self.chosen_snapshot.lock().map_or(last, |chosen| chosen.max(last));
        let find = || {
            let files = self.files.clone();
            let committed_end = self.log.reader.committed_end();
            blocking(move || files.first_intact(last..committed_end))
        };
        let mut found = find().await??;
        if found.is_none() {
            self.raft.with_state_machine(|state| state.write().boxed()).await.map_err(io::Error::other)??;
            found = find().await??;
        }
        if found > Some(last) {
            // After a power loss, a snapshot counts only if the log has its last entry.
            with_writer(&self.log.handle, LogWriter::sync).await?;
        }
        Ok(found)
    }

    /// On the leader, returns the first entry that a live follower still lacks. If the leader deleted that entry, the
    /// follower would have to copy the whole log. A follower that makes no progress, for whatever reason, must not fill
    /// this disk too.
    fn needed_by_others(&self) -> Option<RaftIndex> {
        let heard = self.peers.liveness().heard();
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let followers = metrics.replication.iter().flatten();
        let live = followers.filter(|(id, _)| **id != self.id && heard.is_up(id.broker()));
        // A follower that copies segments acknowledges nothing meanwhile, and then needs all entries after them.
        let is_copied = self.log.copied_at.lock().is_some_and(|at| at.elapsed() < STALL_MAX);

        let mut known = self.follower_ends.lock();
        let before = std::mem::take(&mut *known);
        let mut needed = None;
        for (id, matched) in live {
            let end = end_of(*matched);
            let lags = self.progress.lags(*matched);
            let stalled = before.get(id).filter(|last| lags && last.end == end && !is_copied);
            let since = stalled.map_or_else(Instant::now, |last| last.since);
            known.insert(*id, FollowerEnd { end, since });
            if since.elapsed() < STALL_MAX && !(lags && heard.is_full(id.broker())) {
                needed = needed.into_iter().chain([RaftIndex::new(end)]).min();
            }
        }
        needed
    }
}
