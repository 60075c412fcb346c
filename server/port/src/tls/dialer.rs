//! TLS on connections to other brokers. It accepts only certificates of the cluster's own authority.

use std::io;
use std::sync::Arc;

use rustls::ClientConfig;
use rustls::pki_types::{CertificateDer, ServerName};
use tidelog_broker::config::TlsMode;
use tidelog_broker::connections::ByteStream;
use tidelog_raft::peers::connect_tcp;
use tokio_rustls::TlsConnector;

use super::authority::BROKER_NAME;
use super::provider::{TlsError, client_config};

/// The kind of the error for a broker whose certificate is of another cluster.
pub const OTHER_SECRET: io::ErrorKind = io::ErrorKind::InvalidData;

/// Opens TCP connections to the brokers of this cluster, with TLS as far as the config `tls` asks for it.
#[derive(Clone, Debug)]
pub struct Dialer {
    /// `None` if TLS is off.
    config: Option<Arc<ClientConfig>>,
    mode: TlsMode,
}

impl Dialer {
    pub const PLAIN: Self = Self { config: None, mode: TlsMode::Off };

    pub fn new(mode: TlsMode, authorities: Vec<CertificateDer<'static>>) -> Result<Self, TlsError> {
        let config = (mode != TlsMode::Off).then(|| client_config(authorities, b"h2")).transpose()?;
        Ok(Self { config, mode })
    }

    pub const fn is_plain(&self) -> bool {
        self.config.is_none()
    }

    /// Connects to `host:port`. While TLS is optional, falls back to plaintext for a broker that has not enabled it.
    pub async fn connect(self, address: String) -> io::Result<Box<dyn ByteStream>> {
        let open = || connect_tcp(&address);
        if let Some(config) = self.config {
            let name = ServerName::try_from(BROKER_NAME).map_err(io::Error::other)?;
            match TlsConnector::from(config).connect(name, open().await?).await {
                Ok(stream) => return Ok(Box::new(stream) as Box<dyn ByteStream>),
                Err(error) if self.mode == TlsMode::Required => {
                    let (kind, reason) = match error.get_ref().and_then(|inner| inner.downcast_ref()) {
                        Some(rustls::Error::InvalidCertificate(rustls::CertificateError::UnknownIssuer)) => {
                            (OTHER_SECRET, "that broker has another cluster secret")
                        }
                        Some(rustls::Error::InvalidCertificate(_)) => {
                            (io::ErrorKind::Other, "check that the clocks of both machines are correct")
                        }
                        _ => (io::ErrorKind::Other, "that broker may have tls = off"),
                    };
                    return Err(io::Error::new(kind, format!("the TLS handshake failed ({error}): {reason}")));
                }
                Err(_) => {}
            }
        }
        Ok(Box::new(open().await?))
    }
}
