//! The codecs of all calls. Messages are encoded straight into tonic's buffer, and decoded from a slice of it, which
//! takes fewer instructions than to advance that buffer field by field.

use std::marker::PhantomData;
use std::sync::Arc;

use bytes::{Buf, Bytes};
use prost::Message;
use tonic::Status;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};

/// A message that a unary call can send without knowing its type.
pub trait Payload: Send + Sync + 'static {
    /// Appends the encoded message.
    fn encode_into(&self, buffer: &mut EncodeBuf<'_>);
}

impl<M: Message + 'static> Payload for M {
    fn encode_into(&self, buffer: &mut EncodeBuf<'_>) {
        buffer.reserve(self.encoded_len());
        self.encode_raw(buffer);
    }
}

/// Decodes a message. A malformed one is `INTERNAL`, as in every gRPC library.
pub(super) fn decode<M: Message + Default>(bytes: Bytes) -> Result<M, Status> {
    M::decode(bytes).map_err(malformed)
}

fn malformed(error: prost::DecodeError) -> Status {
    Status::internal(error.to_string())
}

/// Sends any message, and receives a message as its bytes.
pub(super) struct Untyped;

impl Codec for Untyped {
    type Encode = Arc<dyn Payload>;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for Untyped {
    type Item = Arc<dyn Payload>;
    type Error = Status;

    fn encode(&mut self, message: Self::Item, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        message.encode_into(buffer);
        Ok(())
    }
}

impl Decoder for Untyped {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}

/// Sends messages of type `S`, and receives those of type `R`.
pub(crate) struct Typed<S, R>(PhantomData<(S, R)>);

impl<S, R> Default for Typed<S, R> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<S: Message + 'static, R: Message + Default + 'static> Codec for Typed<S, R> {
    type Encode = S;
    type Decode = R;
    type Encoder = Typed<S, ()>;
    type Decoder = Typed<(), R>;

    fn encoder(&mut self) -> Self::Encoder {
        Typed::default()
    }

    fn decoder(&mut self) -> Self::Decoder {
        Typed::default()
    }
}

impl<S: Message + 'static> Encoder for Typed<S, ()> {
    type Item = S;
    type Error = Status;

    fn encode(&mut self, message: S, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        message.encode_into(buffer);
        Ok(())
    }
}

impl<R: Message + Default> Decoder for Typed<(), R> {
    type Item = R;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<R>, Status> {
        decode(buffer.copy_to_bytes(buffer.remaining())).map(Some)
    }
}
