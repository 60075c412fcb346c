//! Credentials, logins and TLS.

pub(crate) mod credentials;
pub(crate) mod login;
pub(crate) mod secret_file;
#[cfg(feature = "tls")]
pub(crate) mod tls;
