//! Sets up the security of a broker. [`tidelog_broker::access`] enforces it.
//!
//! - `startup`: loads the cluster secret and the certificates, and creates the first admin
//! - `joining`: lets a broker that was started alone join another cluster
//! - `upkeep`: background tasks that reload certificates and keys

mod joining;
pub(crate) mod startup;
pub(crate) mod upkeep;

pub use startup::check_files;
