//! Small logs on the simulated machine, for inspection.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::path::{Path, PathBuf};
use std::sync::Arc;

use tidelog_proto::batch::{BatchBuilder, BatchError, Compression, NewRecord, ProducerStamp, RecordBatch};
use tidelog_proto::frame::{Frame, FrameSeed, FrameStamp, FrameType};
use tidelog_proto::ids::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, RaftIndex, RaftTerm};

use super::{Finding, Observer, Severity, Verified, verify};
use crate::environment::Environment;
use crate::environment::simulated::SimulatedEnvironment;
use crate::sample_log::{self, IDENTITY, commit, compacting};
use crate::{AppendError, Log, OpenError, WriteError};

const CODECS: [Compression; 3] = [Compression::None, Compression::Gzip, Compression::Lz4];

/// A log that is being written on its own machine.
pub(super) struct Sample {
    pub(super) machine: SimulatedEnvironment,
    pub(super) log: Log,
    commit_lag: u32,
}

pub(super) fn dir() -> PathBuf {
    IDENTITY.dir(Path::new("/data"))
}

pub(super) fn open(machine: &SimulatedEnvironment) -> Result<Log, OpenError> {
    Log::open(Arc::new(machine.clone()), &dir(), IDENTITY, compacting())
}

impl Sample {
    pub(super) fn new(seed: u64) -> Self {
        let machine = SimulatedEnvironment::new(seed);
        let log = open(&machine).unwrap();
        Self { machine, log, commit_lag: u32::MAX }
    }

    /// Returns a cleanly closed log of three segments. The last segment holds one batch.
    pub(super) fn closed() -> SimulatedEnvironment {
        let mut sample = Self::new(1);
        sample.append_batches(12);
        while sample.log.reader.segments().len() < 3 {
            sample.append_batches(1);
        }
        sample.log.writer.close().unwrap();
        sample.machine
    }

    /// Returns a single-segment log that was not shut down cleanly. Some entries were appended after the last
    /// checkpoint, and one of them marks the entries before it as committed.
    pub(super) fn unclosed() -> SimulatedEnvironment {
        let mut sample = Self::new(2);
        sample.append_no_op();
        sample.append_batches(1);
        sample.log.writer.sync().unwrap();
        sample.log.writer.write_checkpoint().unwrap();
        sample.append_batches(1);
        sample.commit_lag = 1;
        sample.append_no_op();
        sample.commit_lag = u32::MAX;
        sample.append_batches(1);
        sample.log.writer.sync().unwrap();
        assert_eq!(sample.log.reader.segments().len(), 1);
        sample.machine
    }

    fn stamp(&self) -> FrameStamp {
        let stamp = sample_log::stamp(&self.log, self.machine.now_ms());
        FrameStamp { term: RaftTerm::new(3), commit_lag: self.commit_lag, ..stamp }
    }

    fn append(&mut self, frame: Frame) -> Result<(), AppendError> {
        self.log.writer.append(&[frame]).map(drop)
    }

    /// Appends a batch as the next entry. `frame` wraps the batch in a frame.
    fn append_data(
        &mut self,
        frame: fn(FrameSeed, FrameStamp, RecordBatch) -> Frame,
        batch: RecordBatch,
    ) -> Result<(), AppendError> {
        let batch = batch.assigned(self.log.writer.end_offset(), LeaderEpoch::new(3)).unwrap();
        self.append(frame(IDENTITY.seed(), self.stamp(), batch))
    }

    pub(super) fn append_no_op(&mut self) {
        let offset = self.log.writer.end_offset();
        let frame = Frame::internal(IDENTITY.seed(), FrameType::NoOp, self.stamp(), offset, &[]).unwrap();
        self.append(frame).unwrap();
    }

    /// Appends batches of three records. The codecs alternate.
    pub(super) fn append_batches(&mut self, count: u64) {
        for _ in 0..count {
            self.append_batch().unwrap();
        }
    }

    pub(super) fn append_batch(&mut self) -> Result<(), AppendError> {
        let end_index = self.log.writer.end_index().get();
        let mut builder = BatchBuilder::new(CODECS[usize::try_from(end_index).unwrap() % CODECS.len()]);
        for number in 0..3 {
            let key = [b'k', u8::try_from((end_index + number) % 5).unwrap()];
            let value = [b'v'; 20];
            let timestamp = 1_700_000_000_000 + i64::try_from(end_index * 10 + number).unwrap();
            let value = (number != 2).then_some(&value[..]);
            builder.push(&NewRecord { timestamp, key: Some(&key), value, ..NewRecord::default() }).unwrap();
        }
        self.append_data(Frame::data, builder.finish().unwrap())
    }

    /// Appends a batch with a valid checksum but undecodable records.
    pub(super) fn append_unreadable_batch(&mut self) {
        let mut builder = BatchBuilder::new(Compression::None);
        builder.push(&NewRecord { value: Some(b"value"), ..NewRecord::default() }).unwrap();
        let mut bytes = builder.finish().unwrap().bytes().to_vec();
        // Corrupt the length field of the record.
        bytes[61] = 0x7e;
        let changed = RecordBatch::parse(bytes.clone().into()).unwrap();
        let Err(BatchError::Checksum { computed, .. }) = changed.verify_crc() else { panic!("a byte was changed") };
        bytes[17..21].copy_from_slice(&computed.to_be_bytes());
        self.append_data(Frame::data, RecordBatch::parse(bytes.into()).unwrap()).unwrap();
    }

    pub(super) fn append_marker(&mut self) {
        let producer = ProducerStamp { id: ProducerId::new(4), epoch: ProducerEpoch::new(0), base_sequence: None };
        let mut builder = BatchBuilder::new(Compression::None).producer(producer).transactional().control();
        let (version_and_commit, coordinator_epoch) = ([0, 0, 0, 1], [0, 0, 0, 0, 0, 0]);
        let record = NewRecord {
            timestamp: 1_700_000_000_000,
            key: Some(&version_and_commit),
            value: Some(&coordinator_epoch),
            headers: &[],
        };
        builder.push(&record).unwrap();
        self.append_data(Frame::transaction_marker, builder.finish().unwrap()).unwrap();
    }

    /// Commits everything and compacts as much as possible.
    pub(super) fn compact(&mut self) -> Result<(), WriteError> {
        sample_log::compact(&mut self.log, &self.machine).map(drop)
    }

    /// Commits everything and deletes the first segment.
    pub(super) fn drop_first_segment(&mut self) -> Result<(), WriteError> {
        commit(&mut self.log)?;
        let second = self.log.reader.segments()[1].name;
        self.log.writer.advance_start(second.base_offset, second.base_index)
    }

    /// Truncates the last entries.
    pub(super) fn truncate(&mut self, entries: u64) -> Result<(), WriteError> {
        let from = self.log.writer.end_index().get() - entries;
        self.log.writer.truncate_suffix(RaftIndex::new(from))
    }
}

/// An observer that records what a verification reports.
#[derive(Default)]
pub(super) struct Listener {
    pub(super) findings: Vec<Finding>,
    pub(super) bytes: u64,
    pub(super) offsets: Vec<Offset>,
}

impl Observer for Listener {
    fn found(&mut self, finding: Finding) {
        self.findings.push(finding);
    }

    fn passed(&mut self, frame: &Frame) {
        self.offsets.push(frame.base_offset());
    }

    fn read_bytes(&mut self, bytes: u64) {
        self.bytes += bytes;
    }
}

pub(super) fn verify_on(machine: &SimulatedEnvironment) -> (Verified, Vec<Finding>) {
    let environment: Arc<dyn Environment> = Arc::new(machine.clone());
    let mut listener = Listener::default();
    let verified = verify(&environment, &dir(), &mut listener).unwrap();
    let damages = listener.findings.iter().filter(|finding| finding.reason.severity() == Severity::Damage);
    assert_eq!(verified.damages, damages.count() as u64);
    (verified, listener.findings)
}
