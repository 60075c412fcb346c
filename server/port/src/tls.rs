//! TLS, by `rustls` with the provider `graviola`, which needs no C compiler.
//!
//! - `provider`: the cryptography, and the processors that support it
//! - `authority`: the cluster's own certificate authority, whose key follows from the cluster secret
//! - `key_pair`: the keys of that authority and its certificates; `no_key_pair` on targets without the provider
//! - `certificate`: the names and the validity of a certificate
//! - `acceptor`: TLS on the broker's ports, with certificates that are reloaded
//! - `clients`: the certificates of clients, and the connections that depend on them
//! - `dialer`: TLS on connections to other brokers

pub mod acceptor;
pub mod authority;
mod certificate;
mod clients;
pub mod dialer;
#[cfg_attr(not(any(target_arch = "x86_64", target_arch = "aarch64")), path = "tls/no_key_pair.rs")]
mod key_pair;
pub mod provider;

pub use authority::authority_pem;
pub use provider::TlsError;
