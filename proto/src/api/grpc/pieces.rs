//! Encodes a message as several buffers (pieces), so that its large record batches need not be copied.

use std::collections::VecDeque;
use std::mem;

use bytes::{BufMut, Bytes, BytesMut};
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint};

use crate::api::v1::fetch_item::Item;
use crate::api::{peer, v1};

/// Batches of at least this size are sent as separate pieces, without a copy. Smaller batches are cheaper to copy,
/// because each piece costs an HTTP/2 frame and a system call.
pub(super) const PIECE_BYTES_MIN: usize = 64 * 1024;

/// The prefix of each gRPC message: a compression flag and the length.
pub(super) const PREFIX_BYTES: usize = 5;

/// Encoded bytes that are not sent yet.
#[derive(Debug, Default)]
pub(super) struct Pieces {
    complete: VecDeque<Bytes>,
    /// The buffer that is currently being filled. It is sent after the buffers in `complete`.
    last: BytesMut,
}

/// A message that can be encoded as a sequence of buffers, so that its large record batches need not be copied.
pub(super) trait InPieces: Message + Sized {
    /// Appends the encoded message.
    fn put_into(self, pieces: &mut Pieces);
}

impl Pieces {
    /// Appends a gRPC message: the flag for no compression, the length, and the encoded message.
    pub(super) fn put_message(&mut self, message: impl InPieces) {
        let length = message.encoded_len();
        if length < PIECE_BYTES_MIN {
            self.last.reserve(PREFIX_BYTES + length);
        }
        self.last.put_u8(0);
        self.last.put_u32(u32::try_from(length).expect("messages are smaller than 4 GiB"));
        message.put_into(self);
    }

    /// Checks whether enough bytes are buffered to send them now instead of waiting for another message.
    pub(super) fn is_enough(&self) -> bool {
        !self.complete.is_empty() || self.last.len() >= PIECE_BYTES_MIN
    }

    /// Removes and returns the next piece.
    pub(super) fn pop(&mut self) -> Option<Bytes> {
        self.complete.pop_front().or_else(|| (!self.last.is_empty()).then(|| self.last.split().freeze()))
    }

    fn put(&mut self, fields: &impl Message) {
        fields.encode_raw(&mut self.last);
    }

    /// Appends a protobuf field's key and length, which precede its content.
    fn put_head(&mut self, field: u32, length: usize) {
        encode_key(field, WireType::LengthDelimited, &mut self.last);
        encode_varint(length as u64, &mut self.last);
    }

    fn put_batch(&mut self, field: u32, batch: Bytes) {
        self.put_head(field, batch.len());
        if batch.len() < PIECE_BYTES_MIN {
            self.last.put(batch);
        } else {
            self.complete.extend([self.last.split().freeze(), batch]);
        }
    }
}

// Protobuf allows fields in any order, so each message first encodes the fields with batches, then all others. The
// field numbers must match the `.proto` files, which the tests check by decoding.

impl InPieces for v1::ProduceRequest {
    fn put_into(mut self, pieces: &mut Pieces) {
        for mut batch in mem::take(&mut self.batches) {
            pieces.put_head(3, batch.encoded_len());
            let record_batch = mem::take(&mut batch.record_batch);
            if !record_batch.is_empty() {
                pieces.put_batch(4, record_batch);
            }
            pieces.put(&batch);
        }
        pieces.put(&self);
    }
}

impl InPieces for peer::Requests {
    fn put_into(mut self, pieces: &mut Pieces) {
        for mut request in mem::take(&mut self.requests) {
            pieces.put_head(2, request.encoded_len());
            if let Some(peer::request::Message::Append(append)) = &mut request.message {
                pieces.put_head(5, append.encoded_len());
                for mut frame in mem::take(&mut append.frames) {
                    pieces.put_head(4, frame.encoded_len());
                    if !frame.body.is_empty() {
                        pieces.put_batch(2, mem::take(&mut frame.body));
                    }
                    pieces.put(&frame);
                }
                pieces.put(append);
                request.message = None;
            }
            pieces.put(&request);
        }
        pieces.put(&self);
    }
}

impl InPieces for v1::FetchResponse {
    fn put_into(mut self, pieces: &mut Pieces) {
        for mut item in mem::take(&mut self.items) {
            pieces.put_head(1, item.encoded_len());
            if let Some(Item::Batches(batches)) = &mut item.item {
                pieces.put_head(3, batches.encoded_len());
                for record_batch in mem::take(&mut batches.record_batches) {
                    pieces.put_batch(1, record_batch);
                }
                pieces.put(batches);
                item.item = None;
            }
            pieces.put(&item);
        }
        pieces.put(&self);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIZES: [usize; 7] = [0, 1, PIECE_BYTES_MIN - 1, PIECE_BYTES_MIN, 0, 3 * PIECE_BYTES_MIN, 5];

    fn batch(len: usize) -> Bytes {
        Bytes::from(vec![7; len])
    }

    /// Encodes a message, checks that `prost` decodes it, and returns the pieces.
    fn checked<M: InPieces + Clone + Default + PartialEq + std::fmt::Debug>(message: &M) -> Vec<Bytes> {
        let mut pieces = Pieces::default();
        pieces.put_message(message.clone());
        let pieces: Vec<Bytes> = std::iter::from_fn(|| pieces.pop()).collect();
        let bytes = pieces.concat();
        assert_eq!(bytes[..5], [&[0][..], &u32::try_from(bytes.len() - 5).unwrap().to_be_bytes()].concat());
        assert_eq!(M::decode(&bytes[5..]).unwrap(), *message);
        pieces
    }

    #[test]
    fn requests_with_batches_of_any_size_round_trip() {
        checked(&v1::ProduceRequest::default());
        let batches = SIZES.iter().zip(0..).map(|(len, partition)| v1::ProduceBatch {
            correlation_id: 1 << 40,
            topic: Some(v1::TopicRef::default()),
            partition,
            record_batch: batch(*len),
            traceparent: (partition == 2).then(|| "00".to_owned()),
            ..Default::default()
        });
        let request = v1::ProduceRequest { acks: 2, timeout_ms: Some(0), batches: batches.collect() };
        checked(&request);
    }

    #[test]
    fn entries_round_trip_without_a_copy_of_large_ones() {
        use peer::request::Message::{Append, Vote};
        let frames = SIZES.map(|len| peer::Frame { header: batch(40), body: batch(len) }).to_vec();
        let large = frames[3].body.clone();
        let append =
            peer::Append { frames, committed: Some(peer::EntryId { term: 1, index: 2 }), ..Default::default() };
        let messages = [None, Some(Append(append)), Some(Append(Default::default())), Some(Vote(Default::default()))];
        let requests = messages.map(|message| peer::Request { request_id: 7, message, ..Default::default() }).to_vec();
        let pieces = checked(&peer::Requests { introduction: Some(Default::default()), requests });
        assert!(pieces.iter().any(|piece| piece.as_ptr() == large.as_ptr()));
    }

    #[test]
    fn responses_round_trip_without_a_copy_of_large_batches() {
        let large = batch(PIECE_BYTES_MIN);
        let batches = v1::FetchBatches {
            record_batches: SIZES.map(batch).into_iter().chain([large.clone()]).collect(),
            next_offset: Some(0),
            high_watermark: u64::MAX,
            last_stable_offset: 0,
            log_start_offset: 1,
        };
        let items = [
            None,
            Some(Item::Batches(v1::FetchBatches::default())),
            Some(Item::Batches(batches)),
            Some(Item::Opened(v1::FetchOpened { position: 9, ..v1::FetchOpened::default() })),
            Some(Item::Closed(Box::default())),
        ];
        let items = items.into_iter().zip(0..).map(|(item, fetch_id)| v1::FetchItem { fetch_id, generation: 3, item });
        let pieces = checked(&v1::FetchResponse { items: items.collect() });
        assert!(pieces.iter().any(|piece| piece.as_ptr() == large.as_ptr()));
        checked(&v1::FetchResponse::default());
    }
}
