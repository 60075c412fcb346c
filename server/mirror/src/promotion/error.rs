//! Why a promotion cannot be finished yet.

use tidelog_broker::mirrors::ChangeError;
use tidelog_client::{CallError, ErrorCode};
use tidelog_proto::api::v1;
use tidelog_proto::group::GroupId;
use tidelog_proto::ids::PartitionId;

use crate::image::ImageError;

/// A failed step of a promotion. The topics stay closed, and the step is repeated.
#[derive(Debug, thiserror::Error)]
pub(super) enum PromotionError {
    #[error(transparent)]
    Image(#[from] ImageError),
    #[error(transparent)]
    Change(#[from] ChangeError),
    #[error(transparent)]
    Client(#[from] CallError),
    #[error("queue {queue} in partition {partition} does not have its state yet: {error}")]
    Queue { queue: GroupId, partition: PartitionId, error: ImportError },
    #[error("AMQP's bindings are not imported yet: {}", .0.message)]
    Bindings(Box<v1::Error>),
}

/// Why the leader of a partition has not taken the state of a queue.
#[derive(Debug, thiserror::Error)]
pub(super) enum ImportError {
    /// The leader has no room for the state, or has answered with an error that is not retriable.
    #[error("{message}")]
    Refused { message: String },
    #[error(transparent)]
    Call(CallError),
    /// This broker has not granted itself the permit for the call.
    #[error("{}", .0.message)]
    NoPermit(Box<v1::Error>),
    #[error("it has no leader")]
    NoLeader,
    #[error("its leader does not answer")]
    NoAnswer,
}

impl ImportError {
    /// Checks whether the leader will never take the state, so that the promotion must go on without it.
    pub(super) const fn is_final(&self) -> bool {
        match self {
            Self::Refused { .. } => true,
            Self::Call(_) | Self::NoPermit(_) | Self::NoLeader | Self::NoAnswer => false,
        }
    }
}

impl From<CallError> for ImportError {
    fn from(error: CallError) -> Self {
        match &error {
            CallError::Refused { error, .. }
                if error.code == Some(ErrorCode::QueueStateFull) || !error.is_retriable() =>
            {
                Self::Refused { message: error.message.clone() }
            }
            _ => Self::Call(error),
        }
    }
}
