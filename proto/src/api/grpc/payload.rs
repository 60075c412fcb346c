//! The messages of unary calls.

use prost::Message;
use tonic::codec::EncodeBuf;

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
