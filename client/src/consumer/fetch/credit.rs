//! Flow control, which keeps the buffer within its limit. The consumer grants credit to each stream: the number of
//! bytes that the broker may push. Does no I/O.
//!
//! Each stream has an equal share of the buffer, because credit cannot be taken back: an idle stream that held all the
//! credit would starve the others.

use std::collections::BTreeMap;

pub(crate) use crate::connection::broker_streams::StreamId;

/// The credit of all streams of a consumer: how many bytes each broker may still push.
///
/// `buffer_bytes` is divided into equal shares, one for each stream that may be opened. A stream with credit but no
/// data therefore cannot starve another.
///
/// Invariant: a stream's remaining credit plus its buffered bytes is at most its share. The only exception is the last
/// pushed batch, which may be larger than the credit that was left.
#[derive(Debug)]
pub(crate) struct Credit {
    buffer_bytes: i64,
    shares: i64,
    /// The total bytes in the buffer, including batches that arrived on streams that have since been lost.
    pub(crate) buffered_bytes: i64,
    streams: BTreeMap<StreamId, Balance>,
}

/// The credit of one stream.
#[derive(Clone, Copy, Debug, Default)]
struct Balance {
    /// The bytes that the broker may still push; negative after a batch that exceeded the credit.
    credit_bytes: i64,
    /// The bytes received on this stream that are still buffered for the application.
    buffered_bytes: i64,
}

/// Avoids many small grants: while a stream has credit left, a grant must be at least `1 / GRANT_PART` of the stream's
/// share of the buffer.
const GRANT_PART: i64 = 4;

impl Credit {
    pub(crate) fn new(buffer_bytes: u32) -> Self {
        Self { buffer_bytes: buffer_bytes.into(), shares: 1, buffered_bytes: 0, streams: BTreeMap::new() }
    }

    /// Sets the maximum number of concurrent streams.
    pub(crate) fn set_shares(&mut self, streams_max: usize) {
        self.shares = signed(streams_max).max(1);
    }

    /// Adds a new stream, which starts with zero credit.
    pub(crate) fn open(&mut self, stream: StreamId) {
        self.streams.entry(stream).or_default();
    }

    pub(crate) fn is_open(&self, stream: StreamId) -> bool {
        self.streams.contains_key(&stream)
    }

    pub(crate) fn streams(&self) -> impl Iterator<Item = StreamId> {
        self.streams.keys().copied()
    }

    /// Returns the streams on which the broker can push nothing until batches leave the buffer.
    pub(crate) fn exhausted(&self) -> impl Iterator<Item = StreamId> {
        self.streams().filter(|stream| self.streams[stream].credit_bytes <= 0 && self.due(*stream).is_none())
    }

    /// Removes a lost stream and its credit.
    pub(crate) fn close(&mut self, stream: StreamId) {
        self.streams.remove(&stream);
    }

    /// Subtracts a pushed batch from the credit of its stream.
    pub(crate) fn pushed(&mut self, stream: StreamId, bytes: usize) {
        if let Some(balance) = self.streams.get_mut(&stream) {
            balance.credit_bytes -= signed(bytes);
        }
    }

    /// Adds a batch to the buffered bytes.
    pub(crate) fn keep(&mut self, stream: StreamId, bytes: usize) {
        self.buffered_bytes += signed(bytes);
        if let Some(balance) = self.streams.get_mut(&stream) {
            balance.buffered_bytes += signed(bytes);
        }
    }

    /// Subtracts a batch from the buffered bytes after the application has taken it, or after it was dropped.
    pub(crate) fn release(&mut self, stream: StreamId, bytes: usize) {
        self.buffered_bytes -= signed(bytes);
        debug_assert!(self.buffered_bytes >= 0, "released bytes were buffered before");
        if let Some(balance) = self.streams.get_mut(&stream) {
            balance.buffered_bytes -= signed(bytes);
        }
    }

    /// Returns the bytes to grant to a stream, and adds them to its credit. Returns `None` if the amount is too small
    /// to justify a message.
    pub(crate) fn grant(&mut self, stream: StreamId) -> Option<u32> {
        let bytes = self.due(stream)?;
        let balance = self.streams.get_mut(&stream)?;
        balance.credit_bytes += i64::from(bytes);
        Some(bytes)
    }

    /// Checks whether any stream should be granted more credit now.
    pub(crate) fn has_grants(&self) -> bool {
        self.streams.keys().any(|stream| self.due(*stream).is_some())
    }

    fn due(&self, stream: StreamId) -> Option<u32> {
        let balance = self.streams.get(&stream)?;
        let share = self.buffer_bytes / self.shares.max(signed(self.streams.len()));
        // Batches from lost streams stay in the buffer until the application takes them. Until then they reduce every
        // share.
        let of_streams: i64 = self.streams.values().map(|balance| balance.buffered_bytes).sum();
        let from_lost = self.buffered_bytes - of_streams;
        let bytes = share - balance.credit_bytes - balance.buffered_bytes - from_lost;
        let is_worth_it = bytes >= share / GRANT_PART || balance.credit_bytes <= 0;
        // The broker pushes only while the credit is positive, so a grant that leaves it at or below 0 is useless.
        let moves = balance.credit_bytes + bytes > 0;
        u32::try_from(bytes).ok().filter(|bytes| *bytes > 0 && is_worth_it && moves)
    }
}

/// Converts a length in bytes to `i64`. Lengths of batches always fit.
fn signed(bytes: usize) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: StreamId = StreamId(1);
    const B: StreamId = StreamId(2);
    const C: StreamId = StreamId(3);

    #[test]
    fn one_stream_gets_the_whole_buffer_and_grants_are_large_enough_for_a_message() {
        let mut credit = Credit::new(100);
        credit.open(A);
        assert_eq!(credit.grant(A), Some(100));
        credit.pushed(A, 60);
        credit.keep(A, 60);
        assert_eq!(credit.grant(A), None);
        credit.release(A, 20);
        assert_eq!(credit.grant(A), None, "20 bytes are not worth a message");
        credit.release(A, 40);
        assert_eq!(credit.grant(A), Some(60));
    }

    #[test]
    fn a_batch_larger_than_the_buffer_does_not_stop_the_stream() {
        let mut credit = Credit::new(100);
        credit.open(A);
        assert_eq!(credit.grant(A), Some(100));
        credit.pushed(A, 1_000);
        credit.keep(A, 1_000);
        assert_eq!(credit.grant(A), None);
        credit.release(A, 1_000);
        assert_eq!(credit.grant(A), Some(1_000), "the whole buffer is granted again");
    }

    #[test]
    fn streams_share_the_buffer_and_batches_from_a_lost_stream_still_count() {
        let mut credit = Credit::new(100);
        credit.set_shares(2);
        credit.open(A);
        assert_eq!(credit.grant(A), Some(50));
        credit.pushed(A, 40);
        credit.keep(A, 40);
        credit.close(A);
        credit.open(B);
        credit.open(C);
        assert_eq!((credit.grant(B), credit.grant(C)), (Some(10), Some(10)));
        credit.release(A, 40);
        assert_eq!((credit.grant(B), credit.grant(C)), (Some(40), Some(40)));
    }

    #[test]
    fn a_stream_with_unused_credit_starves_no_other() {
        let mut credit = Credit::new(100);
        credit.set_shares(1);
        credit.open(A);
        assert_eq!(credit.grant(A), Some(100));
        credit.open(B);
        assert_eq!(credit.grant(B), Some(50));
    }
}
