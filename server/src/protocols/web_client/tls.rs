//! The TLS settings of requests to other servers.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use rustls::{ClientConfig, RootCertStore};
use tidelog_port::tls::provider::{client_config, read_certificates};
use tidelog_proto::security::SYSTEM_CA_FILES;

/// Trusts the authorities of the operating system, or those in the file `SSL_CERT_FILE`. Blocks on the disk.
pub(crate) fn config(is_https: bool) -> io::Result<ClientConfig> {
    if !is_https {
        // The client needs settings even so. These need neither certificates nor a processor that supports TLS.
        let builder = ClientConfig::builder_with_provider(Arc::new(rustls_graviola::default_provider()));
        let builder = builder.with_safe_default_protocol_versions().map_err(io::Error::other)?;
        return Ok(builder.with_root_certificates(RootCertStore::empty()).with_no_client_auth());
    }
    let usual = || SYSTEM_CA_FILES.into_iter().map(PathBuf::from).find(|path| path.exists());
    let path = std::env::var_os("SSL_CERT_FILE").map(PathBuf::from).or_else(usual);
    let path = path.ok_or_else(|| io::Error::other("no CA certificates found: install them, or set SSL_CERT_FILE"))?;
    let config = read_certificates(&path).and_then(|roots| client_config(roots, b"http/1.1"));
    config.map(Arc::unwrap_or_clone).map_err(io::Error::other)
}
