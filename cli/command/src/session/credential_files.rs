//! The files with which a command authenticates and verifies brokers.

use std::env;
use std::path::{self, PathBuf};

use clap::Args;
use tidelog_client::Tls;

use crate::error::SecurityError;
use crate::flags::values;

/// The keys of the files in a context. In upper case after `TIDELOG_`, each is also an environment variable.
pub(crate) const KEYS: [&str; 4] = ["token_file", "ca_file", "cert_file", "key_file"];

/// The files for a connection. A flag overrides its variable, which overrides the context.
#[derive(Clone, Debug, Default, PartialEq, Eq, Args)]
pub struct CredentialFiles {
    /// File with an API token or a JWT. The defaults, in order of precedence, are TIDELOG_TOKEN_FILE, TIDELOG_TOKEN,
    /// the context, the session of `tidelog login`.
    #[arg(long, value_name = "FILE", value_parser = values::path(), help_heading = "Connection")]
    pub token_file: Option<PathBuf>,
    /// Use TLS, and trust the authorities in this PEM file [default: TIDELOG_CA_FILE, or the context]. Addresses that
    /// start with https:// use TLS without it, and trust the system's authorities.
    #[arg(long, value_name = "FILE", value_parser = values::path(), help_heading = "Connection")]
    ca_file: Option<PathBuf>,
    /// Use TLS with the client certificate in this PEM file [default: TIDELOG_CERT_FILE, or the context].
    #[arg(long, value_name = "FILE", value_parser = values::path(), help_heading = "Connection")]
    cert_file: Option<PathBuf>,
    /// PEM file with the key of the client certificate [default: TIDELOG_KEY_FILE, or the context].
    #[arg(long, value_name = "FILE", value_parser = values::path(), help_heading = "Connection")]
    key_file: Option<PathBuf>,
}

impl CredentialFiles {
    /// Returns the files that `path` finds for each of `KEYS`.
    pub fn by_key(path: impl Fn(&str) -> Option<PathBuf>) -> Self {
        let [token_file, ca_file, cert_file, key_file] = KEYS.map(path);
        Self { token_file, ca_file, cert_file, key_file }
    }

    pub fn from_environment() -> Self {
        let variable = |key: &str| env::var_os(format!("TIDELOG_{}", key.to_ascii_uppercase()));
        Self::by_key(|key| variable(key).filter(|path| !path.is_empty()).map(PathBuf::from))
    }

    /// Lists the files that are set, each with its key.
    pub fn entries(&self) -> impl Iterator<Item = (&'static str, &PathBuf)> {
        let paths = [&self.token_file, &self.ca_file, &self.cert_file, &self.key_file];
        KEYS.into_iter().zip(paths).filter_map(|(key, path)| Some((key, path.as_ref()?)))
    }

    /// Takes each file that is not set from `other`.
    pub fn or(&self, other: &Self) -> Self {
        Self::by_key(|key| {
            self.entries().chain(other.entries()).find(|(known, _)| *known == key).map(|(_, path)| path.clone())
        })
    }

    /// Returns the same files by paths that work from any directory.
    pub fn absolute(&self) -> Self {
        Self::by_key(|key| {
            self.entries().find(|(known, _)| *known == key).and_then(|(_, path)| path::absolute(path).ok())
        })
    }

    /// Returns the TLS settings for a cluster at `addresses`; `None` if it is reached without TLS.
    pub fn tls(&self, addresses: &str) -> Result<Option<Tls>, SecurityError> {
        if self.cert_file.is_some() != self.key_file.is_some() {
            return Err(SecurityError::HalfCertificate);
        }
        let identity = self.cert_file.as_deref().zip(self.key_file.as_deref());
        let is_wanted = self.ca_file.is_some() || identity.is_some() || is_https(addresses);
        Ok(is_wanted.then(|| Tls::from_files(self.ca_file.as_deref(), identity)).transpose()?)
    }
}

/// Checks whether a list of addresses asks for TLS.
pub fn is_https(addresses: &str) -> bool {
    addresses.to_ascii_lowercase().contains("https://")
}
