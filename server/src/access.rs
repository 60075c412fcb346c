//! Decides what each caller may do.
//!
//! The `layer` authenticates every gRPC call before its body is read, and attaches an [`Access`]. A handler needs a
//! `Permit` to reach a topic, a group, a queue or the cluster, and only `Access` creates permits. An open cluster runs
//! the same code, and grants every permit.
//!
//! - [`calls`]: the table of all calls, with the permission that each needs
//! - `layer`, `gate`: authentication of calls, and the state that it needs
//! - `identity`, `origin`: a caller, and its connection
//! - `permission`, `permit`: authorization
//! - `cluster_secret`, `tokens`, `jwt`, `claims`: keys and credentials
//! - `failed_logins`: slows down the guessing of passwords
//! - `quota`: limits the rates of each user
//! - `audit`, `unauthorized`: what callers did, and what a required login would refuse

pub(crate) mod audit;
pub mod calls;
mod claims;
pub(crate) mod cluster_secret;
mod failed_logins;
pub(crate) mod gate;
pub(crate) mod identity;
pub(crate) mod jwt;
pub(crate) mod layer;
pub(crate) mod origin;
pub(crate) mod permission;
pub(crate) mod permit;
pub(crate) mod quota;
pub(crate) mod tokens;
mod unauthorized;

pub use cluster_secret::{ClusterSecret, ClusterSecretError, read_secret_file};
pub use permit::Access;
