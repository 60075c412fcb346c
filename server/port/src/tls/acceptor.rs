//! TLS on the broker's ports. Clients get the configured certificate, or one that the broker has issued itself. Other
//! brokers always get the latter.

use std::io;
use std::sync::Arc;

use arc_swap::ArcSwap;
use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ClientHello, NoServerSessionStorage, ResolvesServerCert, WebPkiClientVerifier};
use rustls::sign::CertifiedKey;
use tidelog_broker::access::cluster_secret::{ClusterSecret, Purpose, read_secret_file};
use tidelog_broker::clock::{after, now_ms};
use tidelog_broker::config::BrokerConfig;
use tidelog_broker::connections::ByteStream;
use tidelog_broker::connections::origin::Origin;
use tidelog_broker::connections::socket::Socket;
use tokio_rustls::TlsAcceptor;

use super::authority::{Authority, BROKER_NAME, DAY};
use super::certificate;
use super::clients::{Certified, ClientAuthorities};
use super::provider::{KEY_KINDS, TlsError, provider, read_certificates};

/// A broker renews its own certificate this many days before it expires.
const RENEWAL_DAYS: u32 = 30;

/// Performs the handshakes of all ports.
#[derive(Debug)]
pub struct Acceptor {
    config: Arc<BrokerConfig>,
    secret: ClusterSecret,
    /// The host names and IP addresses for the broker's own certificate.
    names: Vec<String>,
    /// Replaced as a whole by a reload. Open connections continue with the old one.
    loaded: ArcSwap<Loaded>,
    certified: Certified,
}

/// A port of the broker.
#[derive(Clone, Copy, Debug)]
pub enum Service {
    Grpc,
    /// Asks for no client certificate, because browsers would prompt for one.
    Http,
    /// Like `Http`, but also offers HTTP/2.
    Pages,
}

#[derive(Debug)]
struct Loaded {
    certificates: Certificates,
    client_authorities: Vec<CertificateDer<'static>>,
    verifier: Arc<ClientAuthorities>,
    grpc: Arc<ServerConfig>,
    http: Arc<ServerConfig>,
    pages: Arc<ServerConfig>,
}

#[derive(Clone, Debug)]
struct Certificates {
    own: Arc<CertifiedKey>,
    configured: Option<Arc<CertifiedKey>>,
}

impl Acceptor {
    /// Loads the certificates. `host` is the advertised host name or IP address.
    pub fn new(config: &Arc<BrokerConfig>, secret: &ClusterSecret, host: &str) -> Result<Self, TlsError> {
        let usual = [host.trim_matches(['[', ']']), "localhost", "127.0.0.1", "::1"].map(str::to_owned);
        let mut names = [usual.to_vec(), config.extra_hosts(), config.console_allowed_hosts.clone()].concat();
        names.sort();
        names.dedup();
        let own = Arc::new(issue(secret, &names)?);
        let loaded = Loaded::new(Certificates { own, configured: configured(config)? }, client_authorities(config)?)?;
        let (loaded, certified) = (ArcSwap::from_pointee(loaded), Certified::default());
        Ok(Self { config: Arc::clone(config), secret: secret.clone(), names, loaded, certified })
    }

    /// Reads the configured files again, and renews the broker's own certificate if it is due. Returns whether anything
    /// has changed. Closes the connections of clients whose authority is removed. Blocks on the disk.
    ///
    /// # Errors
    /// A file is invalid. Its previous content stays in use.
    pub fn reload(&self) -> Result<bool, TlsError> {
        let (old, now_ms) = (self.loaded.load_full(), now_ms());
        let validity = certificate::validity_ms(&old.certificates.own.cert[0]).unwrap_or_default();
        let is_due = !validity.contains(&now_ms) || validity.end < after(now_ms, DAY * RENEWAL_DAYS);
        let own = if is_due { Arc::new(issue(&self.secret, &self.names)?) } else { Arc::clone(&old.certificates.own) };
        let mut result = Ok(());
        let configured = configured(&self.config).unwrap_or_else(|error| {
            result = Err(error);
            old.certificates.configured.clone()
        });
        let authorities = client_authorities(&self.config).unwrap_or_else(|error| {
            result = Err(error);
            old.client_authorities.clone()
        });
        let chain = |key: &Option<Arc<CertifiedKey>>| key.as_ref().map(|key| key.cert.clone());
        let has_other_authorities = authorities != old.client_authorities;
        let has_changed = is_due || has_other_authorities || chain(&configured) != chain(&old.certificates.configured);
        if has_changed {
            self.loaded.store(Arc::new(Loaded::new(Certificates { own, configured }, authorities)?));
        }
        if has_other_authorities {
            self.certified.close_untrusted(&self.loaded.load_full().verifier);
        }
        result.map(|()| has_changed)
    }

    /// Returns when the first of the certificates on which clients depend expires, in milliseconds since the Unix
    /// epoch, and which certificate that is.
    pub fn expiry(&self) -> (i64, String) {
        let loaded = self.loaded.load();
        let Certificates { own, configured } = &loaded.certificates;
        let served = match configured {
            Some(configured) => (&configured.cert, "tls_cert_file"),
            None => (&own.cert, "the broker's own chain"),
        };
        let first = |(certificates, file): (&Vec<_>, &str)| {
            let (end_ms, position) = certificate::earliest_end_ms(certificates)?;
            Some((end_ms, format!("certificate {} in {file}", position + 1)))
        };
        [served, (&loaded.client_authorities, "tls_client_ca_file")]
            .into_iter()
            .filter_map(first)
            .min()
            .unwrap_or_default()
    }

    /// Performs the handshake of a connection. The caller limits its duration.
    pub async fn accept(
        &self,
        service: Service,
        stream: Box<dyn ByteStream>,
        socket: &Arc<Socket>,
    ) -> io::Result<(Box<dyn ByteStream>, Origin)> {
        let config = match service {
            Service::Grpc => Arc::clone(&self.loaded.load().grpc),
            Service::Http => Arc::clone(&self.loaded.load().http),
            Service::Pages => Arc::clone(&self.loaded.load().pages),
        };
        let (stream, mut origin) = (TlsAcceptor::from(config).accept(stream).await?, Origin::of(socket));
        origin.is_encrypted = true;
        if let Some(chain) = stream.get_ref().1.peer_certificates().filter(|chain| !chain.is_empty()) {
            let verifier = Arc::clone(&self.loaded.load().verifier);
            match verifier.verify(chain) {
                Ok(certificate) => {
                    origin.certificate = Some(certificate);
                    self.certified.add(socket, chain);
                    // A reload since the verification has missed this connection.
                    let current = Arc::clone(&self.loaded.load().verifier);
                    if !Arc::ptr_eq(&verifier, &current) {
                        current.verify(chain).map_err(io::Error::other)?;
                    }
                }
                Err(fault) => origin.certificate_fault = Some(fault),
            }
        }
        Ok((Box::new(stream) as _, origin))
    }
}

impl Loaded {
    fn new(certificates: Certificates, client_authorities: Vec<CertificateDer<'static>>) -> Result<Self, TlsError> {
        let verifier = ClientAuthorities::new(&client_authorities)?;
        let config = |verifier: Arc<dyn ClientCertVerifier>, protocols: &[&[u8]]| -> Result<_, TlsError> {
            let builder = ServerConfig::builder_with_provider(provider()?).with_safe_default_protocol_versions()?;
            let mut config =
                builder.with_client_cert_verifier(verifier).with_cert_resolver(Arc::new(certificates.clone()));
            config.alpn_protocols = protocols.iter().map(|protocol| protocol.to_vec()).collect();
            // Connections last long, so resuming sessions would gain little.
            (config.session_storage, config.send_tls13_tickets) = (Arc::new(NoServerSessionStorage {}), 0);
            Ok(Arc::new(config))
        };
        let grpc = config(Arc::clone(&verifier) as _, &[b"h2", b"http/1.1"])?;
        let http = config(WebPkiClientVerifier::no_client_auth(), &[b"http/1.1"])?;
        let pages = config(WebPkiClientVerifier::no_client_auth(), &[b"h2", b"http/1.1"])?;
        Ok(Self { certificates, client_authorities, verifier, grpc, http, pages })
    }
}

impl ResolvesServerCert for Certificates {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let configured = self.configured.as_ref().filter(|_| hello.server_name() != Some(BROKER_NAME));
        Some(Arc::clone(configured.unwrap_or(&self.own)))
    }
}

fn issue(secret: &ClusterSecret, names: &[String]) -> Result<CertifiedKey, TlsError> {
    Authority::of(&secret.key(Purpose::CertificateAuthority))?.issue(names.to_vec(), now_ms())
}

/// Reads the configured certificate and its key, and checks that they match and are valid now.
fn configured(config: &BrokerConfig) -> Result<Option<Arc<CertifiedKey>>, TlsError> {
    let (Some(path), Some(key_path)) = (&config.tls_cert_file, &config.tls_key_file) else { return Ok(None) };
    let chain = read_certificates(path)?;
    let is_current = certificate::validity_ms(&chain[0]).is_some_and(|validity| validity.contains(&now_ms()));
    if !is_current || webpki::EndEntityCert::try_from(&chain[0]).is_err() {
        return Err(TlsError::file(
            path,
            "the first certificate has expired, is not valid yet, or is not X.509 version 3",
        ));
    }
    // The error of the parser is left out, because it may quote a line of the key.
    let key = PrivateKeyDer::from_pem_slice(read_secret_file(key_path)?.expose().as_bytes());
    let key =
        key.map_err(|_| TlsError::file(key_path, "no private key found; the file must be PEM, without a passphrase"))?;
    match CertifiedKey::from_der(chain, key, &*provider()?) {
        Ok(certified) => Ok(Some(Arc::new(certified))),
        Err(rustls::Error::InconsistentKeys(_)) => {
            Err(TlsError::file(key_path, format!("this is not the key of the first certificate in {}", path.display())))
        }
        Err(rustls::Error::General(_)) => Err(TlsError::file(key_path, format!("the key must be {KEY_KINDS}"))),
        Err(error) => Err(TlsError::file(key_path, error)),
    }
}

fn client_authorities(config: &BrokerConfig) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    config.tls_client_ca_file.as_deref().map_or(Ok(Vec::new()), read_certificates)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_broker_renews_its_own_certificate_after_60_days() {
        let (config, secret) = (Arc::new(crate::testing::config()), ClusterSecret::generate());
        let acceptor = Acceptor::new(&config, &secret, "broker-1").unwrap();
        let days_left = || (acceptor.expiry().0 - now_ms() + 3_600_000) / 86_400_000;
        assert_eq!((acceptor.reload().unwrap(), days_left()), (false, 90));

        let authority = Authority::of(&secret.key(Purpose::CertificateAuthority)).unwrap();
        let own = Arc::new(authority.issue(Vec::new(), now_ms() - 61 * 86_400_000).unwrap());
        acceptor.loaded.store(Arc::new(Loaded::new(Certificates { own, configured: None }, Vec::new()).unwrap()));
        assert_eq!((days_left(), acceptor.reload().unwrap(), days_left()), (29, true, 90));
    }
}
