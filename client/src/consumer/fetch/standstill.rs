//! Finds partitions that wait for the application: for its hook, or for the end of a record. Does no I/O.

use std::collections::BTreeMap;
use std::time::Duration;

use tidelog_proto::ids::Offset;

use super::partition::Assignment;
use crate::events::{self, OUTAGE_MIN, Reminder};

/// Remembers since when each partition has waited for the same thing.
#[derive(Debug, Default)]
pub(super) struct Standstills {
    /// Keyed by the place of the partition among the assignments.
    since: BTreeMap<usize, (Awaited, Duration)>,
    reminder: Reminder,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Awaited {
    /// The answer of `start_with` for this generation of the partition.
    Start(u32),
    /// The end of the records that a member's application holds, having taken those below this offset.
    Records(Offset),
}

/// A partition that has waited for too long.
pub(super) struct Standstill {
    name: String,
    awaited: Awaited,
    waited: Duration,
}

impl Standstills {
    /// Returns a partition to warn of, at most once a minute.
    pub(super) fn check(
        &mut self,
        assignments: &[Assignment],
        now: Duration,
        stall_timeout: Duration,
    ) -> Option<Standstill> {
        let before = std::mem::take(&mut self.since);
        let mut found = None;
        for (place, assignment) in assignments.iter().enumerate() {
            let Some(awaited) = Awaited::of(assignment) else { continue };
            let since = before.get(&place).filter(|(earlier, _)| *earlier == awaited).map_or(now, |(_, since)| *since);
            self.since.insert(place, (awaited, since));
            let waited = now - since;
            let limit = if matches!(awaited, Awaited::Start(_)) { OUTAGE_MIN } else { stall_timeout };
            if found.is_none() && waited >= limit {
                let name = format!("{}/{}", assignment.topic, assignment.partition);
                found = Some(Standstill { name, awaited, waited });
            }
        }
        found.filter(|_| self.reminder.is_due())
    }
}

impl Awaited {
    fn of(assignment: &Assignment) -> Option<Self> {
        if assignment.awaits_start && !assignment.is_stopped() {
            return Some(Self::Start(assignment.generation));
        }
        assignment.progress.as_ref().filter(|progress| progress.is_held())?.taken().map(Self::Records)
    }
}

impl Standstill {
    pub(super) fn warn(&self) {
        match self.awaited {
            Awaited::Start(_) => events::start_awaited(&self.name, self.waited),
            Awaited::Records(_) => events::record_unfinished(&self.name, self.waited),
        }
    }
}
