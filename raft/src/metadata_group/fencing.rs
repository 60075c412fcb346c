//! Keeps a broker out of the cluster if its data directory does not fit the cluster's history.

use tidelog_proto::ids::BrokerId;

use super::{MetadataGroup, ProposeError, metadata_replica};

impl MetadataGroup {
    /// Describes the conflict and its remedy, if the leader lacks metadata that this replica has committed. The broker
    /// must then serve no partitions.
    #[must_use]
    pub fn conflict(&self) -> Option<String> {
        let broker = self.peers.me().identity.broker_id;
        if !self.local.replica().log.history.is_contradicted() {
            return None;
        }
        Some(if self.is_superseded() {
            format!(
                "broker {broker} has committed metadata that a forced recovery gave up; start it again with the same \
                 directory: it then sets these metadata aside, and keeps its partitions"
            )
        } else {
            format!(
                "broker {broker} has committed metadata that its cluster lacks, after another broker was restored from \
                 a copy; keep its directory, which may have the last copy of records, run tidelog cluster replace \
                 {broker}, and start it with a new one"
            )
        })
    }

    /// Checks whether the conflict stems from a forced recovery.
    pub(crate) fn is_superseded(&self) -> bool {
        self.local.replica().log.history.is_superseded()
    }

    /// Returns the brokers that have refused the log of this replica for a [conflict](Self::conflict), until they
    /// rejoin, or are replaced or removed.
    #[must_use]
    pub fn brokers_in_conflict(&self) -> Vec<BrokerId> {
        let dissenters = self.local.replica().log.history.dissenters();
        let state = self.local.view.state.borrow();
        let brokers = state.brokers().filter(|(id, it)| dissenters.contains(&metadata_replica(*id, it.directory_id)));
        brokers.map(|(id, _)| id).collect()
    }

    /// Fails if this broker must not change the metadata, and so cannot register.
    pub(super) fn check_welcome(&self) -> Result<(), ProposeError> {
        self.conflict().or_else(|| self.peers.rejection()).map_or(Ok(()), |reason| Err(ProposeError::Unwelcome(reason)))
    }
}
