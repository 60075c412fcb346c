//! Lets a broker rejoin with its partitions, after a forced recovery has given up metadata that it had committed.
//!
//! Its replica is only a learner of the recovered group, so it may start again with an empty log. That takes a restart,
//! because the rest of the broker relies on metadata that never go back.

use tidelog_state::metadata::METADATA_LOG;

use super::old_replicas::mark;
use super::{Host, HostError};
use crate::directory::DirectoryIdentity;
use crate::metadata_group::MetadataGroup;

/// An empty file in the data directory. While it exists, a start sets the metadata log aside.
const SUPERSEDED_METADATA_FILE: &str = "metadata-superseded";

impl Host {
    /// Makes the next start copy the metadata from the cluster, if a forced recovery has superseded those of `group`.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub async fn note_superseded_metadata(&self, group: &MetadataGroup) -> Result<(), HostError> {
        if !group.is_superseded() {
            return Ok(());
        }
        // A founder with an empty log would create the cluster a second time.
        let identity = DirectoryIdentity { is_founder: false, ..self.me.identity };
        self.in_dir(self.path().to_owned(), move |environment, dir| {
            identity.write(environment, dir)?;
            mark(environment, dir, SUPERSEDED_METADATA_FILE)
        })
        .await
    }

    /// Sets the metadata log aside, if it is superseded. Idempotent.
    pub(super) async fn set_superseded_metadata_aside(&self) -> Result<(), HostError> {
        if self.has_superseded_metadata().await? {
            let dir = self.quarantine(METADATA_LOG).await?;
            tracing::warn!(dir = %dir.display(), "superseded metadata set aside, copying those of the cluster");
            self.keep_metadata().await?;
        }
        Ok(())
    }

    /// Makes later starts keep the metadata log.
    pub(super) async fn keep_metadata(&self) -> Result<(), HostError> {
        if !self.has_superseded_metadata().await? {
            return Ok(());
        }
        self.in_dir(self.path().to_owned(), |environment, dir| {
            environment.remove_file(&dir.join(SUPERSEDED_METADATA_FILE))?;
            environment.sync_dir(dir)
        })
        .await
    }

    async fn has_superseded_metadata(&self) -> Result<bool, HostError> {
        self.in_dir(self.path().to_owned(), |environment, dir| {
            Ok(environment.list_files(dir)?.iter().any(|file| file == SUPERSEDED_METADATA_FILE))
        })
        .await
    }
}
