//! Tests of the producer's state machines with model brokers that refuse batches, lose answers and change leaders.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use proptest::prelude::*;
use tidelog_proto::api::{Acks, v1};
use tidelog_proto::batch::{Compression, DecodeLimits, NewRecord, ProducerStamp, RecordBatch};
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::ids::{Offset, PartitionId, ProducerEpoch, ProducerId, Sequence, TopicName};

use super::accumulator::{Accumulator, BatchSettings};
use super::batch::{Appended, Completion};
use super::dispatch::{Dispatcher, Round, SendSettings};
use crate::connection::backoff::{Backoff, Moment};
use crate::connection::broker_streams::StreamId;
use crate::metadata::tests::{answer, merged};
use crate::metadata::{Metadata, Route};
use crate::{BrokerError, CallError, ProduceError};

const PARTITIONS: u32 = 3;
const BATCH_BYTES: u32 = 400;
const BUFFER_BYTES: usize = 4_000;
const IN_FLIGHT_MAX: usize = 5;
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Clone, Debug)]
enum Op {
    /// Appends a record of this size to a partition.
    Append(u32, usize),
    Step,
    /// The broker appends the next batch that was sent on a stream.
    Serve(usize),
    /// The next ack of a stream arrives.
    Deliver(usize),
    /// A stream breaks. Its batches may still be appended later.
    Break(usize),
    /// The broker belatedly appends a batch that was sent before its stream broke.
    ServeLate(usize),
    /// The next batch is refused.
    Refuse(ErrorCode),
    /// The broker appends the next batch, but answers with an error.
    GiveUp(ErrorCode),
    /// A partition gets another leader.
    MoveLeader(u32),
    /// Some milliseconds pass.
    Tick(u64),
}

fn op() -> impl Strategy<Value = Op> {
    let given_up = [ErrorCode::RequestTimedOut, ErrorCode::StorageError];
    let codes = [ErrorCode::NotLeader, ErrorCode::Overloaded, ErrorCode::InvalidRecord, ErrorCode::CorruptBatch];
    prop_oneof![
        8 => (0..PARTITIONS, 1..600_usize).prop_map(|(partition, bytes)| Op::Append(partition, bytes)),
        8 => Just(Op::Step),
        8 => (0..3_usize).prop_map(Op::Serve),
        8 => (0..3_usize).prop_map(Op::Deliver),
        1 => (0..3_usize).prop_map(Op::Break),
        1 => (0..3_usize).prop_map(Op::ServeLate),
        1 => proptest::sample::select(codes.to_vec()).prop_map(Op::Refuse),
        1 => proptest::sample::select(given_up.to_vec()).prop_map(Op::GiveUp),
        1 => (0..PARTITIONS).prop_map(Op::MoveLeader),
        3 => (1..3_000_u64).prop_map(Op::Tick),
    ]
}

/// The log of a partition. The model does not distinguish replicas.
#[derive(Default)]
struct PartitionLog {
    tokens: Vec<u64>,
    epoch: Option<ProducerEpoch>,
    /// The most recent batches, kept to detect retries. Each entry is the sequence, the record count and the base
    /// offset.
    batches: VecDeque<(Sequence, u32, u64)>,
}

impl PartitionLog {
    /// Validates sequences and appends like `tidelog-raft`.
    fn append(
        &mut self,
        stamp: Option<ProducerStamp>,
        tokens: &[u64],
        refusal: Option<ErrorCode>,
    ) -> Result<u64, ErrorCode> {
        let count = u32::try_from(tokens.len()).unwrap();
        if let Some(stamp) = stamp {
            let sequence = stamp.base_sequence.unwrap();
            if self.epoch.is_some_and(|epoch| stamp.epoch < epoch) {
                return Err(ErrorCode::InvalidProducerEpoch);
            }
            let same_epoch = self.epoch == Some(stamp.epoch);
            if same_epoch && let Some((.., offset)) = self.batches.iter().find(|it| (it.0, it.1) == (sequence, count)) {
                return Ok(*offset);
            }
            refusal.map_or(Ok(()), Err)?;
            let expected = self.batches.back().filter(|_| same_epoch).map(|last| last.0.advanced_by(last.1));
            match expected {
                Some(expected) if sequence < expected => return Err(ErrorCode::DuplicateSequence),
                Some(expected) if sequence > expected => return Err(ErrorCode::OutOfOrderSequence),
                None if self.epoch.is_some() && sequence.get() != 0 => return Err(ErrorCode::OutOfOrderSequence),
                _ => {}
            }
            if !same_epoch {
                self.batches.clear();
            }
            self.epoch = Some(stamp.epoch);
            self.batches.push_back((sequence, count, self.tokens.len() as u64));
            if self.batches.len() > IN_FLIGHT_MAX {
                self.batches.pop_front();
            }
        } else {
            refusal.map_or(Ok(()), Err)?;
        }
        let offset = self.tokens.len() as u64;
        self.tokens.extend(tokens);
        Ok(offset)
    }
}

struct Stream {
    broker: u32,
    is_broken: bool,
    requests: VecDeque<v1::ProduceBatch>,
    acks: VecDeque<(u64, Result<Appended, ErrorCode>)>,
}

/// The brokers, with their streams and leaders.
#[derive(Default)]
struct Cluster {
    leaders: Vec<u32>,
    logs: BTreeMap<u32, PartitionLog>,
    streams: Vec<Stream>,
    refusals: VecDeque<ErrorCode>,
    gives_up: Option<ErrorCode>,
}

impl Cluster {
    /// Returns metadata with the current leaders.
    fn metadata(&self) -> Metadata {
        let partitions: Vec<_> = self.leaders.iter().map(|leader| (Some(*leader), 1)).collect();
        merged(&Metadata::default(), answer(1, 1, &partitions))
    }

    fn open(&mut self, route: &Route) -> Option<StreamId> {
        let broker = route.broker.get();
        let open = self.streams.iter().position(|stream| stream.broker == broker && !stream.is_broken);
        let place = open.unwrap_or_else(|| {
            self.streams.push(Stream { broker, is_broken: false, requests: VecDeque::new(), acks: VecDeque::new() });
            self.streams.len() - 1
        });
        Some(StreamId(place as u64))
    }

    fn serve(&mut self, stream: usize) {
        let Some(request) = self.streams[stream].requests.pop_front() else { return };
        let batch = RecordBatch::parse(request.record_batch).unwrap().verified().unwrap();
        let records: Vec<_> = batch.records(DecodeLimits::default()).unwrap().map(Result::unwrap).collect();
        assert!(batch.bytes().len() <= BATCH_BYTES as usize || records.len() == 1, "the batch is within its limit");
        let token = |value: &[u8]| u64::from_be_bytes(*value.first_chunk().unwrap());
        let tokens: Vec<u64> = records.iter().map(|record| token(record.value.as_ref().unwrap())).collect();
        let partition = request.partition;
        let is_led = self.leaders[partition as usize] == self.streams[stream].broker;
        let result = if is_led {
            let refusal = self.refusals.pop_front();
            self.logs.entry(partition).or_default().append(batch.header().producer(), &tokens, refusal)
        } else {
            Err(ErrorCode::NotLeader)
        };
        let answer = match result {
            Ok(offset) => {
                let appended = Appended { base_offset: Some(Offset::new(offset)), log_append_time_ms: None };
                self.gives_up.take().map_or(Ok(appended), Err)
            }
            Err(code) => Err(code),
        };
        self.streams[stream].acks.push_back((request.correlation_id, answer));
    }
}

/// The producer's state machines and the brokers.
struct World {
    accumulator: Accumulator<Vec<u64>>,
    dispatcher: Dispatcher<Vec<u64>>,
    cluster: Cluster,
    now: Duration,
    next_token: u64,
    identities: u64,
    results: BTreeMap<u64, Result<Option<u64>, ProduceError>>,
    partition_of: BTreeMap<u64, u32>,
}

impl World {
    fn new(is_idempotent: bool) -> Self {
        let batches = BatchSettings {
            compression: Compression::None,
            batch_bytes: BATCH_BYTES,
            batch_bytes_max: 1_000,
            buffer_bytes: BUFFER_BYTES,
            linger: Duration::from_millis(5),
            is_transactional: false,
        };
        let sending = SendSettings {
            acks: Acks::All,
            is_idempotent,
            in_flight_max: IN_FLIGHT_MAX,
            encoded_at_once: 2,
            request_bytes: 1_000,
            delivery_timeout: DELIVERY_TIMEOUT,
            ack_timeout: Duration::from_secs(8),
            backoff: Backoff::DEFAULT,
            waits_for_room: true,
            outlasts_full_disks: false,
        };
        Self {
            accumulator: Accumulator::new(batches),
            dispatcher: Dispatcher::new(sending),
            cluster: Cluster { leaders: vec![1; PARTITIONS as usize], ..Cluster::default() },
            now: Duration::ZERO,
            next_token: 0,
            identities: 0,
            results: BTreeMap::new(),
            partition_of: BTreeMap::new(),
        }
    }

    fn moment(&self) -> Moment {
        Moment { now: self.now, spread: 0.5 }
    }

    fn apply(&mut self, op: &Op) {
        match *op {
            Op::Append(partition, bytes) => self.append(partition, bytes),
            Op::Step => self.step(),
            Op::Serve(stream) => self.with_stream(stream, false, |world, stream| world.cluster.serve(stream)),
            Op::ServeLate(stream) => self.with_stream(stream, true, |world, stream| world.cluster.serve(stream)),
            Op::Deliver(stream) => self.with_stream(stream, false, Self::deliver),
            Op::Break(stream) => self.with_stream(stream, false, Self::break_stream),
            Op::Refuse(code) => self.cluster.refusals.push_back(code),
            Op::GiveUp(code) => self.cluster.gives_up = Some(code),
            Op::MoveLeader(partition) => self.cluster.leaders[partition as usize] ^= 3,
            Op::Tick(ms) => self.now += Duration::from_millis(ms),
        }
    }

    fn append(&mut self, partition: u32, bytes: usize) {
        let token = self.next_token;
        let mut value = token.to_be_bytes().to_vec();
        value.resize(8 + bytes, 0);
        let record = NewRecord { value: Some(&value), ..NewRecord::default() };
        let slot = self.accumulator.slot(&TopicName::new("orders").unwrap(), PartitionId::new(partition));
        let (before, now) = (self.accumulator.buffered_bytes, self.now);
        let join = |tokens: &mut Vec<u64>| tokens.push(token);
        if self.accumulator.append(slot, &record, value.len(), None, || now, join).is_ok() {
            self.next_token += 1;
            self.partition_of.insert(token, partition);
        } else {
            assert!(before + value.len() > BUFFER_BYTES, "refused only if the buffer is full");
        }
        assert!(self.accumulator.buffered_bytes <= BUFFER_BYTES);
        assert!(self.accumulator.reserved_bytes <= BUFFER_BYTES / 8, "reserved bytes are bounded");
    }

    fn step(&mut self) {
        let expired = self.dispatcher.expire(&mut self.accumulator, self.now);
        self.complete(expired);
        let metadata = self.cluster.metadata();
        loop {
            let mut round = Round::new(self.now, &metadata);
            let drained = self.dispatcher.drain(&mut self.accumulator, &mut round);
            let encoded = drained.into_iter().map(|batch| Ok(batch.encode().unwrap())).collect();
            self.dispatcher.send(encoded, &mut round, |route| self.cluster.open(route));
            let is_busy = self.dispatcher.windows.values().all(|it| !it.is_idle() || it.retry_at > self.now);
            assert!(is_busy, "rounds do not visit idle partitions");
            self.complete(round.completions);
            let may_be_more = !round.requests.is_empty() || !round.stuck.is_empty();
            for (stream, batches) in round.requests {
                self.cluster.streams[usize::try_from(stream.0).unwrap()].requests.extend(batches);
            }
            for stream in round.stuck {
                self.break_stream(usize::try_from(stream.0).unwrap());
            }
            if round.needs_producer_id {
                self.dispatcher.set_producer_id(ProducerId::new(self.identities), ProducerEpoch::new(0));
                self.identities += 1;
            } else if !may_be_more {
                return self.check_sleep(&metadata);
            }
        }
    }

    /// Checks that no work is due before the next wake-up, so that the sender task does not sleep for too long.
    fn check_sleep(&mut self, metadata: &Metadata) {
        let due = self.dispatcher.wakes_at(&self.accumulator, self.now);
        let just_before =
            due.map_or(self.now + Duration::from_secs(3_600), |due| due.saturating_sub(Duration::from_nanos(1)));
        assert!(just_before >= self.now, "due at {due:?}, which is not after {:?}", self.now);
        assert!(self.dispatcher.expire(&mut self.accumulator, just_before).is_empty(), "expired before {due:?}");
        let mut round = Round::new(just_before, metadata);
        assert!(self.dispatcher.drain(&mut self.accumulator, &mut round).is_empty(), "before {due:?}");
        self.dispatcher.send(Vec::new(), &mut round, |route| self.cluster.open(route));
        assert!(
            round.requests.is_empty() && round.completions.is_empty() && round.stuck.is_empty(),
            "before {due:?}: {round:?}"
        );
    }

    /// Calls `act` with one stream: a broken one if `is_broken`, otherwise a working one. `place` selects among the
    /// candidates.
    fn with_stream(&mut self, place: usize, is_broken: bool, act: impl Fn(&mut Self, usize)) {
        let places = 0..self.cluster.streams.len();
        let fitting: Vec<usize> = places.filter(|it| self.cluster.streams[*it].is_broken == is_broken).collect();
        if let Some(stream) = fitting.get(place % fitting.len().max(1)) {
            act(self, *stream);
        }
    }

    fn deliver(&mut self, stream: usize) {
        let Some((correlation, answer)) = self.cluster.streams[stream].acks.pop_front() else { return };
        let result = answer.map_err(|code| BrokerError::of_code(code, "scripted"));
        let (_, done) = self.dispatcher.acked(correlation, result, self.moment());
        self.complete(done);
    }

    /// Sends a record to the first partition, and lets the broker answer.
    fn send_one(&mut self) {
        self.append(0, 10);
        self.step();
        self.answer_next(1);
    }

    /// Sends three batches of one record each to the first partition, as far as its in-flight limit allows.
    fn fill_three(&mut self) {
        for _ in 0..3 {
            self.append(0, 380);
        }
        self.now += Duration::from_millis(5);
        self.step();
    }

    /// Lets the broker answer the next `batches` batches on the first stream.
    fn answer_next(&mut self, batches: usize) {
        for _ in 0..batches {
            self.cluster.serve(0);
            self.deliver(0);
        }
    }

    fn break_stream(&mut self, stream: usize) {
        self.cluster.streams[stream].is_broken = true;
        let (_, done) = self.dispatcher.stream_lost(StreamId(stream as u64), &CallError::Closed, self.moment());
        self.complete(done);
    }

    fn complete(&mut self, done: Vec<Completion<Vec<u64>>>) {
        for completion in done {
            self.accumulator.release(completion.buffered_bytes);
            for (place, token) in (0..).zip(completion.tokens) {
                let offset = |appended: &Appended| appended.base_offset.map(|base| base.get() + place);
                let result = completion.result.as_ref().map(offset).map_err(Clone::clone);
                assert_eq!(self.results.insert(token, result), None, "record {token} is completed twice");
            }
        }
    }

    /// Stops injecting faults, and runs until every record is acknowledged or has failed.
    fn finish(&mut self) {
        self.cluster.refusals.clear();
        self.cluster.gives_up = None;
        self.accumulator.close_batches();
        for _ in 0..1_000 {
            if self.dispatcher.oldest(&self.accumulator).is_none() {
                return;
            }
            self.step();
            for stream in 0..self.cluster.streams.len() {
                while !self.cluster.streams[stream].is_broken && !self.cluster.streams[stream].requests.is_empty() {
                    self.cluster.serve(stream);
                }
                while !self.cluster.streams[stream].is_broken && !self.cluster.streams[stream].acks.is_empty() {
                    self.deliver(stream);
                }
            }
            self.now += Duration::from_millis(100);
        }
        panic!("the producer does not finish");
    }

    /// Checks the producer's guarantees at the end of a run.
    fn check(&self, is_idempotent: bool) {
        let kept = (self.accumulator.buffered_bytes, self.accumulator.reserved_bytes);
        assert_eq!(kept, (0, 0), "the buffer is empty");
        assert!((0..self.next_token).all(|token| self.results.contains_key(&token)), "every record has a result");
        for (partition, log) in &self.cluster.logs {
            if is_idempotent {
                assert!(log.tokens.is_sorted_by(|a, b| a < b), "in order and without duplicates: {:?}", log.tokens);
            }
            assert!(log.tokens.iter().all(|token| self.partition_of[token] == *partition));
        }
        let stored: BTreeSet<u64> = self.cluster.logs.values().flat_map(|log| log.tokens.iter().copied()).collect();
        for (token, result) in &self.results {
            match result {
                Ok(offset) => {
                    assert!(stored.contains(token), "record {token} is acknowledged but not stored");
                    let log = &self.cluster.logs[&self.partition_of[token]];
                    let at = offset.map(|offset| log.tokens[usize::try_from(offset).unwrap()]);
                    assert!(at.is_none_or(|at| at == *token), "record {token} has another offset than reported");
                }
                Err(error) => {
                    let is_wrong = is_idempotent && !error.may_be_stored() && stored.contains(token);
                    assert!(!is_wrong, "record {token} is stored despite: {error}");
                }
            }
        }
    }
}

fn run(ops: &[Op], is_idempotent: bool) {
    let mut world = World::new(is_idempotent);
    for op in ops {
        world.apply(op);
    }
    world.finish();
    world.check(is_idempotent);
}

proptest! {
    #[test]
    fn records_are_stored_once_and_in_order_despite_failures(ops in proptest::collection::vec(op(), 0..200)) {
        run(&ops, true);
    }

    #[test]
    fn without_idempotence_acknowledged_records_are_stored_and_all_records_have_a_result(
        ops in proptest::collection::vec(op(), 0..200),
    ) {
        run(&ops, false);
    }
}

#[test]
fn a_single_record_is_sent_at_once_and_the_following_ones_in_one_batch() {
    let mut world = World::new(true);
    world.send_one();
    for _ in 0..6 {
        world.append(0, 10);
        world.step();
    }
    assert_eq!(world.cluster.streams[0].requests.len(), 1, "the other records linger");
    world.now += Duration::from_millis(5);
    world.step();
    assert_eq!(world.cluster.streams[0].requests.len(), 2);
    world.finish();
    world.check(true);
}

#[test]
fn a_batch_that_fails_for_good_does_not_affect_later_ones() {
    let mut world = World::new(true);
    world.fill_three();
    world.cluster.refusals.push_back(ErrorCode::InvalidRecord);
    world.answer_next(3);
    world.finish();
    world.check(true);
    assert!(matches!(&world.results[&0], Err(ProduceError::Refused { .. })));
    assert_eq!((&world.results[&1], &world.results[&2]), (&Ok(Some(0)), &Ok(Some(1))));
}

#[test]
fn a_stuck_stream_is_dropped_and_its_batches_are_sent_again() {
    let mut world = World::new(true);
    world.append(0, 10);
    world.step();
    world.now += Duration::from_secs(9);
    world.step();
    assert!(world.cluster.streams[0].is_broken);
    world.cluster.serve(0);
    world.finish();
    world.check(true);
    assert_eq!(world.results[&0], Ok(Some(0)), "the broker recognises the retry");
}

#[test]
fn the_epoch_increases_after_a_broker_lost_an_acknowledged_batch() {
    let mut world = World::new(true);
    for _ in 0..2 {
        world.send_one();
    }
    let log = world.cluster.logs.get_mut(&0).unwrap();
    log.tokens.pop();
    log.batches.pop_back();
    world.append(0, 10);
    world.finish();
    assert_eq!(world.cluster.logs[&0].tokens, [0, 2]);
    assert_eq!(world.cluster.logs[&0].epoch, Some(ProducerEpoch::new(1)));
    assert_eq!(world.results[&2], Ok(Some(1)));
}

#[test]
fn records_time_out_and_unsent_ones_are_not_stored() {
    let mut world = World::new(true);
    world.append(0, 10);
    world.step();
    world.append(0, 10);
    world.now += DELIVERY_TIMEOUT;
    world.step();
    assert!(matches!(world.results[&0], Err(ProduceError::TimedOut { may_be_stored: true, .. })));
    assert!(matches!(world.results[&1], Err(ProduceError::TimedOut { may_be_stored: false, .. })));
    assert_eq!(world.accumulator.buffered_bytes, 0);
    world.append(0, 10);
    world.finish();
    world.check(true);
    assert!(world.results[&2].is_ok());
}

#[test]
fn a_batch_that_the_broker_gave_up_on_may_be_stored() {
    for code in [ErrorCode::RequestTimedOut, ErrorCode::StorageError] {
        let mut world = World::new(true);
        world.cluster.gives_up = Some(code);
        world.send_one();
        world.now += DELIVERY_TIMEOUT;
        world.finish();
        assert_eq!(world.cluster.logs[&0].tokens, [0]);
        assert!(matches!(world.results[&0], Err(ProduceError::TimedOut { may_be_stored: true, .. })), "{code:?}");
    }
}

#[test]
fn a_batch_that_may_be_stored_is_not_sent_again_in_a_new_epoch() {
    let mut world = World::new(true);
    world.send_one();
    for _ in 0..2 {
        world.append(0, 380);
        world.now += Duration::from_secs(2);
        world.step();
        world.cluster.serve(0);
    }
    world.break_stream(0);
    // Only the older batch expires. It leaves a gap in the sequences, which needs a new epoch.
    world.now = DELIVERY_TIMEOUT + Duration::from_secs(1);
    world.finish();
    world.check(true);
    assert_eq!(world.cluster.logs[&0].tokens, [0, 1, 2]);
    assert!(world.results[&2].as_ref().is_err_and(ProduceError::may_be_stored), "{:?}", world.results[&2]);
}

#[test]
fn another_producer_id_follows_the_last_epoch() {
    let mut world = World::new(true);
    world.append(0, 10);
    world.step();
    for _ in 0..i32::from(i16::MAX) + 2 {
        world.cluster.refusals.push_back(ErrorCode::InvalidRecord);
        world.answer_next(1);
        world.append(0, 10);
        world.step();
    }
    assert_eq!(world.identities, 2, "another producer id after the last epoch");
}

/// Returns a model in which one partition has one acknowledged batch, followed by three batches in flight.
fn three_in_flight(is_idempotent: bool) -> World {
    let mut world = World::new(is_idempotent);
    world.send_one();
    world.fill_three();
    assert_eq!(world.cluster.streams[0].requests.len(), 3);
    world
}

#[test]
fn after_a_failure_nothing_is_sent_while_batches_are_in_flight() {
    for is_idempotent in [true, false] {
        let mut world = three_in_flight(is_idempotent);
        world.cluster.refusals.push_back(ErrorCode::Overloaded);
        world.answer_next(1);
        world.append(0, 10);
        world.now += Duration::from_secs(2);
        world.step();
        assert_eq!(world.cluster.streams[0].requests.len(), 2, "nothing is sent");
        world.finish();
        world.check(is_idempotent);
    }
}

#[test]
fn the_first_batch_of_a_new_epoch_is_sent_alone() {
    let mut world = three_in_flight(true);
    world.cluster.refusals.push_back(ErrorCode::InvalidRecord);
    world.answer_next(3);
    world.now += Duration::from_secs(2);
    world.step();
    assert_eq!(world.cluster.streams[0].requests.len(), 1);
    // Make the broker forget the producer's state, so that it accepts any sequence. If the producer had two batches in
    // flight now, the second could be appended before the first.
    *world.cluster.logs.get_mut(&0).unwrap() = PartitionLog {
        tokens: std::mem::take(&mut world.cluster.logs.get_mut(&0).unwrap().tokens),
        ..PartitionLog::default()
    };
    world.cluster.refusals.push_back(ErrorCode::Overloaded);
    world.finish();
    world.check(true);
}
