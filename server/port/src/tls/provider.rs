//! The cryptography behind TLS, and the errors of setting it up.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::{ClientConfig, RootCertStore};
use tidelog_proto::security::SecretFileError;
use tidelog_proto::text::without_bom;

/// The kinds of keys that the provider supports.
pub(super) const KEY_KINDS: &str = "ECDSA with P-256 or P-384, Ed25519, or RSA with 2048 to 8192 bits (not RSA-PSS)";

/// TLS cannot be set up.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// The processor is too old.
    #[error(
        "this processor lacks features that TLS needs (AES, AVX2, ADX, BMI2, PCLMULQDQ); in a virtual machine, \
         select the processor model of the host"
    )]
    Processor,
    /// The cryptography does not exist for this kind of processor.
    #[error(
        "TLS needs an x86_64 or aarch64 processor, and this program is built for {}; set tls = off, \
         and use no https address",
        std::env::consts::ARCH
    )]
    Architecture,
    /// The file of a private key cannot be read.
    #[error(transparent)]
    KeyFile(#[from] SecretFileError),
    /// A file does not hold what its config asks for.
    #[error("{}: {reason}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        reason: String,
    },
    /// The broker cannot issue its own certificate.
    #[error("cannot issue a certificate: {0}")]
    Issue(String),
    /// The TLS library has rejected the settings.
    #[error(transparent)]
    Library(#[from] rustls::Error),
}

impl TlsError {
    pub(super) fn file(path: &Path, reason: impl ToString) -> Self {
        Self::File { path: path.to_owned(), reason: reason.to_string() }
    }
}

/// Returns the provider. Call it before any other function of `graviola`, which panics on an unsupported processor.
#[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
pub fn provider() -> Result<Arc<CryptoProvider>, TlsError> {
    graviola::util::is_cpu_supported().then(|| Arc::new(rustls_graviola::default_provider())).ok_or(TlsError::Processor)
}

/// Fails, because there is no provider for this target.
#[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
pub fn provider() -> Result<Arc<CryptoProvider>, TlsError> {
    Err(TlsError::Architecture)
}

/// Returns the settings of a client that trusts `roots`, and offers the application protocol `protocol`.
pub fn client_config(roots: Vec<CertificateDer<'static>>, protocol: &[u8]) -> Result<Arc<ClientConfig>, TlsError> {
    let mut store = RootCertStore::empty();
    store.add_parsable_certificates(roots);
    let builder = ClientConfig::builder_with_provider(provider()?).with_safe_default_protocol_versions()?;
    let mut config = builder.with_root_certificates(store).with_no_client_auth();
    config.alpn_protocols = vec![protocol.to_vec()];
    Ok(Arc::new(config))
}

/// Reads the certificates of a PEM file.
pub fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let bytes = std::fs::read(path).map_err(|error| TlsError::file(path, error))?;
    let text = without_bom(&bytes);
    let certificates: Vec<_> =
        CertificateDer::pem_slice_iter(text).collect::<Result<_, _>>().map_err(|error| TlsError::file(path, error))?;
    if certificates.is_empty() {
        return Err(TlsError::file(
            path,
            "no certificate found; the file must be PEM in UTF-8, with BEGIN CERTIFICATE",
        ));
    }
    Ok(certificates)
}
