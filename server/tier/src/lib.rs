//! The object stores of tiered storage: S3, a directory, and memory, behind the trait [`Store`].
//!
//! This crate is internal. Programs use `tidelog-server`, whose paths are stable.

#![forbid(unsafe_code)]

mod background;
mod config;
mod directory;
mod error;
mod memory;
mod progress;
mod s3;
mod store;
mod threads;

use std::sync::Arc;

pub use config::{Credentials, Location, OpenError, ParseCredentialsError, ParseLocationError, StoreConfig};
pub use directory::Directory;
pub use error::StoreError;
pub use memory::Memory;
pub use store::{Listed, Listing, Store};

/// Returns the store that `config` names. It makes no request and reads no file, so a broker starts without its store.
///
/// `tls` needs trusted authorities only if [`StoreConfig::needs_tls`].
///
/// # Errors
/// If the config is malformed. Missing credentials are an error of each call.
pub fn open(config: &StoreConfig, tls: rustls::ClientConfig) -> Result<Arc<dyn Store>, OpenError> {
    match &config.location {
        Location::Directory(root) => {
            if config.endpoint.is_some() || config.region.is_some() || config.credentials != Credentials::default() {
                return Err(OpenError::NotS3);
            }
            Ok(Arc::new(Directory::new(root.clone())))
        }
        Location::S3 { .. } => {
            let store = s3::S3::new(config, &config::variable, s3::network::client(tls)?)?;
            let store = background::Background::new(Arc::new(store));
            Ok(Arc::new(store.map_err(|error| OpenError::Client { cause: error.to_string() })?))
        }
    }
}

#[cfg(test)]
mod tests;
