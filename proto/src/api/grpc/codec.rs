//! The codec of the generated stubs.

use std::marker::PhantomData;

use bytes::Buf as _;
use prost::Message;
use tonic::Status;
use tonic::codec::{BufferSettings, Codec, DecodeBuf, Decoder};
use tonic_prost::ProstEncoder;

/// Like `tonic_prost::ProstCodec`, but decodes from `Bytes`, which advance more cheaply than tonic's buffer. That saves
/// a queue's worker 13 % of its instructions (`settled-client` of `benches/weigh`).
#[derive(Debug)]
pub(crate) struct BytesCodec<S, R>(PhantomData<(S, R)>);

impl<S, R> Default for BytesCodec<S, R> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<S: Message + 'static, R: Message + Default + 'static> Codec for BytesCodec<S, R> {
    type Encode = S;
    type Decode = R;
    type Encoder = ProstEncoder<S>;
    type Decoder = Self;

    fn encoder(&mut self) -> Self::Encoder {
        ProstEncoder::new(BufferSettings::default())
    }

    fn decoder(&mut self) -> Self {
        Self::default()
    }
}

impl<S, R: Message + Default> Decoder for BytesCodec<S, R> {
    type Item = R;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<R>, Status> {
        let bytes = buffer.copy_to_bytes(buffer.remaining());
        R::decode(bytes).map(Some).map_err(|error| Status::internal(error.to_string()))
    }
}
