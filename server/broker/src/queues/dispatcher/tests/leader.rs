//! A test harness that gives a dispatcher a simulated log, replicated state and clock.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tidelog_proto::api::v1::{self, RecordAction, RecordState};
use tidelog_proto::batch::{Record, RecordHeader};
use tidelog_proto::ids::{LeaderEpoch, Offset, RaftIndex};
use tidelog_raft::metadata::{QueueConfigs, QueuePolicy, canonical_queue_config};
use tidelog_raft::queues::{
    FailureCause, PartitionQueues, QueueChange, QueueNumber, QueueState, QueueSummary, UnsettledRecord,
};
use tidelog_raft::{ConfirmedTime, RunningTime};
use tokio::time::Instant;

use crate::queues::dispatcher::records::RecordTable;
use crate::queues::dispatcher::{Changed, CleanUp, Dispatcher, Holder, Notice, Now, Outcome, Settled, Takeover};
use crate::queues::record::{QueuedRecord, Terms};

/// The wall clock at the start of a test.
pub(crate) const START_MS: i64 = 1_800_000_000_000;

/// The size of every record.
pub(super) const RECORD_BYTES: usize = 100;

/// A header that makes a record undecodable.
pub(super) const UNDECODABLE: &str = "undecodable";

pub(super) const ACCEPT: Outcome = Outcome::Accept { result: None };
pub(super) const RETRY: Outcome = Outcome::Retry { delay: None, reason: None };
pub(super) const REJECT: Outcome = Outcome::Reject { reason: None };

/// A delivered record, as the member that received it sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Delivery {
    pub(super) offset: u64,
    pub(super) lock_id: u64,
    pub(super) member: usize,
    pub(super) attempt: u32,
}

/// The leader of a partition with one queue.
pub(super) struct Leader {
    pub(super) dispatcher: Dispatcher,
    pub(super) takeover: Takeover,
    /// The partition's records by offset. Each record's timestamp also serves as its append time.
    pub(super) log: BTreeMap<u64, Record>,
    pub(super) log_start: u64,
    pub(super) log_end: u64,
    pub(super) members: [Arc<Holder>; 3],
    pub(super) now: Now,
    pub(super) in_flight: Option<QueueChange>,
    pub(super) index: RaftIndex,
    pub(super) replicated: PartitionQueues,
    /// The notices of dispatchers that a seek has replaced.
    notices: Vec<Notice>,
}

pub(crate) const fn at(offset: u64) -> Offset {
    Offset::new(offset)
}

/// Returns a time that a majority confirms.
pub(crate) const fn certain(instant: Instant, ms: i64) -> Now {
    Now { instant, ms, confirmed: Some(ConfirmedTime::assumed(ms)) }
}

/// Returns the time at the start of a test.
pub(crate) fn start() -> Now {
    certain(Instant::now(), START_MS)
}

/// Returns a table in which records with values of these sizes were read, and are available.
pub(crate) fn table(value_sizes: &[u32]) -> RecordTable {
    let mut records = RecordTable::new(QueueSummary::default());
    records.advance_position(at(value_sizes.len() as u64));
    for (offset, value_bytes) in (0..).zip(value_sizes) {
        let terms = Terms { value_bytes: *value_bytes, ..Terms::default() };
        records.track_read(at(offset), UnsettledRecord::default(), &terms, None);
        assert!(records.enter(at(offset), &policy(""), start()));
        let content = v1::Record { offset, ..v1::Record::default() };
        records.cache_mut().offer(QueuedRecord { content, bytes: RECORD_BYTES, terms });
    }
    records
}

/// Parses configs such as `order=key lock_ms=1s`.
pub(crate) fn policy(configs: &str) -> Arc<QueuePolicy> {
    let pairs = configs.split_whitespace().map(|pair| pair.split_once('=').unwrap());
    let changes: Vec<_> = pairs.map(|(key, value)| canonical_queue_config(key, Some(value.to_owned()))).collect();
    Arc::new(QueueConfigs::default().altered(&changes).unwrap().policy())
}

/// Creates a record. If `key` is empty, the record has no key.
pub(super) fn record(key: &str, headers: &[(&str, impl ToString)]) -> Record {
    let texts: Vec<_> = headers.iter().map(|(key, value)| (*key, value.to_string())).collect();
    let headers = texts.iter().map(|(key, value)| RecordHeader { key, value: Some(value.as_bytes()) }).collect();
    let key = (!key.is_empty()).then(|| Bytes::copy_from_slice(key.as_bytes()));
    Record { offset: Offset::ZERO, timestamp: START_MS, key, value: None, headers }
}

impl Leader {
    /// Creates a partition's first leader, and produces one record for each of `keys`.
    pub(super) fn new(configs: &str, keys: &[&str]) -> Self {
        let mut leader = Self::of(QueueNumber::new(1), policy(configs));
        keys.iter().for_each(|key| leader.produce(key, &[]));
        leader
    }

    pub(super) fn of(queue: QueueNumber, policy: Arc<QueuePolicy>) -> Self {
        let now = certain(Instant::now(), START_MS);
        let epoch = LeaderEpoch::new(1);
        let takeover = Takeover { queue, epoch, last_lock: 0, delivered_end: Offset::ZERO, jitter_seed: 1 };
        Self {
            dispatcher: Dispatcher::new(takeover, &QueueState::default(), policy, now),
            takeover,
            log: BTreeMap::new(),
            log_start: 0,
            log_end: 0,
            members: ["a", "b", "c"].map(|member| Holder::new(member, "test", false, false)),
            now,
            in_flight: None,
            index: RaftIndex::new(0),
            replicated: PartitionQueues::default(),
            notices: Vec::new(),
        }
    }

    pub(super) fn produce(&mut self, key: &str, headers: &[(&str, i64)]) {
        self.append(Record { timestamp: self.now.ms, ..record(key, headers) });
    }

    pub(super) fn append(&mut self, record: Record) {
        self.log.insert(self.log_end, Record { offset: at(self.log_end), ..record });
        self.log_end += 1;
    }

    pub(super) fn delete_below(&mut self, offset: u64) {
        self.log_start = self.log_start.max(offset);
        self.log = self.log.split_off(&offset);
    }

    pub(super) fn stored(&self) -> Arc<QueueState> {
        self.replicated.get(self.dispatcher.queue()).cloned().unwrap_or_default()
    }

    pub(super) fn queued(&self, offset: u64) -> Option<QueuedRecord> {
        let record = self.log.get(&offset)?;
        let mut terms = Terms::of(record, "jobs", &self.dispatcher.policy, || record.timestamp);
        if record.headers.iter().any(|header| header.key == UNDECODABLE) {
            terms.defect = Some((FailureCause::Undecodable, "bad batch".into()));
        }
        Some(QueuedRecord { content: v1::Record { offset, ..v1::Record::default() }, bytes: RECORD_BYTES, terms })
    }

    /// Runs the dispatcher's periodic work that needs no I/O: timers, eviction, and waking delayed records.
    pub(super) fn step(&mut self) {
        self.dispatcher.run_timers(self.now);
        self.dispatcher.evict(at(self.log_start));
        self.dispatcher.wake(self.now, true);
        self.dispatcher.deliverable(self.now);
        self.dispatcher.drop_overflow(self.now);
    }

    /// Reads some of the records that the dispatcher wants. Returns `false` if there are none.
    pub(super) fn read(&mut self, records_max: usize) -> bool {
        let again = self.dispatcher.records().unloaded();
        if !again.is_empty() {
            let records = again.into_iter().take(records_max).map(|offset| (offset, self.queued(offset.get())));
            self.dispatcher.load(records.collect());
            return true;
        }
        let from = self.dispatcher.records().position().get();
        let end = self.log_end.min(from + self.dispatcher.wanted(true).min(records_max) as u64);
        if from < end {
            self.dispatcher.admit((from..end).filter_map(|offset| self.queued(offset)).collect(), at(end), self.now);
        }
        from < end || self.read_length(records_max)
    }

    fn read_length(&mut self, records_max: usize) -> bool {
        let Some(from) = self.dispatcher.uncounted() else { return false };
        let unmeasured = self.dispatcher.unmeasured();
        self.dispatcher.measure(unmeasured.iter().map(|offset| (*offset, self.queued(offset.get()))).collect());
        let end = self.log_end.min(from.get().saturating_add(records_max as u64));
        let records: Vec<_> = (from.get()..end).filter_map(|offset| self.queued(offset)).collect();
        self.dispatcher.count(from, &records, at(end), self.now);
        from.get() < end || !unmeasured.is_empty()
    }

    /// Runs timers and reads the log until the dispatcher wants no more records.
    pub(super) fn read_all(&mut self) {
        self.step();
        while self.read(usize::MAX) {
            self.step();
        }
    }

    pub(super) fn propose(&mut self) {
        if let Some(change) = self.dispatcher.next_change(self.now) {
            assert_eq!(self.in_flight.replace(change), None, "two changes are in flight");
        }
    }

    /// Commits one change. Returns the change, and the offsets of the records that it decided.
    pub(super) fn commit(&mut self) -> Option<(QueueChange, Vec<u64>)> {
        self.propose();
        let (change, mut decided) = (self.in_flight.take()?, Vec::new());
        self.index = RaftIndex::new(self.index.get() + 1);
        assert!(self.replicated.apply(&change, self.index));
        if self.dispatcher.is_seeking() {
            self.dispatcher.revoke_all();
            let notices = self.dispatcher.take_notices();
            self.resume();
            self.notices.extend(notices);
        } else {
            let summary = self.stored().summary.clone();
            self.dispatcher.committed(self.index, summary, self.now, |offset| decided.push(offset.get()));
        }
        Some((change, decided))
    }

    /// Reads and commits until there is no more work. Returns the offsets of the records that the commits decided.
    pub(super) fn run(&mut self) -> Vec<u64> {
        let mut decided = Vec::new();
        loop {
            self.read_all();
            let Some((_, offsets)) = self.commit() else {
                return decided;
            };
            decided.extend(offsets);
        }
    }

    pub(super) fn advance(&mut self, ms: u64) {
        self.now = certain(self.now.instant + Duration::from_millis(ms), self.now.ms + ms.cast_signed());
    }

    pub(super) fn pass(&mut self, ms: u64) {
        self.advance(ms);
        self.run();
    }

    /// Replaces the leader. Everything that is not committed is lost.
    pub(super) fn fail_over(&mut self) {
        self.take_over(LeaderEpoch::new(self.takeover.epoch.get() + 1), 0);
    }

    /// Replaces the dispatcher, while the leader stays the same.
    pub(super) fn resume(&mut self) {
        self.take_over(self.takeover.epoch, self.dispatcher.last_lock());
    }

    pub(super) fn take_over(&mut self, epoch: LeaderEpoch, last_lock: u64) {
        let takeover = Takeover { epoch, last_lock, delivered_end: at(self.log_end), ..self.takeover };
        self.dispatcher = Dispatcher::new(takeover, &self.stored(), Arc::clone(&self.dispatcher.policy), self.now);
        self.takeover = takeover;
        self.in_flight = None;
        self.notices.clear();
    }

    pub(super) fn acquire(&mut self, member: usize) -> Option<Delivery> {
        let (record, state) = self.dispatcher.acquire(&self.members[member], self.now)?;
        Some(Delivery { offset: record.content.offset, lock_id: state.lock_id, member, attempt: state.attempts + 1 })
    }

    /// Delivers a record. Commits nothing.
    pub(super) fn deliver(&mut self, member: usize) -> Option<Delivery> {
        self.read_all();
        self.acquire(member)
    }

    pub(super) fn settle(&mut self, delivery: Delivery, outcome: Outcome) -> Settled {
        self.dispatcher.settle(at(delivery.offset), delivery.lock_id, &self.members[delivery.member], outcome, self.now)
    }

    /// Settles a record durably.
    #[track_caller]
    pub(super) fn finish(&mut self, delivery: Delivery, outcome: Outcome) {
        let settled = self.settle(delivery, outcome);
        assert!(matches!(settled, Settled::Pending { .. }), "{settled:?}");
        assert!(self.run().contains(&delivery.offset));
    }

    /// Delivers the next record, and settles it durably.
    #[track_caller]
    pub(super) fn process(&mut self, outcome: Outcome) -> Delivery {
        let delivery = self.deliver(0).expect("a record is available");
        self.finish(delivery, outcome);
        delivery
    }

    /// Accepts records one by one until none is available. Returns their offsets.
    pub(super) fn drain(&mut self) -> Vec<u64> {
        let mut offsets = Vec::new();
        self.run();
        while let Some(delivery) = self.deliver(2) {
            self.finish(delivery, ACCEPT);
            offsets.push(delivery.offset);
        }
        offsets
    }

    /// Ends the deliveries of a member that did not reconnect.
    pub(super) fn lose(&mut self, member: usize) {
        let holds_one = self.dispatcher.records().held_by(&self.members[member]).len() == 1;
        self.dispatcher.fail_all(&self.members[member], holds_one, self.now);
    }

    pub(super) fn renew(&mut self, delivery: Delivery) -> bool {
        self.dispatcher.renew(at(delivery.offset), delivery.lock_id, &self.members[delivery.member], self.now)
    }

    pub(super) fn change(&mut self, offset: u64, action: RecordAction) -> Changed {
        let terms = self.queued(offset).map(|record| record.terms);
        self.dispatcher.change(at(offset), action, terms.as_ref(), true)
    }

    pub(super) fn clean_up(&mut self, demands: CleanUp) {
        let running = self.now.confirmed.map(|time| RunningTime::assumed(time.ms(), []));
        self.dispatcher.clean_up(CleanUp { high_watermark: at(self.log_end), ..demands }, running.as_ref());
    }

    /// Writes all dead letters, and returns them.
    pub(super) fn copy_dead(&mut self) -> Vec<(u64, FailureCause)> {
        self.run();
        let dead = self.dispatcher.records().dead().map(|dead| (dead.offset.get(), dead.cause)).collect();
        self.dispatcher.settle_dead_letters(self.stored().summary.totals.dead);
        self.run();
        dead
    }

    /// Takes the pending notices for members, each as (offset, whether it is a cancellation rather than a revocation).
    pub(super) fn notices(&mut self) -> Vec<(u64, bool)> {
        let notices = self.notices.drain(..).chain(self.dispatcher.take_notices());
        notices.map(|notice| (notice.offset.get(), notice.is_cancellation)).collect()
    }

    pub(super) fn status(&self, offset: u64) -> v1::RecordStatus {
        self.dispatcher.status().record(at(offset), self.queued(offset).map(|record| record.terms).as_ref(), self.now).0
    }

    pub(super) fn states(&self) -> Vec<RecordState> {
        (0..self.log_end).map(|offset| self.status(offset).state()).collect()
    }

    pub(super) fn counts(&self) -> v1::QueuePartition {
        self.dispatcher.describe(at(self.log_end))
    }
}
