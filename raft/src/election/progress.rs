//! Measures a leader's progress in time: which entries its followers should have by now, and whether it commits.
//!
//! Heartbeats between brokers take another path than entries, so they cannot show this. A leader samples its log once a
//! second while entries are new, uncommitted or missing on a follower. An idle leader has no timer.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::consensus::progress::end_of;
use crate::peers::Open;

/// The interval between two samples. Samples are counted instead of the time, so a pause of this broker does not count.
const SAMPLE: Duration = Duration::from_secs(1);

/// A follower lags if it lacks an entry that the leader had this many samples ago.
const LAG_SAMPLES: usize = 5;

/// A leader is stuck if entries have waited for this many samples, and none was applied. That leaves time to transfer
/// the leadership first if the leader's own disk is the cause.
const STUCK_SAMPLES: u32 = 8;

/// A stuck leader waits for three times its own slowest flush before it gives way, but at most this long. The followers'
/// disks may be as slow as its own, and an election would only add syncs.
const PATIENCE_MAX: Duration = Duration::from_secs(120);

/// Updates the progress of a replica whenever it leads, until the group stops. Calls `changed` when the replica starts
/// or ceases to give way.
pub(crate) async fn follow_progress(open: &Open, mut roles: watch::Receiver<()>, changed: impl Fn()) {
    let server = open.raft.server_metrics();
    loop {
        let (vote, is_leader) = {
            let metrics = server.borrow_watched();
            (metrics.vote, metrics.current_leader == Some(open.replica))
        };
        let term_ended = async {
            while roles.changed().await.is_ok() {
                let metrics = server.borrow_watched();
                if metrics.vote != vote || (metrics.current_leader == Some(open.replica)) != is_leader {
                    return true;
                }
            }
            false
        };
        let is_running = tokio::select! {
            biased;
            is_running = term_ended => is_running,
            () = sample(open, &changed), if is_leader => false,
        };
        open.progress.due_end.store(0, Ordering::Relaxed);
        open.progress.is_stuck.store(false, Ordering::Relaxed);
        open.progress.gives_way.store(false, Ordering::Relaxed);
        if !is_running {
            return;
        }
    }
}

/// Samples a leader's log, until the group stops.
async fn sample(open: &Open, changed: &impl Fn()) {
    let mut metrics = open.raft.data_metrics();
    let mut samples = Samples::inheriting(end_of(metrics.borrow_watched().local_committed));
    loop {
        let [end, committed_end, applied_end, replicated_end] = {
            let metrics = metrics.borrow_and_update();
            let others = metrics.replication.iter().flatten().filter(|(replica, _)| **replica != open.replica);
            let replicated = others.map(|(_, matched)| *matched).min().unwrap_or(metrics.last_log);
            [metrics.last_log, metrics.local_committed, metrics.last_applied, replicated].map(end_of)
        };
        // A leader that hears no majority claims nothing anyway. It gets the full time once the majority is back.
        let is_cut_off = *open.is_cut_off.borrow();
        samples.note(end, applied_end, is_cut_off);
        samples.settle(replicated_end);
        if applied_end < end {
            open.log.note_activity();
        }
        open.progress.due_end.store(samples.due_end(), Ordering::Relaxed);
        open.progress.is_stuck.store(samples.is_stuck(), Ordering::Relaxed);
        // If the followers cannot write either, a leader with a full disk stays, and serves reads.
        let could_be_replaced = || !open.log.stalls.is_stalled() || committed_end == end;
        let is_overdue = || samples.is_overdue(open.log.slowest_flush(), open.log.handle.since_housekeeping_progress());
        let gives_way =
            samples.is_stuck() && is_overdue() && could_be_replaced() && open.raft.voter_ids().nth(1).is_some();
        if open.progress.gives_way.swap(gives_way, Ordering::Relaxed) != gives_way {
            let partition = open.log.identity;
            match gives_way {
                true => tracing::warn!(%partition, "leader cannot commit, giving way to another replica"),
                false => tracing::info!(%partition, "leader claims its partition again"),
            }
            changed();
        }
        if samples.due_end() < end || applied_end < end {
            sleep(SAMPLE).await;
        } else if metrics.changed().await.is_err() {
            return;
        }
    }
}

/// The recent samples of a leader's log.
#[derive(Debug, Default)]
struct Samples {
    /// The end of the log at the last samples, newest first.
    ends: VecDeque<u64>,
    applied_end: u64,
    /// For how many samples entries have waited, while none was applied.
    waited: u32,
}

impl Samples {
    /// Starts the samples of a new leader. What its predecessors have committed is due at once, because otherwise a
    /// follower that is far behind would count as in sync after each election.
    fn inheriting(committed_end: u64) -> Self {
        Self { ends: [committed_end; LAG_SAMPLES + 1].into(), ..Self::default() }
    }

    fn note(&mut self, end: u64, applied_end: u64, is_cut_off: bool) {
        self.ends.truncate(LAG_SAMPLES);
        self.ends.push_front(end);
        let has_advanced = std::mem::replace(&mut self.applied_end, applied_end) < applied_end;
        let is_waiting = applied_end < end && !has_advanced && !is_cut_off;
        self.waited = if is_waiting { self.waited.saturating_add(1) } else { 0 };
    }

    /// Makes all entries due at once, if the log has not grown since the last sample and every follower has them.
    fn settle(&mut self, replicated_end: u64) {
        if self.ends.iter().take(2).eq(&[replicated_end; 2]) {
            self.ends = [replicated_end; LAG_SAMPLES + 1].into();
        }
    }

    fn due_end(&self) -> u64 {
        self.ends.get(LAG_SAMPLES).copied().unwrap_or(0)
    }

    fn is_stuck(&self) -> bool {
        self.waited >= STUCK_SAMPLES
    }

    /// Checks whether a stuck leader has run out of patience. It has the most while many logs of its broker roll, because
    /// its own log or those of its followers may be waiting for their turn.
    fn is_overdue(&self, slowest_flush: Duration, since_housekeeping: Option<Duration>) -> bool {
        let is_wave = since_housekeeping.is_some_and(|since| since < SAMPLE * STUCK_SAMPLES);
        let patience = if is_wave { PATIENCE_MAX } else { PATIENCE_MAX.min(3 * slowest_flush) };
        SAMPLE * self.waited >= patience
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entry_is_due_after_five_samples_however_few_follow_it() {
        let mut samples = Samples::default();
        let due_ends = [1, 1, 2, 2, 2, 2, 2, 2].map(|end| {
            samples.note(end, end, false);
            samples.due_end()
        });
        assert_eq!(due_ends, [0, 0, 0, 0, 0, 1, 1, 2]);
    }

    /// Regression: for 5 s, a new leader counted every follower as in sync.
    #[test]
    fn inherited_entries_are_due_at_once_and_later_ones_after_five_samples() {
        let mut samples = Samples::inheriting(100);
        let due_ends = [101; 6].map(|end| {
            samples.note(end, end, false);
            samples.settle(3);
            samples.due_end()
        });
        assert_eq!(due_ends, [100, 100, 100, 100, 100, 101]);
    }

    #[test]
    fn quiet_log_needs_no_more_samples_once_every_follower_has_it() {
        let mut samples = Samples::default();
        let due_ends = [(1, 1), (2, 2), (3, 2), (3, 2), (3, 3), (4, 3)].map(|(end, replicated_end)| {
            samples.note(end, end, false);
            samples.settle(replicated_end);
            samples.due_end()
        });
        assert_eq!(due_ends, [0, 0, 0, 0, 3, 3]);
    }

    /// A wave of 1,000 rolls on a slow disk took 16 s, and changed 307 leaders.
    #[test]
    fn stuck_leader_waits_for_a_wave_of_rolls_but_not_forever() {
        let is_overdue = |waited, since_housekeeping| {
            Samples { waited, ..Samples::default() }.is_overdue(Duration::ZERO, since_housekeeping)
        };
        assert!(is_overdue(16, None));
        assert!(!is_overdue(16, Some(SAMPLE)));
        assert!(is_overdue(16, Some(8 * SAMPLE)), "the wave has ended or stalled");
        assert!(is_overdue(120, Some(SAMPLE)));
    }

    #[test]
    fn leader_is_stuck_only_while_it_applies_nothing_and_hears_a_majority() {
        let is_stuck = |applied_end: fn(u64) -> u64, is_cut_off| {
            let mut samples = Samples::default();
            (0..10).for_each(|second| samples.note(1000, applied_end(second), is_cut_off));
            samples.is_stuck()
        };
        assert!(is_stuck(|_| 5, false));
        assert!(!is_stuck(|second| second / 7, false), "slow");
        assert!(!is_stuck(|_| 1000, false), "idle");
        assert!(!is_stuck(|_| 5, true), "cut off");
    }
}
