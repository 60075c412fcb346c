//! Tests of the state and of the formats of tiered storage.

mod chain_tests;

use proptest::prelude::*;
use tidelog_log::LogConfig;
use tidelog_proto::frame::{Frame, FrameSeed, FrameStamp, FrameType};
use tidelog_proto::ids::{LeaderEpoch, Offset, PartitionId, RaftIndex, RaftTerm, TopicId};

use super::state::LIST_ROWS;
use super::*;
use crate::metadata::{ClusterId, Home};
use crate::queues::PartitionQueues;

const HOME: Home = Home { cluster_id: ClusterId::new([1; 16]), topic_id: TopicId::new([2; 16]) };

/// Returns the object with the offsets from `10 * number` on. It has 100 bytes, and ends at second `number + 1`.
fn row(number: u64) -> Row {
    let point = |number| Point { offset: Offset::new(10 * number), index: RaftIndex::new(20 * number) };
    let first_append_ms = 1000 * number.cast_signed();
    let span = Span {
        start: point(number),
        end: point(number + 1),
        first_append_ms,
        last_append_ms: first_append_ms + 1000,
        max_timestamp: Some(5),
        bytes: 100,
    };
    let name = ObjectName { end_offset: span.end.offset, recovery: 0, epoch: LeaderEpoch::new(1), random: number };
    Row { span, home: HOME, name, is_list: false, footer_bytes: 0, footer_crc: 0 }
}

fn with_objects(count: u64) -> TierState {
    let mut state = TierState::default();
    for number in 0..count {
        assert!(state.apply(&TierEntry::Add { row: row(number) }));
    }
    state
}

fn part(object: &NewObject, range: std::ops::Range<u64>) -> &[u8] {
    &object.body[range.start.try_into().unwrap()..range.end.try_into().unwrap()]
}

#[test]
fn an_object_is_added_once_and_leaves_a_gap_only_below_the_log_start() {
    let mut state = with_objects(2);
    assert!(!state.apply(&TierEntry::Add { row: row(1) }));
    assert!(!state.apply(&TierEntry::Add { row: row(3) }));
    state.raise_log_start(Offset::new(35));
    assert!(state.apply(&TierEntry::Add { row: row(3) }));
    assert_eq!(state.rows, [row(3)]);
}

#[test]
fn the_local_start_never_passes_the_uploaded_end() {
    assert_eq!(with_objects(2).allowed_local_start(Offset::new(25)), Offset::new(20));
}

#[test]
fn a_copy_frees_no_local_record_and_replaces_no_cold_one() {
    let replace = TierEntry::Replace { rows: vec![row(4)], copied_ms: 7 };
    assert!(!with_objects(2).apply(&replace));
    let mut copy = TierState::default();
    assert!(copy.apply(&replace));
    assert_eq!(copy.allowed_local_start(Offset::new(50)), Offset::ZERO);
    copy.note_recovery();
    assert_eq!((copy.recovery, copy.copied_ms), (1, None));
}

#[test]
fn retention_counts_each_byte_once() {
    let state = with_objects(5);
    let by_size = LogConfig { retention_ms: None, retention_bytes: Some(350), ..LogConfig::default() };
    assert_eq!(state.retention_start(&by_size, 0, 49), Some(Offset::new(10)));
    assert_eq!(state.retention_start(&by_size, 0, 50), Some(Offset::new(20)));
    let by_age = LogConfig { retention_ms: Some(1000), retention_bytes: None, ..LogConfig::default() };
    assert_eq!(state.retention_start(&by_age, 2000, 0), None);
    assert_eq!(state.retention_start(&by_age, 4001, 0), Some(Offset::new(30)));
    assert_eq!(state.estimated_append_ms(Offset::new(25)), Some(2500));
}

#[test]
fn folded_rows_return_when_retention_reaches_them() {
    let mut state = with_objects(3 * LIST_ROWS as u64);
    let mut plain = state.clone();
    let object = NewObject::list(state.foldable().unwrap()).unwrap();
    let list = object.row(HOME, row(0).name);
    assert!(state.apply(&TierEntry::Fold { list }));
    assert!(!state.apply(&TierEntry::Fold { list }));
    assert_eq!((state.rows.len(), state.stored_bytes()), (2 * LIST_ROWS + 1, plain.stored_bytes()));
    assert_eq!(state.foldable(), None);

    state.raise_log_start(Offset::new(3005));
    plain.raise_log_start(Offset::new(3005));
    let rows = Footer::decode(&list, part(&object, list.footer_range())).unwrap().rows;
    let unfold = TierEntry::Unfold { list, rows };
    assert!(state.apply(&TierEntry::decode(&unfold.encode()).unwrap()));
    assert_eq!(state.rows, plain.rows);
    assert_eq!(TierState::decode(&state.encode()), Ok(Some(state)));
}

#[test]
fn a_partition_without_objects_stores_nothing() {
    let mut state = TierState::new(Offset::new(7));
    state.note_recovery();
    assert!(state.encode().is_empty());
}

#[test]
fn only_the_names_that_brokers_write_are_recognized() {
    let name = "00000000000000000110-0000000000-0000000001-000000000000000a";
    assert_eq!(ObjectName::parse(name), Some(row(10).name));
    assert_eq!(ObjectName::parse(&format!("{name}-copy")), None);
    assert_eq!(ManifestName::parse("1-2-3"), None);
}

#[test]
fn every_damaged_byte_of_a_manifest_is_detected() {
    let manifest = Manifest {
        state: with_objects(2),
        epoch: LeaderEpoch::new(3),
        end_index: RaftIndex::new(50),
        high_watermark: Offset::new(22),
        saved_ms: 9,
        queues: PartitionQueues::default(),
    };
    let bytes = manifest.encode();
    assert_eq!(Manifest::decode(&bytes), Ok(manifest));
    for position in 0..bytes.len() {
        let mut damaged = bytes.to_vec();
        damaged[position] ^= 1;
        assert!(Manifest::decode(&damaged).is_err());
        assert!(Manifest::decode(&bytes[..position]).is_err());
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]

    #[test]
    fn the_chunks_of_an_object_have_its_frames_and_their_outcomes(
        frames in prop::collection::vec((0..200_000_usize, any::<bool>()), 1..40),
    ) {
        let seed = FrameSeed::new(HOME.topic_id, PartitionId::new(0));
        let mut builder = ObjectBuilder::new(0);
        let mut written = Vec::new();
        for (index, (size, is_aborted)) in (0..).map(RaftIndex::new).zip(&frames) {
            let stamp = FrameStamp { term: RaftTerm::new(1), index, commit_lag: 1, append_time_ms: 1 };
            let frame = Frame::internal(seed, FrameType::NoOp, stamp, Offset::ZERO, &vec![7; *size]).unwrap();
            prop_assert!(builder.push(&frame, *is_aborted));
            frame.encode_into(&mut written);
        }
        let object = builder.finish().unwrap();
        let row = object.row(HOME, row(0).name);
        let mut read = Vec::new();
        let mut outcomes = Vec::new();
        for chunk in Footer::decode(&row, part(&object, row.footer_range())).unwrap().chunks {
            prop_assert!(chunk.is_intact(part(&object, chunk.range())));
            read.extend_from_slice(part(&object, chunk.range()));
            outcomes.extend((0..chunk.frame_count as usize).map(|number| chunk.is_aborted(number)));
        }
        prop_assert!(read == written);
        prop_assert!(frames.iter().map(|(_, is_aborted)| *is_aborted).eq(outcomes));
    }
}
