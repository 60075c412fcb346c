//! What the generated clients and servers share, and the HTTP bodies that stream record batches. A unary call by a
//! method's constant gives a client one loop for all retries.

#[cfg(feature = "client")]
pub mod client;
mod codec;
pub(super) mod message_stream;
mod payload;
mod pieces;
#[cfg(feature = "server")]
pub mod raw_body;
pub(super) mod received;
#[cfg(feature = "server")]
pub mod server;
#[cfg(all(test, feature = "client", feature = "server"))]
mod tests;

#[cfg(feature = "client")]
pub use client::{Method, call};
pub use payload::Payload;

/// The header by which Tidelog's own client identifies itself in a `Produce` call. Its value is the client's version.
pub const CLIENT_HEADER: &str = "tidelog-client";
