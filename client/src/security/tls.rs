//! TLS on the connections to brokers.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{env, fs, io};

use parking_lot::Mutex;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tidelog_proto::security::SYSTEM_CA_FILES;
use tidelog_proto::text::without_bom;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::spawn_blocking;
use tokio::time::Instant;
use tokio_rustls::TlsConnector;

use super::secret_file;

/// How long the content of the files is used before a new connection reads them again.
const FILE_AGE_MAX: Duration = Duration::from_secs(1);

/// The TLS settings of a client. It always verifies the broker's certificate and name, and never falls back to
/// plaintext. New connections read its files again, so that these can be renewed while the client runs.
///
/// ```no_run
/// use tidelog_client::{Client, Credentials, Tls};
///
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// let client = Client::builder("10.0.0.1:7420")
///     .tls(Tls::with_ca_file("ca.pem")?)
///     .credentials(Credentials::token_file("billing.token"))
///     .connect()
///     .await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Tls(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    /// `None` for settings of the application's own.
    files: Option<Files>,
    /// The last valid settings, and when the files were last read.
    loaded: Mutex<(Arc<ClientConfig>, Instant)>,
}

#[derive(Clone, Debug)]
struct Files {
    ca: PathBuf,
    /// The client certificate and its key.
    identity: Option<(PathBuf, PathBuf)>,
}

/// The files for TLS cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{reason}")]
#[expect(clippy::exhaustive_structs, reason = "released, so its shape is fixed")]
pub struct TlsError {
    /// What is wrong, with the name of the file.
    pub reason: String,
}

impl Tls {
    /// Trusts the authorities in a PEM file, such as the output of `tidelog cluster ca`.
    ///
    /// # Errors
    /// See [`Tls::from_files`].
    pub fn with_ca_file(path: impl AsRef<Path>) -> Result<Self, TlsError> {
        Self::from_files(Some(path.as_ref()), None)
    }

    /// Trusts the authorities in `ca_file`, or else those of the operating system. `identity` names the PEM files of a
    /// client certificate and its key. Blocks on the disk.
    ///
    /// # Errors
    /// A file is unreadable or invalid, other users can read the key, or the processor is too old for the built-in
    /// cryptography.
    pub fn from_files(ca_file: Option<&Path>, identity: Option<(&Path, &Path)>) -> Result<Self, TlsError> {
        provider()?;
        let system = || SYSTEM_CA_FILES.into_iter().map(PathBuf::from).find(|path| path.exists());
        let ca_file =
            ca_file.map(Path::to_owned).or_else(|| env::var_os("SSL_CERT_FILE").map(PathBuf::from)).or_else(system);
        let ca = ca_file.ok_or_else(|| failed("this system has no CA certificates: name a CA file"))?;
        let files = Files { ca, identity: identity.map(|(chain, key)| (chain.to_owned(), key.to_owned())) };
        Ok(Self::of(files.read()?, Some(files)))
    }

    /// Uses settings of `rustls`, for example with another provider of cryptography.
    #[must_use]
    pub fn from_rustls(config: ClientConfig) -> Self {
        Self::of(config, None)
    }

    fn of(config: ClientConfig, files: Option<Files>) -> Self {
        Self(Arc::new(Shared { files, loaded: Mutex::new((Arc::new(config), Instant::now())) }))
    }

    /// Returns the settings for a new connection.
    async fn current(&self) -> Arc<ClientConfig> {
        let (previous, read_at) = self.0.loaded.lock().clone();
        let Some(files) = self.0.files.clone().filter(|_| read_at.elapsed() >= FILE_AGE_MAX) else { return previous };
        // While the files are replaced, one may be missing, or the key may not match the certificate.
        let config = spawn_blocking(move || files.read().ok()).await.ok().flatten().map_or(previous, Arc::new);
        *self.0.loaded.lock() = (Arc::clone(&config), Instant::now());
        config
    }

    /// Performs the handshake on a connection to `host:port`. `protocol` is `h2` for a broker's gRPC port, and
    /// `http/1.1` for its HTTP port. An empty text offers no protocol.
    ///
    /// # Errors
    /// The server does not use TLS, or its certificate is not trusted for this host.
    pub async fn encrypt<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        address: &str,
        stream: S,
        protocol: &str,
    ) -> io::Result<impl AsyncRead + AsyncWrite + Unpin + use<S>> {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        let connector = TlsConnector::from(self.current().await);
        let protocols = if protocol.is_empty() { Vec::new() } else { vec![protocol.into()] };
        connector.with_alpn(protocols).connect(name, stream).await.map_err(|error| {
            let hint = match error.get_ref().and_then(|inner| inner.downcast_ref()) {
                Some(rustls::Error::InvalidCertificate(rustls::CertificateError::UnknownIssuer)) => {
                    "; name the CA file, which tidelog cluster ca prints if brokers issue their own certificates"
                }
                Some(_) => "",
                None => "; the broker's config tls may be off",
            };
            io::Error::other(format!("the TLS handshake failed: {error}{hint}"))
        })
    }
}

#[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
fn provider() -> Result<Arc<CryptoProvider>, TlsError> {
    if !graviola::util::is_cpu_supported() {
        return Err(failed("this processor lacks features that TLS needs (AES, AVX2, ADX, BMI2, PCLMULQDQ)"));
    }
    Ok(Arc::new(rustls_graviola::default_provider()))
}

#[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
fn provider() -> Result<Arc<CryptoProvider>, TlsError> {
    Err(failed(format!(
        "TLS needs an x86_64 or aarch64 processor, and this program is built for {}",
        env::consts::ARCH
    )))
}

impl Files {
    fn read(&self) -> Result<ClientConfig, TlsError> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(certificates(&self.ca)?);
        let builder = ClientConfig::builder_with_provider(provider()?);
        let builder = builder.with_safe_default_protocol_versions().map_err(failed)?.with_root_certificates(roots);
        let Some((chain, key_file)) = &self.identity else { return Ok(builder.with_no_client_auth()) };
        // The error of the parser is left out, because it may quote a line of the key.
        let key = PrivateKeyDer::from_pem_slice(secret_file::read(key_file).map_err(failed)?.expose().as_bytes());
        let key =
            key.map_err(|_| about(key_file, "no private key found; the file must be PEM, without a passphrase"))?;
        builder.with_client_auth_cert(certificates(chain)?, key).map_err(|error| match error {
            rustls::Error::General(_) => about(
                key_file,
                "the key must be ECDSA with P-256 or P-384, Ed25519, or RSA with 2048 to 8192 bits (not RSA-PSS)",
            ),
            error => about(key_file, error),
        })
    }
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let bytes = fs::read(path).map_err(|error| about(path, error))?;
    let text = without_bom(&bytes);
    let found: Vec<_> =
        CertificateDer::pem_slice_iter(text).collect::<Result<_, _>>().map_err(|error| about(path, error))?;
    if found.is_empty() {
        return Err(about(path, "no certificate found; the file must be PEM in UTF-8, with BEGIN CERTIFICATE"));
    }
    Ok(found)
}

fn failed(reason: impl ToString) -> TlsError {
    TlsError { reason: reason.to_string() }
}

fn about(path: &Path, reason: impl std::fmt::Display) -> TlsError {
    failed(format!("{}: {reason}", path.display()))
}
