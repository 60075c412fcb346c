//! Decides what each caller may do.
//!
//! Each protocol authenticates a call before its body is read, and creates an [`Access`]. A handler needs a
//! `Permit` to reach a topic, a group, a queue or the cluster, and only `Access` creates permits. An open cluster runs
//! the same code, and grants every permit.
//!
//! - `gate`, `scram`: authentication of callers
//! - `identity`: a caller
//! - `permission`, `permit`: authorization
//! - `cluster_secret`, `tokens`, `ticket`, `jwt`, `claims`, `subject`: keys and credentials
//! - `failed_logins`: slows down the guessing of passwords
//! - `quota`: limits the rates of each user
//! - `audit`, `changes`, `unauthorized`: what callers did, with which outcome, and what a required login would refuse

pub mod audit;
pub mod changes;
mod claims;
pub mod cluster_secret;
mod failed_logins;
pub mod gate;
pub mod identity;
pub mod jwt;
pub mod permission;
pub mod permit;
pub mod quota;
pub mod scram;
pub mod subject;
pub mod ticket;
pub mod tokens;
mod unauthorized;

pub use cluster_secret::{ClusterSecret, ClusterSecretError, read_secret_file};
pub use permit::Access;
