//! Reads the records that are only in the object store.
//!
//! - `bucket`: the requests to the store, and the checks of what it returns
//! - `cache`: the downloads and their memory, both bounded
//! - `chunk`: reads batches and entries from a downloaded chunk
//! - `reader`: finds the chunk for an offset, an index or a time, and reads ahead

mod bucket;
mod cache;
mod chunk;
mod error;
mod reader;

pub(crate) use bucket::Access;
pub use bucket::Bucket;
pub use chunk::ColdChunk;
pub use error::{ColdError, ReadFailure};
pub use reader::ColdReader;
pub(crate) use reader::Objects;
