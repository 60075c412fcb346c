//! Tests of the replicated state and its encoding.

use std::collections::BTreeMap;

use bytes::Bytes;
use proptest::prelude::*;
use tidelog_proto::ids::{Offset, PartitionId, ProducerId, RaftIndex};

use super::*;

const QUEUE: QueueNumber = QueueNumber::new(3);

/// The encoding of [`full_change`], with a space after each field.
const CHANGE: &str = "0803 1001 181e 22021505 2805 3208080f10022846400a 320608111001480a \
    320e081210011801200230273804500c 320a081310015a0408011003 3206081410016001 320408151001 3a021642 4202174e \
    4a0418060001 520e0812100118012201612a01623004 5a05080a120172 6216080b10021a1001000000000000000000000000000000 \
    6a080801100218032004 7204080a1009 7801 82010408081002 880106";

/// The encoding of [`full_state`].
const STATE: &str = "0a8401 0803 1002 181e 2208080f10022846400a 220608111001480a 220e081210011801200230273807500c \
    220a081310015a0408011003 2206081410016001 220408151001 2a021642 3202174e 3a0418060001 42020a0e \
    4a16080b10021a1001000000000000000000000000000000 500a 5809 6001 6a0408081002 720a08051002180120013006";

fn hex(text: &str) -> Bytes {
    let digits = text.replace(' ', "");
    (0..digits.len()).step_by(2).map(|place| u8::from_str_radix(&digits[place..place + 2], 16).unwrap()).collect()
}

fn at(offset: u64) -> Offset {
    Offset::new(offset)
}

fn map(entries: &[(u64, u64)]) -> OffsetMap {
    let mut map = OffsetMap::default();
    entries.iter().for_each(|(offset, value)| map.insert(at(*offset), *value));
    map
}

fn record(phase: RecordPhase) -> UnsettledRecord {
    UnsettledRecord { phase, ..UnsettledRecord::default() }
}

fn empty(version: u64) -> QueueChange {
    QueueChange { queue: QUEUE, version, ..QueueChange::default() }
}

/// Returns a change that exercises every field, with a record in each `RecordPhase`.
fn full_change() -> QueueChange {
    let (order, previous) = (RecordOrder::new(Some(1 << 21), 7), Some(RaftIndex::new(4)));
    let locked = |is_cancelled| record(RecordPhase::Locked { since_ms: 5, is_cancelled, is_detached: false });
    let waiting = record(RecordPhase::Waiting { due_ms: 6 });
    let records = [
        UnsettledRecord { lock_id: 70, ..locked(false) },
        UnsettledRecord { lock_id: 71, ..locked(false) },
        locked(true),
        UnsettledRecord { attempts: 1, releases: 2, order, last_failure: previous, ..waiting },
        record(RecordPhase::Dead { number: 1, cause: FailureCause::Timeout }),
        record(RecordPhase::Blocking),
        record(RecordPhase::Available),
    ];
    let (member, reason, results_before) = (Some("a".into()), Some("b".into()), RaftIndex::new(3));
    QueueChange {
        seek: Some(Seek { offset: at(10), last_lock: 9 }),
        frontier: at(30),
        settled: (10..15).map(at).collect(),
        unsettled: RecordRun::group((15..).map(at).zip(records)),
        delayed: map(&[(22, Delay { due_ms: 2, priority: 1 }.bits())]),
        blocked: map(&[(23, order.bits())]),
        endings: map(&[(24, Ending::Expired.bits()), (25, Ending::Cancelled.bits())]),
        failures: vec![Failure { offset: at(18), attempts: 1, cause: FailureCause::Retry, member, reason, previous }],
        results: vec![TaskResult { offset: at(10), value: "r".into() }],
        message_ids: vec![MessageId { offset: at(11), append_ms: 1, hash: 1 }],
        forget: Some(Forget { endings_below: at(1), results_below: at(2), results_before, ids_below: at(4) }),
        lock_blocks: 1,
        dead_letter_writer: Some(DeadLetterWriter { producer: ProducerId::new(8), partition: PartitionId::new(2) }),
        accepted: 5,
        missed: 6,
        ..empty(1)
    }
}

fn full_state() -> PartitionQueues {
    let mut queues = PartitionQueues::default();
    assert!(queues.apply(&empty(0), RaftIndex::new(6)) && queues.apply(&full_change(), RaftIndex::new(7)));
    queues
}

/// Returns the result of applying `change` to [`full_state`].
fn after(change: &QueueChange) -> QueueState {
    let mut queues = full_state();
    assert!(queues.apply(change, RaftIndex::new(8)));
    QueueState::clone(queues.get(QUEUE).unwrap())
}

#[test]
fn changes_and_state_have_their_golden_bytes() {
    for (change, bytes) in [(full_change(), CHANGE), (QueueChange::deletion(QUEUE), "0803 900101")] {
        assert_eq!(change.encode(), hex(bytes));
        assert_eq!(QueueChange::decode(&hex(bytes)), Ok(change));
    }
    assert_eq!(full_state().encode(), hex(STATE));
    assert_eq!(PartitionQueues::decode(&hex(STATE)), Ok(full_state()));
}

#[test]
fn malformed_changes_are_rejected() {
    for (bytes, defect) in [
        ("0803 980101", "a field of a later release"),
        ("1001 0803", "fields out of order"),
        ("220215", "a truncated field"),
        ("220115", "a run without its length"),
        ("320410c1843d", "more than a million records"),
        ("320c08ffffffffffffffff7f1001", "a record beyond the largest offset"),
        ("320410016000", "a phase that is false"),
        ("320610015a02100b", "an unknown cause of death"),
        ("320a10013080808080808040", "an order of 49 bits"),
        ("3a0116", "an offset without a value"),
        ("3a021601", "a negative value"),
        ("3a09168080808080808001", "a value of 49 bits"),
        ("4a02180e", "an unknown ending"),
        ("52020812", "a failure without a cause"),
        ("520518012a01ff", "a reason that is not UTF-8"),
        ("5a0a08ffffffffffffffff7f", "a result beyond the largest offset"),
        ("62031a0101", "a short hash"),
    ] {
        assert_eq!(QueueChange::decode(&hex(bytes)), Err(StoredQueueError), "{defect}");
    }
}

#[test]
fn malformed_states_are_rejected() {
    assert!(PartitionQueues::decode(&hex("0a0408017200 0a0408027200")).is_ok());
    for (bytes, defect) in [
        ("0a0408027200 0a0408017200", "queues out of order"),
        ("0a0408017200 0a0408017200", "a repeated queue"),
        ("0a04 7200 7801", "a field of a later release"),
        ("0a020801", "no totals"),
        ("0a0a 22021002 22021001 7200", "overlapping records"),
        ("0a08 220410c1843d 7200", "more than a million records"),
        ("0a06 3a02180e 7200", "an unknown ending"),
    ] {
        assert_eq!(PartitionQueues::decode(&hex(bytes)), Err(StoredQueueError), "{defect}");
    }
}

/// Many acknowledgements share one log entry. Each should add at most about one byte to that entry.
#[test]
fn an_acknowledgement_takes_few_bytes() {
    let mut acked = QueueChange { frontier: at(1_000_000), accepted: 256, ..empty(10_000) };
    assert!(acked.encode().len() <= 12);
    acked.settled = (0..256).map(|place| at(900_000 + 2 * place)).collect();
    assert!(acked.encode().len() <= 12 + 3 + 256 + 3, "{}", acked.encode().len());
}

#[test]
fn a_change_for_another_version_is_ignored() {
    for mut queues in [PartitionQueues::default(), full_state()] {
        let before = queues.clone();
        assert!(!queues.apply(&full_change(), RaftIndex::new(8)));
        assert_eq!(queues, before);
    }
}

#[test]
fn a_change_can_replace_the_writer_but_not_lower_the_frontier_or_the_lock_blocks() {
    let other = DeadLetterWriter { producer: ProducerId::new(9), partition: PartitionId::new(0) };
    let state = after(&QueueChange { dead_letter_writer: Some(other), ..empty(2) });
    assert_eq!((state.summary.frontier, state.lock_blocks), (at(30), 1));
    assert_eq!(state.summary.dead_letter_writer, Some(other));
    assert_eq!(after(&empty(2)).summary.dead_letter_writer, full_change().dead_letter_writer);
}

#[test]
fn a_seek_keeps_only_the_records_that_wait_for_the_dead_letter_topic() {
    let state = after(&QueueChange { seek: Some(Seek { offset: at(5), last_lock: 80 }), ..empty(2) });
    assert!(state.unsettled.keys().eq([&at(19)]) && state.message_ids.is_empty());
    let QueueSummary { frontier, delayed, blocked, endings, results, totals, .. } = state.summary;
    assert!([delayed, blocked, endings, results].iter().all(OffsetMap::is_empty));
    assert_eq!((frontier, state.fenced_locks, totals.dead), (at(5), 80, 2));
}

#[test]
fn history_is_forgotten_except_for_endings_above_the_frontier() {
    let results_before = RaftIndex::new(8);
    let forget = Some(Forget { endings_below: at(50), results_below: at(0), results_before, ids_below: at(12) });
    let endings = map(&[(40, Ending::Cancelled.bits())]);
    let state = after(&QueueChange { forget, endings: endings.clone(), ..empty(2) });
    assert!(state.summary.results.is_empty() && state.message_ids.is_empty());
    assert_eq!((state.summary.endings, state.summary.known_from), (endings, at(30)));
}

/// The state of a record in the naive model.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Naive {
    New,
    Settled,
    Unsettled(UnsettledRecord),
    Delayed(u64),
    Blocked(u64),
    Ended(Ending),
}

fn naive() -> impl Strategy<Value = Naive> {
    let phase = prop_oneof![
        Just(RecordPhase::Available),
        Just(RecordPhase::Blocking),
        any::<[bool; 2]>().prop_map(|[is_cancelled, is_detached]| RecordPhase::Locked {
            since_ms: 1,
            is_cancelled,
            is_detached
        }),
        any::<i64>().prop_map(|due_ms| RecordPhase::Waiting { due_ms }),
    ];
    prop_oneof![
        Just(Naive::Settled),
        (phase, 0_u64..3).prop_map(|(phase, lock_id)| Naive::Unsettled(UnsettledRecord { lock_id, ..record(phase) })),
        (0..=OffsetMap::VALUE_MAX).prop_map(Naive::Delayed),
        (0..=OffsetMap::VALUE_MAX).prop_map(Naive::Blocked),
        (0_u64..7).prop_map(|bits| Naive::Ended(Ending::from_bits(bits).unwrap())),
    ]
}

/// Looks up `offset` in each of the state's collections, and returns one item per match.
fn listings(state: &QueueState, offset: Offset) -> Vec<Naive> {
    let summary = &state.summary;
    let mut found = Vec::from_iter(state.unsettled.get(&offset).copied().map(Naive::Unsettled));
    found.extend(summary.delayed.get(offset).map(Naive::Delayed));
    found.extend(summary.blocked.get(offset).map(Naive::Blocked));
    found.extend(summary.ending(offset).map(Naive::Ended));
    if found.is_empty() { vec![if offset < summary.frontier { Naive::Settled } else { Naive::New }] } else { found }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// Compares the compact state with a naive model that stores the state of every offset explicitly.
    #[test]
    fn the_state_agrees_with_a_map_of_all_offsets(
        rounds in prop::collection::vec(prop::collection::btree_map(0_u64..30, naive(), 1..10), 0..20),
    ) {
        let mut queues = PartitionQueues::default();
        let mut model: BTreeMap<u64, Naive> = (0..30).map(|offset| (offset, Naive::New)).collect();
        for (version, steps) in (0..).zip(rounds) {
            let (mut change, mut unsettled) = (empty(version), Vec::new());
            for (offset, step) in steps {
                match step {
                    Naive::New | Naive::Settled => {
                        change.settled.push(at(offset));
                        change.frontier = at(offset + 1);
                        let passed = model.range_mut(..offset).filter(|(_, state)| **state == Naive::New);
                        passed.for_each(|(_, state)| *state = Naive::Settled);
                    }
                    Naive::Unsettled(record) => unsettled.push((at(offset), record)),
                    Naive::Delayed(bits) => change.delayed.insert(at(offset), bits),
                    Naive::Blocked(bits) => change.blocked.insert(at(offset), bits),
                    Naive::Ended(ending) => change.endings.insert(at(offset), ending.bits()),
                }
                model.insert(offset, step);
            }
            change.unsettled = RecordRun::group(unsettled);
            prop_assert_eq!(QueueChange::decode(&change.encode()), Ok(change.clone()));
            prop_assert!(queues.apply(&change, RaftIndex::new(version)));
            for (offset, expected) in &model {
                prop_assert_eq!(listings(queues.get(QUEUE).unwrap(), at(*offset)), [*expected]);
            }
            prop_assert_eq!(PartitionQueues::decode(&queues.encode()), Ok(queues.clone()));
        }
    }
}

#[test]
fn a_change_with_any_flipped_bit_is_rejected_or_leads_to_a_valid_state() {
    let (golden, before) = (hex(CHANGE), full_state());
    for bit in 0..golden.len() * 8 {
        let mut bytes = golden.to_vec();
        bytes[bit / 8] ^= 1 << (bit % 8);
        let Ok(change) = QueueChange::decode(&bytes) else { continue };
        let mut queues = before.clone();
        queues.apply(&QueueChange { version: 2, ..change }, RaftIndex::new(8));
        assert_eq!(PartitionQueues::decode(&queues.encode()), Ok(queues), "bit {bit}");
    }
}
