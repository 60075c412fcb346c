//! Opens the object store that the config names. It makes no request, so a broker starts while its store is down.

use std::io;
use std::sync::Arc;

use tidelog_broker::config::BrokerConfig;
use tidelog_tier::{Store, StoreConfig};

/// Returns `None` without `tier_url`.
pub(crate) fn open_store(config: &BrokerConfig) -> io::Result<Option<Arc<dyn Store>>> {
    let Some(location) = config.tier_url.clone() else { return Ok(None) };
    let config = StoreConfig {
        location,
        endpoint: config.tier_endpoint.clone(),
        region: config.tier_region.clone(),
        credentials: config.tier_credentials.clone(),
    };
    connect(&config).map(Some)
}

#[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
fn connect(config: &StoreConfig) -> io::Result<Arc<dyn Store>> {
    tidelog_tier::open(config, super::web_client::tls::config(config.needs_tls())?).map_err(io::Error::other)
}

#[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
fn connect(config: &StoreConfig) -> io::Result<Arc<dyn Store>> {
    match &config.location {
        tidelog_tier::Location::Directory(root) => Ok(Arc::new(tidelog_tier::Directory::new(root.clone()))),
        tidelog_tier::Location::S3 { .. } => Err(io::Error::other("S3 needs an x86-64 or ARM64 processor")),
    }
}
