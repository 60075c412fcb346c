//! The times of faults and of planned leadership transfers.

use crate::history::{Action, FaultState, History, Operation, Outcome};
use crate::queue_events::QueueEvent;

/// How long a fault may still have effects after it has healed. This covers the 7 s that a client needs to detect a
/// silent connection.
const RECOVERY_MS: u64 = 10_000;

/// How long deliveries may still be delayed after a transfer has ended, while members look for the new leader.
const REROUTING_MS: u64 = 1_000;

/// A point in a history. The line number defines the order of events, because several events can have the same time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Point {
    pub(super) line: usize,
    pub(super) ms: u64,
}

impl Point {
    pub(super) const fn start(operation: &Operation) -> Self {
        Self { line: operation.begun, ms: operation.begun_at / 1_000_000 }
    }

    pub(super) const fn end(operation: &Operation) -> Self {
        Self { line: operation.ended, ms: operation.ended_at / 1_000_000 }
    }
}

/// A fault or a planned leadership transfer.
#[derive(Debug)]
pub(super) struct Disturbance<'a> {
    pub(super) name: &'a str,
    /// The partition whose leadership is transferred; `None` for a fault, which can affect all partitions.
    pub(super) partition: Option<&'a str>,
    pub(super) begun_ms: u64,
    /// When the effects of the fault or transfer have ended; `u64::MAX` for a fault that never healed.
    until_ms: u64,
}

/// All faults and leadership transfers, in the order in which they began.
#[derive(Debug)]
pub(super) struct Timeline<'a>(pub(super) Vec<Disturbance<'a>>);

impl<'a> Timeline<'a> {
    pub(super) fn of(history: &'a History) -> Self {
        let mut all = Vec::new();
        for operation in &history.operations {
            let (begun_ms, ended_ms) = (Point::start(operation).ms, Point::end(operation).ms);
            match &operation.action {
                Action::Fault { name, state: FaultState::Begun } => {
                    all.push(Disturbance { name, partition: None, begun_ms, until_ms: u64::MAX });
                }
                Action::Fault { name, state: FaultState::Healed } => {
                    if let Some(fault) = all.iter_mut().find(|it| it.name == name && it.until_ms == u64::MAX) {
                        fault.until_ms = ended_ms + RECOVERY_MS;
                    }
                }
                Action::Queue(event) => {
                    if let QueueEvent::Transfer { partition } = &**event {
                        let until_ms =
                            ended_ms + if operation.outcome == Outcome::Ok { REROUTING_MS } else { RECOVERY_MS };
                        all.push(Disturbance { name: "transfer", partition: Some(partition), begun_ms, until_ms });
                    }
                }
                _ => {}
            }
        }
        Self(all)
    }

    /// Iterates over the faults and transfers that can affect a partition between two times. Either time may be the
    /// earlier one.
    pub(super) fn between(
        &self,
        partition: &str,
        one_ms: u64,
        other_ms: u64,
    ) -> impl Iterator<Item = &Disturbance<'a>> {
        let begun = self.0.iter().take_while(move |it| it.begun_ms <= one_ms.max(other_ms));
        begun.filter(move |it| it.until_ms >= one_ms.min(other_ms) && it.partition.is_none_or(|of| of == partition))
    }

    /// Returns whether a fault can affect a partition between two times.
    pub(super) fn has_fault(&self, partition: &str, one_ms: u64, other_ms: u64) -> bool {
        self.between(partition, one_ms, other_ms).any(|it| it.partition.is_none())
    }

    /// Returns whether neither a fault nor a transfer can affect a partition between two times.
    pub(super) fn is_calm(&self, partition: &str, one_ms: u64, other_ms: u64) -> bool {
        self.between(partition, one_ms, other_ms).next().is_none()
    }
}
