//! Errors about credentials, TLS and rules.

use std::io;
use std::path::PathBuf;

use tidelog_broker::access::ClusterSecretError;
use tidelog_client::Grantee;
use tidelog_proto::security::scram::ScramError;

#[derive(Debug, thiserror::Error)]
pub enum SecurityError {
    #[error("{0}")]
    Password(ScramError),
    #[error("cannot read the standard input: {0}")]
    Input(io::Error),
    #[error("without a terminal, a login needs --user NAME and --password-stdin")]
    NoTerminal,
    #[error("{0}")]
    Secret(#[from] ClusterSecretError),
    #[error("{} exists already; choose another file", path.display())]
    SecretExists { path: PathBuf },
    #[error("{0}")]
    Authority(tidelog_port::tls::TlsError),
    #[error("{0}")]
    Tls(#[from] tidelog_client::TlsError),
    #[error("a client certificate needs both --cert-file and --key-file")]
    HalfCertificate,
    #[error("{grantee} has no such rule of its own; to see the rules that apply, run: tidelog acl list {grantee}")]
    NoSuchRule { grantee: Grantee },
    #[error("a prefix cannot be checked; name one topic or group")]
    Prefix,
    #[error("{} is not an export of tidelog acl export: {reason}", path.display())]
    NotAnExport { path: PathBuf, reason: String },
}
