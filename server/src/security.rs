//! Sets up and changes the security of a cluster. [`tidelog_broker::access`] enforces it.
//!
//! - `startup`: loads the cluster secret and the certificates, and creates the first admin
//! - `joining`: lets a broker that was started alone join another cluster
//! - `files`: the cluster secret and the remembered requirement in the data directory
//! - `service`: the gRPC service `Security`, with `users`, `tokens`, `settings` and `login`
//! - `change`: proposes a change, and waits until all brokers have applied it
//! - `audited`: a change, as the audit log shows it
//! - `recovery`: how an operator with the cluster secret reaches a broker
//! - `trust`, `dial`: authentication between brokers, on the receiving and on the calling side
//! - `upkeep`: background tasks that reload certificates and keys
//! - `warnings`: settings that should be changed
//! - `audit_topic`: writes the audit log to its topic

pub(crate) mod audit_topic;
mod audited;
pub(crate) mod change;
mod files;
mod joining;
pub(crate) mod login;
pub mod recovery;
pub(crate) mod service;
mod settings;
pub(crate) mod startup;
mod tokens;
pub(crate) mod trust;
pub(crate) mod upkeep;
pub(crate) mod users;
mod warnings;

pub use startup::check_files;
pub use tidelog_grpc::dial::start_error::SecurityStartError;
