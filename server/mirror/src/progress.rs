//! What the tasks of a mirror on this broker have seen and done. It is only in memory: a new leader needs none of it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tidelog_log::LogIdentity;
use tidelog_proto::api::v1;
use tidelog_proto::ids::Offset;
use tidelog_proto::security::Name;
use tokio::sync::watch;
use tokio::time::Instant;

/// A topic counts as deleted once the source has called it unknown for this long, because a restarted broker may not
/// know it at first.
const MISSING_MIN: Duration = Duration::from_secs(10);

/// The first words of the problem of a partition that was shorter at the source. A standby looks for them in the
/// reports of other brokers.
pub(crate) const MAY_HAVE_DIVERGED: &str = "the source may have diverged";

/// The progress of each mirror.
#[derive(Debug, Default)]
pub struct AllProgress(pub(crate) Mutex<BTreeMap<Name, Arc<Progress>>>);

/// The progress of one mirror. Its tasks write the fields, and calls, metrics and alerts read them.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    pub(crate) partitions: Mutex<BTreeMap<LogIdentity, PartitionProgress>>,
    pub(crate) survey: Mutex<Round>,
    pub(crate) groups: Mutex<GroupsRound>,
    /// The queues and share groups that have members at the source.
    pub(crate) busy_queues: Mutex<Vec<v1::MirroredGroup>>,
    /// Why promotions cannot be finished.
    pub(crate) promotion_problems: Mutex<Vec<String>>,
    /// Says where the source has records after the end of a promoted partition.
    pub(crate) left_behind: Mutex<Option<String>>,
    /// Starts the next rounds at once.
    pub(crate) refresh: watch::Sender<()>,
}

/// Work that is repeated every few seconds.
#[derive(Clone, Debug, Default)]
pub(crate) struct Round {
    /// When the last round without a problem began.
    pub(crate) complete_at: Option<Instant>,
    pub(crate) problems: Vec<String>,
    /// What the last round that could read the source has found.
    pub(crate) differences: Vec<v1::Difference>,
    /// When that round ended; `None` while the differences are those that an earlier leader has stored.
    pub(crate) reported_at: Option<Instant>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct GroupsRound {
    pub(crate) round: Round,
    /// The partitions of `__coordinator` that the last complete round has covered.
    pub(crate) coordinators: Vec<u32>,
    pub(crate) groups: Vec<v1::MirroredGroup>,
}

#[derive(Clone, Debug)]
pub(crate) struct PartitionProgress {
    /// When this broker began to lead the partition.
    pub(crate) led_since: Instant,
    /// The source's ends in the last good response.
    pub(crate) seen: Option<SourceEnds>,
    /// The oldest ends of the source that the copy has not reached. Under steady writes, the copy never reaches the
    /// newest ends, so it is measured against these.
    goal: Option<SourceEnds>,
    /// The last time at which the source had no record that the copy lacks now.
    level_at: Option<Instant>,
    /// Since when the source and the copy have had the same, unchanged end.
    quiet_since: Option<Instant>,
    pub(crate) problem: Option<Problem>,
    /// Whether the source was shorter than the copy, and has not been level with it since.
    pub(crate) may_have_diverged: bool,
    /// Since when the source says that the topic does not exist.
    pub(crate) missing_since: Option<Instant>,
    /// How old the last copied batch was when this leader began.
    pub(crate) first_age: Option<Duration>,
    /// Where the promotion has ended the copy.
    pub(crate) final_end: Option<Offset>,
}

/// The ends of the source's log in the response to a fetch.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SourceEnds {
    /// When the fetch was sent. The source has read its ends later, so they cover every record that it had at this
    /// time.
    pub(crate) at: Instant,
    /// The last stable offset.
    pub(crate) stable_end: Offset,
    /// The high watermark.
    pub(crate) end: Offset,
}

/// The last failure of a partition's copy, as reports show it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Problem {
    pub(crate) text: String,
    /// Whether retries are unlikely to help.
    pub(crate) needs_operator: bool,
}

impl AllProgress {
    /// Returns the progress of a mirror, which is empty until the mirror runs.
    pub(crate) fn of(&self, name: &Name) -> Arc<Progress> {
        self.0.lock().get(name).cloned().unwrap_or_default()
    }
}

impl Progress {
    /// Reads or changes the progress of a partition, and creates it at the first call.
    pub(crate) fn partition<T>(&self, log: LogIdentity, change: impl FnOnce(&mut PartitionProgress) -> T) -> T {
        let new = || PartitionProgress {
            led_since: Instant::now(),
            seen: None,
            goal: None,
            level_at: None,
            quiet_since: None,
            problem: None,
            may_have_diverged: false,
            missing_since: None,
            first_age: None,
            final_end: None,
        };
        change(self.partitions.lock().entry(log).or_insert_with(new))
    }

    pub(crate) fn note_problem(&self, log: LogIdentity, problem: Problem) {
        self.partition(log, |partition| partition.problem = Some(problem));
    }
}

impl PartitionProgress {
    /// Notes a good response, while the copy ends at `copied`.
    pub(crate) fn note(&mut self, source_ends: SourceEnds, copied: Offset) {
        self.level_at = self.level_at(copied);
        self.goal = self.goal.filter(|goal| copied < goal.end).or(Some(source_ends));
        let is_quiet = copied == source_ends.end && self.seen.is_none_or(|seen| seen.end == source_ends.end);
        self.quiet_since = is_quiet.then(|| self.quiet_since.unwrap_or_else(Instant::now));
        self.seen = Some(source_ends);
        self.problem = None;
        self.may_have_diverged = false;
    }

    /// Checks whether the source has deleted the topic. A source that may have lost records may have lost the topic
    /// too.
    pub(crate) fn is_orphaned(&self) -> bool {
        !self.may_have_diverged && self.missing_since.is_some_and(|since| since.elapsed() >= MISSING_MIN)
    }

    /// Returns the last time up to which the copy has all records of the source. While a transaction is open there,
    /// that time stands still, because the records after its start cannot be copied.
    pub(crate) fn level_at(&self, copied: Offset) -> Option<Instant> {
        let reached = [self.goal, self.seen].into_iter().flatten().filter(|source_ends| source_ends.end <= copied);
        reached.map(|source_ends| source_ends.at).max().or(self.level_at)
    }

    /// Returns for how long the source was seen to end where the copy does.
    pub(crate) fn quiet_for(&self) -> Duration {
        self.seen.zip(self.quiet_since).map_or(Duration::ZERO, |(seen, since)| seen.at.saturating_duration_since(since))
    }
}

#[cfg(test)]
mod tests {
    use tidelog_proto::ids::{PartitionId, TopicId};

    use super::*;

    /// Regression test: the copy counted as current, although a failover would have lost the later records.
    #[test]
    fn a_copy_falls_behind_while_an_open_transaction_holds_it_back() {
        let began = Instant::now();
        let log = LogIdentity { topic_id: TopicId::new([1; 16]), partition: PartitionId::new(0) };
        Progress::default().partition(log, |progress| {
            for (seconds, stable_end, end, level_seconds) in [(0, 3, 3, 0), (70, 3, 9, 0), (80, 10, 10, 80)] {
                let at = began + Duration::from_secs(seconds);
                let copied = Offset::new(stable_end);
                progress.note(SourceEnds { at, stable_end: copied, end: Offset::new(end) }, copied);
                assert_eq!(progress.level_at(copied), Some(began + Duration::from_secs(level_seconds)));
            }
        });
    }
}
