//! Decides how many records enter memory: new ones from the log, and delayed ones that are due. Both compete for the
//! room that `unsettled_max` and the size limit of the state leave.

use tidelog_proto::ids::Offset;
use tidelog_proto::queue::PRIORITY_MAX;
use tidelog_raft::metadata::QueuePolicy;
use tidelog_raft::queues::{Delay, QueueSummary};

use super::changes::{PendingChanges, Ticket};
use super::now::Now;
use super::records::RecordTable;

/// A queue keeps reading the log until this many records are available for delivery. It does so without members too, so
/// that its counts by state are exact up to this backlog.
const READ_AHEAD: usize = 1024;

/// Maximum number of records per read.
const READ_RECORDS: usize = 4096;

/// How many delayed records may become available although the queue's state is at its size limit.
const WOKEN_WHEN_FULL: usize = 64;

/// The dispatcher stops reading the log while this many updates are uncommitted, which bounds its memory.
const UPDATES_MAX: usize = 4096;

/// How many records operators may add beyond `unsettled_max`, so that they can still repair a full queue.
const OPERATOR_ROOM: usize = 2_000;

#[derive(Debug)]
pub(super) struct Admission {
    /// False while the size limit of the state keeps the queue from reading.
    may_grow: bool,
    /// When the earliest parked delayed record becomes due.
    next_delayed_ms: Option<i64>,
    /// The ticket of the last update that woke delayed records. No more records are woken until it is committed.
    woken: Ticket,
    /// Whether some delayed records are due but not available yet, because only a limited number is woken at once.
    has_overdue: bool,
}

impl Admission {
    pub(super) fn new(committed: &QueueSummary) -> Self {
        Self {
            may_grow: true,
            next_delayed_ms: next_delayed_ms(committed),
            woken: Ticket::default(),
            has_overdue: false,
        }
    }

    pub(super) fn note_commit(&mut self, committed: &QueueSummary) {
        self.next_delayed_ms = next_delayed_ms(committed);
    }

    pub(super) const fn next_delayed_ms(&self) -> Option<i64> {
        self.next_delayed_ms
    }

    /// Returns how many new records to read from the log: 0 if enough records are available, or a limit is reached.
    pub(super) fn wanted(
        &self,
        records: &RecordTable,
        changes: &PendingChanges,
        policy: &QueuePolicy,
        has_members: bool,
    ) -> usize {
        let available = records.available().len();
        let is_short = available < READ_AHEAD && !records.cache().is_full();
        let reads_ahead = policy.has_priority || policy.limits_length() || is_short;
        // Overdue records are older than unread ones, and go first. A queue with a maximum length must read to count.
        let yields = self.has_overdue && (!policy.limits_length() || available < READ_AHEAD);
        let is_busy = changes.len() >= UPDATES_MAX || yields || changes.has_seek();
        if is_busy || policy.is_restoring || !(reads_ahead || available == 0) {
            return 0;
        }

        // The queue may have to pass many delayed, blocked or filtered records before it finds a deliverable one. Use
        // large reads then, even without members.
        let is_scanning = !changes.is_empty() || policy.filter.is_some();
        let batch = if has_members || is_scanning { READ_RECORDS } else { READ_AHEAD };

        // Tracked records that are still unread do not count against the limit. Otherwise they could prevent their own
        // read from the log.
        let read = records.in_progress().saturating_sub(records.tracked().range(records.position()..).count());
        let room = policy.unsettled_max.saturating_sub(read);
        // If enough records are available, wait until there is room for many more. Even a read of one record decodes a
        // whole batch.
        let room_min = if available < READ_AHEAD { 0 } else { READ_AHEAD / 4 };
        if room < room_min { 0 } else { batch.min(room) }
    }

    /// Checks whether the queue will read further records without any delivery.
    pub(super) fn can_read(&self, records: &RecordTable, changes: &PendingChanges, policy: &QueuePolicy) -> bool {
        self.may_grow && self.wanted(records, changes, policy, true) > 0
    }

    /// Checks whether `unsettled_max` keeps out records that could be delivered, while none is available.
    pub(super) fn is_full(&self, records: &RecordTable, policy: &QueuePolicy, has_unread: bool) -> bool {
        room(records, policy) == 0 && records.available().len() == 0 && (has_unread || self.has_overdue)
    }

    /// Returns the delayed records to make available now; `None` if none is due, or if they must wait. The caller must
    /// then call [`Admission::note_woken`]. `may_grow` is false if the queue's state has reached its size limit.
    pub(super) fn due(
        &mut self,
        records: &RecordTable,
        changes: &PendingChanges,
        policy: &QueuePolicy,
        may_grow: bool,
        now: Now,
    ) -> Option<Vec<Offset>> {
        self.may_grow = may_grow;
        if !changes.is_committed(self.woken) || changes.has_seek() {
            return None;
        }
        self.has_overdue = self.next_delayed_ms.is_some_and(|due_ms| due_ms <= now.ms);

        let mut room = room(records, policy);
        if !may_grow {
            // Wake a few records all the same, because only deliveries can shrink the state.
            room = room.min(WOKEN_WHEN_FULL.saturating_sub(records.in_progress()));
        }
        let is_short = policy.has_priority || records.available().len() < READ_AHEAD;
        if !self.has_overdue || !is_short || room == 0 {
            return None;
        }

        let count = room.min(READ_AHEAD);
        let due = records.committed().delayed.smallest(Delay { due_ms: now.ms, priority: PRIORITY_MAX }.bits(), count);
        self.has_overdue = due.len() == count;
        Some(due)
    }

    /// Notes the ticket that covers the decisions to wake the records.
    pub(super) const fn note_woken(&mut self, ticket: Ticket) {
        self.woken = ticket;
    }
}

/// Returns how many more records can be tracked before the queue reaches `unsettled_max`.
pub(super) fn room(records: &RecordTable, policy: &QueuePolicy) -> usize {
    policy.unsettled_max.saturating_sub(records.in_progress())
}

/// Checks whether an operator's action may track another record.
pub(super) fn has_operator_room(records: &RecordTable, policy: &QueuePolicy) -> bool {
    records.in_progress() < policy.unsettled_max + OPERATOR_ROOM
}

fn next_delayed_ms(summary: &QueueSummary) -> Option<i64> {
    summary.delayed.value_min().map(|bits| Delay::from_bits(bits).due_ms)
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::queues::dispatcher::tests::leader::{START_MS, at, policy, start, table};

    #[test]
    fn reads_fill_the_room_that_is_left_and_stop_for_a_seek() {
        let records = table(&[1; 4]);
        let admission = Admission::new(records.committed());
        let mut changes = PendingChanges::new(at(0));
        assert_eq!(admission.wanted(&records, &changes, &policy("unsettled_max=10"), true), 6);

        changes.request_seek(at(0));
        assert_eq!(admission.wanted(&records, &changes, &policy("unsettled_max=10"), true), 0);
    }

    #[test]
    fn overdue_records_are_woken_in_portions_and_go_before_unread_ones() {
        let mut committed = QueueSummary { frontier: at(15), ..QueueSummary::default() };
        for offset in 0..15 {
            committed.delayed.insert(at(offset), Delay { due_ms: START_MS, priority: 0 }.bits());
        }
        let mut admission = Admission::new(&committed);
        let records = RecordTable::new(committed);
        let mut changes = PendingChanges::new(at(15));
        let policy = policy("unsettled_max=10");

        assert_eq!(admission.due(&records, &changes, &policy, true, start()).map(|due| due.len()), Some(10));
        assert_eq!(admission.wanted(&records, &changes, &policy, true), 0);

        changes.force_commit();
        admission.note_woken(changes.ticket());
        assert_eq!(admission.due(&records, &changes, &policy, true, start()), None);
    }
}
