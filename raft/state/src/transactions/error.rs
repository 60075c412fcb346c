//! Why a step of a transaction is rejected.

use tidelog_proto::api::v1;
use tidelog_proto::error_code::{ErrorCode, ExtendedErrorCode};

use super::EndCause;

/// A rejected step of a transaction. The state is unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransactionError {
    /// The id does not exist.
    #[error("the transactional id is unknown: it has expired, was deleted, or was never initialized")]
    UnknownId,
    /// The caller's epoch is outdated.
    #[error("the producer is fenced: its transactional id has another producer or epoch")]
    Fenced,
    /// The timeout or an operator has aborted the caller's transaction.
    #[error("the transaction was aborted by {}", if *.0 == EndCause::Timeout { "its timeout" } else { "an operator" })]
    Aborted(EndCause),
    /// The transaction has ended, or has not begun.
    #[error("the transaction is not open")]
    NotOpen,
    /// The producer has ended the transaction with the other outcome.
    #[error("the transaction has already ended with the other outcome")]
    OtherOutcome,
    /// The id has a transaction that must finish first.
    #[error("the transactional id has a transaction that has not ended in all its partitions")]
    Busy,
    /// The command needs a spare producer id.
    #[error("the coordinator needs a new producer id")]
    NeedsProducerId,
    /// A batch lacks the attribute "transactional".
    #[error("the producer has an open transaction, but the batch is not transactional")]
    NotTransactional,
    /// A limit is exceeded.
    #[error("the transaction exceeds the limit {name} of {max}")]
    Limit {
        /// The name in replies.
        name: &'static str,
        /// The highest allowed value.
        max: usize,
    },
}

impl TransactionError {
    /// Returns the error for replies.
    #[must_use]
    pub fn to_error(self) -> v1::Error {
        let extended = |code| v1::Error::extended(code, self.to_string());
        match self {
            Self::UnknownId => extended(ExtendedErrorCode::InvalidProducerIdMapping),
            Self::Fenced => extended(ExtendedErrorCode::ProducerFenced),
            Self::Aborted(_) => extended(ExtendedErrorCode::TransactionAbortable),
            Self::NotOpen | Self::OtherOutcome | Self::NotTransactional => {
                v1::Error::new(ErrorCode::InvalidTxnState, self.to_string())
            }
            Self::Busy | Self::NeedsProducerId => extended(ExtendedErrorCode::ConcurrentTransactions),
            Self::Limit { name, max } => {
                let limit = v1::ExceededLimit { name: name.to_owned(), allowed: max as u64, ..Default::default() };
                v1::Error { limit: Some(limit), ..extended(ExtendedErrorCode::TransactionAbortable) }
            }
        }
    }
}
