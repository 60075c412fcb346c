use super::samples::{CODECS, Sample, build, reseal, single, with_field};
use crate::batch::{
    AssignError, BatchBuilder, BatchError, BuildError, Compression, DecodeLimits, NewRecord, ProduceError,
    ProduceLimits, ProducerStamp, RecordBatch, RecordFault, assign, stamp_log_append_time, validate_produced,
};
use crate::error_code::ErrorCode;
use crate::ids::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Sequence};

/// Returns two compressible records with the timestamps 10 and 30.
fn samples() -> Vec<Sample> {
    let header = ("h".to_owned(), None);
    [10, 30]
        .map(|timestamp| Sample {
            timestamp,
            key: None,
            headers: vec![header.clone(); 3],
            ..Sample::of_value(&[b'v'; 100])
        })
        .to_vec()
}

fn batch_of(codec: Compression) -> RecordBatch {
    let batch = build(codec, &samples());
    assert_eq!(batch.header().compression(), codec);
    batch
}

fn validate(batch: &RecordBatch, change: impl Fn(&mut ProduceLimits)) -> Result<(), ProduceError> {
    let mut limits = ProduceLimits { walk_compressed: true, ..ProduceLimits::default() };
    change(&mut limits);
    validate_produced(batch.clone(), &limits).map(drop)
}

/// Overwrites one field of an uncompressed sample batch, corrects the CRC, and validates the result.
fn validate_with(at: usize, field: &[u8]) -> Result<(), ProduceError> {
    validate(&with_field(&batch_of(Compression::None), at, field), |_| {})
}

#[test]
fn batches_of_the_builder_are_accepted() {
    for codec in CODECS {
        assert_eq!(validate(&batch_of(codec), |_| {}), Ok(()));
    }
}

#[test]
fn limits_apply_to_the_header_and_to_every_record() {
    for codec in CODECS {
        let batch = batch_of(codec);
        let batch_bytes = batch.header().total_bytes();
        assert_eq!(validate(&batch, |limits| limits.batch_bytes_max = batch_bytes), Ok(()));
        let too_large = ProduceError::TooLarge { batch_bytes, batch_bytes_max: batch_bytes - 1 };
        assert_eq!(validate(&batch, |limits| limits.batch_bytes_max = batch_bytes - 1), Err(too_large));
        let ahead = ProduceError::TimestampAhead { record: Some(1), timestamp: 30, timestamp_ms_max: 29 };
        assert_eq!(validate(&batch, |limits| limits.timestamp_ms_max = 29), Err(ahead));
        assert_eq!(validate(&batch, |limits| limits.timestamp_ms_max = 30), Ok(()));
        let behind = ProduceError::TimestampBehind { record: 0, timestamp: 10, timestamp_ms_min: 11 };
        assert_eq!(validate(&batch, |limits| limits.timestamp_ms_min = 11), Err(behind));
        assert_eq!(validate(&batch, |limits| limits.timestamp_ms_min = 10), Ok(()));
        let headers = ProduceError::TooManyHeaders { record: 0, headers: 3, headers_max: 2 };
        assert_eq!(validate(&batch, |limits| limits.headers_max = 2), Err(headers));
        assert_eq!(validate(&batch, |limits| limits.keys_required = true), Err(ProduceError::NoKey { record: 0 }));
    }
}

#[test]
fn compressed_records_are_validated_only_if_configured() {
    let batch = batch_of(Compression::Lz4);
    let unwalked = |limits: &mut ProduceLimits| {
        limits.walk_compressed = false;
        limits.keys_required = true;
    };
    assert_eq!(validate(&batch, unwalked), Ok(()));
    assert!(validate(&batch_of(Compression::None), unwalked).is_err());
}

#[test]
fn fields_that_only_a_broker_sets_are_refused() {
    for bits in [1_u16 << 3, 1 << 5, 1 << 6] {
        assert_eq!(validate_with(21, &bits.to_be_bytes()), Err(ProduceError::BrokerAttributes(bits)));
    }
    assert_eq!(validate_with(0, &7_i64.to_be_bytes()), Err(ProduceError::BaseOffset(Offset::new(7))));
}

#[test]
fn a_produced_batch_must_have_one_record_for_each_offset() {
    let counts = |record_count, last_offset_delta| ProduceError::RecordCount { record_count, last_offset_delta };
    assert_eq!(validate_with(57, &1_i32.to_be_bytes()), Err(counts(1, 1)));
    assert_eq!(validate_with(57, &0_i32.to_be_bytes()), Err(counts(0, 1)));
    assert_eq!(validate_with(23, &2_i32.to_be_bytes()), Err(counts(2, 2)));
    assert_eq!(validate_with(23, &i32::MAX.to_be_bytes()), Err(counts(2, i32::MAX.unsigned_abs())));
}

#[test]
fn idempotent_batches_must_have_a_sequence() {
    let producer = ProducerStamp { id: ProducerId::new(1), epoch: ProducerEpoch::new(0), base_sequence: None };
    let builder = BatchBuilder::new(Compression::None).producer(producer);
    let batch = single(builder, &NewRecord::default()).unwrap();
    assert_eq!(validate(&batch, |_| {}), Err(ProduceError::NoSequence));
}

#[test]
fn a_transactional_batch_needs_a_producer() {
    let base_sequence = Some(Sequence::new(0));
    let producer = ProducerStamp { id: ProducerId::new(1), epoch: ProducerEpoch::new(0), base_sequence };
    let check =
        |builder: BatchBuilder| validate(&single(builder.transactional(), &NewRecord::default()).unwrap(), |_| {});
    check(BatchBuilder::new(Compression::None).producer(producer)).unwrap();
    let error = check(BatchBuilder::new(Compression::None)).unwrap_err();
    assert_eq!((error, error.error_code().number()), (ProduceError::Transactional, 48));
}

/// Older encoders leave the max timestamp at -1 (Sarama before 1.45.1), at 0, or at the timestamp of the first record.
#[test]
fn a_wrong_max_timestamp_is_corrected() {
    for codec in CODECS {
        let right = batch_of(codec);
        for wrong in [-1_i64, 0, 10, 31, i64::MAX] {
            let batch = with_field(&right, 35, &wrong.to_be_bytes());
            let base = ProduceLimits { timestamp_ms_max: 1000, ..ProduceLimits::default() };
            let compared = ProduceLimits { compare_compressed_times: true, ..base };
            for limits in [ProduceLimits { walk_compressed: true, ..base }, compared] {
                let taken = validate_produced(batch.clone(), &limits).unwrap();
                assert_eq!(taken, right, "{codec} {wrong}");
                assert_eq!(taken.verify_crc(), Ok(()));
            }
        }
    }
}

/// Python's `lz4.frame.compress` links blocks by default.
#[test]
fn lz4_frames_with_linked_blocks_are_refused_but_readable() {
    let batch = batch_of(Compression::Lz4);
    // Clear the LZ4 frame's "independent blocks" flag, and update the frame's header checksum to match.
    let flags = batch.bytes()[61 + 4] & !(1 << 5);
    let batch = with_field(&with_field(&batch, 61 + 4, &[flags]), 61 + 6, &[0xc0]);
    assert_eq!(batch.records(DecodeLimits::DEFAULT).unwrap().filter(Result::is_ok).count(), 2);
    for walk_compressed in [false, true] {
        let limits = ProduceLimits { walk_compressed, ..ProduceLimits::default() };
        assert_eq!(validate_produced(batch.clone(), &limits), Err(ProduceError::LinkedBlocks));
    }
}

#[test]
fn a_damaged_batch_is_retriable_but_a_malformed_one_is_not() {
    let mut bytes = batch_of(Compression::None).bytes().to_vec();
    bytes[80] ^= 1;
    let error = validate(&RecordBatch::parse(bytes.clone().into()).unwrap(), |_| {}).unwrap_err();
    assert!(matches!(error, ProduceError::Batch(BatchError::Checksum { .. })));
    assert_eq!(error.error_code(), ErrorCode::CorruptBatch);
    assert!(error.error_code().retriable());

    // The position of the second record's attributes. The first record has 117 bytes and a two-byte length field.
    let second = bytes.len() - (bytes.len() - 61) / 2 + 2;
    bytes[80] ^= 1;
    bytes[second] = 1;
    reseal(&mut bytes);
    let error = validate(&RecordBatch::parse(bytes.into()).unwrap(), |_| {}).unwrap_err();
    let fault = RecordFault::Attributes(1);
    assert_eq!(error, ProduceError::Batch(BatchError::Record { record: 1, fault }));
    assert_eq!(error.error_code(), ErrorCode::InvalidRecord);
    assert!(!error.error_code().retriable());
}

#[test]
fn assigning_keeps_the_crc_valid() {
    let batch = batch_of(Compression::Gzip);
    let shared = batch.clone();
    let assigned = batch.assigned(Offset::new(1 << 40), LeaderEpoch::new(9)).unwrap();
    assert_eq!(assigned.header().base_offset(), Offset::new(1 << 40));
    assert_eq!(assigned.header().leader_epoch(), Some(LeaderEpoch::new(9)));
    assert_eq!(assigned.verify_crc(), Ok(()));
    // The other owner of the shared bytes must still see the old base offset.
    assert_eq!(shared.header().base_offset(), Offset::ZERO);
}

#[test]
fn numbers_out_of_range_are_not_assigned() {
    let batch = batch_of(Compression::None);
    let too_high = AssignError::Offset { base_offset: Offset::MAX, last_offset_delta: 1 };
    assert_eq!(batch.clone().assigned(Offset::MAX, LeaderEpoch::new(0)), Err(too_high));
    let epoch = LeaderEpoch::new(1 << 31);
    assert_eq!(batch.assigned(Offset::ZERO, epoch), Err(AssignError::LeaderEpoch(epoch)));
    let no_batch = AssignError::Batch(BatchError::Truncated { needed: 61, available: 3 });
    assert_eq!(assign(&mut [0; 3], Offset::ZERO, LeaderEpoch::new(0)), Err(no_batch));
}

#[test]
fn the_append_time_changes_only_attributes_max_timestamp_and_crc() {
    let before = batch_of(Compression::Lz4).bytes().to_vec();
    let mut after = before.clone();
    stamp_log_append_time(&mut after, 77).unwrap();
    let changed: Vec<usize> = (0..after.len()).filter(|at| before[*at] != after[*at]).collect();
    assert!(changed.iter().all(|at| (17..23).contains(at) || (35..43).contains(at)), "{changed:?}");
    let batch = RecordBatch::parse(after.into()).unwrap();
    assert_eq!(batch.verify_crc(), Ok(()));
    assert_eq!(batch.header().max_timestamp(), 77);
    assert_eq!(batch.header().compression(), Compression::Lz4);
}

#[test]
fn only_the_producer_changes() {
    let record = NewRecord { timestamp: 5, value: Some(b"v"), ..NewRecord::default() };
    let batch = single(BatchBuilder::new(Compression::Lz4), &record).unwrap();
    let stamp =
        ProducerStamp { id: ProducerId::new(9), epoch: ProducerEpoch::new(2), base_sequence: Some(Sequence::new(40)) };
    let shared = batch.clone();
    let stamped = batch.with_producer(stamp).unwrap();
    assert_eq!(stamped.header().producer(), Some(stamp));
    assert_eq!(shared.header().producer(), None);
    assert_eq!(RecordBatch::parse(stamped.bytes().clone()).unwrap().verify_crc(), Ok(()));
    let records = |batch: &RecordBatch| batch.records(DecodeLimits::DEFAULT).unwrap().collect::<Vec<_>>();
    assert_eq!(records(&stamped), records(&shared));
}

#[test]
fn producer_numbers_out_of_range_are_refused() {
    let batch = single(BatchBuilder::new(Compression::None), &NewRecord::default()).unwrap();
    let stamp = ProducerStamp { id: ProducerId::new(0), epoch: ProducerEpoch::new(u16::MAX), base_sequence: None };
    assert_eq!(batch.with_producer(stamp), Err(BuildError::Producer(stamp)));
}
