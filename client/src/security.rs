//! Credentials, TLS, the management of users and rules, and the encryption of values.

pub(crate) mod credentials;
#[cfg(feature = "encryption")]
pub(crate) mod keyring;
pub(crate) mod login;
pub(crate) mod secret_file;
#[cfg(feature = "tls")]
pub(crate) mod tls;
