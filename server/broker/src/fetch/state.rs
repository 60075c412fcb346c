//! Decides what a `Fetch` stream does next, without I/O. Tracks the client's credit (how many more bytes it accepts),
//! the read position in each partition, and which partition is read next.
//!
//! The session reports events and executes the returned [`Decisions`]. Each event carries the [`Token`] of the position
//! that it belongs to, so that late events are ignored.

use std::collections::{HashMap, VecDeque};

use bytes::Bytes;
use tidelog_proto::api::v1;
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::ids::{Offset, TopicId};

use super::command::{Command, Start, Target};
use super::stream_error::StreamError;
use crate::reply_error;

/// The most credit that a stream may hold. Credit is the number of bytes that the client allows the broker to push.
const BALANCE_MAX: i64 = i32::MAX as i64;

/// Maximum number of bytes per read, unless a single batch is larger. Larger reads are not faster, and would delay
/// other partitions.
pub(super) const READ_BYTES_MAX: u64 = 512 * 1024;

/// The state of one stream.
#[derive(Debug, Default)]
pub(super) struct FetchState {
    /// How many more bytes the client allows the broker to send. Batches are sent whole, so this can become negative.
    balance: i64,
    partitions: HashMap<u32, Partition>,
    partitions_max: u32,
    /// The round-robin queue of open partitions with records to send. `Partition::has_turn` ensures that each appears
    /// at most once.
    turns: VecDeque<u32>,
    /// Whether a read is running. Only one runs at a time, so that the partitions are served fairly.
    is_reading: bool,
    /// Number of commands that wait for a pending `seek` or `open`.
    deferred: usize,
    last_token: u64,
}

/// Identifies one `open` or `seek` of a partition, so that late results for an earlier position can be ignored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Token(u64);

#[derive(Debug)]
struct Partition {
    token: Token,
    generation: u32,
    is_paused: bool,
    /// Whether the partition is queued for a read in `FetchState::turns`.
    has_turn: bool,
    phase: Phase,
}

#[derive(Debug)]
enum Phase {
    /// The start position is being resolved to an offset. Further commands for the partition wait in `deferred`.
    Locating {
        end: Option<Offset>,
        deferred: VecDeque<Command>,
    },
    Reading(Reading),
}

#[derive(Debug)]
struct Reading {
    position: Offset,
    end: Option<Offset>,
    /// The last known [`Bounds::readable_end`].
    readable_end: Offset,
    /// Whether the session is waiting for `readable_end` to rise.
    is_watched: bool,
}

/// The operations that the session must execute.
#[derive(Debug, Default)]
pub(super) struct Decisions {
    /// Items to send, in order.
    pub(super) items: Vec<v1::FetchItem>,
    /// Positions to resolve. The session reports each to [`FetchState::located`].
    pub(super) locate: Vec<Locate>,
    /// Readable ends to watch. The session reports each to [`FetchState::committed`].
    pub(super) watch: Vec<Watch>,
    /// Partitions that were closed.
    pub(super) closed: Vec<u32>,
}

/// An instruction to the session: resolve a start position, such as a timestamp, to an offset.
#[derive(Debug)]
pub(super) struct Locate {
    pub(super) fetch_id: u32,
    pub(super) token: Token,
    pub(super) target: Target,
}

/// An instruction to the session: wait until a partition's readable end exceeds `above`.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Watch {
    pub(super) fetch_id: u32,
    pub(super) token: Token,
    pub(super) above: Offset,
}

/// An instruction to the session: read batches, and report the result to [`FetchState::read`].
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Read {
    pub(super) fetch_id: u32,
    pub(super) token: Token,
    pub(super) from: Offset,
    /// The offset at which the read stops, exclusive.
    pub(super) limit: Offset,
    pub(super) max_bytes: u64,
}

/// A resolved position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Located {
    pub(crate) topic_id: TopicId,
    pub(crate) position: Offset,
    pub(super) bounds: Bounds,
}

/// Where a partition's records start and end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Bounds {
    pub(super) log_start_offset: Offset,
    pub(super) last_stable_offset: Offset,
    pub(super) high_watermark: Offset,
    /// Where the reader must stop: the last stable offset for committed reads, and otherwise the high watermark.
    pub(super) readable_end: Offset,
}

/// The result of a read.
#[derive(Clone, Debug)]
pub struct Found {
    /// Whole batches, in order.
    pub batches: Vec<Bytes>,
    /// The offset where the next read starts.
    pub next_offset: Offset,
    /// Whether batches were skipped: they are aborted, do not match the filter, or were compacted away at the end.
    pub is_filtered: bool,
    pub(super) bounds: Bounds,
}

impl FetchState {
    pub(super) fn new(partitions_max: u32) -> Self {
        Self { partitions_max, ..Self::default() }
    }

    /// Adds credit: the client allows the broker to send `credit_bytes` more bytes.
    pub(super) fn grant(&mut self, credit_bytes: u32) -> Result<(), StreamError> {
        let balance = self.balance + i64::from(credit_bytes);
        if balance > BALANCE_MAX {
            return Err(StreamError::Credit { balance: self.balance, credit_bytes });
        }
        self.balance = balance;
        Ok(())
    }

    /// Returns whether any command is waiting for an earlier `open` or `seek` to complete. If so, the session reads no
    /// further requests.
    pub(super) fn has_deferred(&self) -> bool {
        self.deferred > 0
    }

    /// Executes a command on a partition.
    pub(super) fn command(&mut self, fetch_id: u32, command: Command, out: &mut Decisions) -> Result<(), StreamError> {
        let Some(partition) = self.partitions.get_mut(&fetch_id) else {
            if let Command::Open { start, is_paused } = command {
                self.open(fetch_id, start, is_paused, out);
            }
            return Ok(());
        };
        if let Phase::Locating { deferred, .. } = &mut partition.phase {
            deferred.push_back(command);
            self.deferred += 1;
            return Ok(());
        }

        match command {
            Command::Open { .. } => return Err(StreamError::AlreadyOpen { fetch_id }),
            Command::Seek(seek) => self.seek(fetch_id, seek, out),
            Command::Pause => partition.is_paused = true,
            Command::Resume => {
                partition.is_paused = false;
                self.take_turn(fetch_id, out);
            }
            Command::Close => self.close(fetch_id, v1::FetchCloseReason::Requested, None, out),
        }
        Ok(())
    }

    /// Returns whether the partition is still waiting for the position lookup with this `token`. If not, the lookup is
    /// stale and its result is ignored.
    pub(super) fn is_locating(&self, fetch_id: u32, token: Token) -> bool {
        let is_locating =
            |partition: &Partition| partition.token == token && matches!(partition.phase, Phase::Locating { .. });
        self.partitions.get(&fetch_id).is_some_and(is_locating)
    }

    /// Handles the result of a position lookup: starts to read there, or closes the partition if the lookup failed.
    pub(super) fn located(
        &mut self,
        fetch_id: u32,
        token: Token,
        located: Result<Located, Box<v1::Error>>,
        out: &mut Decisions,
    ) -> Result<(), StreamError> {
        let Some(partition) = self.partitions.get_mut(&fetch_id).filter(|partition| partition.token == token) else {
            return Ok(());
        };
        let Phase::Locating { end, deferred } = &mut partition.phase else { return Ok(()) };
        let end = *end;
        let deferred = std::mem::take(deferred);
        self.deferred -= deferred.len();

        match located {
            Err(error) => self.close(fetch_id, v1::FetchCloseReason::Failed, Some(*error), out),
            Ok(located) => {
                partition.phase = Phase::Reading(Reading {
                    position: located.position,
                    end,
                    readable_end: located.bounds.readable_end,
                    is_watched: false,
                });
                let opened = opened(&located);
                out.items.push(item(fetch_id, partition.generation, v1::fetch_item::Item::Opened(opened)));
                self.advance(fetch_id, out);
            }
        }

        for command in deferred {
            self.command(fetch_id, command, out)?;
        }
        Ok(())
    }

    /// Records that a partition's readable end has risen.
    pub(super) fn committed(&mut self, fetch_id: u32, token: Token, readable_end: Offset, out: &mut Decisions) {
        if let Some(reading) = self.reading(fetch_id, token) {
            reading.is_watched = false;
            reading.readable_end = reading.readable_end.max(readable_end);
            self.advance(fetch_id, out);
        }
    }

    /// Closes a partition that can no longer be read.
    pub(super) fn fail(&mut self, fetch_id: u32, error: v1::Error, out: &mut Decisions) -> Result<(), StreamError> {
        match self.partitions.get(&fetch_id) {
            Some(Partition { token, phase: Phase::Locating { .. }, .. }) => {
                self.located(fetch_id, *token, Err(Box::new(error)), out)
            }
            Some(_) => {
                self.close(fetch_id, v1::FetchCloseReason::Failed, Some(error), out);
                Ok(())
            }
            None => Ok(()),
        }
    }

    /// Returns the next read to execute, if the client has credit left and some partition has unsent records.
    pub(super) fn next_read(&mut self) -> Option<Read> {
        let max_bytes = u64::try_from(self.balance).ok().filter(|balance| *balance > 0)?.min(READ_BYTES_MAX);
        if self.is_reading {
            return None;
        }

        while let Some(fetch_id) = self.turns.pop_front() {
            let Some(partition) = self.partitions.get_mut(&fetch_id) else { continue };
            partition.has_turn = false;
            let Phase::Reading(reading) = &partition.phase else { continue };
            let limit = reading.limit();
            if partition.is_paused || reading.position >= limit {
                continue;
            }
            self.is_reading = true;
            return Some(Read { fetch_id, token: partition.token, from: reading.position, limit, max_bytes });
        }
        None
    }

    /// Gives up the read in progress, so that other partitions are read while its records are downloaded.
    pub(super) fn postpone_read(&mut self) {
        self.is_reading = false;
    }

    /// Queues a partition again after its download.
    pub(super) fn resume_read(&mut self, fetch_id: u32, token: Token, out: &mut Decisions) {
        if self.reading(fetch_id, token).is_some() {
            self.advance(fetch_id, out);
        }
    }

    /// Queues a partition again, after it has got its turn to download.
    pub(super) fn admit_read(&mut self, fetch_id: u32, out: &mut Decisions) {
        self.take_turn(fetch_id, out);
    }

    /// Returns whether a partition has records to send, and is not paused.
    pub(super) fn is_readable(&self, fetch_id: u32) -> bool {
        match self.partitions.get(&fetch_id) {
            Some(Partition { is_paused: false, phase: Phase::Reading(reading), .. }) => {
                reading.position < reading.limit()
            }
            _ => false,
        }
    }

    /// Handles the result of a read.
    pub(super) fn read(
        &mut self,
        fetch_id: u32,
        token: Token,
        found: Result<Found, Box<v1::Error>>,
        out: &mut Decisions,
    ) {
        self.is_reading = false;
        let Some(reading) = self.reading(fetch_id, token) else { return };
        let found = match found {
            Ok(found) => found,
            Err(error) => return self.close(fetch_id, v1::FetchCloseReason::Failed, Some(*error), out),
        };

        let is_stuck = found.batches.is_empty() && found.next_offset <= reading.position;
        reading.readable_end = reading.readable_end.max(found.bounds.readable_end);
        reading.position = reading.position.max(found.next_offset);
        if is_stuck {
            // The read found nothing. This should not happen, as all records below the end are readable. Retry once
            // the end rises.
            self.watch(fetch_id, out);
            return;
        }

        if !found.batches.is_empty() || found.is_filtered {
            self.push(fetch_id, found, out);
        }
        self.advance(fetch_id, out);
    }

    fn open(&mut self, fetch_id: u32, start: Start, is_paused: bool, out: &mut Decisions) {
        let Start { generation, end, target } = start;
        let closed = |error| closed_item(fetch_id, generation, v1::FetchCloseReason::Failed, Some(error));
        if self.partitions.len() >= self.partitions_max as usize {
            let limit = reply_error::limit("fetch_partitions_max", self.partitions_max.into(), None, true);
            let error = v1::Error::new(ErrorCode::InvalidRequest, "the stream has too many partitions open");
            out.items.push(closed(v1::Error { limit: Some(limit), ..error }));
            return;
        }

        match target {
            Err(error) => out.items.push(closed(*error)),
            Ok(target) => {
                let token = self.next_token();
                let phase = Phase::Locating { end, deferred: VecDeque::new() };
                self.partitions.insert(fetch_id, Partition { token, generation, is_paused, has_turn: false, phase });
                out.locate.push(Locate { fetch_id, token, target });
            }
        }
    }

    fn seek(&mut self, fetch_id: u32, seek: Start, out: &mut Decisions) {
        let token = self.next_token();
        let Some(partition) = self.partitions.get_mut(&fetch_id) else { return };
        partition.token = token;
        partition.generation = seek.generation;
        match seek.target {
            Err(error) => self.close(fetch_id, v1::FetchCloseReason::Failed, Some(*error), out),
            Ok(target) => {
                partition.phase = Phase::Locating { end: seek.end, deferred: VecDeque::new() };
                out.locate.push(Locate { fetch_id, token, target });
            }
        }
    }

    /// Decides the next step for a partition: queue it for a read, wait for new records, or close it at the requested
    /// end offset.
    fn advance(&mut self, fetch_id: u32, out: &mut Decisions) {
        let Some(partition) = self.partitions.get_mut(&fetch_id) else { return };
        let Phase::Reading(reading) = &partition.phase else { return };
        if reading.end.is_some_and(|end| reading.position >= end) {
            self.close(fetch_id, v1::FetchCloseReason::EndReached, None, out);
        } else if reading.position >= reading.readable_end {
            self.watch(fetch_id, out);
        } else {
            self.take_turn(fetch_id, out);
        }
    }

    /// Queues a partition for a read, or waits for new records if it has none to send.
    fn take_turn(&mut self, fetch_id: u32, out: &mut Decisions) {
        let Some(partition) = self.partitions.get_mut(&fetch_id) else { return };
        let Phase::Reading(reading) = &partition.phase else { return };
        if reading.position >= reading.limit() {
            self.watch(fetch_id, out);
        } else if !partition.has_turn && !partition.is_paused {
            partition.has_turn = true;
            self.turns.push_back(fetch_id);
        }
    }

    fn watch(&mut self, fetch_id: u32, out: &mut Decisions) {
        let Some(partition) = self.partitions.get_mut(&fetch_id) else { return };
        let Phase::Reading(reading) = &mut partition.phase else { return };
        if !reading.is_watched {
            reading.is_watched = true;
            out.watch.push(Watch { fetch_id, token: partition.token, above: reading.readable_end });
        }
    }

    /// Queues batches for the client, and charges them to its credit.
    fn push(&mut self, fetch_id: u32, found: Found, out: &mut Decisions) {
        let Some(partition) = self.partitions.get(&fetch_id) else { return };
        let bytes: usize = found.batches.iter().map(Bytes::len).sum();
        self.balance -= i64::try_from(bytes).unwrap_or(BALANCE_MAX);
        let batches = v1::FetchBatches {
            record_batches: found.batches,
            next_offset: found.is_filtered.then_some(found.next_offset.get()),
            high_watermark: found.bounds.high_watermark.get(),
            last_stable_offset: found.bounds.last_stable_offset.get(),
            log_start_offset: found.bounds.log_start_offset.get(),
        };
        out.items.push(item(fetch_id, partition.generation, v1::fetch_item::Item::Batches(batches)));
    }

    fn close(&mut self, fetch_id: u32, reason: v1::FetchCloseReason, error: Option<v1::Error>, out: &mut Decisions) {
        if let Some(partition) = self.partitions.remove(&fetch_id) {
            if partition.has_turn {
                self.turns.retain(|turn| *turn != fetch_id);
            }
            out.items.push(closed_item(fetch_id, partition.generation, reason, error));
            out.closed.push(fetch_id);
        }
    }

    /// Returns the read state of a partition; `None` if it is not being read, or if a later `open` or `seek` has made
    /// `token` stale.
    fn reading(&mut self, fetch_id: u32, token: Token) -> Option<&mut Reading> {
        match self.partitions.get_mut(&fetch_id) {
            Some(Partition { token: current, phase: Phase::Reading(reading), .. }) if *current == token => {
                Some(reading)
            }
            _ => None,
        }
    }

    fn next_token(&mut self) -> Token {
        self.last_token += 1;
        Token(self.last_token)
    }
}

impl Reading {
    /// Returns the offset where reading must stop for now, exclusive.
    fn limit(&self) -> Offset {
        self.end.map_or(self.readable_end, |end| end.min(self.readable_end))
    }
}

fn item(fetch_id: u32, generation: u32, item: v1::fetch_item::Item) -> v1::FetchItem {
    v1::FetchItem { fetch_id, generation, item: Some(item) }
}

fn closed_item(
    fetch_id: u32,
    generation: u32,
    reason: v1::FetchCloseReason,
    error: Option<v1::Error>,
) -> v1::FetchItem {
    let closed = v1::FetchClosed { reason: reason.into(), error };
    item(fetch_id, generation, v1::fetch_item::Item::Closed(Box::new(closed)))
}

fn opened(located: &Located) -> v1::FetchOpened {
    v1::FetchOpened {
        topic_id: Bytes::copy_from_slice(located.topic_id.as_bytes()),
        position: located.position.get(),
        high_watermark: located.bounds.high_watermark.get(),
        last_stable_offset: located.bounds.last_stable_offset.get(),
        log_start_offset: located.bounds.log_start_offset.get(),
    }
}
