use bytes::Bytes;
use proptest::prelude::*;

use super::samples::{
    CODECS, Sample, any_codec, any_samples, build, raw_batch, read, reseal, single, small_samples, with_field,
};
use crate::batch::varint::put_varint;
use crate::batch::{
    BatchError, Compression, DecodeLimits, DecompressError, NewRecord, RecordBatch, RecordFault, Retained,
    retain_records, stamp_log_append_time,
};
use crate::ids::{LeaderEpoch, Offset};

/// Wraps `body`, an encoded record without its length field, in a batch. Returns the fault from decoding that record.
fn fault_of(body: &[u8]) -> RecordFault {
    let mut record = Vec::new();
    put_varint(&mut record, i32::try_from(body.len()).unwrap());
    record.extend_from_slice(body);
    // Add a valid record after the faulty one, so that the batch is not rejected as too short for its record count.
    record.extend_from_slice(&EMPTY_RECORD);
    match first_error(raw_batch(0, 0, 1, &record)) {
        BatchError::Record { record: 0, fault } => fault,
        error => panic!("not a record's fault: {error}"),
    }
}

fn first_error(bytes: Vec<u8>) -> BatchError {
    read_all(bytes.into()).unwrap_err()
}

fn read_all(bytes: Bytes) -> Result<Vec<Sample>, BatchError> {
    let batch = RecordBatch::parse(bytes)?;
    batch.records(DecodeLimits::DEFAULT)?.map(|record| record.map(|record| Sample::of_record(&record))).collect()
}

/// The smallest record.
const EMPTY_RECORD: [u8; 7] = [12, 0, 0, 0, 1, 1, 0];

#[test]
fn golden_bytes_of_a_small_batch() {
    // These bytes were written by kafka-python 3.0.12, except for the leader epoch: that library writes 0 instead of
    // "none".
    let golden = "00000000000000000000004e ffffffff 02 0eee9508 0000 00000001 0000018bcfe56800 0000018bcfe56800\
                  ffffffffffffffff ffff ffffffff 00000002\
                  2a 00 00 00 02 6b 0a 76616c7565 06 02 68 02 01 02 68 01 00 00\
                  0c 00 01 02 00 01 00";
    let golden: String = golden.split_whitespace().collect();
    let batch = build(Compression::None, &small_samples());
    let written: String = batch.bytes().iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(written, golden);
}

#[test]
fn null_and_empty_differ_and_headers_keep_their_order() {
    for codec in CODECS {
        assert_eq!(read(&build(codec, &small_samples())), small_samples());
    }
}

#[test]
fn records_of_an_uncompressed_batch_share_its_bytes() {
    let batch = build(Compression::None, &small_samples());
    let range = batch.bytes().as_ptr_range();
    let record = batch.records(DecodeLimits::DEFAULT).unwrap().next().unwrap().unwrap();
    assert!(range.contains(&record.value.unwrap().as_ptr()));
}

#[test]
fn offsets_start_at_the_base_offset() {
    let batch = build(Compression::Lz4, &vec![Sample::of_value(&[7; 50]); 3]);
    let batch = batch.assigned(Offset::new(100), LeaderEpoch::new(1)).unwrap();
    let offsets: Vec<u64> =
        batch.records(DecodeLimits::DEFAULT).unwrap().map(|record| record.unwrap().offset.get()).collect();
    assert_eq!(offsets, [100, 101, 102]);
}

#[test]
fn the_append_time_applies_to_every_record() {
    let mut bytes = build(Compression::None, &small_samples()).bytes().to_vec();
    stamp_log_append_time(&mut bytes, 5).unwrap();
    let batch = RecordBatch::parse(bytes.into()).unwrap();
    batch.verify_crc().unwrap();
    assert!(read(&batch).iter().all(|sample| sample.timestamp == 5));
}

#[test]
fn a_decoded_record_can_be_encoded_again() {
    let batch = build(Compression::None, &small_samples());
    let mut builder = crate::batch::BatchBuilder::new(Compression::None);
    for record in batch.records(DecodeLimits::DEFAULT).unwrap() {
        let record = record.unwrap();
        builder.push(&record.as_new(&mut Vec::new())).unwrap();
    }
    assert_eq!(builder.finish().unwrap(), batch);
}

#[test]
fn extreme_timestamps_round_trip() {
    for timestamps in
        [[i64::MIN, i64::MIN + 1], [i64::MAX, i64::MAX - 1], [i64::MIN, -1], [0, i64::MAX], [-1, i64::MIN]]
    {
        let samples = timestamps.map(|timestamp| Sample { timestamp, ..Sample::default() });
        let batch = build(Compression::None, &samples);
        assert_eq!(read(&batch), samples);
        assert_eq!(batch.header().max_timestamp(), timestamps[0].max(timestamps[1]));
    }
}

#[test]
fn a_timestamp_that_overflows_is_refused() {
    let batch = build(Compression::None, &[1, 2].map(|timestamp| Sample { timestamp, ..Sample::default() }));
    let bytes = with_field(&batch, 27, &i64::MAX.to_be_bytes()).into_bytes();
    assert_eq!(read_all(bytes).unwrap_err(), BatchError::Record { record: 1, fault: RecordFault::TimestampDelta(1) });
}

#[test]
fn malformed_records_are_refused_with_their_fault() {
    assert_eq!(fault_of(&[]), RecordFault::Truncated);
    assert_eq!(fault_of(&[1, 0, 0, 1, 1, 0]), RecordFault::Attributes(1));
    assert_eq!(fault_of(&[0, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x02]), RecordFault::Varint);
    assert_eq!(fault_of(&[0, 0, 0x80, 0x80, 0x80, 0x80, 0x10]), RecordFault::Varint);
    assert_eq!(fault_of(&[0, 0, 1, 1, 1, 0]), RecordFault::OffsetDelta(-1));
    assert_eq!(fault_of(&[0, 0, 2, 1, 1, 0]), RecordFault::OffsetDelta(1));
    assert_eq!(fault_of(&[0, 0, 0, 3, 1, 0]), RecordFault::Length(-2));
    assert_eq!(fault_of(&[0, 0, 0, 1, 3, 0]), RecordFault::Length(-2));
    assert_eq!(fault_of(&[0, 0, 0, 20, 1, 0]), RecordFault::Truncated);
    assert_eq!(fault_of(&[0, 0, 0, 1, 1, 1]), RecordFault::HeaderCount(-1));
    assert_eq!(fault_of(&[0, 0, 0, 1, 1, 2, 0]), RecordFault::HeaderCount(1));
    assert_eq!(fault_of(&[0, 0, 0, 1, 1, 2, 1, 1]), RecordFault::Length(-1));
    assert_eq!(fault_of(&[0, 0, 0, 1, 1, 2, 2, 0xff, 1]), RecordFault::HeaderKey);
    assert_eq!(fault_of(&[0, 0, 0, 1, 1, 2, 0, 3]), RecordFault::Length(-2));
    assert_eq!(fault_of(&[0, 0, 0, 1, 1, 0, 0]), RecordFault::TrailingBytes);
}

#[test]
fn a_record_length_out_of_bounds_is_refused() {
    let mut record = EMPTY_RECORD;
    record[0] = 14;
    let truncated = BatchError::Record { record: 0, fault: RecordFault::Truncated };
    assert_eq!(first_error(raw_batch(0, 0, 1, &record)), truncated);
    record[0] = 1;
    let negative = BatchError::Record { record: 0, fault: RecordFault::Length(-1) };
    assert_eq!(first_error(raw_batch(0, 0, 1, &record)), negative);
}

#[test]
fn offsets_that_do_not_increase_are_refused() {
    let twice = [EMPTY_RECORD, EMPTY_RECORD].concat();
    let error = first_error(raw_batch(0, 1, 2, &twice));
    assert_eq!(error, BatchError::Record { record: 1, fault: RecordFault::OffsetDelta(0) });
}

#[test]
fn offsets_may_have_gaps_as_after_compaction() {
    let mut later = EMPTY_RECORD;
    later[3] = 18;
    let bytes = raw_batch(0, 9, 2, &[EMPTY_RECORD, later].concat());
    assert_eq!(read_all(bytes.into()).unwrap().len(), 2);
}

#[test]
fn bytes_after_the_last_record_are_refused_once() {
    let batch = RecordBatch::parse(raw_batch(0, 0, 1, &[EMPTY_RECORD, EMPTY_RECORD].concat()).into()).unwrap();
    let mut records = batch.records(DecodeLimits::DEFAULT).unwrap();
    assert!(records.next().unwrap().is_ok());
    assert_eq!(records.next().unwrap().unwrap_err(), BatchError::TrailingRecordBytes(7));
    assert!(records.next().is_none());
    let headless = raw_batch(0, 0, 0, &EMPTY_RECORD);
    assert_eq!(first_error(headless), BatchError::TrailingRecordBytes(7));
}

#[test]
fn the_iterator_ends_after_an_error() {
    let batch = RecordBatch::parse(raw_batch(0, 1, 2, &[EMPTY_RECORD, EMPTY_RECORD].concat()).into()).unwrap();
    let results: Vec<bool> = batch.records(DecodeLimits::DEFAULT).unwrap().map(|record| record.is_ok()).collect();
    assert_eq!(results, [true, false]);
}

#[test]
fn counts_too_high_for_the_size_are_refused_before_any_work() {
    let bytes = raw_batch(0, i32::MAX - 1, i32::MAX, &EMPTY_RECORD);
    let error = BatchError::CountAboveBytes { record_count: i32::MAX.unsigned_abs(), records_bytes: 7 };
    assert_eq!(first_error(bytes), error);
    let mut many_headers = vec![0, 0, 0, 1, 1];
    put_varint(&mut many_headers, i32::MAX);
    assert_eq!(fault_of(&many_headers), RecordFault::HeaderCount(i32::MAX));
}

#[test]
fn a_batch_without_records_is_empty_with_any_codec() {
    for codec in [Compression::None, Compression::Gzip, Compression::Snappy, Compression::Lz4] {
        let bytes = raw_batch(codec.number().into(), 4, 0, &[]);
        assert_eq!(read_all(bytes.into()), Ok(vec![]));
    }
}

#[test]
fn zstd_frames_are_read_up_to_the_limit() {
    // A frame with a window of 128 KiB, and blocks whose headers hold the size, the kind and a mark on the last one.
    let frame = |blocks: &[u8]| raw_batch(4, 0, 1, &[b"\x28\xb5\x2f\xfd\x00\x38", blocks].concat());
    let stored = [&[u8::try_from(EMPTY_RECORD.len() << 3 | 1).unwrap(), 0, 0], &EMPTY_RECORD[..]].concat();
    assert_eq!(read_all(frame(&stored).into()).unwrap().len(), 1);
    let repeated_zeros = [[2, 0, 16, 0].repeat(40), vec![3, 0, 16, 0]].concat();
    let too_large = DecompressError::OutputLimit { output_bytes_max: 4 << 20 };
    assert_eq!(first_error(frame(&repeated_zeros)), BatchError::Decompress(too_large));
}

/// Otherwise, compaction could turn a batch into one that no message can carry.
#[test]
fn snappy_and_zstd_expand_no_further_than_a_message_allows() {
    let too_large = BatchError::Decompress(DecompressError::OutputLimit { output_bytes_max: (8 << 20) - (128 << 10) });
    // 16 KiB as they are, so that the ratio is allowed, and then 64 blocks of 128 KiB of zeros.
    let zstd = [&b"\x28\xb5\x2f\xfd\x00\x38\0\0\x02"[..], &[7; 16 << 10], &[2, 0, 16, 0].repeat(63), &[3, 0, 16, 0]];
    assert_eq!(first_error(raw_batch(4, 0, 1, &zstd.concat())), too_large);
    // A length of 8 MiB and 1 byte, one literal, and then copies of 64 bytes.
    let snappy = [&[0x81, 0x80, 0x80, 4, 0, 7][..], &[0xfe, 1, 0].repeat(128 << 10)];
    assert_eq!(first_error(raw_batch(2, 0, 1, &snappy.concat())), too_large);
}

#[test]
fn damaged_snappy_and_zstd_are_refused_by_name() {
    for codec in [Compression::Snappy, Compression::Zstd] {
        let error = first_error(raw_batch(codec.number().into(), 0, 1, &EMPTY_RECORD));
        assert_eq!(error, BatchError::Decompress(DecompressError::Damaged(codec)));
    }
}

#[test]
fn every_truncation_is_an_error() {
    let samples = vec![Sample { headers: small_samples()[0].headers.clone(), ..Sample::of_value(&[9; 80]) }; 3];
    for codec in CODECS {
        let batch = build(codec, &samples);
        assert_eq!(batch.header().compression(), codec);
        let bytes = batch.bytes();
        for length in 0..bytes.len() {
            assert!(RecordBatch::parse(bytes.slice(..length)).is_err(), "{codec} cut to {length}");
            // Also try the truncated batch with its length and CRC corrected, so that only decoding the records can
            // detect the truncation.
            if length >= 61 {
                let mut resealed = bytes[..length].to_vec();
                reseal(&mut resealed);
                assert!(read_all(resealed.into()).is_err(), "{codec} resealed at {length}");
            }
        }
    }
}

#[test]
fn the_default_record_has_only_null_fields() {
    let batch = single(crate::batch::BatchBuilder::new(Compression::None), &NewRecord::default()).unwrap();
    assert_eq!(batch.records_bytes()[..], EMPTY_RECORD);
}

proptest! {
    #[test]
    fn records_round_trip(samples in any_samples(), codec in any_codec()) {
        let batch = build(codec, &samples);
        prop_assert_eq!(batch.verify_crc(), Ok(()));
        prop_assert_eq!(batch.header().record_count() as usize, samples.len());
        let max = samples.iter().map(|sample| sample.timestamp).max().unwrap();
        prop_assert_eq!(batch.header().max_timestamp(), max);
        prop_assert_eq!(read(&batch), samples);
    }

    #[test]
    fn any_bytes_are_decoded_or_refused(
        records in prop::collection::vec(any::<u8>(), 0..300),
        attributes in 0_u16..0x80,
        last_offset_delta in 0..40_i32,
        record_count in 0..40_i32,
    ) {
        // Only checks that there is no panic, overflow or endless loop.
        let _ = read_all(raw_batch(attributes, last_offset_delta, record_count, &records).into());
    }

    #[test]
    fn damaged_records_with_a_valid_crc_never_panic(
        samples in any_samples(),
        codec in any_codec(),
        damage in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..4),
    ) {
        let mut bytes = build(codec, &samples).bytes().to_vec();
        for (index, byte) in damage {
            let at = 61 + index.index(bytes.len() - 61);
            bytes[at] = byte;
        }
        reseal(&mut bytes);
        if let Ok(read) = read_all(bytes.into()) {
            prop_assert_eq!(read.len(), samples.len());
        }
    }
}

#[test]
fn skipping_returns_the_records_from_an_offset_on_with_and_without_gaps() {
    let samples: Vec<Sample> = (0..9).map(|place| Sample::of_value(&vec![7; 30 * place])).collect();
    let whole = with_field(&build(Compression::None, &samples), 0, &100_i64.to_be_bytes());
    let compacted = retain_records(&whole, DecodeLimits::DEFAULT, |record| record.offset.get() % 4 > 1).unwrap();
    let Retained::Some(compacted) = compacted else { panic!("some records are kept") };
    for batch in [whole, compacted] {
        let all = batch.records(DecodeLimits::DEFAULT).unwrap();
        for (taken, offset) in (99..111).map(Offset::new).chain([Offset::MAX]).flat_map(|to| [(0, to), (2, to)]) {
            let mut records = all.clone();
            records.by_ref().take(taken).for_each(drop);
            records.skip_to(offset);
            let expected = all.clone().skip(taken).filter(|record| record.as_ref().unwrap().offset >= offset);
            assert!(records.eq(expected), "to {offset} after {taken} records");
        }
    }
}

#[test]
fn skipping_stops_at_a_record_with_an_invalid_length() {
    for last_offset_delta in [1, 5] {
        let bytes = raw_batch(0, last_offset_delta, 2, &[EMPTY_RECORD, [100, 0, 0, 2, 1, 1, 0]].concat());
        let mut records = RecordBatch::parse(bytes.into()).unwrap().records(DecodeLimits::DEFAULT).unwrap();
        records.skip_to(Offset::new(9));
        assert!(matches!(records.next(), Some(Err(BatchError::Record { record: 1, .. }))));
    }
}
