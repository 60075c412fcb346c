//! The 40-byte frame around each entry in a segment file. One frame is one Raft entry.
//!
//! The frame's checksum is a CRC-32, and the batch within it has a CRC-32C. The polynomials differ on purpose, so that
//! no bytes are covered twice by the same kind of checksum.

mod error;
#[cfg(test)]
mod frame_tests;
mod header;
mod owned;
mod view;

pub use error::FrameError;
pub use header::{FRAME_HEADER_BYTES, FRAME_VERSION, FrameHeader, FrameStamp, FrameType, MAX_FRAME_BODY_BYTES};
pub use owned::Frame;
pub use view::{FrameSeed, FrameView};
