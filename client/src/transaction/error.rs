//! Errors of transactions.

use tidelog_proto::error_code::{ErrorCode, ExtendedErrorCode};
use tidelog_proto::group::GroupNameError;

use crate::{BrokerError, CallError, CommitError, ProduceError, ProducerConfigError, SendError, SettleError};

/// A transaction has failed, or a transactional producer cannot start.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TransactionError {
    /// Nothing of the transaction takes effect. The producer can begin the next one.
    #[error("the transaction is aborted: {0}")]
    Aborted(Box<AbortCause>),
    /// Another producer has taken over the transactional id, or the id has expired or was deleted. This producer must
    /// stop.
    #[error("the producer is fenced{}: {error}", if *.may_be_committed { ", and its last transaction may be committed" } else { "" })]
    #[non_exhaustive]
    Fenced {
        /// The broker's error.
        error: BrokerError,
        /// Whether the commit was tried before, and may have succeeded then. Otherwise the transaction is aborted.
        may_be_committed: bool,
    },
    /// The coordinator has not answered the commit. The transaction takes effect as a whole or not at all, and
    /// [`TransactionalProducer::resolve`](crate::TransactionalProducer::resolve) finds out which.
    #[error("the transaction may or may not be committed: {0}")]
    OutcomeUnknown(CallError),
    /// The coordinator has refused or not answered a call other than a commit.
    #[error("{0}")]
    Call(CallError),
    /// The transactional id is invalid.
    #[error("transactional id: {0}")]
    Id(GroupNameError),
    /// A setting of the producer is invalid.
    #[error("{0}")]
    Config(ProducerConfigError),
    /// The producer is not idempotent.
    #[error("transactions need an idempotent producer with Acks::All; leave out idempotent and acks")]
    NotIdempotent,
}

/// Why a transaction cannot commit.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum AbortCause {
    /// A record was not accepted.
    #[error("{0}")]
    Send(SendError),
    /// A batch has failed.
    #[error("{0}")]
    Produce(ProduceError),
    /// The offsets of a consumer were not added.
    #[error("{0}")]
    Offsets(CommitError),
    /// A job was not accepted.
    #[error("{0}")]
    Accept(SettleError),
    /// The coordinator has refused the commit, for example after the timeout of the transaction.
    #[error("{0}")]
    Coordinator(BrokerError),
    /// The application has dropped the future of a call, which may have added only a part of its work.
    #[error("a call of the transaction was cancelled before it had ended")]
    Cancelled,
}

impl TransactionError {
    /// Checks whether nothing of the transaction takes effect, and the producer can begin the next one.
    #[must_use]
    pub const fn is_aborted(&self) -> bool {
        matches!(self, Self::Aborted(_))
    }

    /// Checks whether the producer has lost its transactional id, and must stop.
    #[must_use]
    pub const fn is_fenced(&self) -> bool {
        matches!(self, Self::Fenced { .. })
    }

    /// Checks whether the transaction may be committed despite the error.
    #[must_use]
    pub const fn is_outcome_unknown(&self) -> bool {
        matches!(self, Self::OutcomeUnknown(_) | Self::Fenced { may_be_committed: true, .. })
    }

    /// Checks whether the work has certainly had no effect, and may succeed in a new transaction of this producer.
    #[must_use]
    pub fn is_retriable(&self) -> bool {
        match self {
            Self::Aborted(cause) => cause.is_retriable(),
            Self::Call(error) => error.is_retriable(),
            Self::Fenced { .. } | Self::OutcomeUnknown(_) | Self::Id(_) | Self::Config(_) | Self::NotIdempotent => {
                false
            }
        }
    }

    /// Returns the error with which a broker has refused the transaction or a part of it.
    #[must_use]
    pub fn broker_error(&self) -> Option<&BrokerError> {
        match self {
            Self::Aborted(cause) => cause.broker_error(),
            Self::Fenced { error, .. } | Self::Call(CallError::Refused { error, .. }) => Some(error),
            _ => None,
        }
    }
}

impl From<AbortCause> for TransactionError {
    fn from(cause: AbortCause) -> Self {
        match cause.broker_error().filter(|error| fences(error)) {
            Some(error) => Self::Fenced { error: error.clone(), may_be_committed: false },
            None => Self::Aborted(Box::new(cause)),
        }
    }
}

impl AbortCause {
    const fn broker_error(&self) -> Option<&BrokerError> {
        match self {
            Self::Send(SendError::Topic { error, .. })
            | Self::Produce(ProduceError::Refused { error, .. })
            | Self::Offsets(CommitError::Refused(error))
            | Self::Accept(SettleError::Refused(error))
            | Self::Coordinator(error) => Some(error),
            _ => None,
        }
    }

    fn is_retriable(&self) -> bool {
        match self {
            Self::Send(error) => error.is_retriable(),
            Self::Produce(error) if error.is_retriable() => true,
            Self::Offsets(error) if error.is_retriable() => true,
            Self::Offsets(CommitError::Fenced) | Self::Cancelled => true,
            Self::Produce(_) | Self::Offsets(_) | Self::Accept(_) | Self::Coordinator(_) => {
                self.broker_error().is_some_and(|error| error.is_retriable() || spares_next_transaction(error))
            }
        }
    }
}

/// Checks whether an error means that the producer has lost its transactional id.
pub(super) fn fences(error: &BrokerError) -> bool {
    matches!(
        error.extended_code(),
        Some(ExtendedErrorCode::ProducerFenced | ExtendedErrorCode::InvalidProducerIdMapping)
    )
}

/// Checks whether an error is about this transaction or lock only, so that the same work may succeed in the next one.
fn spares_next_transaction(error: &BrokerError) -> bool {
    use ErrorCode::{InvalidProducerEpoch, InvalidRecordState, InvalidTxnState, OutOfOrderSequence};
    matches!(error.code, Some(InvalidProducerEpoch | InvalidTxnState | OutOfOrderSequence | InvalidRecordState))
        || error.extended_code() == Some(ExtendedErrorCode::TransactionAbortable) && error.limit().is_none()
}
