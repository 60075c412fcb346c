//! Reads and changes the list of a partition's objects, and frees the segments that they hold.

use std::io;
use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tidelog_log::LogWriter;
use tidelog_proto::ids::{LeaderEpoch, RaftIndex, RaftTerm};
use tidelog_state::tier::{Manifest, TierEntry, TierState};

use super::{CleanUpError, Group, Hold};
use crate::consensus::apply_result::Outcome;
use crate::consensus::entry::Proposal;
use crate::consensus::storage_requests::with_writer;
use crate::replica::Release;
use crate::replicated_log::ProduceError;

impl Group {
    /// Tells the replica that its topic may have objects. A new replica learns of them only as it catches up, and must
    /// not take the start of its own log for that of the partition until then.
    pub fn expect_objects(&self) {
        self.partition.expect_objects();
    }

    /// Returns the list of objects, as of the last applied entry.
    #[must_use]
    pub fn tier_state(&self) -> Arc<TierState> {
        self.partition.tier_state()
    }

    /// Commits an entry, and waits until it is applied. Returns whether it fitted the state. The cluster must have
    /// version 4. If the future is dropped, the entry may still be applied, but not after a later one.
    ///
    /// # Errors
    /// This replica no longer leads in `epoch`, or the outcome is unknown.
    pub fn change_tier(&self, entry: &TierEntry, epoch: LeaderEpoch) -> BoxFuture<'_, Result<bool, ProduceError>> {
        let proposal = Proposal::Tier(entry.encode(), RaftTerm::new(epoch.get().into()));
        async move {
            match self.replica.propose(proposal).await?.outcome {
                Outcome::Tier { is_applied } => Ok(is_applied),
                _ => Err(ProduceError::NotLeader(*self.replica.leadership.borrow())),
            }
        }
        .boxed()
    }

    /// Seals the active segment on every replica.
    ///
    /// # Errors
    /// The entry is not known to be committed.
    pub fn seal_segment(&self) -> BoxFuture<'_, Result<(), ProduceError>> {
        self.seal().boxed()
    }

    /// Returns the manifest of the current state, once that state survives a power loss.
    ///
    /// # Errors
    /// The log could not be synced.
    pub fn manifest(&self, epoch: LeaderEpoch, saved_ms: i64) -> BoxFuture<'_, io::Result<Manifest>> {
        async move {
            let state = TierState::clone(&self.tier_state());
            let queues = self.partition.queues().clone();
            let queues = queues.for_restore(state.covered_end());
            with_writer(&self.replica.log.handle, LogWriter::sync).await?;
            let end_index = self.replica.log.reader.end_index();
            let high_watermark = *self.partition.high_watermark.borrow();
            Ok(Manifest { state, epoch, end_index, high_watermark, saved_ms, queues })
        }
        .boxed()
    }

    /// Deletes this replica's segments below the local start, if the store has records that the replica lacks.
    ///
    /// # Errors
    /// The group has stopped, or a file operation failed.
    pub fn release_uploaded(&self) -> BoxFuture<'_, Result<(), CleanUpError>> {
        self.release(Release::BelowLogStart, Hold { offset: None, index: Some(RaftIndex::ZERO) }).boxed()
    }

    /// Returns the first entry that the replica must keep. Queues read uploaded entries from the store, so their hold
    /// on `wanted` yields to the uploaded end. That end keeps segments without records, which no offset protects.
    pub(super) fn held_index(&self, wanted: Option<RaftIndex>) -> Option<RaftIndex> {
        let local_start = self.replica.log.reader.log_start_offset();
        let Some(tier) = self.partition.tier().filter(|tier| !tier.is_copy && tier.log_start < local_start) else {
            return wanted;
        };
        // A follower without space takes the leader's local start before it has the entries that add the objects.
        (local_start <= tier.uploaded.offset).then_some(tier.uploaded.index)
    }
}
