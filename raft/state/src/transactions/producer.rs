//! One transactional id at its coordinator.

use std::collections::BTreeSet;

use tidelog_log::LogIdentity;
use tidelog_proto::ids::{ProducerEpoch, ProducerId, RaftIndex};

use super::{Outcome, ProducerIdAndEpoch, TransactionError, TransactionNumber};

/// The state of a transactional id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransactionalProducer {
    /// The only identity that may begin or end a transaction.
    pub producer: ProducerIdAndEpoch,
    /// The identity before `producer`, unless a new producer has fenced it. Its owner may ask for the current one.
    pub resumable: Option<ProducerIdAndEpoch>,
    /// How long a transaction may stay open.
    pub timeout_ms: u32,
    /// The random number of the request that made the current producer, or 0.
    pub nonce: u64,
    /// All transactions of the id have higher numbers. Lower ones belong to a deleted id of the same name.
    pub created: TransactionNumber,
    /// The number of the latest transaction.
    pub number: TransactionNumber,
    /// The latest transaction, until all its participants have applied the outcome.
    pub active: Option<ActiveTransaction>,
    /// The latest decision, which answers repeated requests.
    pub last: Option<Decision>,
    /// The time of the latest change, in Unix milliseconds.
    pub updated_ms: i64,
}

/// A transaction that is open, or whose outcome is on its way to the participants.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ActiveTransaction {
    /// The producer id in its batches. The id may have a newer one by now.
    pub producer_id: ProducerId,
    /// When it began, in Unix milliseconds.
    pub began_ms: i64,
    /// The partitions that must learn the outcome.
    pub participants: BTreeSet<LogIdentity>,
    /// A version of the metadata that had the topics of all participants. A topic that a later one lacks is deleted.
    pub metadata_version: RaftIndex,
    /// `None` while it is open. Never changes afterwards.
    pub outcome: Option<Outcome>,
}

/// The end of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Decision {
    /// The identity of the transaction.
    pub producer: ProducerIdAndEpoch,
    /// The identity right afterwards. A later producer has another one, which the earlier producer must not learn.
    pub next: ProducerIdAndEpoch,
    /// The outcome.
    pub outcome: Outcome,
    /// What ended it.
    pub cause: EndCause,
}

/// What has ended a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EndCause {
    /// Its producer.
    Producer = 1,
    /// Its timeout.
    Timeout = 2,
    /// An operator.
    Operator = 3,
    /// A new producer with the same id.
    Fenced = 4,
}

impl EndCause {
    /// All causes.
    pub const ALL: [Self; 4] = [Self::Producer, Self::Timeout, Self::Operator, Self::Fenced];

    /// Returns the name in the API and in metrics.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Producer => "producer",
            Self::Timeout => "timeout",
            Self::Operator => "operator",
            Self::Fenced => "fenced",
        }
    }
}

/// What a coordinator knows of a transaction number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// The transaction is open, or its outcome is on its way.
    Active,
    /// All participants have applied its outcome.
    Finished,
    /// The coordinator has lost the transaction, or has deleted its id.
    Unknown,
}

/// What a command needs to raise an epoch.
#[derive(Clone, Copy, Debug)]
pub(super) struct Raise {
    pub(super) epoch_max: u16,
    pub(super) spare_producer_id: Option<ProducerId>,
}

impl Raise {
    /// Returns epoch 0 of a new producer id.
    pub(super) fn fresh(self) -> Result<ProducerIdAndEpoch, TransactionError> {
        let id = self.spare_producer_id.ok_or(TransactionError::NeedsProducerId)?;
        Ok(ProducerIdAndEpoch { id, epoch: ProducerEpoch::new(0) })
    }

    fn after(self, producer: ProducerIdAndEpoch) -> Result<ProducerIdAndEpoch, TransactionError> {
        if producer.epoch.get() >= self.epoch_max {
            return self.fresh();
        }
        Ok(ProducerIdAndEpoch { epoch: ProducerEpoch::new(producer.epoch.get() + 1), ..producer })
    }
}

impl TransactionalProducer {
    /// Returns the open transaction.
    #[must_use]
    pub fn open(&self) -> Option<&ActiveTransaction> {
        self.active.as_ref().filter(|active| active.outcome.is_none())
    }

    /// Returns the number of the open transaction of `producer`, if `participant` belongs to it.
    ///
    /// # Errors
    /// The producer is outdated, or has not added the participant.
    pub fn verify(
        &self,
        producer: ProducerIdAndEpoch,
        participant: LogIdentity,
    ) -> Result<TransactionNumber, TransactionError> {
        self.check_current(producer)?;
        let has_it = self.open().is_some_and(|open| open.participants.contains(&participant));
        if has_it { Ok(self.number) } else { Err(TransactionError::NotOpen) }
    }

    /// Returns what has become of a transaction.
    #[must_use]
    pub fn progress(&self, number: TransactionNumber) -> Progress {
        if number <= self.created || number > self.number {
            Progress::Unknown
        } else if number == self.number && self.active.is_some() {
            Progress::Active
        } else {
            Progress::Finished
        }
    }

    pub(super) fn check_current(&self, producer: ProducerIdAndEpoch) -> Result<(), TransactionError> {
        if producer == self.producer {
            return Ok(());
        }
        // The producer of an aborted transaction may go on, unless another one has come since.
        Err(match self.last.filter(|last| last.producer == producer && last.next == self.producer) {
            Some(Decision { cause: EndCause::Producer, .. }) => TransactionError::NotOpen,
            Some(Decision { cause: cause @ (EndCause::Timeout | EndCause::Operator), .. }) => {
                TransactionError::Aborted(cause)
            }
            _ => TransactionError::Fenced,
        })
    }

    /// Gives the id to a new producer, or a new epoch to the producer `resume`. Aborts the open transaction.
    pub(super) fn init(&mut self, resume: Option<ProducerIdAndEpoch>, raise: Raise) -> Result<(), TransactionError> {
        match resume {
            Some(resume) if self.resumable == Some(resume) => return Ok(()),
            Some(resume) if self.producer != resume => return Err(TransactionError::Fenced),
            _ => {}
        }
        let next = raise.after(self.producer)?;
        if self.open().is_some() {
            self.decide(Outcome::Abort, if resume.is_some() { EndCause::Producer } else { EndCause::Fenced }, next);
        }
        self.producer = next;
        self.resumable = resume;
        Ok(())
    }

    /// Ends a transaction for its producer, and returns the next identity. With a `number`, the epoch stays, as in
    /// version 1 of Kafka's transactions.
    pub(super) fn end(
        &mut self,
        producer: ProducerIdAndEpoch,
        outcome: Outcome,
        number: Option<TransactionNumber>,
        raise: Raise,
    ) -> Result<ProducerIdAndEpoch, TransactionError> {
        let is_current = producer == self.producer;
        if is_current && number.is_some_and(|number| number != self.number) {
            return Err(TransactionError::NotOpen);
        }
        // An abort raises the epoch even if nothing is open, because a first batch may be on its way.
        if is_current && (self.open().is_some() || (number.is_none() && outcome == Outcome::Abort)) {
            let next = if number.is_some() { producer } else { raise.after(producer)? };
            self.decide(outcome, EndCause::Producer, next);
            return Ok(next);
        }
        // If the last decision has kept the epoch, a fenced producer may mean a later transaction, which never began.
        let Some(last) = self.last.filter(|last| last.producer == producer && (is_current || last.next != producer))
        else {
            return Err(if is_current { TransactionError::NotOpen } else { TransactionError::Fenced });
        };
        match last.cause {
            EndCause::Producer if last.outcome == outcome => Ok(last.next),
            EndCause::Producer => Err(TransactionError::OtherOutcome),
            EndCause::Timeout | EndCause::Operator if number.is_none() && last.next == self.producer => {
                if outcome == Outcome::Abort { Ok(last.next) } else { Err(TransactionError::Aborted(last.cause)) }
            }
            _ => Err(TransactionError::Fenced),
        }
    }

    /// Aborts transaction `number` for the coordinator or an operator, if it is open.
    pub(super) fn abort(
        &mut self,
        number: TransactionNumber,
        cause: EndCause,
        raise: Raise,
    ) -> Result<(), TransactionError> {
        if self.open().is_none() || self.number != number {
            return Err(TransactionError::NotOpen);
        }
        self.decide(Outcome::Abort, cause, raise.after(self.producer)?);
        Ok(())
    }

    fn decide(&mut self, outcome: Outcome, cause: EndCause, next: ProducerIdAndEpoch) {
        if let Some(active) = &mut self.active {
            active.outcome.get_or_insert(outcome);
        }
        self.last = Some(Decision { producer: self.producer, next, outcome, cause });
        if next != self.producer {
            self.resumable = Some(self.producer);
            self.producer = next;
        }
    }
}
