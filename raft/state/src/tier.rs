//! Tiered storage of a partition: which of its entries are in which objects, and the formats of those objects.
//!
//! ```text
//! deleted | only in the store | in the store and on the brokers | only on the brokers |
//!         ^ log start         ^ local start                     ^ uploaded end        ^ log end
//! ```
//!
//! - `row`: what the state knows of an object
//! - `state`: the replicated list of objects, and the entries that change it
//! - `lookup`: retention and times, from the rows alone
//! - `object`: the bytes of an object
//! - `manifest`: the copy of the state in the store
//! - `chain`: the objects that a restore finds beyond a manifest, or without one

mod chain;
mod lookup;
mod manifest;
mod object;
mod row;
mod state;
mod stored;
#[cfg(test)]
mod tests;

pub use chain::Chain;
pub use manifest::{Manifest, ManifestName};
pub use object::{CHUNK_BYTES, Chunk, Footer, NewObject, OBJECT_BYTES, ObjectBuilder};
pub use row::{ObjectName, Point, Row, Span};
pub use state::{TierEntry, TierState};
