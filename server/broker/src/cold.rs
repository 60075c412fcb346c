//! Reads the records that are only in the object store.
//!
//! - `bucket`: the requests to the store, and the checks of what it returns
//! - `cache`: the downloads and their memory, both bounded
//! - `chunk`: reads batches and entries from a downloaded chunk
//! - `faults`: the last failure of each kind of work on the store
//! - `reader`: finds the chunk for an offset, an index or a time, and reads ahead
//! - `restorable`, `follow`: find the manifest and the objects from which a restored partition starts
//! - `shares`: divides the cache among consumers

mod bucket;
mod cache;
mod chunk;
mod error;
mod faults;
mod follow;
mod reader;
pub(crate) mod restorable;
mod shares;

pub(crate) use bucket::Access;
pub use bucket::Bucket;
pub use cache::Presence;
pub use chunk::ColdChunk;
pub use error::{ColdError, ReadFailure};
pub use reader::ColdReader;
pub(crate) use reader::Objects;
pub use shares::{Allowance, Share};
