//! Opens the store that a broker's configs name.

use std::sync::Arc;

use crate::store_config::{OpenError, StoreConfig, variable};
use crate::{Credentials, Directory, Location, Store, background, s3};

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
            let store = s3::S3::new(config, &variable, s3::network::client(tls)?)?;
            let store = background::Background::new(Arc::new(store));
            Ok(Arc::new(store.map_err(|error| OpenError::Client { cause: error.to_string() })?))
        }
    }
}
