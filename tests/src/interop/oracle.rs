//! Compares our batch codec with the `kafka-protocol` crate. The tests give that crate pure Rust compression codecs in
//! place of its built-in ones.

use std::io::{Read, Write};

use bytes::{Bytes, BytesMut};
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use kafka_protocol::protocol::StrBytes;
use kafka_protocol::records::{
    Compression as TheirCompression, NO_PARTITION_LEADER_EPOCH, NO_PRODUCER_EPOCH, NO_PRODUCER_ID,
    Record as TheirRecord, RecordBatchDecoder, RecordBatchEncoder, RecordEncodeOptions, TimestampType,
};
use lz4_flex::frame::{BlockMode, BlockSize, FrameDecoder, FrameEncoder, FrameInfo};
use tidelog_proto::batch::{BatchBuilder, Compression, DecodeLimits, NewRecord, Record, RecordBatch, RecordHeader};

/// Checks that `kafka-protocol` reads our batch with the same contents.
pub(super) fn assert_reads(batch: &RecordBatch, name: &str) {
    let mut bytes = batch.bytes().clone();
    assert_reads_next(&mut bytes, batch, name);
    assert!(bytes.is_empty(), "{name}: the crate leaves bytes unread");
}

/// Checks that `kafka-protocol` reads a file of consecutive batches with the same contents.
pub(super) fn assert_reads_file(mut file: Bytes, batches: &[RecordBatch]) {
    for batch in batches {
        // `kafka-protocol` treats its whole input as one record set, so it receives one batch at a time.
        let len = batch.bytes().len();
        assert!(len <= file.len(), "the file ends before offset {}", batch.header().base_offset());
        let mut bytes = file.split_to(len);
        assert_reads_next(&mut bytes, batch, &format!("offset {}", batch.header().base_offset()));
        assert!(bytes.is_empty(), "offset {}: the crate leaves bytes unread", batch.header().base_offset());
    }
    assert!(file.is_empty(), "{} bytes are left", file.len());
}

fn assert_reads_next(bytes: &mut Bytes, batch: &RecordBatch, name: &str) {
    let set = RecordBatchDecoder::decode_with_custom_compression(
        bytes,
        Some(|stored: &mut Bytes, codec| Ok(decompress(stored, codec))),
    )
    .unwrap_or_else(|error| panic!("{name}: {error}"));
    assert_eq!(set.compression as u8, batch.header().compression().number(), "{name}");
    let ours: Vec<TheirRecord> = records(batch).map(|record| translated(&record, batch)).collect();
    assert_eq!(set.records, ours, "{name}");
}

/// Returns the records of our batch as `kafka-protocol` encodes them. The batch must not be from an idempotent
/// producer.
pub(super) fn rewrite(batch: &RecordBatch, codec: Compression) -> RecordBatch {
    let records: Vec<TheirRecord> = records(batch).map(|record| translated(&record, batch)).collect();
    let mut bytes = BytesMut::new();
    let put_compressed = |plain: &mut BytesMut, buffer: &mut BytesMut, codec| {
        buffer.extend_from_slice(&compress(plain, codec));
        Ok(())
    };
    let options = RecordEncodeOptions { version: 2, compression: their_codec(codec) };
    RecordBatchEncoder::encode_with_custom_compression(&mut bytes, &records, &options, Some(put_compressed))
        .expect("the crate encodes our records");
    RecordBatch::parse(bytes.freeze()).expect("the crate writes one batch")
}

/// Returns the batch as `kafka-protocol` reads it. That crate keeps headers in a map, so a repeated key appears once:
/// at its first position, with its last value.
pub(super) fn without_repeated_headers(batch: &RecordBatch) -> RecordBatch {
    let mut builder = BatchBuilder::new(batch.header().compression());
    for record in records(batch) {
        let translated = translated(&record, batch);
        let headers: Vec<RecordHeader<'_>> =
            translated.headers.iter().map(|(key, value)| RecordHeader { key, value: value.as_deref() }).collect();
        let (key, value) = (record.key.as_deref(), record.value.as_deref());
        let new = NewRecord { timestamp: record.timestamp, key, value, headers: &headers };
        builder.push(&new).expect("fewer headers fit");
    }
    builder.finish().expect("there are records")
}

fn records(batch: &RecordBatch) -> impl Iterator<Item = Record> {
    batch.records(DecodeLimits::DEFAULT).expect("our own records").map(|record| record.expect("our own record"))
}

/// Converts our record to the type of `kafka-protocol`.
fn translated(record: &Record, batch: &RecordBatch) -> TheirRecord {
    let header = batch.header();
    let offset = i64::try_from(record.offset.get()).expect("an offset of a batch");
    let delta = i32::try_from(record.offset.get() - header.base_offset().get()).expect("a delta of a batch");
    let base_sequence = header.producer().and_then(|producer| producer.base_sequence);
    let base_sequence = base_sequence.map_or(-1, |sequence| sequence.get().cast_signed());
    TheirRecord {
        transactional: header.is_transactional(),
        control: header.is_control(),
        delete_horizon: false,
        partition_leader_epoch: header
            .leader_epoch()
            .map_or(NO_PARTITION_LEADER_EPOCH, |epoch| epoch.get().cast_signed()),
        producer_id: header.producer().map_or(NO_PRODUCER_ID, |producer| producer.id.get().cast_signed()),
        producer_epoch: header.producer().map_or(NO_PRODUCER_EPOCH, |producer| producer.epoch.get().cast_signed()),
        timestamp_type: TimestampType::Creation,
        offset,
        sequence: base_sequence.wrapping_add(delta),
        timestamp: record.timestamp,
        key: record.key.clone(),
        value: record.value.clone(),
        headers: record.headers.iter().map(translated_header).collect(),
    }
}

fn translated_header(header: RecordHeader<'_>) -> (StrBytes, Option<Bytes>) {
    (header.key.to_owned().into(), header.value.map(Bytes::copy_from_slice))
}

fn their_codec(codec: Compression) -> TheirCompression {
    match codec {
        Compression::None => TheirCompression::None,
        Compression::Gzip => TheirCompression::Gzip,
        Compression::Snappy => TheirCompression::Snappy,
        Compression::Lz4 => TheirCompression::Lz4,
        Compression::Zstd => TheirCompression::Zstd,
    }
}

fn decompress(mut stored: &[u8], codec: TheirCompression) -> Bytes {
    let mut plain = Vec::new();
    match codec {
        TheirCompression::None => stored.read_to_end(&mut plain),
        TheirCompression::Gzip => GzDecoder::new(stored).read_to_end(&mut plain),
        TheirCompression::Lz4 => FrameDecoder::new(stored).read_to_end(&mut plain),
        TheirCompression::Snappy | TheirCompression::Zstd => panic!("{codec:?} is not written here"),
    }
    .expect("a well-formed stream");
    plain.into()
}

/// Compresses like `kafka-protocol`. Its LZ4 frames have block checksums, which ours never have.
fn compress(plain: &[u8], codec: TheirCompression) -> Vec<u8> {
    match codec {
        TheirCompression::None => plain.to_vec(),
        TheirCompression::Gzip => {
            let mut encoder = GzEncoder::new(Vec::new(), flate2::Compression::default());
            encoder.write_all(plain).and_then(|()| encoder.finish()).expect("writing to memory never fails")
        }
        TheirCompression::Lz4 => {
            let info = FrameInfo::new()
                .block_mode(BlockMode::Independent)
                .block_size(BlockSize::Max64KB)
                .block_checksums(true);
            let mut encoder = FrameEncoder::with_frame_info(info, Vec::new());
            encoder.write_all(plain).expect("writing to memory never fails");
            encoder.finish().expect("writing to memory never fails")
        }
        TheirCompression::Snappy | TheirCompression::Zstd => panic!("{codec:?} is not tested"),
    }
}
