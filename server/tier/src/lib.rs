//! The object stores of tiered storage: S3, a directory, and memory, behind the trait [`Store`].
//!
//! S3 needs the feature `s3`.

#![forbid(unsafe_code)]

#[cfg(feature = "s3")]
mod background;
mod config;
mod directory;
mod error;
mod memory;
#[cfg(feature = "s3")]
mod open;
mod progress;
#[cfg(feature = "s3")]
mod s3;
mod store;
#[cfg(feature = "s3")]
mod store_config;
mod threads;

pub use config::{Credentials, Location, ParseCredentialsError, ParseLocationError};
pub use directory::Directory;
pub use error::StoreError;
pub use memory::Memory;
#[cfg(feature = "s3")]
pub use open::open;
pub use store::{Listed, Listing, Store};
#[cfg(feature = "s3")]
pub use store_config::{OpenError, StoreConfig};

#[cfg(test)]
mod tests;
