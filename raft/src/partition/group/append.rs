//! Proposes batches: those of a producer after the check of their sequence, and those of a mirror at their own offsets.

use std::sync::Arc;

use openraft::raft::ClientWriteResult;
use tidelog_proto::batch::{ProducerStamp, RecordBatch};
use tidelog_proto::ids::{LeaderEpoch, Offset, ProducerEpoch, RaftTerm, Sequence};
use tidelog_state::transactions::{self, Begin, LedgerEntry, TransactionError};
use tokio::sync::oneshot;

use super::{Group, Proposed};
use crate::consensus::apply_result::Outcome;
use crate::consensus::entry::Proposal;
use crate::consensus::responder::WriteResponder;
use crate::consensus::type_config::TypeConfig;
use crate::producers::{SequenceError, Verdict};
use crate::replica::applied;
use crate::replicated_log::batch_observer::BatchObserver;
use crate::replicated_log::{AppendCondition, AppendedBatch, Pending, ProduceError};
use crate::state_machine::sequencer::{BatchSequence, Decision, Sequencer};

impl Group {
    /// Queues a batch for Raft. The batch of an idempotent producer must first pass the sequence check.
    pub(super) async fn propose_batch(
        &self,
        batch: RecordBatch,
        condition: Option<AppendCondition>,
        observer: Option<BatchObserver>,
    ) -> Result<Pending, ProduceError> {
        self.check_records()?;
        let permit = self.proposals.reserve().await.map_err(|_| ProduceError::Stopped)?;
        let leadership = self.replica.accepting()?;

        let (waiter, pending) = oneshot::channel();
        let expected = if let Some(AppendCondition::AtOffset(offset)) = condition { Some(offset) } else { None };
        let Some(sequence) = BatchSequence::of(&batch) else {
            let proposal = Proposal::Batch(batch, None, observer, expected);
            permit.send(Proposed { proposal, responder: self.responder(None, expected, waiter) });
            return Ok(Pending(pending));
        };
        if !batch.header().is_transactional() {
            self.check_outside_transaction(sequence.stamp)?;
        }

        // Hold the lock until the batch is queued, so that batches are queued in the order of their checks.
        let mut sequencer = self.partition.sequencer();
        if let Some(condition) = condition {
            self.check_condition(&mut sequencer, sequence, condition, leadership.epoch)?;
        }
        match sequencer.check(sequence, waiter) {
            Decision::Propose(waiter) => {
                let ticket = self.replica.log.fence.ticket(RaftTerm::new(leadership.epoch.get().into()));
                let responder = self.responder(Some(sequence), expected, waiter);
                permit.send(Proposed { proposal: Proposal::Batch(batch, Some(ticket), observer, expected), responder });
                Ok(Pending(pending))
            }
            Decision::Wait => Ok(Pending(pending)),
            Decision::Duplicate(known) => {
                Ok(Pending::done(Ok(AppendedBatch { base_offset: known.base_offset, is_duplicate: true })))
            }
            Decision::Refuse(error) => Err(error),
        }
    }

    /// See [`ReplicatedLog::begin_with`](crate::ReplicatedLog::begin_with).
    pub(super) async fn propose_first_batch(
        &self,
        begin: Begin,
        batch: RecordBatch,
        observer: Option<BatchObserver>,
    ) -> Result<Pending, ProduceError> {
        self.check_records()?;
        let sequence = BatchSequence::of(&batch).ok_or(ProduceError::Transaction(TransactionError::NotOpen))?;
        let permits = self.proposals.reserve_many(2).await.map_err(|_| ProduceError::Stopped)?;
        let leadership = self.replica.accepting()?;
        self.check_aborted_count()?;
        self.partition.ledger().check_begin(&begin).map_err(ProduceError::Transaction)?;

        let (waiter, pending) = oneshot::channel();
        let (begin_waiter, begun) = oneshot::channel();
        {
            // The `Begin` and the batch are queued under one lock, so that a rejection of the `Begin` invalidates the
            // ticket of the batch.
            let mut sequencer = self.partition.sequencer();
            self.check_condition(&mut sequencer, sequence, AppendCondition::StartsAtZero, leadership.epoch)?;
            let waiter = match sequencer.check(sequence, waiter) {
                Decision::Propose(waiter) => waiter,
                Decision::Wait => return Ok(Pending(pending)),
                Decision::Duplicate(known) => {
                    return Ok(Pending::done(Ok(AppendedBatch { base_offset: known.base_offset, is_duplicate: true })));
                }
                Decision::Refuse(error) => return Err(error),
            };

            let ticket = self.replica.log.fence.ticket(RaftTerm::new(leadership.epoch.get().into()));
            let proposals = [
                Proposed {
                    proposal: Proposal::Transaction(LedgerEntry::Begin(begin).encode()),
                    responder: self.begin_responder(begin_waiter),
                },
                Proposed {
                    proposal: Proposal::Batch(batch, Some(ticket), observer, None),
                    responder: self.responder(Some(sequence), None, waiter),
                },
            ];
            permits.zip(proposals).for_each(|(permit, proposed)| permit.send(proposed));
        }

        // Wait for the `Begin`, so that the producer's next batch finds the transaction open. Otherwise that batch
        // would ask the coordinator again.
        match begun.await {
            Ok(Some(error)) => Err(ProduceError::Transaction(error)),
            Ok(None) | Err(_) => Ok(Pending(pending)),
        }
    }

    /// Creates the responder of a `Begin` that is proposed together with a batch. It reports only a rejection by the
    /// ledger, because the responder of the batch reports all other failures.
    fn begin_responder(
        &self,
        waiter: oneshot::Sender<Option<TransactionError>>,
    ) -> WriteResponder<ClientWriteResult<TypeConfig>> {
        let partition = Arc::clone(&self.partition);
        let log = Arc::clone(&self.replica.log);
        WriteResponder::new(move |outcome: ClientWriteResult<TypeConfig>| {
            let rejection = match outcome.map(|response| response.data.outcome) {
                Ok(Outcome::Transaction(result)) => result.err(),
                Ok(_) => None,
                Err(_) => {
                    let mut sequencer = partition.sequencer();
                    log.fence.refuse();
                    sequencer.drain();
                    None
                }
            };
            waiter.send(rejection).ok();
        })
    }

    /// Rejects a batch without the transactional flag if its producer has an open transaction, or its last one was
    /// aborted in the same epoch. The batch would be visible regardless of that transaction.
    fn check_outside_transaction(&self, stamp: ProducerStamp) -> Result<(), ProduceError> {
        let ledger = self.partition.ledger();
        let fenced = |current| Err(ProduceError::Sequence(SequenceError::Fenced { found: stamp.epoch, current }));
        match ledger.open(stamp.id) {
            Some(open) if stamp.epoch < open.epoch => fenced(open.epoch),
            Some(_) => Err(ProduceError::Transaction(TransactionError::NotTransactional)),
            // When a new producer takes over a transactional id, the partition sees only the abort, and not the new
            // epoch. So the abort fences the old epoch.
            None if ledger.latest_outcome(stamp.id) == Some(transactions::Outcome::Abort)
                && self.partition.sequencer().committed().get(stamp.id).is_some_and(|it| it.epoch == stamp.epoch) =>
            {
                fenced(ProducerEpoch::new(stamp.epoch.get().saturating_add(1)))
            }
            None => Ok(()),
        }
    }

    /// Rejects an idempotent batch before it is proposed, if it is already clear that its condition fails. A rejection
    /// after the proposal would also fail the batches that other producers have in flight.
    fn check_condition(
        &self,
        sequencer: &mut Sequencer,
        batch: BatchSequence,
        condition: AppendCondition,
        leader_epoch: LeaderEpoch,
    ) -> Result<(), ProduceError> {
        match condition {
            AppendCondition::StartsAtZero if batch.base_sequence.get() > 0 && !sequencer.knows(batch.stamp.id) => {
                Err(ProduceError::Sequence(SequenceError::Gap {
                    expected: Sequence::new(0),
                    found: batch.base_sequence,
                }))
            }
            AppendCondition::StartsAtZero => Ok(()),
            AppendCondition::StartsAtOldest => sequencer.check_oldest(batch, leader_epoch),
            AppendCondition::AtOffset(expected) => {
                let end = *self.partition.high_watermark.borrow();
                let is_new = sequencer.committed().check(&batch.stamp, batch.offset_count) == Ok(Verdict::Next);
                if is_new && expected < end { Err(ProduceError::OffsetMismatch { expected, end }) } else { Ok(()) }
            }
        }
    }

    /// Creates the responder that reports the outcome of a batch.
    pub(super) fn responder(
        &self,
        batch: Option<BatchSequence>,
        expected: Option<Offset>,
        waiter: oneshot::Sender<Result<AppendedBatch, ProduceError>>,
    ) -> WriteResponder<ClientWriteResult<TypeConfig>> {
        let partition = Arc::clone(&self.partition);
        let leadership = self.replica.leadership.clone();
        let log = Arc::clone(&self.replica.log);
        WriteResponder::new(move |outcome| {
            let outcome = applied(outcome, &leadership).and_then(|applied| match applied.outcome {
                Outcome::Batch(base_offset) => Ok(AppendedBatch { base_offset, is_duplicate: false }),
                Outcome::Empty(end) => Err(match expected.filter(|expected| *expected != end) {
                    Some(expected) => ProduceError::OffsetMismatch { expected, end },
                    // The term changed, or an earlier proposal was rejected.
                    None => ProduceError::Behind,
                }),
                Outcome::Transaction(Err(error)) => Err(ProduceError::Transaction(error)),
                _ => Err(ProduceError::Stopped),
            });

            if let Some(batch) = batch {
                let mut sequencer = partition.sequencer();
                if outcome.is_err() {
                    log.fence.refuse();
                }
                let retries = sequencer.answered(batch, outcome.is_ok());
                drop(sequencer);
                let repeated = outcome.clone().map(|appended| AppendedBatch { is_duplicate: true, ..appended });
                // A send fails only if the caller has stopped waiting, so the results are ignored.
                retries.into_iter().for_each(|retry| drop(retry.send(repeated.clone())));
            }

            drop(waiter.send(outcome));
        })
    }
}

// Appends the batches of a mirror at their own offsets.
impl Group {
    /// Enqueues a batch that has no producer. It is appended only in `epoch`, and only if the log ends at its base
    /// offset, so a repeated call never stores it twice.
    ///
    /// # Errors
    /// This replica accepts no batches now.
    pub async fn copy(&self, batch: RecordBatch, epoch: LeaderEpoch) -> Result<Pending, ProduceError> {
        self.check_records()?;
        let permit = self.proposals.reserve().await.map_err(|_| ProduceError::Stopped)?;
        self.replica.accepting()?;

        let (waiter, pending) = oneshot::channel();
        let responder = self.responder(None, Some(batch.header().base_offset()), waiter);
        permit.send(Proposed { proposal: Proposal::Copy(batch, RaftTerm::new(epoch.get().into())), responder });
        Ok(Pending(pending))
    }

    /// Raises the log start offset to `offset`, at most to the high watermark. The removed offsets are counted only if
    /// they `had_records`.
    ///
    /// # Errors
    /// The entry is not known to be committed.
    pub async fn copy_log_start(&self, offset: Offset, had_records: bool) -> Result<(), ProduceError> {
        let offset = offset.min(*self.partition.high_watermark.borrow());
        if had_records {
            self.move_start(offset, |removed| &mut removed.by_source).await.map(drop)
        } else {
            self.replica.propose(Proposal::LogStart(offset)).await.map(drop)
        }
    }

    /// Makes this replica refuse all further copies, and returns the committed end of the earlier ones.
    ///
    /// # Errors
    /// This replica does not lead.
    pub async fn end_copies(&self) -> Result<Offset, ProduceError> {
        self.replica.log.fence.end_copies();
        match self.replica.propose(Proposal::NoOp).await?.outcome {
            Outcome::Empty(end) => Ok(end),
            _ => Err(ProduceError::NoRecords),
        }
    }
}
