//! The TLS settings of requests to a registry.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{env, fs, io};

use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, RootCertStore};
use tidelog_client::Tls;
use tidelog_proto::security::SYSTEM_CA_FILES;
use tidelog_proto::text::without_bom;

use super::RegistrySettings;

pub(super) fn config(is_https: bool, settings: &RegistrySettings) -> io::Result<ClientConfig> {
    let builder = ClientConfig::builder_with_provider(Arc::new(rustls_graviola::default_provider()));
    let builder = builder.with_safe_default_protocol_versions().map_err(io::Error::other)?;
    let mut roots = RootCertStore::empty();
    if !is_https {
        // The HTTP client needs settings even so.
        return Ok(builder.with_root_certificates(roots).with_no_client_auth());
    }
    if settings.cert_file.is_some() != settings.key_file.is_some() {
        return Err(io::Error::other("a client certificate needs both its file and that of its key"));
    }
    let identity = settings.cert_file.as_deref().zip(settings.key_file.as_deref());
    // The processor and the files get the same checks and messages as for a broker.
    Tls::from_files(settings.ca_file.as_deref(), identity).map_err(io::Error::other)?;
    let named = settings.ca_file.clone().or_else(|| env::var_os("SSL_CERT_FILE").map(PathBuf::from));
    if let Some(path) = named.or_else(|| SYSTEM_CA_FILES.into_iter().map(PathBuf::from).find(|path| path.exists())) {
        roots.add_parsable_certificates(read_pem(&path)?);
    }
    let builder = builder.with_root_certificates(roots);
    let Some((cert_file, key_file)) = identity else { return Ok(builder.with_no_client_auth()) };
    let key = read_pem(key_file)?.into_iter().next().ok_or_else(|| not_pem(key_file))?;
    builder.with_client_auth_cert(read_pem(cert_file)?, key).map_err(io::Error::other)
}

fn read_pem<T: PemObject>(path: &Path) -> io::Result<Vec<T>> {
    let bytes = fs::read(path)?;
    let text = without_bom(&bytes);
    // The error of the parser may quote a line of a key.
    T::pem_slice_iter(text).collect::<Result<_, _>>().map_err(|_| not_pem(path))
}

fn not_pem(path: &Path) -> io::Error {
    io::Error::other(format!("{}: the file must be PEM in UTF-8", path.display()))
}
