//! The owner of a transactional id: begins transactions, and ends them at the coordinator.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use tidelog_proto::api::v1::transactions_client::{END_TRANSACTION, INIT_TRANSACTIONS};
use tidelog_proto::api::{self, FieldError, v1};
use tidelog_proto::error_code::{ErrorCode, ExtendedErrorCode};
use tidelog_proto::group::TransactionalId;
use tidelog_proto::ids::{PartitionId, ProducerEpoch, ProducerId, TopicName};
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};

use super::Transaction;
use super::error::{AbortCause, TransactionError, fences};
use crate::aborts::Aborts;
use crate::cluster::{Cluster, Target};
use crate::consumer::group::staged::StagedOffsets;
use crate::{BrokerError, CallError, Consumer, Producer, ProducerBuilder};

/// The timeout that brokers give a transaction which names none.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(60);

/// Configures and starts a [`TransactionalProducer`].
#[derive(Debug)]
#[must_use = "nothing is started before `build`"]
pub struct TransactionalProducerBuilder {
    records: ProducerBuilder,
    id: String,
    timeout: Option<Duration>,
}

impl ProducerBuilder {
    /// Makes the producer transactional. Call it after the other settings.
    ///
    /// Only one producer at a time can use an `id`. Give each instance of an application its own, and keep it over
    /// restarts, so that a new process aborts the open transaction of its predecessor at once.
    pub fn transactional(self, id: impl Into<String>) -> TransactionalProducerBuilder {
        TransactionalProducerBuilder { records: self, id: id.into(), timeout: None }
    }
}

impl TransactionalProducerBuilder {
    /// Sets how long a transaction may stay open until the coordinator aborts it. At most the brokers'
    /// `transaction_timeout_max_ms`. Default: 60 s.
    pub const fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = Some(timeout);
        self
    }

    /// Takes over the transactional id: fences its former producer, and aborts the open transaction of that one.
    ///
    /// # Errors
    /// If a setting is invalid, the cluster version is below 3, or the coordinator refuses or does not answer.
    pub async fn build(self) -> Result<TransactionalProducer, TransactionError> {
        let id = TransactionalId::new(self.id).map_err(TransactionError::Id)?;
        let records = self.records.start_transactional().map_err(TransactionError::Config)?;
        let records = records.ok_or(TransactionError::NotIdempotent)?;
        let cluster = &records.cluster;
        let coordinator = cluster.coordinator(&id.as_group()).await.map_err(TransactionError::Call)?;
        let request = v1::InitTransactionsRequest {
            transactional_id: id.to_string(),
            timeout_ms: self.timeout.map(|timeout| u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX)),
            nonce: fastrand::u64(1..),
        };
        let response = cluster.call(Target::Leader(&coordinator.0, coordinator.1), INIT_TRANSACTIONS, request).await;
        let first = response.and_then(|response| checked(cluster, response.transaction));
        let (current, identity) = first.map_err(TransactionError::Call)?;
        Ok(TransactionalProducer {
            records,
            timeout: self.timeout.unwrap_or(TIMEOUT_DEFAULT),
            coordinator,
            current,
            identity,
            state: State::Ready,
            has_committed: false,
            aborts: Aborts::default(),
        })
    }
}

/// Runs [`Transaction`]s, one at a time.
///
/// ```no_run
/// # async fn example(client: tidelog_client::Client) -> Result<(), tidelog_client::TransactionError> {
/// use tidelog_client::Record;
///
/// let mut producer = client.producer().transactional("bank-0").build().await?;
/// let transaction = producer.begin().await?;
/// transaction.send(Record::to("accounts").key("ada").value("-30")).await?;
/// transaction.send(Record::to("accounts").key("bob").value("+30")).await?;
/// transaction.commit().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct TransactionalProducer {
    pub(super) records: Producer,
    /// How long a transaction may stay open.
    pub(super) timeout: Duration,
    /// The partition whose leader is the coordinator.
    coordinator: (TopicName, PartitionId),
    /// The transaction that is open, has not ended yet, or is the next one.
    pub(super) current: v1::TransactionRef,
    /// The producer id and epoch of `current`.
    identity: (ProducerId, ProducerEpoch),
    state: State,
    /// Whether the last transaction is known to be committed.
    pub(super) has_committed: bool,
    /// When transactions have ended without a confirmed commit.
    pub(super) aborts: Aborts,
}

/// What the coordinator still has to confirm. It changes before each call, so that a dropped future loses nothing.
#[derive(Debug)]
enum State {
    Ready,
    Aborting,
    Committing {
        offsets: Vec<StagedOffsets>,
        /// How often the commit was sent. After two tries, a refusal may follow a try that has succeeded.
        tries: AtomicU32,
    },
    Fenced(TransactionError),
}

impl TransactionalProducer {
    /// Returns the transactional id.
    #[must_use]
    pub fn id(&self) -> &str {
        &self.current.transactional_id
    }

    /// Begins a transaction. Calls no broker, unless the previous transaction still has to be
    /// [resolved](Self::resolve). The timeout starts with the first record, offset or accept.
    ///
    /// # Errors
    /// See [`TransactionalProducer::resolve`].
    pub async fn begin(&mut self) -> Result<Transaction<'_>, TransactionError> {
        self.resolve().await?;
        let begun = self.records.begin(self.current.transactional_id.clone(), self.identity).await;
        begun.map_err(|_| TransactionError::Call(CallError::Closed))?;
        self.has_committed = false;
        Ok(Transaction::new(self))
    }

    /// Begins a transaction for the records that `consumer` has returned, and [sends their
    /// offsets](Transaction::send_offsets). If it fails or is cancelled, however early, and the consumer reads on, the
    /// next offsets are refused. If the consumer has not read on, the next transaction counts as its repetition.
    ///
    /// # Errors
    /// See [`TransactionalProducer::begin`] and [`Transaction::send_offsets`].
    pub fn begin_with_offsets<'a>(
        &'a mut self,
        consumer: &Consumer,
    ) -> impl Future<Output = Result<Transaction<'a>, TransactionError>> {
        let guard = consumer.guard_input();
        async move {
            let transaction = self.begin().await?;
            transaction.send_offsets(consumer).await?;
            guard.release();
            Ok(transaction)
        }
    }

    /// Ends the last transaction if it was dropped or its outcome is unknown. Returns whether it is committed.
    ///
    /// # Errors
    /// If the producer is fenced, or the coordinator still does not answer.
    pub async fn resolve(&mut self) -> Result<bool, TransactionError> {
        if matches!(self.state, State::Committing { .. }) {
            Box::pin(self.repeat_commit())
                .await
                .or_else(|error| if error.is_aborted() { Ok(()) } else { Err(error) })?;
        }
        if matches!(self.state, State::Aborting) {
            Box::pin(self.abort()).await?;
        }
        match &self.state {
            State::Fenced(error) => Err(error.clone()),
            _ => Ok(self.has_committed),
        }
    }

    /// Stops the producer after [`TransactionalProducer::resolve`], so that no reader waits for the timeout of a
    /// dropped transaction.
    ///
    /// # Errors
    /// See [`TransactionalProducer::resolve`].
    pub async fn close(mut self) -> Result<(), TransactionError> {
        self.resolve().await.map(drop)
    }

    /// Moves the producer to the client's thread, if it has one. From then on, only tasks of its `cluster` may use it.
    pub(super) fn move_to_session_thread(&mut self) {
        let sessions = self.records.cluster.for_sessions(&self.coordinator.0);
        if sessions.has_own_thread() {
            self.records.move_to(sessions);
        }
    }

    pub(super) const fn is_fenced(&self) -> bool {
        matches!(self.state, State::Fenced(_))
    }

    /// Notes the commit of a transaction that no broker knows of.
    pub(super) const fn end_empty(&mut self) {
        self.has_committed = true;
    }

    /// Commits the open transaction, whose work is acknowledged.
    pub(super) async fn commit(&mut self, offsets: Vec<StagedOffsets>) -> Result<(), TransactionError> {
        offsets.iter().for_each(StagedOffsets::committing);
        self.state = State::Committing { offsets, tries: AtomicU32::new(0) };
        Box::pin(self.repeat_commit()).await
    }

    /// Sends the commit until it has an outcome, for at most the delivery timeout.
    async fn repeat_commit(&mut self) -> Result<(), TransactionError> {
        let State::Committing { tries, .. } = &self.state else { return Ok(()) };
        let cluster = &self.records.cluster;
        let deadline = Instant::now() + self.records.delivery_timeout;
        let ended = loop {
            let target = Target::Leader(&self.coordinator.0, self.coordinator.1);
            let sent = cluster.retried(target, |_| {
                cluster.call_once(target, tries.fetch_add(1, Ordering::Relaxed), END_TRANSACTION, self.end(true))
            });
            match sent.await {
                Err(error) if error.is_retriable() && Instant::now() < deadline => {
                    sleep(cluster.backoff.random_delay(tries.load(Ordering::Relaxed))).await;
                }
                ended => break ended.and_then(|response| checked(cluster, response.next)),
            }
        };
        let is_repeated = tries.load(Ordering::Relaxed) > 1;
        let error = match ended {
            Ok(next) => {
                (self.current, self.identity) = next;
                self.decided(true, State::Ready);
                return Ok(());
            }
            Err(CallError::Refused { error, .. }) if fences(&error) => {
                let error = TransactionError::Fenced { error, may_be_committed: is_repeated };
                if is_repeated {
                    self.state = State::Fenced(error.clone());
                } else {
                    self.decided(false, State::Fenced(error.clone()));
                }
                return Err(error);
            }
            // Other refusals, such as a missing permission, say nothing about an earlier try.
            Err(CallError::Refused { error, .. }) if says_aborted(&error) || !is_repeated && !error.is_retriable() => {
                error
            }
            Err(error) => return Err(TransactionError::OutcomeUnknown(error)),
        };
        self.decided(false, State::Aborting);
        Err(AbortCause::Coordinator(error).into())
    }

    /// Notes the outcome of a commit, and tells it to the consumers whose offsets it had.
    fn decided(&mut self, is_committed: bool, next: State) {
        self.has_committed = is_committed;
        if let State::Committing { offsets, .. } = std::mem::replace(&mut self.state, next) {
            offsets.into_iter().for_each(|offsets| offsets.end(is_committed));
        }
    }

    /// Gives up the open transaction. [`TransactionalProducer::resolve`] tells the coordinator.
    pub(super) fn start_abort(&mut self) {
        self.state = State::Aborting;
        self.records.discard();
    }

    /// Gives up the open transaction, and tells the coordinator without waiting. The abort names the epoch, so it may
    /// be repeated, and cannot affect a later transaction.
    pub(super) fn abort_in_background(&mut self) {
        self.start_abort();
        let cluster = Arc::clone(&self.records.cluster);
        let request = self.end(false);
        let (topic, partition) = self.coordinator.clone();
        if Handle::try_current().is_ok() {
            // After a failure, the next transaction or the timeout aborts this one.
            tokio::spawn(async move {
                drop(cluster.call(Target::Leader(&topic, partition), END_TRANSACTION, request).await);
            });
        }
    }

    async fn abort(&mut self) -> Result<(), TransactionError> {
        let cluster = &self.records.cluster;
        let target = Target::Leader(&self.coordinator.0, self.coordinator.1);
        let ended = cluster.call(target, END_TRANSACTION, self.end(false)).await;
        match ended.and_then(|response| checked(cluster, response.next)) {
            Ok(next) => ((self.current, self.identity), self.state) = (next, State::Ready),
            Err(CallError::Refused { error, .. }) if fences(&error) => {
                self.state = State::Fenced(TransactionError::Fenced { error, may_be_committed: false });
            }
            Err(error) => return Err(TransactionError::Call(error)),
        }
        Ok(())
    }

    fn end(&self, commit: bool) -> v1::EndTransactionRequest {
        v1::EndTransactionRequest { transaction: Some(self.current.clone()), commit }
    }
}

/// Checks whether the refusal of a commit reports the committed state of the coordinator.
fn says_aborted(error: &BrokerError) -> bool {
    error.code == Some(ErrorCode::InvalidTxnState)
        || error.extended_code() == Some(ExtendedErrorCode::TransactionAbortable)
}

/// Checks the transaction in a response. Returns it with its producer id and epoch.
fn checked(
    cluster: &Cluster,
    transaction: Option<v1::TransactionRef>,
) -> Result<(v1::TransactionRef, (ProducerId, ProducerEpoch)), CallError> {
    let malformed = |error| CallError::Malformed { address: cluster.bootstrap_text(), error };
    let transaction = transaction.ok_or_else(|| malformed(FieldError::Missing { field: "transaction" }))?;
    let v1::TransactionRef { producer_id, producer_epoch, .. } = transaction;
    Ok((transaction, api::producer(&v1::ProducerIdentity { producer_id, producer_epoch }).map_err(malformed)?))
}
