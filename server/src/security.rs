//! Sets up the security of a broker. [`tidelog_broker::access`] enforces it.
//!
//! - `startup`: loads the cluster secret and the certificates, and creates the first admin
//! - `joining`: lets a broker that was started alone join another cluster
//! - `recovery`: how an operator with the cluster secret reaches a broker
//! - `upkeep`: background tasks that reload certificates and keys

mod joining;
pub mod recovery;
pub(crate) mod startup;
pub(crate) mod upkeep;

pub use startup::check_files;
pub use tidelog_grpc::dial::start_error::SecurityStartError;
