//! The code behind the generated gRPC stubs, and the HTTP bodies that stream record batches.
//!
//! tonic compiles its calls once for each pair of message types. All unary methods therefore share one codec, which
//! sends any [`Payload`] and receives plain bytes, and only prost's code is compiled for each message. Streams keep
//! their types, so that their messages need no allocation.

#[cfg(feature = "client")]
pub(super) mod client;
mod codec;
#[cfg(feature = "server")]
mod implement;
pub(super) mod message_stream;
mod pieces;
#[cfg(feature = "server")]
pub mod raw_body;
pub(super) mod received;
#[cfg(feature = "server")]
pub(super) mod server;
#[cfg(all(test, feature = "client", feature = "server"))]
mod tests;

#[cfg(feature = "client")]
pub use client::{Method, call};
pub use codec::Payload;

/// The header by which Tidelog's own client identifies itself in a `Produce` call. Its value is the client's version.
pub const CLIENT_HEADER: &str = "tidelog-client";
