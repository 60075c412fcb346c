//! The encodings of transactions, and their sizes.

use bytes::Bytes;
use prost::Message;
use tidelog_proto::group::TransactionalId;
use tidelog_proto::ids::{Offset, ProducerEpoch, ProducerId};

use super::{Coordinator, add, begin, epoch, init, offsets, stage};
use crate::coordinator::{CoordinatorState, GroupChange, GroupLimit, StagedBy};
use crate::snapshot;
use crate::transactions::{
    AbortedRanges, Begin, End, Ledger, LedgerEntry, Outcome, ProducerIdAndEpoch, TransactionLimits, TransactionNumber,
    TransactionStep,
};

/// The highest offset, index or producer id, which has the longest encoding.
const HIGHEST: u64 = i64::MAX.cast_unsigned();

#[test]
fn state_without_transactions_has_the_encoding_of_cluster_version_2() {
    let mut coordinator = Coordinator::default();
    coordinator.change(GroupChange::Commit { by: None, offsets: offsets([(0, 5)]) }).unwrap();
    let group = [&b"\x0a\x1d\x0a\x01g\x10\x01\x2a\x16\x0a\x12\x0a\x10"[..], &[3; 16], b"\x10\x05"].concat();
    assert_eq!((coordinator.state.encode(), Ledger::default().encode()), (group.into(), Bytes::new()));
}

#[test]
fn malformed_entries_and_ledgers_are_rejected() {
    let end = End { producer_id: epoch(0).id, number: begin().number, outcome: Outcome::Commit };
    assert_eq!(LedgerEntry::decode(b"\x0a\x07\x0a\x010\x10\x01\x20\x03"), Ok(LedgerEntry::Begin(begin())));
    assert_eq!(LedgerEntry::decode(b"\x12\x06\x08\x01\x10\x03\x18\x01"), Ok(LedgerEntry::End(end)));
    for (defect, bytes) in [
        ("no step", &b""[..]),
        ("cut short", b"\x12\x06\x08\x01"),
        ("an unknown field", b"\x12\x02\x78\x01"),
        ("no id", b"\x0a\x02\x10\x01"),
        ("epoch 65,536", b"\x0a\x07\x0a\x010\x18\x80\x80\x04"),
    ] {
        assert!(LedgerEntry::decode(bytes).is_err(), "{defect}");
    }
    assert!(Ledger::decode(b"\x12\x02\x08\x01\x12\x02\x08\x02").is_ok());
    for (defect, bytes) in [
        ("out of order", &b"\x12\x02\x08\x02\x12\x02\x08\x01"[..]),
        ("a producer twice", b"\x12\x02\x08\x01\x12\x02\x08\x01"),
        ("an unknown field", b"\x78\x01"),
        ("no id", b"\x0a\x02\x08\x01"),
        ("a range that overflows", b"\x1a\x0d\x18\x01\x20\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01"),
    ] {
        assert!(Ledger::decode(bytes).is_err(), "{defect}");
    }
}

#[test]
fn malformed_state_of_a_coordinator_is_rejected() {
    let mut coordinator = Coordinator::with_open(TransactionLimits::DEFAULT);
    coordinator.change(stage(begin(), StagedBy::Outsider, [(0, 9)])).unwrap();
    let with = |more: &[u8]| CoordinatorState::decode(&[&coordinator.state.encode()[..], more].concat().into());
    assert!(with(b"\x22\x05\x0a\x01h\x10\x01").is_ok());
    assert!(with(b"\x22\x05\x0a\x01h\x10\x02").is_err(), "offsets without an open transaction");
    assert!(with(b"\x22\x08\x0a\x01h\x10\x01\x22\x01\x01").is_err(), "an epoch without an offset");
    assert!(CoordinatorState::decode(&Bytes::from_static(b"\x12\x03\x0a\x010")).is_err(), "an id without a producer");
}

#[test]
fn stored_ids_stay_within_their_budget() {
    let limits = TransactionLimits { ids_bytes_max: 20_000, ..TransactionLimits::DEFAULT };
    for participants in [1, 100] {
        let mut coordinator = Coordinator { index: HIGHEST / 2, ..Coordinator::with_limits(limits) };
        let full = (0..1000).map(super::id).try_for_each(|id| {
            let producer = coordinator.step_of(&id, &init(u64::MAX, None))?.producer;
            coordinator.step_of(&id, &add(producer, 1_000_000..1_000_000 + participants))?;
            let commit = TransactionStep::Decide { producer, outcome: Outcome::Commit, number: None };
            coordinator.step_of(&id, &commit).map(drop)
        });
        assert!(full.is_err() && coordinator.state.encode().len() <= limits.ids_bytes_max);
    }
}

/// A state must fit into a small file. Brokers accept larger ones from each other.
#[test]
fn the_limits_of_all_parts_of_a_state_fit_into_a_snapshot() {
    let producer = ProducerIdAndEpoch { id: ProducerId::new(HIGHEST), epoch: ProducerEpoch::new(u16::MAX) };
    let (number, offsets) = (TransactionNumber(HIGHEST), Offset::new(HIGHEST / 2)..Offset::new(HIGHEST));
    let [mut open, mut ended, mut aborted] = <[Ledger; 3]>::default();
    let transactional_id = TransactionalId::new("x".repeat(249)).unwrap();
    open.begin(&Begin { transactional_id, producer, number }, offsets.start, -1).unwrap();
    assert!(open.add_batch(producer, offsets.clone()) && !aborted.add_batch(producer, offsets));
    ended.end(End { producer_id: producer.id, number, outcome: Outcome::Commit }, Offset::ZERO, -1);
    let TransactionLimits { ids_bytes_max, open_max, ended_max, .. } = TransactionLimits::DEFAULT;
    let ledger = open_max * open.encode().len() + ended_max * ended.encode().len();
    let ranges = (AbortedRanges::MAX + open_max) * aborted.encode().len();

    // The limits of producers and queues belong to the crates above this one.
    let batches = vec![snapshot::Batch { base_sequence: u32::MAX, offset_count: u32::MAX, base_offset: HIGHEST }; 16];
    let sequences = snapshot::Producer {
        stored_before: u32::MAX,
        id: HIGHEST,
        epoch: 65_535,
        last_index: HIGHEST,
        last_append_time_ms: i64::MAX,
        batches,
    };
    let (producers, queues) = (10_000 * (3 + sequences.encoded_len()), 20 * 1024 * 1024);
    for bytes in [GroupLimit::StateBytes.max() + ids_bytes_max + ledger, producers + queues + ledger + ranges] {
        // A broker of 0.3.0 stores no state above 48 MiB.
        assert!(bytes < 47 * 1024 * 1024, "{bytes} bytes");
    }
}
