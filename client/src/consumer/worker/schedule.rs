//! Decides which records of a worker may start, and marks the finished prefix of each partition. Does no I/O.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use tidelog_proto::ids::Offset;

use crate::ConsumedRecord;
use crate::consumer::commit_position::{CommitPosition, PartitionLease};
use crate::consumer::fetch::partition::Slot;

/// The size of the waiting records at which a worker stops reading ahead.
const WAITING_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Numbers the records in the order in which they were read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Ticket(u64);

/// Which records run one after the other.
#[derive(Clone, Copy, Debug)]
pub(super) enum Order {
    ByKey,
    ByPartition,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    /// How many records the schedule holds.
    pub(super) records: usize,
    /// How many of them run at a time.
    pub(super) handlers: usize,
}

/// The records that a worker has read and not yet marked as processed.
#[derive(Debug)]
pub(super) struct Schedule {
    order: Order,
    limits: Limits,
    /// Whether several partitions share the limits.
    is_shared: bool,
    records: BTreeMap<Ticket, Scheduled>,
    assignments: HashMap<AssignmentId, Share>,
    /// For each key with a ready or running record, the records behind that one.
    blocked: HashMap<OrderKey, VecDeque<Ticket>>,
    ready: BTreeSet<Ticket>,
    waiting_bytes: usize,
    next_ticket: u64,
}

/// A record whose handler is spawned.
pub(super) struct Started {
    pub(super) ticket: Ticket,
    pub(super) record: ConsumedRecord,
    /// Tells whether the partition is revoked; `None` without a group.
    pub(super) progress: Option<Arc<CommitPosition>>,
}

/// What one assignment has in the schedule.
#[derive(Debug, Default)]
struct Share {
    /// The records, in offset order.
    tickets: VecDeque<Ticket>,
    waiting_bytes: usize,
}

/// Identifies one assignment of a partition by its slot and the address of its commit position. A partition that is lost and
/// assigned again has another one, so that late results do not count for it.
///
/// Invariant: `Schedule::assignments` has an id only while a record of the schedule keeps that address in use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct AssignmentId(Slot, usize);

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct OrderKey {
    slot: Slot,
    key: Bytes,
}

#[derive(Debug)]
struct Scheduled {
    slot: Slot,
    offset: Offset,
    /// `None` if the record has no key, or has ended.
    key: Option<OrderKey>,
    /// `None` without a group.
    lease: Option<PartitionLease>,
    /// `None` once the record has started.
    waiting: Option<ConsumedRecord>,
    is_finished: bool,
}

impl Schedule {
    pub(super) fn new(order: Order, limits: Limits) -> Self {
        Self {
            order,
            limits,
            is_shared: false,
            records: BTreeMap::new(),
            assignments: HashMap::new(),
            blocked: HashMap::new(),
            ready: BTreeSet::new(),
            waiting_bytes: 0,
            next_ticket: 0,
        }
    }

    pub(super) const fn set_partition_count(&mut self, count: usize) {
        self.is_shared = count > 1;
    }

    pub(super) fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        self.records.len() >= self.limits.records || self.waiting_bytes >= WAITING_BYTES_MAX
    }

    /// Checks whether a partition may add a record. It may while it holds less than is free, so that a partition with a
    /// backlog of one key always leaves room for the others. It also may if a handler could start the record at once.
    pub(super) fn has_room(&self, slot: Slot, lease: Option<&PartitionLease>) -> bool {
        if self.is_full() {
            return false;
        }
        let Some(share) = self.assignments.get(&AssignmentId::of(slot, lease)).filter(|_| self.is_shared) else {
            return true;
        };
        let is_keeping_up = share.waiting_bytes == 0 && share.tickets.len() < self.limits.handlers;
        let leaves_room = share.tickets.len() < self.limits.records - self.records.len()
            && share.waiting_bytes < WAITING_BYTES_MAX - self.waiting_bytes;
        is_keeping_up || leaves_room
    }

    /// Adds the next record of a partition.
    pub(super) fn push(&mut self, slot: Slot, record: ConsumedRecord, lease: Option<PartitionLease>) {
        let ticket = Ticket(self.next_ticket);
        self.next_ticket += 1;
        let key = match self.order {
            Order::ByKey => record.key.clone(),
            Order::ByPartition => Some(Bytes::new()),
        };
        let key = key.map(|key| OrderKey { slot, key });
        match key.clone().map(|key| self.blocked.entry(key)) {
            Some(Entry::Occupied(behind)) => behind.into_mut().push_back(ticket),
            Some(Entry::Vacant(free)) => {
                free.insert(VecDeque::new());
                self.ready.insert(ticket);
            }
            None => {
                self.ready.insert(ticket);
            }
        }
        let share = self.assignments.entry(AssignmentId::of(slot, lease.as_ref())).or_default();
        share.tickets.push_back(ticket);
        share.waiting_bytes += bytes_of(&record);
        self.waiting_bytes += bytes_of(&record);
        let scheduled =
            Scheduled { slot, offset: record.offset, key, lease, waiting: Some(record), is_finished: false };
        self.records.insert(ticket, scheduled);
    }

    /// Starts the oldest record whose key is free.
    pub(super) fn start(&mut self) -> Option<Started> {
        if self.records.get(self.ready.first()?)?.is_revoked() {
            self.drop_revoked();
        }
        let ticket = self.ready.pop_first()?;
        let scheduled = self.records.get_mut(&ticket)?;
        let record = scheduled.waiting.take()?;
        self.assignments.get_mut(&scheduled.assignment())?.waiting_bytes -= bytes_of(&record);
        self.waiting_bytes -= bytes_of(&record);
        let progress = scheduled.lease.as_ref().map(|lease| Arc::clone(&lease.progress));
        Some(Started { ticket, record, progress })
    }

    /// Drops a started record whose handler has not run. Its ticket stays, so that no later record is marked.
    ///
    /// Requires that its partition is revoked, or that no further record starts.
    pub(super) fn skip(&mut self, ticket: Ticket) {
        let Some(skipped) = self.records.remove(&ticket) else { return };
        let assignment = skipped.assignment();
        self.free(skipped.key);
        if !self.records.values().any(|it| it.assignment() == assignment) {
            self.assignments.remove(&assignment);
        }
    }

    /// Notes that a record is processed. Marks it as soon as all earlier records of its partition are.
    pub(super) fn finish(&mut self, ticket: Ticket) {
        let Some(finished) = self.records.get_mut(&ticket) else { return };
        finished.is_finished = true;
        let assignment = finished.assignment();
        let key = finished.key.take();
        self.free(key);
        let Some(Share { tickets, .. }) = self.assignments.get_mut(&assignment) else { return };
        while let Some(first) = tickets.pop_front_if(|first| self.records.get(first).is_some_and(|it| it.is_finished)) {
            if let Some(Scheduled { offset, lease: Some(lease), .. }) = self.records.remove(&first) {
                lease.progress.mark(offset.next());
            }
        }
        if !tickets.iter().any(|ticket| self.records.contains_key(ticket)) {
            self.assignments.remove(&assignment);
        }
    }

    /// Drops the waiting records of revoked partitions. Releases each such partition once its handlers have ended.
    ///
    /// The ticket of a dropped record stays in its assignment, so that no later record is marked.
    pub(super) fn drop_revoked(&mut self) {
        // Another task revokes partitions, so all records of an assignment must follow one reading.
        let revoked: HashSet<_> =
            self.records.values().filter(|it| it.is_revoked()).map(Scheduled::assignment).collect();
        if revoked.is_empty() {
            return;
        }
        let is_running = |it: &&Scheduled| it.waiting.is_none() && !it.is_finished;
        let running: HashSet<_> = self.records.values().filter(is_running).map(Scheduled::assignment).collect();
        self.assignments.retain(|id, _| !revoked.contains(id) || running.contains(id));
        let dropped = self.records.extract_if(.., |_, it| {
            revoked.contains(&it.assignment()) && (it.waiting.is_some() || !running.contains(&it.assignment()))
        });
        for (ticket, scheduled) in dropped.collect::<Vec<_>>() {
            self.waiting_bytes -= scheduled.waiting.as_ref().map_or(0, bytes_of);
            if self.ready.remove(&ticket) {
                self.free(scheduled.key);
            }
        }
    }

    /// Makes the next record of a key ready.
    fn free(&mut self, key: Option<OrderKey>) {
        let Some(Entry::Occupied(mut behind)) = key.map(|key| self.blocked.entry(key)) else { return };
        match std::iter::from_fn(|| behind.get_mut().pop_front()).find(|next| self.records.contains_key(next)) {
            Some(next) => {
                self.ready.insert(next);
            }
            None => drop(behind.remove()),
        }
    }
}

impl AssignmentId {
    fn of(slot: Slot, lease: Option<&PartitionLease>) -> Self {
        Self(slot, lease.map_or(0, |lease| Arc::as_ptr(&lease.progress).addr()))
    }
}

impl Scheduled {
    fn assignment(&self) -> AssignmentId {
        AssignmentId::of(self.slot, self.lease.as_ref())
    }

    fn is_revoked(&self) -> bool {
        self.lease.as_ref().is_some_and(|lease| lease.progress.is_revoked())
    }
}

/// Returns the size of a record, which is never 0.
fn bytes_of(record: &ConsumedRecord) -> usize {
    record.key.iter().chain(&record.value).map(Bytes::len).sum::<usize>().max(1)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use tidelog_proto::api::v1;
    use tidelog_proto::ids::TopicName;

    use super::*;

    /// A worker with one partition, whose records have three keys or none.
    struct Model {
        schedule: Schedule,
        /// The assignments of the partition. Only the last is not revoked.
        assignments: Vec<Assigned>,
        running: Vec<Running>,
    }

    struct Assigned {
        progress: Arc<CommitPosition>,
        /// The keys of the unfinished records, by offset.
        unfinished: BTreeMap<u64, Option<Bytes>>,
        end: u64,
    }

    struct Running {
        ticket: Ticket,
        assignment: usize,
        record: ConsumedRecord,
    }

    impl Model {
        fn assign(&mut self) {
            self.assignments.iter().for_each(|it| it.progress.revoke());
            let progress = CommitPosition::new(Some(Offset::ZERO));
            self.assignments.push(Assigned { progress, unfinished: BTreeMap::new(), end: 0 });
        }

        fn read(&mut self, key: u8) {
            let assigned = self.assignments.last_mut().unwrap();
            let key = (key > 0).then(|| Bytes::from(vec![key]));
            assigned.unfinished.insert(assigned.end, key.clone());
            let record = v1::Record { offset: assigned.end, key, value: Some("v".into()), ..v1::Record::default() };
            assigned.end += 1;
            let lease = PartitionLease::new(Arc::clone(&assigned.progress), &Arc::default());
            self.schedule.push(
                Slot(0),
                ConsumedRecord::plain(&Arc::new(TopicName::new("t").unwrap()), 0, record),
                Some(lease),
            );
        }

        fn start(&mut self) -> bool {
            let Some(Started { ticket, record, .. }) = self.schedule.start() else { return false };
            let assignment = self.assignments.len() - 1;
            let earlier = self.assignments[assignment].unfinished.range(..record.offset.get()).map(|(_, key)| key);
            let mut busy = earlier.chain(self.running.iter().map(|it| &it.record.key));
            assert!(record.key.is_none() || busy.all(|key| *key != record.key), "the key is not free");
            self.running.push(Running { ticket, assignment, record });
            true
        }

        fn finish(&mut self, choice: usize) {
            let Some(place) = choice.checked_rem(self.running.len()) else { return };
            let Running { ticket, assignment, record } = self.running.remove(place);
            let Assigned { progress, unfinished, end } = &mut self.assignments[assignment];
            assert!(progress.is_held(), "a running record keeps its partition");
            self.schedule.finish(ticket);
            unfinished.remove(&record.offset.get()).unwrap();
            assert_eq!(progress.done().unwrap().get(), *unfinished.keys().next().unwrap_or(end));
        }
    }

    proptest! {
        #[test]
        fn keys_keep_their_order_and_exactly_the_finished_prefix_is_marked(
            steps in prop::collection::vec((0..20_u8, 0..4_u8), 0..120),
        ) {
            let schedule = Schedule::new(Order::ByKey, Limits { records: usize::MAX, handlers: usize::MAX });
            let mut model = Model { schedule, assignments: Vec::new(), running: Vec::new() };
            model.assign();
            for (step, choice) in steps {
                match step {
                    0 => model.assign(),
                    1 => model.schedule.drop_revoked(),
                    2..9 => model.read(choice),
                    9..15 => _ = model.start(),
                    _ => model.finish(choice.into()),
                }
            }
            while model.start() || !model.running.is_empty() {
                model.finish(0);
            }
            model.schedule.drop_revoked();
            prop_assert!(model.assignments.last().unwrap().unfinished.is_empty());
            prop_assert!(model.assignments.iter().all(|it| !it.progress.is_held()));
            prop_assert!(model.schedule.blocked.is_empty() && model.schedule.assignments.is_empty());
            prop_assert_eq!(model.schedule.waiting_bytes, 0);
        }
    }
}
