//! Remembers which keys occur in which parts of a log, so that the search for a room skips the rest.
//!
//! The index is a cache in memory. Feeds and searches add what they read, and a search reads whatever it does not cover.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use parking_lot::Mutex;
use tidelog_client::{BrokerId, PartitionId, RecordView};
use tidelog_link::ProtocolContext;
use tidelog_log::LogIdentity;
use tidelog_proto::ids::LeaderEpoch;
use tidelog_raft::metadata::Topic;

use super::reader::bytes_of;

/// Beyond this size of the index, its oldest blocks are dropped.
const MEMORY_BYTES_MAX: usize = 64 * 1024 * 1024;

/// The memory of a block, without its keys.
const BLOCK_MEMORY_BYTES: usize = 200;

/// A block ends after the batch with which its records reach this size.
const BLOCK_BYTES: usize = 256 * 1024;

/// A smaller block is kept only if it closes a gap. Callers that poll would otherwise fill the index.
const BLOCK_BYTES_MIN: usize = 16 * 1024;

/// The blocks that one lookup skips, which bounds how long it holds the lock.
const SKIPPED_BLOCKS_MAX: usize = 1024;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Direction {
    Forward,
    Backward,
}

pub(crate) struct KeyIndex {
    protocol: Arc<ProtocolContext>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// By their first offsets. Invariant: no two blocks of a log overlap.
    blocks: BTreeMap<LogOffset, Block>,
    /// The keys of `blocks`, oldest first.
    order: VecDeque<LogOffset>,
    memory_bytes: usize,
}

/// A partition under one leader. After a forced recovery, the same offsets can hold other records.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Log {
    identity: LogIdentity,
    leader: BrokerId,
    epoch: LeaderEpoch,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct LogOffset {
    log: Log,
    offset: u64,
}

struct Block {
    /// Exclusive.
    end: u64,
    /// The sorted hashes of at least all keys in the block.
    hashes: Box<[u32]>,
}

/// The offsets that a search reads next. The range is empty if the lookup has only skipped blocks.
pub(super) struct Span {
    pub(super) offsets: Range<u64>,
    /// Whether the offsets lie within one block, and so take few bytes.
    pub(super) is_indexed: bool,
}

/// Adds the keys of consecutive records to the index.
pub(crate) struct Indexer<'a> {
    index: &'a KeyIndex,
    identity: LogIdentity,
    /// The partition's leader and epoch at the start of the block; `None` without a leader.
    log: Option<Log>,
    start: u64,
    hashes: Vec<u32>,
    bytes: usize,
}

pub(super) fn hash(key: &[u8]) -> u32 {
    crc32fast::hash(key)
}

impl KeyIndex {
    pub(super) fn new(protocol: Arc<ProtocolContext>) -> Self {
        Self { protocol, state: Mutex::default() }
    }

    /// Returns an indexer, which must get every committed record from the offset `start` on.
    pub(crate) fn indexer(&self, topic: &Topic, partition: u32, start: u64) -> Indexer<'_> {
        let identity = LogIdentity { topic_id: topic.id, partition: PartitionId::new(partition) };
        Indexer { index: self, identity, log: self.log(identity), start, hashes: Vec::new(), bytes: 0 }
    }

    /// Returns the first or last part of `unread` that may have a key with one of these hashes.
    pub(super) fn next_span(
        &self,
        identity: LogIdentity,
        unread: Range<u64>,
        hashes: &[u32],
        direction: Direction,
    ) -> Span {
        let Some(log) = self.log(identity) else { return Span { offsets: unread, is_indexed: false } };
        let state = self.state.lock();
        let mut rest = unread;
        for _ in 0..SKIPPED_BLOCKS_MAX {
            if rest.is_empty() {
                break;
            }
            let offset = if direction == Direction::Forward { rest.start } else { rest.end - 1 };
            let (around, block) = state.around(LogOffset { log, offset });
            let offsets = around.start.max(rest.start)..around.end.min(rest.end);
            if block.is_none_or(|block| hashes.iter().any(|hash| block.hashes.binary_search(hash).is_ok())) {
                return Span { offsets, is_indexed: block.is_some() };
            }
            match direction {
                Direction::Forward => rest.start = offsets.end,
                Direction::Backward => rest.end = offsets.start,
            }
        }

        let reached = if direction == Direction::Forward { rest.start } else { rest.end };
        Span { offsets: reached..reached, is_indexed: true }
    }

    fn log(&self, identity: LogIdentity) -> Option<Log> {
        let leadership = self.protocol.node.leadership(identity)?;
        Some(Log { identity, leader: leadership.leader?, epoch: leadership.epoch })
    }
}

impl Indexer<'_> {
    pub(crate) fn add(&mut self, record: &RecordView<'_>) {
        self.hashes.extend(record.key.map(hash));
        self.bytes += bytes_of(record);
    }

    /// Notes that all records before `end` were added. Ends the block if it is full.
    pub(crate) fn end_batch(&mut self, end: u64) {
        if self.bytes >= BLOCK_BYTES {
            self.end_block(end);
        }
    }

    /// Ends the block, which has all records before `end`, and begins the next.
    pub(super) fn end_block(&mut self, end: u64) {
        let mut hashes = std::mem::take(&mut self.hashes);
        hashes.sort_unstable();
        hashes.dedup();
        if let Some(log) = self.log {
            let mut state = self.index.state.lock();
            if self.bytes >= BLOCK_BYTES_MIN || state.blocks.contains_key(&LogOffset { log, offset: end }) {
                state.insert(LogOffset { log, offset: self.start }, Block { end, hashes: hashes.into() });
            }
        }
        self.log = self.index.log(self.identity);
        self.start = end;
        self.bytes = 0;
    }
}

impl State {
    /// Returns the range of the block that holds an offset, and that block. If no block holds it, returns the range of
    /// the gap.
    fn around(&self, at: LogOffset) -> (Range<u64>, Option<&Block>) {
        let earlier = self.blocks.range(LogOffset { offset: 0, ..at }..=at).next_back();
        if let Some((first, block)) = earlier.filter(|(_, block)| block.end > at.offset) {
            return (first.offset..block.end, Some(block));
        }
        let later = self.blocks.range(at..=LogOffset { offset: u64::MAX, ..at }).next();
        let start = earlier.map_or(0, |(_, block)| block.end);
        (start..later.map_or(u64::MAX, |(first, _)| first.offset), None)
    }

    /// Adds a block, cut to its first range that no other block covers. Then drops the oldest blocks if the index is
    /// too large.
    fn insert(&mut self, mut first: LogOffset, mut block: Block) {
        while first.offset < block.end {
            let (around, known) = self.around(first);
            if known.is_some() {
                first.offset = around.end;
                continue;
            }
            block.end = block.end.min(around.end);
            self.memory_bytes += block.memory_bytes();
            self.blocks.insert(first, block);
            self.order.push_back(first);
            break;
        }

        while self.memory_bytes > MEMORY_BYTES_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.memory_bytes -= self.blocks.remove(&oldest).map_or(0, |block| block.memory_bytes());
        }
    }
}

impl Block {
    fn memory_bytes(&self) -> usize {
        BLOCK_MEMORY_BYTES + size_of_val(&*self.hashes)
    }
}
