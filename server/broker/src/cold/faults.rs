//! Why work on the object store fails, for alerts, and for the work that must wait for the store.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use tidelog_log::LogIdentity;

use super::ColdError;

/// The last failure of each kind of work, until that work succeeds.
#[derive(Debug, Default)]
pub(crate) struct Faults {
    /// The check of the store's ID.
    pub(crate) store: Mutex<Option<ColdError>>,
    /// The deletion of the objects of deleted topics.
    pub(crate) purge: Mutex<Option<ColdError>>,
    /// The uploads and deletions of each led partition.
    pub(crate) rounds: Mutex<BTreeMap<LogIdentity, String>>,
    /// Saving the state of the cluster.
    pub(crate) save: Mutex<Option<String>>,
}
