//! Checks reads from a damaged log: they return exactly the original data, or an error that names the position.

use tidelog_log::{LogReader, ReadError};
use tidelog_proto::batch::{DecodeLimits, RecordBatch};
use tidelog_proto::frame::Frame;
use tidelog_proto::ids::{Offset, RaftIndex};

use crate::input::Input;

/// The data that can be read from a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Content {
    /// The log start offset.
    pub log_start_offset: Offset,
    /// The log end offset.
    pub end_offset: Offset,
    /// The entries, starting at `raft_start`.
    pub entries: Vec<Frame>,
    /// The index of the first entry. In a log without entries, the index that the next entry will get.
    pub raft_start: RaftIndex,
    batches: Vec<RecordBatch>,
    /// Offset and timestamp of each record outside control batches.
    records: Vec<(Offset, i64)>,
}

/// What reads from a damaged log are expected to return.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trust {
    /// The damage does not matter: all data is there.
    Exact,
    /// Bytes changed, and their checksums are invalid: reads return the original data, or an error. The value is the
    /// number of entries from the Raft start index up to the damage. Those entries must be readable.
    Damaged(usize),
    /// Bytes changed and have valid checksums, so the contents are unknown. Reads only have to terminate and return
    /// whole batches.
    Forged,
}

impl Content {
    /// Reads the contents of an intact log.
    ///
    /// # Errors
    /// If a read fails.
    pub fn of(reader: &LogReader) -> Result<Self, ReadError> {
        let (entries, batches) = read_all(reader)?;
        let mut content = Self {
            log_start_offset: reader.log_start_offset(),
            end_offset: reader.log_end_offset(),
            entries,
            raft_start: reader.raft_start(),
            batches: Vec::new(),
            records: Vec::new(),
        };
        content.extend(batches);
        Ok(content)
    }

    /// Returns all batches.
    #[must_use]
    pub fn batches(&self) -> &[RecordBatch] {
        &self.batches
    }

    /// Returns the index of the next entry.
    #[must_use]
    pub fn end_index(&self) -> RaftIndex {
        self.raft_start + self.entries.len() as u64
    }

    /// Appends an entry.
    ///
    /// # Panics
    /// If its records cannot be read.
    pub fn push(&mut self, frame: Frame) {
        self.end_offset = frame.next_offset();
        self.extend(frame.batch());
        self.entries.push(frame);
    }

    fn extend(&mut self, batches: impl IntoIterator<Item = RecordBatch>) {
        for batch in batches {
            if !batch.header().is_control() {
                let records = batch.records(DecodeLimits::DEFAULT).expect("written batches are valid");
                let records = records.map(|record| record.expect("written batches are valid"));
                self.records.extend(records.map(|record| (record.offset, record.timestamp)));
            }
            self.batches.push(batch);
        }
    }

    /// Keeps the first `len` entries.
    pub fn truncate(&mut self, len: usize) {
        for cut in self.entries.drain(len.min(self.entries.len())..).rev() {
            self.end_offset = cut.base_offset();
            if cut.batch().is_some() {
                self.batches.pop();
            }
        }
        let kept = self.records.partition_point(|(offset, _)| *offset < self.end_offset);
        self.records.truncate(kept);
    }

    /// Finds the first record in `range` with at least this timestamp. Skips control records.
    fn first_since(&self, timestamp: i64, range: &std::ops::Range<Offset>) -> Option<(Offset, i64)> {
        let mut later = self.records.iter().filter(|(offset, time)| *time >= timestamp && range.contains(offset));
        later.next().copied()
    }
}

/// All entries and batches that a reader returns.
pub type Found = (Vec<Frame>, Vec<RecordBatch>);

/// Reads all entries from the Raft start index on, and all batches.
///
/// # Errors
/// The first error of a read.
pub fn read_all(reader: &LogReader) -> Result<Found, ReadError> {
    let entries = reader.read_entries(reader.raft_start(), reader.end_index(), u64::MAX)?;
    let batches = reader.read(reader.log_start_offset(), Offset::MAX, u64::MAX)?.batches;
    Ok((entries, batches))
}

/// Checks that a log holds `content`, reading about `step_bytes` at a time.
///
/// # Panics
/// If data is missing, wrong, repeated or out of order, unless `trust` allows that.
pub fn check_all(reader: &LogReader, content: &Content, trust: Trust, step_bytes: u64) {
    if trust != Trust::Forged {
        assert_eq!(reader.log_start_offset(), content.log_start_offset);
        assert_eq!(reader.raft_start(), content.raft_start);
        assert_eq!(reader.end_index(), content.end_index());
        assert_eq!(reader.log_end_offset(), content.end_offset);
    }
    let mut from = reader.raft_start();
    while from < reader.end_index() {
        let read = check_entries(reader, content, trust, (from, reader.end_index()), step_bytes);
        let Some(last) = read.and_then(|frames| frames.last().map(|frame| frame.stamp().index)) else { break };
        assert!(last >= from, "the read from {from} ends before it, at {last}");
        from = last.next();
    }
    if let Trust::Damaged(sound) = trust {
        let sound_end = reader.raft_start() + sound.min(content.entries.len()) as u64;
        assert!(from >= sound_end, "entry {from} is refused, but the damage starts at {sound_end}");
    }
    let mut from = reader.log_start_offset();
    while from < reader.log_end_offset() {
        let Some(next) = check_batches(reader, content, trust, (from, Offset::MAX), step_bytes) else { break };
        assert!(next > from || trust == Trust::Forged, "the read at offset {from} makes no progress");
        if next <= from {
            break;
        }
        from = next;
    }
}

/// Runs and checks a few reads and searches, chosen by `input`.
///
/// # Panics
/// Like [`check_all`].
pub fn check_some(reader: &LogReader, content: &Content, trust: Trust, input: &mut Input<'_>) {
    let some_offset = |input: &mut Input<'_>| Offset::new(input.below(100) as u64);
    let some_index = |input: &mut Input<'_>| RaftIndex::new(input.below(50) as u64);
    for _ in 0..2 {
        let step_bytes = u64::from(input.u16());
        check_batches(reader, content, trust, (some_offset(input), some_offset(input)), step_bytes);
        check_entries(reader, content, trust, (some_index(input), some_index(input)), step_bytes);
        let timestamp = 1_699_999_999_000 + i64::from(input.u16() % 6000);
        check_timestamp(reader, content, trust, timestamp, some_offset(input));
    }
}

/// Reads batches and compares them with `content`. Returns the offset of the next read; `None` if the read failed.
fn check_batches(
    reader: &LogReader,
    content: &Content,
    trust: Trust,
    (from, limit): (Offset, Offset),
    max_bytes: u64,
) -> Option<Offset> {
    let read = match reader.read(from, limit, max_bytes) {
        Ok(read) => read,
        Err(error) => {
            let out_of_range = from < content.log_start_offset || from > content.end_offset;
            check_refusal(&error, trust, out_of_range);
            return None;
        }
    };
    for batch in &read.batches {
        assert_eq!(batch.verify_crc(), Ok(()), "a returned batch has an invalid checksum");
    }
    if trust == Trust::Forged {
        return Some(read.next_offset);
    }
    let first = content.batches.partition_point(|batch| batch.header().next_offset() <= from);
    let starts_below = |batch: &&RecordBatch| from < limit && batch.header().base_offset() < limit;
    let below = content.batches[first..].iter().take_while(starts_below);
    let expected: Vec<_> = below.take(read.batches.len().max(1)).collect();
    assert_eq!(read.batches.iter().collect::<Vec<_>>(), expected, "from offset {from} below {limit}");
    let bytes: u64 = expected.iter().map(|batch| batch.bytes().len() as u64).sum();
    assert!(expected.len() <= 1 || bytes <= max_bytes, "{bytes} bytes returned, more than {max_bytes}");
    if let Some(unread) = content.batches.get(first + expected.len()) {
        let not_past = unread.header().base_offset().max(from);
        assert!(read.next_offset <= not_past, "a read from {} skips records at {not_past}", read.next_offset);
    }
    Some(read.next_offset)
}

/// Reads Raft entries and compares them with `content`. Returns `None` if the read failed.
fn check_entries(
    reader: &LogReader,
    content: &Content,
    trust: Trust,
    (from, to): (RaftIndex, RaftIndex),
    max_bytes: u64,
) -> Option<Vec<Frame>> {
    let frames = match reader.read_entries(from, to, max_bytes) {
        Ok(frames) => frames,
        Err(error) => {
            check_refusal(&error, trust, from < content.raft_start || to > content.end_index());
            return None;
        }
    };
    for frame in &frames {
        assert_eq!(frame.view().verify_body(), Ok(()), "a returned entry has an invalid checksum");
    }
    if trust == Trust::Forged {
        return Some(frames);
    }
    let place = |index: RaftIndex| index.distance_from(content.raft_start).and_then(|at| usize::try_from(at).ok());
    let asked_for = place(from).zip(place(to)).and_then(|(from, to)| content.entries.get(from..to)).unwrap_or(&[]);
    let expected = &asked_for[..asked_for.len().min(frames.len().max(1))];
    assert_eq!(frames, expected, "entries {from} to {to}");
    let bytes: u64 = expected.iter().map(|frame| frame.frame_bytes() as u64).sum();
    assert!(expected.len() <= 1 || bytes <= max_bytes, "{bytes} bytes returned, more than {max_bytes}");
    Some(frames)
}

fn check_timestamp(reader: &LogReader, content: &Content, trust: Trust, timestamp: i64, limit: Offset) {
    let found = match reader.offset_for_timestamp(timestamp, limit, DecodeLimits::DEFAULT) {
        Ok(found) => found.map(|found| (found.offset, found.timestamp)),
        Err(error) => return check_refusal(&error, trust, false),
    };
    if trust != Trust::Forged {
        let expected = content.first_since(timestamp, &(content.log_start_offset..limit));
        assert_eq!(found, expected, "first record since {timestamp} below offset {limit}");
    }
}

fn check_refusal(error: &ReadError, trust: Trust, out_of_range: bool) {
    let excused = match error {
        ReadError::OffsetOutOfRange { .. } | ReadError::IndexOutOfRange { .. } => out_of_range,
        ReadError::Damaged(_) => matches!(trust, Trust::Damaged(_)),
        ReadError::Batch { .. } | ReadError::Io { .. } => false,
    };
    assert!(excused || trust == Trust::Forged, "{error}");
    assert!(!error.to_string().is_empty());
}
