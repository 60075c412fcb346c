//! Errors of the object store, and of reads that may need it.

use std::ops::Range;

use tidelog_log::ReadError;
use tidelog_proto::api::v1;
use tidelog_proto::error_code::{ErrorCode, ExtendedErrorCode};
use tidelog_proto::ids::Offset;
use tidelog_raft::metadata::{ClusterId, StoreId};
use tidelog_tier::StoreError;

/// Why the store cannot be used, or lacks something.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ColdError {
    #[error("this broker has no object store; set tier_url")]
    NoStore,
    #[error("the object store lacks its ID, the object `store`; check tier_url, and that the store was not emptied")]
    NoId,
    #[error("tier_url leads to the object store {found}, but this cluster's objects are in {expected}; correct it")]
    OtherStore { found: StoreId, expected: StoreId },
    #[error("object store: {0}")]
    Store(StoreError),
    #[error("the object store does not answer")]
    Silent,
    #[error("the object {key} is missing")]
    Missing { key: String },
    #[error("the object {key} is damaged")]
    Damaged { key: String },
    #[error("offsets {} to {} cannot be read: {cause}", .offsets.start, .offsets.end.get().saturating_sub(1))]
    Unreadable { offsets: Range<Offset>, cause: Box<Self> },
    #[error(
        "offsets {} to {} are damaged, and no replica has a copy; continue at offset {}",
        .offsets.start, .offsets.end.get() - 1, .offsets.end
    )]
    Lost { offsets: Range<Offset> },
    /// A follower has yet to learn of the object.
    #[error("offset {offset} is neither on this broker nor in an object that it knows")]
    Unlisted { offset: Offset },
    #[error(
        "cluster {owner} has taken the objects over with tidelog tier restore --own, and may delete them; stop this \
         cluster, or, if that one is gone, move the folder {folder} out of the store"
    )]
    TakenOver { owner: ClusterId, folder: String },
    #[error(
        "the object store has been written since the state that these brokers have, so they upload and delete nothing; \
         they run on older copies of their disks, or a copy of this cluster has run; to see what to do, run: tidelog \
         tier claim --dry-run"
    )]
    LeaseLost,
    #[error("the lease on the object store is not renewed yet: {reason}")]
    NotRenewed { reason: String },
    #[error(
        "this cluster only reads the object store: it has tier_read_only, or the store belongs to the cluster that it was copied from"
    )]
    ReadOnly,
    #[error("the broker is shutting down")]
    Stopped,
}

impl ColdError {
    /// Checks whether the store works, but has lost something.
    pub fn is_damage(&self) -> bool {
        matches!(self, Self::Missing { .. } | Self::Damaged { .. } | Self::Unreadable { .. })
    }
}

impl From<ColdError> for v1::Error {
    fn from(error: ColdError) -> Self {
        if matches!(error, ColdError::Lost { .. }) {
            return Self::extended(ExtendedErrorCode::RecordsDamaged, error.to_string());
        }
        Self::new(if error.is_damage() { ErrorCode::CorruptLog } else { ErrorCode::StorageError }, error.to_string())
    }
}

/// A failed read of a partition.
#[derive(Debug, thiserror::Error)]
pub enum ReadFailure {
    #[error(transparent)]
    Log(#[from] ReadError),
    #[error(transparent)]
    Cold(#[from] ColdError),
    /// The read of these offsets must be repeated with the chunk of the first.
    #[error("offset {} is not downloaded yet", .0.start)]
    NotLoaded(Range<Offset>),
}
