//! The transactional ids of one coordinator, and the commands that change them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tidelog_log::LogIdentity;
use tidelog_proto::group::TransactionalId;
use tidelog_proto::ids::{ProducerId, RaftIndex};

use super::producer::Raise;
use super::{
    ActiveTransaction, Decision, End, EndCause, Outcome, ProducerIdAndEpoch, TransactionError, TransactionLimits,
    TransactionNumber, TransactionalProducer,
};

/// The estimated size of a stored id without its name and participants, and that of a participant.
const ID_BYTES: usize = 160;
const PARTICIPANT_BYTES: usize = 28;

/// A change of one transactional id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransactionCommand {
    /// The time of the leader, in Unix milliseconds.
    pub time_ms: i64,
    /// An unused producer id. The leader adds one after [`TransactionError::NeedsProducerId`].
    pub spare_producer_id: Option<ProducerId>,
    /// The change.
    pub step: TransactionStep,
}

/// The change of a [`TransactionCommand`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TransactionStep {
    /// Gives the id to a new producer, and aborts its open transaction. A new id starts with epoch 0.
    Init {
        /// How long a transaction may stay open.
        timeout_ms: u32,
        /// Unless 0, a repetition of the command with the same number changes nothing.
        nonce: u64,
        /// The caller's identity, if it only wants a new epoch (KIP-360). A fenced producer is rejected.
        resume: Option<ProducerIdAndEpoch>,
    },
    /// Adds participants, and opens a transaction if none is open.
    Add {
        /// The caller.
        producer: ProducerIdAndEpoch,
        /// The partitions.
        participants: BTreeSet<LogIdentity>,
        /// A version of the metadata that has their topics.
        metadata_version: RaftIndex,
    },
    /// Ends a transaction for its producer. This is the point of no return.
    Decide {
        /// The caller.
        producer: ProducerIdAndEpoch,
        /// The outcome.
        outcome: Outcome,
        /// For version 1 of Kafka's transactions, which keeps the epoch: the latest number when the request arrived.
        number: Option<TransactionNumber>,
    },
    /// Aborts an open transaction without its producer.
    Abort {
        /// The transaction.
        number: TransactionNumber,
        /// The timeout or an operator.
        cause: EndCause,
    },
    /// Notes that all participants have applied the outcome, so that the next transaction may begin.
    Finish {
        /// The transaction.
        number: TransactionNumber,
    },
    /// Deletes an id without a transaction.
    Remove {
        /// If set, the id stays if it has changed after this time.
        idle_since_ms: Option<i64>,
    },
    /// Ends a transaction among the staged offsets of this coordinator, which need not be that of the id.
    Apply(End),
}

/// The result of a [`TransactionCommand`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TransactionReply {
    /// The identity with which the caller goes on.
    pub producer: ProducerIdAndEpoch,
    /// The number of the latest transaction.
    pub number: TransactionNumber,
    /// Set if this command has decided an open transaction.
    pub decided: Option<Decision>,
    /// How many idle ids were deleted to make room.
    pub evicted: usize,
}

/// The transactional ids of one coordinator. Clones share them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TransactionalIds {
    limits: TransactionLimits,
    by_id: BTreeMap<TransactionalId, Arc<TransactionalProducer>>,
    /// The ids with an active transaction.
    active: BTreeSet<TransactionalId>,
    /// The estimated size of `by_id` in a snapshot.
    bytes: usize,
}

impl TransactionalIds {
    /// Creates an empty state with other limits than those of a broker.
    #[must_use]
    pub fn with_limits(limits: TransactionLimits) -> Self {
        Self { limits, ..Self::default() }
    }

    /// Returns the state of an id.
    #[must_use]
    pub fn get(&self, id: &TransactionalId) -> Option<&Arc<TransactionalProducer>> {
        self.by_id.get(id)
    }

    /// Lists all ids, in order.
    pub fn all(&self) -> impl Iterator<Item = (&TransactionalId, &Arc<TransactionalProducer>)> {
        self.by_id.iter()
    }

    /// Lists the ids whose latest transaction has not ended in all participants.
    pub fn active(&self) -> impl Iterator<Item = (&TransactionalId, &Arc<TransactionalProducer>)> {
        self.active.iter().map(|id| (id, &self.by_id[id]))
    }

    /// Applies a command of entry `index`. [`TransactionStep::Apply`] is not for this state.
    ///
    /// # Errors
    /// The command is rejected, and changes nothing.
    pub fn apply(
        &mut self,
        index: RaftIndex,
        id: &TransactionalId,
        command: &TransactionCommand,
    ) -> Result<TransactionReply, TransactionError> {
        let raise = Raise { epoch_max: self.limits.epoch_max, spare_producer_id: command.spare_producer_id };
        let Some(known) = self.by_id.get(id).cloned() else { return self.create(index, id, command, raise) };
        let mut state = TransactionalProducer::clone(&known);
        let mut reply = TransactionReply { producer: state.producer, number: state.number, decided: None, evicted: 0 };
        let mut next = None;
        match &command.step {
            TransactionStep::Init { nonce, .. } if *nonce != 0 && *nonce == state.nonce => return Ok(reply),
            TransactionStep::Init { timeout_ms, nonce, resume } => {
                state.init(*resume, raise)?;
                state.timeout_ms = *timeout_ms;
                state.nonce = *nonce;
            }
            TransactionStep::Add { producer, participants, metadata_version } => {
                state.check_current(*producer)?;
                let active = Self::open(&mut state, index, command.time_ms)?;
                active.participants.extend(participants);
                active.metadata_version = active.metadata_version.max(*metadata_version);
                if active.participants.len() > self.limits.participants_max {
                    let max = self.limits.participants_max;
                    return Err(TransactionError::Limit { name: "transaction_partitions_max", max });
                }
            }
            TransactionStep::Decide { producer, outcome, number } => {
                next = Some(state.end(*producer, *outcome, *number, raise)?);
            }
            TransactionStep::Abort { number, cause } => state.abort(*number, *cause, raise)?,
            TransactionStep::Finish { number } => {
                state.active.take_if(|active| active.outcome.is_some() && *number == state.number);
            }
            TransactionStep::Remove { idle_since_ms } => {
                if state.active.is_some() || idle_since_ms.is_some_and(|since_ms| state.updated_ms > since_ms) {
                    return Err(TransactionError::Busy);
                }
                self.remove(id);
                return Ok(reply);
            }
            TransactionStep::Apply(_) => return Err(TransactionError::NotOpen),
        }
        reply.producer = next.unwrap_or(state.producer);
        reply.number = state.number;
        reply.decided = state.last.filter(|_| known.open().is_some() && state.open().is_none());
        state.updated_ms = state.updated_ms.max(command.time_ms);
        reply.evicted = self.make_room(id, bytes(id, &state).saturating_sub(bytes(id, &known)))?;
        self.put(id.clone(), state);
        Ok(reply)
    }

    fn create(
        &mut self,
        index: RaftIndex,
        id: &TransactionalId,
        command: &TransactionCommand,
        raise: Raise,
    ) -> Result<TransactionReply, TransactionError> {
        let TransactionStep::Init { timeout_ms, nonce, resume } = command.step else {
            return Err(TransactionError::UnknownId);
        };
        let producer = raise.fresh()?;
        let number = TransactionNumber(index.get());
        let state = TransactionalProducer {
            producer,
            resumable: resume,
            timeout_ms,
            nonce,
            created: number,
            number,
            active: None,
            last: None,
            updated_ms: command.time_ms,
        };
        let evicted = self.make_room(id, bytes(id, &state))?;
        self.put(id.clone(), state);
        Ok(TransactionReply { producer, number, decided: None, evicted })
    }

    /// Returns the open transaction, and begins one if there is none.
    fn open(
        state: &mut TransactionalProducer,
        index: RaftIndex,
        began_ms: i64,
    ) -> Result<&mut ActiveTransaction, TransactionError> {
        if state.active.is_none() {
            // With the index, the numbers of a deleted id and of its successor differ.
            state.number = TransactionNumber(index.get().max(state.number.0.saturating_add(1)));
        }
        let producer_id = state.producer.id;
        let participants = BTreeSet::new();
        let metadata_version = RaftIndex::ZERO;
        let new = ActiveTransaction { producer_id, began_ms, participants, metadata_version, outcome: None };
        let active = state.active.get_or_insert(new);
        if active.outcome.is_none() { Ok(active) } else { Err(TransactionError::Busy) }
    }

    /// Evicts the ids that were idle longest, until `more` bytes fit. Evicts a sixteenth more, so that it rarely sorts.
    /// Returns their number.
    fn make_room(&mut self, growing: &TransactionalId, more: usize) -> Result<usize, TransactionError> {
        let max = self.limits.ids_bytes_max;
        if more == 0 || self.bytes + more <= max {
            return Ok(0);
        }
        let idle = self.by_id.iter().filter(|(id, state)| state.active.is_none() && *id != growing);
        let mut idle: Vec<_> = idle.map(|(id, state)| (state.updated_ms, id.clone(), bytes(id, state))).collect();
        if self.bytes + more - idle.iter().map(|(.., bytes)| bytes).sum::<usize>() > max {
            return Err(TransactionError::Limit { name: "transactional_ids_bytes_max", max });
        }
        idle.sort_unstable();
        let before = self.by_id.len();
        for (_, id, _) in idle {
            if self.bytes + more <= max - max / 16 {
                break;
            }
            self.remove(&id);
        }
        Ok(before - self.by_id.len())
    }

    pub(crate) fn put(&mut self, id: TransactionalId, state: TransactionalProducer) {
        self.bytes += bytes(&id, &state);
        if state.active.is_some() {
            self.active.insert(id.clone());
        } else {
            self.active.remove(&id);
        }
        self.bytes -= self.by_id.insert(id.clone(), Arc::new(state)).map_or(0, |before| bytes(&id, &before));
    }

    /// Removes an id without an active transaction.
    fn remove(&mut self, id: &TransactionalId) {
        self.bytes -= self.by_id.remove(id).map_or(0, |state| bytes(id, &state));
    }
}

fn bytes(id: &TransactionalId, state: &TransactionalProducer) -> usize {
    let participants = state.active.as_ref().map_or(0, |active| active.participants.len());
    ID_BYTES + id.as_str().len() + participants * PARTICIPANT_BYTES
}
