//! Collects the chunks (pieces) in which a message arrives. Large pieces are kept without a copy, and small ones are
//! copied into a shared buffer.

use std::collections::VecDeque;
use std::mem;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::pieces::PIECE_BYTES_MIN;

/// The received pieces of a message. The decoder takes the fields out of these pieces. A record batch that arrived as a
/// piece of its own is not copied and has no other owner.
#[derive(Debug)]
pub(super) struct Received {
    fields: Fields,
    complete: VecDeque<Piece>,
    /// Collects the small pieces that arrived after those in `complete`.
    last: BytesMut,
    len: usize,
}

/// How long the caller keeps the byte fields of a decoded message. This decides whether the fields are copied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fields {
    /// The caller keeps the fields, and counts only their length against its memory limits. So a field is copied if it
    /// would otherwise keep a much larger buffer allocated.
    Kept,
    /// The fields are used briefly, so a field that arrived in one piece is not copied.
    Read,
}

#[derive(Debug)]
struct Piece {
    bytes: Bytes,
    /// The size of the buffer that stays allocated while any slice of this piece exists.
    held_bytes: usize,
}

/// Checks whether a field's length (`bytes`) is at least 7/8 of its buffer's size (`held_bytes`). If so, the field need
/// not be copied out: its length is close enough to the memory that it really holds.
#[must_use]
pub const fn may_hold(bytes: usize, held_bytes: usize) -> bool {
    held_bytes - held_bytes / 8 <= bytes
}

impl Received {
    pub(super) fn new(fields: Fields) -> Self {
        Self { fields, complete: VecDeque::new(), last: BytesMut::new(), len: 0 }
    }

    pub(super) const fn len(&self) -> usize {
        self.len
    }

    /// Adds the next piece of the message. `frame_bytes` is the size of the HTTP/2 frame that the piece is a slice of.
    /// `missing` is the number of message bytes that have yet to arrive.
    pub(super) fn put(&mut self, piece: Bytes, frame_bytes: usize, missing: usize) {
        self.len += piece.len();
        if piece.len() >= PIECE_BYTES_MIN {
            self.complete_last();
            self.complete.push_back(Piece { held_bytes: frame_bytes, bytes: piece });
            return;
        }
        // Reserve extra room only from the second consecutive small piece on. A single small piece is often followed by
        // a large batch, which is stored separately and would leave the room unused.
        let more = if self.last.is_empty() { 0 } else { missing.min(PIECE_BYTES_MIN) };
        self.last.reserve(piece.len() + more);
        self.last.put(piece);
    }

    /// Returns the complete message, and resets `self` to receive the next one.
    pub(super) fn finish(&mut self) -> Self {
        self.complete_last();
        mem::replace(self, Self::new(self.fields))
    }

    fn complete_last(&mut self) {
        if !self.last.is_empty() {
            let last = mem::take(&mut self.last);
            self.complete.push_back(Piece { held_bytes: last.capacity(), bytes: last.freeze() });
        }
    }
}

impl Buf for Received {
    fn remaining(&self) -> usize {
        self.len
    }

    fn chunk(&self) -> &[u8] {
        self.complete.front().map_or(&[], |first| &first.bytes)
    }

    fn advance(&mut self, mut count: usize) {
        self.len -= count;
        // The decoder advances for each tag and number, mostly within one piece.
        if let Some(first) = self.complete.front_mut().filter(|first| count < first.bytes.len()) {
            return first.bytes.advance(count);
        }
        while let Some(first) = self.complete.front_mut() {
            let taken = count.min(first.bytes.len());
            first.bytes.advance(taken);
            count -= taken;
            if !first.bytes.is_empty() {
                break;
            }
            self.complete.pop_front();
        }
        assert_eq!(count, 0, "no more bytes are taken than received");
    }

    /// Takes the next `len` bytes. They are returned as a slice of the received piece if possible, and copied
    /// otherwise.
    fn copy_to_bytes(&mut self, len: usize) -> Bytes {
        let is_kept = self.fields == Fields::Kept;
        let may_stay = |first: &&Piece| len <= first.bytes.len() && (!is_kept || may_hold(len, first.held_bytes));
        if let Some(first) = self.complete.front().filter(may_stay) {
            let field = first.bytes.slice(..len);
            self.advance(len);
            return field;
        }
        let mut copy = BytesMut::with_capacity(len);
        copy.put(self.take(len));
        copy.freeze()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Receives a message that is split into pieces of these sizes. Each piece arrives in its own HTTP/2 frame.
    fn receive(fields: Fields, sizes: &[usize]) -> (Received, Vec<u8>) {
        let bytes: Vec<u8> = (0..sizes.iter().sum()).map(|place: usize| place.to_le_bytes()[0]).collect();
        let (mut received, mut rest) = (Received::new(fields), Bytes::from(bytes.clone()));
        for size in sizes {
            let piece = Bytes::copy_from_slice(&rest.split_to(*size));
            received.put(piece, *size, rest.len());
        }
        let received = received.finish();
        assert_eq!((received.len(), received.remaining()), (bytes.len(), bytes.len()));
        (received, bytes)
    }

    #[test]
    fn fields_are_decoded_however_the_message_is_split() {
        let large = PIECE_BYTES_MIN;
        for fields in [Fields::Kept, Fields::Read] {
            for sizes in [&[9, large, 5, 6, large + 1, large][..], &[1; 40], &[3 * large], &[large - 1, 1, 1, large]] {
                let (mut received, bytes) = receive(fields, sizes);
                let mut taken = Vec::new();
                for field_bytes in (1..).map(|number| number * number * 7).take_while(|bytes| *bytes < large) {
                    taken.extend_from_slice(&received.copy_to_bytes(field_bytes.min(received.remaining())));
                }
                taken.extend_from_slice(&received.copy_to_bytes(received.remaining()));
                assert_eq!(taken, bytes);
                assert!(!received.has_remaining() && received.chunk().is_empty());
            }
        }
    }

    #[test]
    fn a_batch_in_its_own_piece_is_not_copied_and_is_writable() {
        let mut received = Received::new(Fields::Kept);
        let batch = Bytes::from(vec![7; PIECE_BYTES_MIN]);
        let at = batch.as_ptr();
        received.put(Bytes::from_static(b"head"), 4, batch.len() + 4);
        received.put(batch, PIECE_BYTES_MIN, 4);
        received.put(Bytes::from_static(b"tail"), 4, 0);
        let mut received = received.finish();
        received.advance(4);
        let field = received.copy_to_bytes(PIECE_BYTES_MIN);
        assert_eq!((field.as_ptr(), field.len()), (at, PIECE_BYTES_MIN));
        assert!(field.try_into_mut().is_ok());
        assert_eq!(received.chunk(), b"tail");
    }

    #[test]
    fn kept_fields_hold_no_more_memory_than_accounted() {
        const LEN: usize = PIECE_BYTES_MIN;
        let batch = || Bytes::from(vec![7; LEN]);
        // A field that is only a small part of its HTTP/2 frame must be copied, so that it does not keep the frame
        // allocated.
        let mut received = Received::new(Fields::Kept);
        let piece = batch();
        received.put(piece.clone(), 8 * LEN, 0);
        assert_ne!(received.finish().copy_to_bytes(LEN).as_ptr(), piece.as_ptr());
        // Small pieces arrive while much of the message is still missing, so extra room is reserved for them. A field
        // taken from them must not keep that room allocated.
        received.put(Bytes::from_static(b"1"), 1, 100 * LEN + 9);
        received.put(Bytes::from_static(b"123456789"), 9, 100 * LEN);
        received.put(batch(), LEN, 99 * LEN);
        let field = received.finish().copy_to_bytes(10);
        assert!(field.try_into_mut().unwrap().capacity() < 100);
        // Even if small and large pieces alternate many times, the memory held must stay proportional to the message
        // size.
        for missing in (0..100).rev().map(|pieces| pieces * (LEN + 2)) {
            received.put(Bytes::from_static(b"1"), 1, missing + LEN + 1);
            received.put(Bytes::from_static(b"2"), 1, missing + LEN);
            received.put(batch(), LEN, missing);
        }
        let held_bytes: usize = received.complete.iter().map(|piece| piece.held_bytes).sum();
        assert!(held_bytes < 3 * received.len(), "{held_bytes}");
        received.finish();
        // Fields that share one piece must be copied, so that each owns its buffer.
        let (mut received, _) = receive(Fields::Kept, &[4 * LEN]);
        let (first, rest) = (received.copy_to_bytes(LEN), received.copy_to_bytes(3 * LEN));
        assert!(first.is_unique() && rest.is_unique());
    }
}
