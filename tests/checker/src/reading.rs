//! Finds records that a consumer skipped or read twice.

use std::collections::HashMap;

use crate::anomalies::{Anomalies, Rule};
use crate::history::{Action, History, Outcome, Value};
use crate::logs::{Log, Logs};

/// Maps a process and a partition to the last record that the process read there. The record is identified by its rank:
/// its position among the observed offsets.
type Cursors<'a> = HashMap<(u64, &'a str), usize>;

pub(crate) fn check(history: &History, logs: &Logs<'_>, anomalies: &mut Anomalies) {
    let mut cursors = Cursors::new();
    // A consumer may skip deleted records once a client has seen the new log start offset.
    let mut log_starts: HashMap<&str, u64> = HashMap::new();
    for operation in history.ended() {
        let process = operation.process;
        match &operation.action {
            Action::Poll { records } => {
                for (partition, records) in records {
                    let Some(log) = logs.get(partition.as_str()) else { continue };
                    let reader =
                        Reader { process, partition, log, log_start: log_starts.get(partition.as_str()).copied() };
                    let before = cursors.get(&(process, partition)).copied();
                    let last = reader.follow(before, records, anomalies);
                    // After a failed poll, the consumer reads the same records again.
                    if let (Some(last), Outcome::Ok) = (last, operation.outcome) {
                        cursors.insert((process, partition), last);
                    }
                }
            }
            Action::ListOffsets { partition, start, .. } if operation.outcome == Outcome::Ok => {
                let known = log_starts.entry(partition).or_default();
                *known = u64::max(*known, *start);
            }
            Action::Assign { partitions } | Action::Own { partitions, .. } => {
                cursors.retain(|(reader, partition), _| {
                    *reader != process || partitions.get(*partition).is_some_and(Option::is_none)
                });
            }
            Action::Crash => cursors.retain(|(reader, _), _| *reader != process),
            _ => {}
        }
    }
}

/// A consumer of one partition.
struct Reader<'a> {
    process: u64,
    partition: &'a str,
    log: &'a Log,
    log_start: Option<u64>,
}

impl Reader<'_> {
    /// Checks that the records of one poll continue after `last` without a skip or a step back. Returns the new `last`.
    /// Both values are ranks: indexes into the partition's observed offsets.
    fn follow(&self, mut last: Option<usize>, records: &[(Value, u64)], anomalies: &mut Anomalies) -> Option<usize> {
        let mut is_first = true;
        for (value, offset) in records {
            let Some(rank) = self.log.first_rank(*value) else { continue };
            let Self { process, partition, .. } = self;
            if let Some(last) = last
                && rank <= last
            {
                let rule = if is_first { Rule::NonmonotonicPoll } else { Rule::InnerNonmonotonicPoll };
                anomalies.add(rule, || format!("{partition}: process {process} read {offset} twice or out of order"));
            } else if let Some(last) = last
                && rank > last + 1
                && !self.is_deleted(rank - 1)
            {
                let rule = if is_first { Rule::PollSkip } else { Rule::InnerPollSkip };
                let missed = rank - last - 1;
                anomalies
                    .add(rule, || format!("{partition}: process {process} skipped {missed} records before {offset}"));
            }
            (last, is_first) = (Some(rank), false);
        }
        last
    }

    /// Returns whether the record at `rank`, an index into the observed offsets, is before the known log start offset.
    fn is_deleted(&self, rank: usize) -> bool {
        self.log_start.zip(self.log.offset_at(rank)).is_some_and(|(start, offset)| offset < start)
    }
}
