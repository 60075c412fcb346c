//! Finds the selected records of a range, forwards or backwards.
//!
//! A key can be in any partition, because producers differ in their partitioners, and topics grow. The search has a lane
//! for each partition, and always advances the one that is furthest behind in time. Timestamps decide only the order
//! between partitions: a wrong one never hides a record.

use std::collections::VecDeque;
use std::ops;

use bytes::Bytes;
use tidelog_client::{ConsumedBatch, Consumer, PartitionId, RecordView};
use tidelog_log::LogIdentity;
use tidelog_proto::batch::Record;
use tokio::sync::SemaphorePermit;
use tokio::task::consume_budget;
use tokio::time::Instant;

use super::key_index::{self, Direction, Span};
use super::locate::Range;
use super::reader::{batch_before, bytes_of, unreadable};
use super::{CALL_TIMEOUT, Cluster};
use crate::failure::{Result, unavailable};
use crate::selection::{Selection, Skipped, Verdict};

/// The lanes share this much memory for the records that they have found, and each gets at least the minimum.
const FOUND_BYTES: usize = 2 * 1024 * 1024;
const LANE_FOUND_BYTES_MIN: usize = 8 * 1024;

/// A lane reads its partition in pieces, which grow from the first size to the second.
const PIECE_BYTES_MIN: usize = 256 * 1024;
const PIECE_BYTES_MAX: usize = 8 * 1024 * 1024;

/// A search backwards must guess how many records fill a piece. This is the first guess, and the largest factor by
/// which a guess grows.
const PIECE_RECORDS: u64 = 16;

/// Takes a record's partition, the record, and the offsets beyond it. Returns whether it wants another.
pub(super) type Visit<'a> = &'a mut (dyn FnMut(u32, &RecordView<'_>, &[u64]) -> Result<bool> + Send);

pub(super) struct Search<'a> {
    cluster: &'a Cluster,
    range: &'a Range,
    selection: &'a Selection,
    direction: Direction,
    /// The hashes of the selected keys; `None` with a prefix, for which the index is of no use.
    hashes: Option<Vec<u32>>,
    /// Invariant: exactly the selected records between the start of the search and these offsets were visited.
    offsets: Vec<u64>,
    skipped: Skipped,
    /// Present once a search backwards has reached the object store.
    cold_turn: Option<SemaphorePermit<'a>>,
}

/// The search in one partition.
struct Lane {
    partition: u32,
    unread: ops::Range<u64>,
    /// The records that wait for their turn, in the direction of the search.
    found: VecDeque<Found>,
    /// The lowest rank in the last piece. It is the estimate for the records that the lane has not read.
    rank: i128,
    piece_bytes: usize,
    piece_records: u64,
    /// Whether the lane has read a piece. No record is visited until all lanes have, so the search does not stop before
    /// then.
    is_started: bool,
}

struct Found {
    offset: u64,
    rank: i128,
    content: Content,
    memory_bytes: usize,
}

enum Content {
    Kept(Record),
    /// The record is read again in its turn.
    TooLarge,
    /// The record is counted in its turn, so that only one page counts it.
    Unreadable,
}

/// What one reader has seen.
#[derive(Default)]
struct Piece {
    /// The offsets of which `found` has all selected records.
    offsets: ops::Range<u64>,
    /// By offset.
    found: VecDeque<Found>,
    found_bytes: usize,
    read_bytes: usize,
    lowest_rank: Option<i128>,
}

impl<'a> Search<'a> {
    pub(super) fn new(cluster: &'a Cluster, range: &'a Range, selection: &'a Selection, direction: Direction) -> Self {
        let hashes = selection.keys.iter().map(|key| key_index::hash(key.as_bytes()));
        let hashes = selection.prefix.is_none().then(|| hashes.collect());
        let start = if direction == Direction::Forward { &range.cursor } else { &range.end };
        Self {
            cluster,
            range,
            selection,
            direction,
            hashes,
            offsets: start.offsets.clone(),
            skipped: Skipped::default(),
            cold_turn: None,
        }
    }

    /// Visits records until the range ends, `visit` has enough, or `is_over` holds for the skipped bytes. Fails only if
    /// it has made no progress.
    pub(super) async fn run(&mut self, visit: Visit<'_>, is_over: impl Fn(usize) -> bool) -> Result<()> {
        let start = self.offsets.clone();
        let mut lanes = self.lanes();
        loop {
            lanes.retain(|lane| !lane.unread.is_empty() || !lane.found.is_empty());
            let found_bytes_max = LANE_FOUND_BYTES_MIN.max(FOUND_BYTES / lanes.len().max(1));
            let Some(lane) = lanes.iter_mut().min_by_key(|lane| lane.next_rank()) else { return Ok(()) };
            let wants_more = match lane.found.pop_front() {
                Some(found) => self.pass_on(lane.partition, found, visit).await,
                None if lane.is_started && is_over(self.skipped.bytes) && self.offsets != start => Ok(false),
                None => self.advance(lane, found_bytes_max).await.map(|()| true),
            };
            match wants_more {
                Ok(true) => self.offsets[lane.partition as usize] = lane.position(self.direction),
                Err(failure) if self.offsets == start => return Err(failure),
                Ok(false) | Err(_) => return Ok(()),
            }
            consume_budget().await;
        }
    }

    /// Ends the search, and returns the offsets that it has reached and what it has left out.
    pub(super) fn finish(self) -> (Vec<u64>, Skipped) {
        (self.offsets, self.skipped)
    }

    /// Returns a lane for each partition. If two lanes have the same rank, the earlier one in the list goes first.
    fn lanes(&self) -> Vec<Lane> {
        let mut lanes = Vec::new();
        for (partition, (start, end)) in (0..).zip(self.range.cursor.offsets.iter().zip(&self.range.end.offsets)) {
            lanes.push(Lane {
                partition,
                unread: *start..*end,
                found: VecDeque::new(),
                rank: i128::MIN,
                piece_bytes: PIECE_BYTES_MIN,
                piece_records: PIECE_RECORDS,
                is_started: false,
            });
        }
        if self.direction == Direction::Backward {
            lanes.reverse();
        }
        lanes
    }

    /// Visits a record, and moves the offsets beyond it.
    async fn pass_on(&mut self, partition: u32, found: Found, visit: Visit<'_>) -> Result<bool> {
        let record = match found.content {
            Content::Kept(record) => Some(record),
            Content::TooLarge => self.read_record(partition, found.offset).await?,
            Content::Unreadable => {
                self.skipped.unreadable += 1;
                None
            }
        };
        let Some(record) = record else { return Ok(true) };
        let beyond = if self.direction == Direction::Forward { found.offset + 1 } else { found.offset };
        let before = std::mem::replace(&mut self.offsets[partition as usize], beyond);
        visit(partition, &record.view(), &self.offsets).inspect_err(|_| self.offsets[partition as usize] = before)
    }

    /// Skips what the index rules out, and reads the next piece of a lane.
    async fn advance(&mut self, lane: &mut Lane, found_bytes_max: usize) -> Result<()> {
        let identity = LogIdentity { topic_id: self.range.topic.id, partition: PartitionId::new(lane.partition) };
        let mut span = match &self.hashes {
            Some(hashes) => self.cluster.keys.next_span(identity, lane.unread.clone(), hashes, self.direction),
            None => Span { offsets: lane.unread.clone(), is_indexed: false },
        };
        let is_guess = self.direction == Direction::Backward && !span.is_indexed;
        if is_guess {
            span.offsets.start = span.offsets.start.max(span.offsets.end.saturating_sub(lane.piece_records));
        }
        if self.direction == Direction::Backward {
            self.mind_local_start(lane.partition, &mut span)?;
        }

        let piece = self.read_piece(lane, &span, found_bytes_max).await?;
        lane.is_started = true;
        lane.piece_bytes = PIECE_BYTES_MAX.min(lane.piece_bytes * 4);
        if self.direction == Direction::Forward {
            lane.unread.start = piece.offsets.end;
            lane.found = piece.found;
        } else if piece.offsets.end < span.offsets.end {
            // The records are far larger than the guess, and the piece has not reached the newest ones.
            lane.piece_records = PIECE_RECORDS.min((span.offsets.end - span.offsets.start).div_ceil(2));
            return Ok(());
        } else {
            if is_guess {
                lane.guess_after(&piece, &span);
            }
            lane.unread.end = piece.offsets.start;
            lane.found = piece.found.into_iter().rev().collect();
        }
        lane.rank = piece.lowest_rank.unwrap_or(lane.rank);
        Ok(())
    }

    /// Ends a span at the local start of its partition, so that a search backwards reads all local records first. Below
    /// that start, takes a turn for the object store.
    fn mind_local_start(&mut self, partition: u32, span: &mut Span) -> Result<()> {
        let local_start = self.range.local_starts.get(partition as usize).copied().unwrap_or(0);
        if span.offsets.end > local_start {
            span.offsets.start = span.offsets.start.max(local_start);
        } else if !span.offsets.is_empty() && self.cold_turn.is_none() {
            self.cold_turn = Some(self.cluster.pages.enter_store()?);
        }
        Ok(())
    }

    /// Reads a span from its start. If the selected records exceed `found_bytes_max`, keeps those that the search
    /// visits first.
    async fn read_piece(&mut self, lane: &Lane, span: &Span, found_bytes_max: usize) -> Result<Piece> {
        let mut piece = Piece { offsets: span.offsets.clone(), ..Piece::default() };
        if span.offsets.is_empty() {
            return Ok(piece);
        }

        let read_bytes_max = match self.direction {
            Direction::Forward => lane.piece_bytes,
            Direction::Backward if span.is_indexed => usize::MAX,
            Direction::Backward => 4 * PIECE_BYTES_MAX,
        };
        let mut indexer = self.cluster.keys.indexer(&self.range.topic, lane.partition, span.offsets.start);
        let mut reader = self.reader(lane.partition, &span.offsets).await?;
        'batches: while let Some(batch) = self.next_batch(&mut reader).await? {
            for record in batch.records().map_err(unreadable)?.views() {
                let record = record.map_err(unreadable)?;
                if self.direction == Direction::Forward && piece.found_bytes >= found_bytes_max {
                    piece.offsets.end = record.offset.get();
                    break 'batches;
                }
                indexer.add(&record);
                self.look_at(&mut piece, lane.partition, &record, found_bytes_max);
            }
            let reached = batch.next_offset().get().min(span.offsets.end);
            indexer.end_batch(reached);
            if piece.read_bytes >= read_bytes_max {
                piece.offsets.end = reached;
                break;
            }
        }
        indexer.end_block(piece.offsets.end);
        Ok(piece)
    }

    fn look_at(&mut self, piece: &mut Piece, partition: u32, record: &RecordView<'_>, found_bytes_max: usize) {
        let bytes = bytes_of(record);
        let time = i128::from(record.timestamp);
        let rank = if self.direction == Direction::Forward { time } else { -time };
        piece.read_bytes += bytes;
        piece.lowest_rank = Some(piece.lowest_rank.map_or(rank, |lowest| lowest.min(rank)));

        let verdict = self.selection.judge(partition, record);
        if verdict != Verdict::Selected {
            self.skipped.bytes += bytes;
        }
        let content = match verdict {
            Verdict::Skipped => return,
            Verdict::Unreadable => Content::Unreadable,
            Verdict::Selected if size_of::<Found>() + bytes <= found_bytes_max => Content::Kept(copy(record)),
            Verdict::Selected => Content::TooLarge,
        };

        let memory_bytes = size_of::<Found>() + if matches!(content, Content::Kept(_)) { bytes } else { 0 };
        piece.found.push_back(Found { offset: record.offset.get(), rank, content, memory_bytes });
        piece.found_bytes += memory_bytes;
        while self.direction == Direction::Backward
            && piece.found_bytes > found_bytes_max
            && let Some(oldest) = piece.found.pop_front()
        {
            piece.found_bytes -= oldest.memory_bytes;
            piece.offsets.start = oldest.offset + 1;
        }
    }

    /// Reads one record; `None` if compaction has removed it.
    async fn read_record(&self, partition: u32, offset: u64) -> Result<Option<Record>> {
        let mut reader = self.reader(partition, &(offset..offset + 1)).await?;
        let Some(batch) = self.next_batch(&mut reader).await? else { return Ok(None) };
        let records = batch.records().map_err(unreadable)?;
        Ok(records.views().next().transpose().map_err(unreadable)?.as_ref().map(copy))
    }

    async fn reader(&self, partition: u32, offsets: &ops::Range<u64>) -> Result<Consumer> {
        let from = vec![offsets.start; partition as usize + 1];
        let mut ends = from.clone();
        ends[partition as usize] = offsets.end;
        self.cluster.reader(&self.range.permit, &from, Some(&ends)).await
    }

    async fn next_batch(&self, reader: &mut Consumer) -> Result<Option<ConsumedBatch>> {
        let batch = batch_before(Instant::now() + CALL_TIMEOUT, reader).await?;
        // The reader finds its topic by name, so it could be reading a new topic of the same name.
        self.cluster
            .metadata
            .borrow()
            .topic(self.range.topic.id)
            .ok_or_else(|| unavailable("the topic was deleted"))?;
        Ok(batch)
    }
}

impl Lane {
    /// Returns the rank of the next record: its timestamp, negated in a search backwards.
    fn next_rank(&self) -> i128 {
        self.found.front().map_or(self.rank, |found| found.rank)
    }

    /// Returns the offset up to which the lane has nothing left to visit.
    fn position(&self, direction: Direction) -> u64 {
        let next = self.found.front().map(|found| found.offset);
        match direction {
            Direction::Forward => next.unwrap_or(self.unread.start),
            Direction::Backward => next.map_or(self.unread.end, |offset| offset + 1),
        }
    }

    /// Sizes the next piece of a search backwards by the last one.
    fn guess_after(&mut self, piece: &Piece, span: &Span) {
        let kept = piece.offsets.end - piece.offsets.start;
        let fitting = kept.saturating_mul(self.piece_bytes as u64) / piece.read_bytes.max(1) as u64;
        let has_dropped = piece.offsets.start > span.offsets.start;
        self.piece_records =
            if has_dropped { kept } else { fitting.clamp(1, self.piece_records.saturating_mul(PIECE_RECORDS)) };
    }
}

/// Copies a record. A reference would keep its whole batch in memory.
fn copy(record: &RecordView<'_>) -> Record {
    Record {
        offset: record.offset,
        timestamp: record.timestamp,
        key: record.key.map(Bytes::copy_from_slice),
        value: record.value.map(Bytes::copy_from_slice),
        headers: record.headers.clone().collect(),
    }
}
