//! Transactions, as pure state machines. The model is version 2 of Kafka's transactions (KIP-890).
//!
//! The coordinator of a transactional id keeps it in [`TransactionalIds`], and decides the outcome of its transactions.
//! Each participant, a partition with records, offsets or accepts of a transaction, keeps a [`Ledger`].
//!
//! ```text
//! producer        coordinator             participant
//! first batch ──────────────────────────► asks for the number
//!                 Add               ◄───
//!                                   ───►  Begin, then the batch
//! commit ───────► Decide            ───►  End
//!        ◄─────── Finish            ◄───
//! ```
//!
//! Everything is decided when an entry is applied. A late or repeated message may reach a log, but changes no outcome,
//! because it names the epoch or the number of its transaction.

mod aborted;
mod error;
mod ids;
mod ledger;
mod producer;
mod stored;
#[cfg(test)]
mod tests;

use tidelog_proto::ids::{ProducerEpoch, ProducerId};

pub use aborted::AbortedRanges;
pub use error::TransactionError;
pub use ids::{TransactionCommand, TransactionReply, TransactionStep, TransactionalIds};
pub use ledger::{Begin, End, Ledger, LedgerEntry, OpenTransaction};
pub use producer::{ActiveTransaction, Decision, EndCause, Progress, TransactionalProducer};
pub use stored::StoredLedgerError;

/// Orders the transactions of one transactional id. Only brokers see it. Unlike the producer epoch, it also tells apart
/// the transactions of version 1 of Kafka's protocol.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct TransactionNumber(pub u64);

/// The identity that a producer writes into its batches.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ProducerIdAndEpoch {
    /// The producer id.
    pub id: ProducerId,
    /// The producer epoch.
    pub epoch: ProducerEpoch,
}

/// How a transaction ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Its records, offsets and accepts take effect.
    Commit,
    /// None of them does.
    Abort,
}

impl Outcome {
    /// Converts the flag that messages have.
    #[must_use]
    pub const fn of(commit: bool) -> Self {
        if commit { Self::Commit } else { Self::Abort }
    }
}

/// Limits of the state machines. They are not configurable, because all replicas must apply the same ones. Models use
/// smaller ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TransactionLimits {
    /// The last epoch of a producer id. Kafka's clients take the one above it for exhausted.
    pub epoch_max: u16,
    /// The estimated size of all transactional ids of one coordinator.
    pub ids_bytes_max: usize,
    /// The participants of one transaction.
    pub participants_max: usize,
    /// The open transactions of one participant.
    pub open_max: usize,
    /// How many producers' last transactions a participant remembers.
    pub ended_max: usize,
}

impl TransactionLimits {
    /// The limits of every broker.
    pub const DEFAULT: Self = Self {
        epoch_max: 32_766,
        ids_bytes_max: 12 * 1024 * 1024,
        participants_max: 4096,
        open_max: 5000,
        ended_max: 10_000,
    };
}

impl Default for TransactionLimits {
    fn default() -> Self {
        Self::DEFAULT
    }
}
