//! Runs the merge against logs in memory, and compares it with a merge that holds all records.

use std::collections::BTreeMap;

use proptest::collection::vec;
use proptest::prelude::*;
use tidelog_proto::batch::{BatchBuilder, Compression, DecodeLimits, NewRecord, RecordBatch, RecordHeader};
use tidelog_proto::ids::{LeaderEpoch, PartitionId, TopicId};

use super::*;
use crate::replay::cursor::OffsetsLeft;

/// A record to store: the offsets without a record before it, its timestamp, and the size of its value.
type Stored = (u64, i64, usize);

/// Builds the log of a partition from its batches.
fn log_of(batches: impl IntoIterator<Item = Vec<Stored>>) -> Vec<RecordBatch> {
    let mut base = Offset::ZERO;
    let mut log = Vec::new();
    for records in batches {
        let mut builder = BatchBuilder::new(Compression::None);
        let mut delta = 0;
        for (gap, timestamp, value_bytes) in records {
            if builder.is_empty() {
                base = base + gap;
            } else {
                delta += gap + 1;
                assert!(builder.skip_to(delta));
            }
            let key = timestamp.to_be_bytes();
            let value = vec![key[7]; value_bytes];
            let headers = [RecordHeader { key: "h", value: Some(&key) }];
            let record = NewRecord {
                timestamp,
                key: (value_bytes % 3 != 0).then_some(&key),
                value: (value_bytes != 1).then_some(&value),
                headers: if value_bytes % 7 == 1 { &headers } else { &[] },
            };
            builder.push(&record).unwrap();
        }
        let batch = builder.finish().unwrap().assigned(base, LeaderEpoch::new(1)).unwrap();
        base = batch.header().next_offset();
        log.push(batch);
    }
    log
}

/// Brokers that answer the reads of a merge, in a random order.
struct Brokers {
    logs: Vec<Vec<RecordBatch>>,
    cursor: ReplayCursor,
    /// The offsets that each running read has not sent yet.
    running: BTreeMap<usize, Range<Offset>>,
    random: fastrand::Rng,
    sent_bytes: usize,
    read_count: usize,
}

impl Brokers {
    /// The replay leaves out the first `skipped` offsets of each partition, and as many at its end.
    fn new(logs: Vec<Vec<RecordBatch>>, skipped: u64, seed: u64) -> Self {
        let left = |(number, log): (u32, &Vec<RecordBatch>)| {
            let log_end = log.last().map_or(0, |batch| batch.header().next_offset().get());
            let end = Offset::new(log_end.saturating_sub(skipped));
            OffsetsLeft { partition: PartitionId::new(number), next: Offset::new(skipped).min(end), end }
        };
        let cursor = ReplayCursor {
            topic: TopicName::new("t").unwrap(),
            topic_id: TopicId::new([1; 16]),
            from_ms: None,
            to_ms: None,
            offsets_total: 0,
            partitions: (0..).zip(&logs).map(left).collect(),
        };
        let random = fastrand::Rng::with_seed(seed);
        Self { logs, cursor, running: BTreeMap::new(), random, sent_bytes: 0, read_count: 0 }
    }

    fn batch(&self, index: usize, batch: &RecordBatch, from: Offset) -> ConsumedBatch {
        ConsumedBatch {
            topic: Arc::new(self.cursor.topic.clone()),
            partition: self.cursor.partitions[index].partition,
            batch: batch.clone(),
            from,
            end: Some(self.cursor.partitions[index].end),
            limits: DecodeLimits::DEFAULT,
            filter: None,
        }
    }

    /// Merges without a limit on memory.
    fn expected(&self) -> Vec<ConsumedRecord> {
        let mut records = Vec::new();
        for (index, log) in self.logs.iter().enumerate() {
            let from = self.cursor.partitions[index].next;
            let mut latest_ms = i64::MIN;
            for record in log.iter().flat_map(|batch| self.batch(index, batch, from).records().unwrap()) {
                let record = record.unwrap();
                // A record cannot precede an earlier one of its partition.
                latest_ms = latest_ms.max(record.timestamp_ms);
                records.push((latest_ms, record));
            }
        }
        records.sort_by_key(|(due_ms, record)| (*due_ms, record.partition, record.offset));
        records.into_iter().map(|(_, record)| record).collect()
    }

    /// Begins the reads that the merge asks for, and lets one of them advance.
    fn attend(&mut self, merge: &mut Merge) {
        while self.running.len() < 16
            && let Some((index, offsets)) = merge.begin_read()
        {
            assert!(self.running.insert(index, offsets).is_none(), "a partition has one read");
            self.read_count += 1;
        }
        let Some(index) = self.random.choice(self.running.keys().copied()) else { return };
        let offsets = self.running.remove(&index).unwrap();
        let log = &self.logs[index];
        let next = log.get(log.partition_point(|batch| batch.header().next_offset() <= offsets.start));
        match next.filter(|batch| !offsets.is_empty() && batch.header().base_offset() < offsets.end) {
            None => merge.complete_read(index),
            Some(_) if self.random.u8(..50) == 0 => merge.postpone_read(index),
            Some(batch) => {
                self.sent_bytes += batch.bytes().len();
                self.running.insert(index, batch.header().next_offset()..offsets.end);
                merge.add(index, &self.batch(index, batch, offsets.start)).unwrap();
                for cancelled in merge.take_cancelled() {
                    self.running.remove(&cancelled).unwrap();
                }
            }
        }
    }

    /// Runs a merge, checks its records, and returns the most memory that it has held.
    fn check_merge(&mut self, buffer_bytes: usize) -> usize {
        let mut merge = Merge::new(&self.cursor, buffer_bytes);
        let mut expected = self.expected().into_iter();
        let mut held_bytes_max = 0;
        loop {
            match merge.pop() {
                Popped::Record(_, record) => {
                    assert_eq!(Some(record), expected.next());
                    if self.random.u8(..8) == 0 {
                        self.attend(&mut merge);
                    }
                }
                Popped::PartitionEnded(index) => assert!(!self.running.contains_key(&index)),
                Popped::Blocked => self.attend(&mut merge),
                Popped::Ended => break,
            }
            held_bytes_max = held_bytes_max.max(merge.held_bytes());
        }
        assert_eq!((expected.next(), merge.held_bytes, merge.reserved_bytes), (None, 0, 0));
        held_bytes_max
    }

    /// Returns how often the average batch was sent.
    fn repetitions(&self) -> f64 {
        self.sent_bytes as f64 / self.logs.iter().flatten().map(|batch| batch.bytes().len()).sum::<usize>() as f64
    }
}

/// Builds a log of 100-byte records whose timestamps start at `first_ms` and rise by 1.
fn even_log(first_ms: i64, batch_count: i64, batch_records: i64) -> Vec<RecordBatch> {
    let batch = |number| (0..batch_records).map(|it| (0, first_ms + number * batch_records + it, 100)).collect();
    log_of((0..batch_count).map(batch))
}

/// Returns mostly small records without gaps, whose timestamps are often equal or out of order.
fn any_record() -> impl Strategy<Value = Stored> {
    let gap = prop_oneof![9 => Just(0_u64), 1 => 0..5000_u64];
    let value_bytes = prop_oneof![9 => 0..90_usize, 1 => 0..5000_usize];
    (gap, 0..60_i64, value_bytes)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    #[test]
    fn any_logs_are_merged_exactly_within_the_buffer(
        partitions in vec(vec(vec(any_record(), 1..12), 0..6), 1..10),
        buffer_bytes in 100..30_000_usize,
        skipped in 0..4_u64,
        seed: u64,
    ) {
        let mut brokers = Brokers::new(partitions.into_iter().map(log_of).collect(), skipped, seed);
        prop_assert!(brokers.check_merge(buffer_bytes) <= buffer_bytes.max(6000));
    }
}

#[test]
fn batches_that_fit_into_the_buffer_are_read_once() {
    let mut brokers = Brokers::new(vec![even_log(0, 40, 10); 50], 0, 1);
    brokers.check_merge(1 << 20);
    assert_eq!(brokers.repetitions(), 1.0);
}

#[test]
fn batches_far_larger_than_their_share_of_the_buffer_stay_within_it() {
    // A batch takes 14 times its partition's share.
    let mut brokers = Brokers::new(vec![even_log(0, 2, 400); 64], 0, 1);
    assert!(brokers.check_merge(256 << 10) <= 256 << 10);
    assert!(brokers.repetitions() < 2.0 * 14.0, "{}", brokers.repetitions());
}

#[test]
fn a_partition_far_behind_in_time_gets_large_reads_and_evicts_the_others_once() {
    let mut logs = vec![even_log(1_000_000, 1, 100); 200];
    logs.push(even_log(0, 5000, 10));
    let mut brokers = Brokers::new(logs, 0, 1);
    assert!(brokers.check_merge(2 << 20) <= 2 << 20);
    assert!(
        brokers.repetitions() < 1.6 && brokers.read_count < 800,
        "{} {}",
        brokers.repetitions(),
        brokers.read_count
    );
}
