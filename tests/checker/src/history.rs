//! Reads the events of a history and pairs them into operations.

use std::collections::{BTreeMap, HashMap};
use std::io::{self, BufRead};

use serde::Deserialize;

use crate::queue_events::QueueEvent;
use crate::transaction_events::TransactionEvent;

/// The value of a record, which is unique within its partition.
pub(crate) type Value = u64;

/// The name of the fault that shuts down and starts one broker after the other.
pub(crate) const ROLLING_RESTART: &str = "rolling-restart";

/// One line of a history. A single writer appends all lines in order, so all times come from the same clock.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct Event {
    /// Nanoseconds since the start of the history.
    pub(crate) time: u64,
    /// The client process. It runs one operation at a time. After an operation with an unknown outcome, the client
    /// continues as a new process.
    pub(crate) process: u64,
    pub(crate) kind: Kind,
    /// The broker to which the process sent the request, if the process chose a specific one.
    #[serde(default)]
    pub(crate) broker: Option<u32>,
    #[serde(flatten)]
    pub(crate) action: Action,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Kind {
    /// An operation starts.
    Invoke,
    /// The operation succeeded. Also used for instantaneous events.
    Ok,
    /// The operation failed, and certainly had no effect.
    Fail,
    /// The outcome is unknown: the operation may have taken effect.
    Info,
}

/// What a process did. Partitions are named `topic/number`.
#[derive(Clone, Debug, Deserialize)]
#[serde(tag = "action", rename_all = "kebab-case")]
pub(crate) enum Action {
    /// Sends records to one partition. The offset of a record is `None` until it is known.
    Send { partition: String, records: Vec<(Value, Option<u64>)> },
    /// The records that a poll returned, by partition. Each is a pair of value and offset, in order of arrival.
    Poll { records: BTreeMap<String, Vec<(Value, u64)>> },
    /// From now on, the process reads these partitions. Each starts at the given offset, or at the process's current
    /// position if the offset is `None`.
    Assign { partitions: BTreeMap<String, Option<u64>> },
    /// The process owns these partitions as a group member from now on. It reads newly assigned partitions from the
    /// committed offset.
    Own { group: String, epoch: u64, partitions: BTreeMap<String, Option<u64>> },
    /// A member commits offsets.
    Commit { group: String, epoch: u64, offsets: BTreeMap<String, u64> },
    /// Fetches the committed offsets of a group.
    FetchCommitted { group: String, offsets: BTreeMap<String, Option<u64>> },
    /// Fetches the log start offset and the log end offset of a partition.
    ListOffsets { partition: String, start: u64, end: u64 },
    /// The final read: the process read these partitions from their start up to these offsets, and no more records
    /// followed.
    Drained { partitions: BTreeMap<String, u64> },
    /// A process crashes.
    Crash,
    /// A fault starts, takes effect or heals.
    Fault { name: String, state: FaultState },
    /// An event of a queue.
    Queue(Box<QueueEvent>),
    /// An event of a transaction.
    Transaction(Box<TransactionEvent>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum FaultState {
    Begun,
    /// The effect of the fault was observed.
    Acted,
    Healed,
}

impl Action {
    /// Returns whether this event is instantaneous, rather than an operation with a start and an end.
    fn is_note(&self) -> bool {
        if let Self::Queue(event) = self {
            return event.is_note();
        }
        matches!(
            self,
            Self::Assign { .. }
                | Self::Own { .. }
                | Self::Drained { .. }
                | Self::Crash
                | Self::Fault { .. }
                | Self::Transaction(_)
        )
    }
}

/// An operation, from its start to its end.
#[derive(Clone, Debug)]
pub(crate) struct Operation {
    pub(crate) process: u64,
    pub(crate) broker: Option<u32>,
    pub(crate) outcome: Outcome,
    /// The history lines where the operation starts and ends. `ended` is past the last line if the outcome never
    /// arrived.
    pub(crate) begun: usize,
    pub(crate) ended: usize,
    /// The times at which the operation starts and ends. `ended_at` equals `begun_at` if the outcome never arrived.
    pub(crate) begun_at: u64,
    pub(crate) ended_at: u64,
    pub(crate) action: Action,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Ok,
    Fail,
    Unknown,
}

/// All operations.
#[derive(Debug, Default)]
pub(crate) struct History {
    /// The operations, in the order in which they started.
    pub(crate) operations: Vec<Operation>,
    /// Indices into `operations`, in the order in which they ended.
    pub(crate) by_end: Vec<usize>,
}

/// Why a history cannot be checked.
#[derive(Debug, thiserror::Error)]
pub enum HistoryError {
    /// Reading failed.
    #[error("{0}")]
    Io(io::Error),
    /// A line is not an event.
    #[error("line {line} is not an event: {error}")]
    Malformed {
        /// Line number, from 1.
        line: usize,
        /// Why it cannot be parsed.
        error: serde_json::Error,
    },
    /// A process starts a second operation before the first one ends, or ends one that it did not start.
    #[error("line {line}: process {process} starts a second operation at once, or ends one that it did not start")]
    OutOfTurn {
        /// Line number, from 1.
        line: usize,
        /// The process.
        process: u64,
    },
}

impl History {
    pub(crate) fn read(lines: impl BufRead) -> Result<Self, HistoryError> {
        let mut events = Vec::new();
        for (number, line) in lines.lines().enumerate() {
            let line = line.map_err(HistoryError::Io)?;
            let malformed = |error| HistoryError::Malformed { line: number + 1, error };
            events.push(serde_json::from_str(&line).map_err(malformed)?);
        }
        Self::of(events)
    }

    pub(crate) fn of(events: Vec<Event>) -> Result<Self, HistoryError> {
        let never = events.len();
        let mut operations: Vec<Operation> = Vec::new();
        let mut at_work: HashMap<u64, usize> = HashMap::new();
        for (line, event) in events.into_iter().enumerate() {
            let Event { time, process, kind, broker, action } = event;
            let out_of_turn = HistoryError::OutOfTurn { line: line + 1, process };
            let outcome = match kind {
                Kind::Ok => Outcome::Ok,
                Kind::Fail => Outcome::Fail,
                Kind::Invoke | Kind::Info => Outcome::Unknown,
            };
            if kind == Kind::Invoke || action.is_note() {
                let ended = if kind == Kind::Invoke { never } else { line };
                if kind == Kind::Invoke && at_work.insert(process, operations.len()).is_some() {
                    return Err(out_of_turn);
                }
                let (begun_at, ended_at) = (time, time);
                operations.push(Operation { process, broker, outcome, begun: line, ended, begun_at, ended_at, action });
                continue;
            }
            let operation = at_work.remove(&process).map(|place| &mut operations[place]).ok_or(out_of_turn)?;
            (operation.outcome, operation.ended, operation.action) = (outcome, line, action);
            operation.ended_at = time;
            operation.broker = broker.or(operation.broker);
        }
        let mut by_end: Vec<usize> = (0..operations.len()).collect();
        by_end.sort_by_key(|place| operations[*place].ended);
        Ok(Self { operations, by_end })
    }

    /// Iterates over all operations in the order in which they ended.
    pub(crate) fn ended(&self) -> impl Iterator<Item = &Operation> {
        self.by_end.iter().map(|place| &self.operations[*place])
    }

    /// Iterates over starts and ends in the order in which they happened. Operations without an outcome end last.
    pub(crate) fn moments(&self) -> impl Iterator<Item = Moment<'_>> {
        let mut begun = self.operations.iter().enumerate().peekable();
        let mut ended = self.by_end.iter().map(|place| (*place, &self.operations[*place])).peekable();
        std::iter::from_fn(move || {
            // An instantaneous event starts and ends on the same history line. Yield its start first.
            let begins = begun.peek().map(|(_, operation)| operation.begun);
            let ends = ended.peek().map(|(_, operation)| operation.ended);
            match (begins, ends) {
                (Some(begins), ends) if ends.is_none_or(|ends| begins <= ends) => {
                    begun.next().map(|(place, operation)| Moment::Begun(place, operation))
                }
                _ => ended.next().map(|(place, operation)| Moment::Ended(place, operation)),
            }
        })
    }
}

/// The start or end of an operation, with its index.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Moment<'a> {
    Begun(usize, &'a Operation),
    Ended(usize, &'a Operation),
}
