//! Authentication and permissions, on brokers with real sockets.
//!
//! - `secured.rs`: a broker that requires logins
//! - `wire.rs`: calls with any token, and their outcomes
//! - `rows.rs`, `matrix.rs`: every call, for each kind of caller
//! - `revocation.rs`: open streams whose permissions or credentials end
//! - `clients.rs`: sessions, tokens, quotas and encryption in the client
#![allow(clippy::unwrap_used, reason = "tests")]

mod clients;
mod matrix;
mod revocation;
mod rows;
mod secured;
mod wire;
