//! The transactional ids of one partition of `__coordinator`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::{Mutex, MutexGuard};
use tidelog_log::LogIdentity;
use tidelog_proto::api::v1;
use tidelog_proto::error_code::{ErrorCode, ExtendedErrorCode};
use tidelog_proto::group::TransactionalId;
use tidelog_proto::ids::LeaderEpoch;
use tidelog_raft::coordinator::{CoordinatorCommand, GroupChange, GroupError, GroupOutcome};
use tidelog_raft::transactions::{
    End, EndCause, Outcome, ProducerIdAndEpoch, TransactionCommand, TransactionError, TransactionNumber,
    TransactionReply, TransactionStep, TransactionalProducer,
};
use tidelog_raft::{CoordinateError, Coordinator, ProduceError};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::Deliveries;
use super::outcome::Delivery;
use crate::cluster::change::propose_error;
use crate::consumer_groups::coordinate_error;
use crate::metrics::Label;
use crate::participation::Transaction;
use crate::removal::Removal;
use crate::replicas::Node;
use crate::reply_error;

/// How long a request waits until the participants have applied an outcome.
const DELIVERY_WAIT: Duration = Duration::from_secs(5);

/// How long a transaction waits for the one before it. Its partition must learn the reason before it gives up.
const PREVIOUS_WAIT: Duration = Duration::from_secs(2);

/// How long the metadata group has to allocate producer ids.
const ALLOCATION_TIMEOUT: Duration = Duration::from_secs(5);

/// How long an id without a transaction is kept.
const ID_KEPT_MS: i64 = 7 * 24 * 60 * 60 * 1000;

/// How often idle ids are removed. A new leader waits as long, so that producers can return after an outage.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(3600);

/// An id is contested if new producers have aborted this many of its transactions, each soon after the one before.
const FENCINGS_MIN: u32 = 3;
const FENCING_INTERVAL: Duration = Duration::from_secs(60);

/// The coordinator of the transactional ids that one partition of `__coordinator` stores.
#[derive(Debug)]
pub struct Transactions {
    pub(super) replicated: Coordinator,
    /// Weak, because a waiting delivery holds its coordinator.
    deliveries: Weak<Deliveries>,
    /// Never take this lock while the replicated state is locked.
    led: Mutex<Led>,
    /// The transactions whose outcome this broker delivers. Each channel closes when all participants have applied it.
    pub(super) delivering: Mutex<BTreeMap<(TransactionalId, TransactionNumber), watch::Receiver<()>>>,
}

/// What this broker has seen in one leadership. Timeouts count only that time, so neither a wrong wall clock nor an
/// outage aborts a transaction.
#[derive(Debug)]
struct Led {
    epoch: LeaderEpoch,
    /// The latest transaction of each id that was active at the last tick or since.
    active: BTreeMap<TransactionalId, Seen>,
    /// How many transactions of an id new producers have aborted in a row, and when the last one did.
    fencings: BTreeMap<TransactionalId, (u32, Instant)>,
    expired_at: Instant,
}

/// What one leader has seen of a transaction.
#[derive(Clone, Copy, Debug)]
pub struct Seen {
    number: TransactionNumber,
    /// A time at which both the leadership and the transaction had begun.
    pub since: Instant,
}

impl Transactions {
    pub(super) fn new(replicated: Coordinator, deliveries: Weak<Deliveries>) -> Self {
        Self { replicated, deliveries, led: Mutex::new(Led::new(LeaderEpoch::new(0))), delivering: Mutex::default() }
    }

    /// Returns the replicated state of an id. It may be stale, unless [`Transactions::confirm`] was called before.
    pub fn stored(&self, id: &TransactionalId) -> Option<Arc<TransactionalProducer>> {
        self.replicated.look(|state| state.transactions().get(id).cloned())
    }

    /// Waits until a quorum confirms this broker's leadership, and all earlier changes are visible.
    pub async fn confirm(&self, node: &Node) -> Result<(), v1::Error> {
        self.replicated.confirm().await.map_err(|error| node.coordination_error(&error))
    }

    /// Returns what this leader has seen of the open transaction of an id.
    pub fn seen(&self, id: &TransactionalId) -> Option<Seen> {
        let stored = self.stored(id).filter(|stored| stored.open().is_some())?;
        Some(*self.led().see(id, stored.number))
    }

    /// Gives an id to a new producer, or a new epoch to the producer `resume`. Aborts the open transaction.
    pub async fn init(
        self: &Arc<Self>,
        node: &Node,
        id: &TransactionalId,
        timeout_ms: u32,
        nonce: u64,
        resume: Option<ProducerIdAndEpoch>,
    ) -> Result<ProducerIdAndEpoch, v1::Error> {
        let max = u64::try_from(node.config.transaction_timeout_max.as_millis()).unwrap_or(u64::MAX);
        if !(1..=max).contains(&timeout_ms.into()) {
            let message = format!("the timeout of transactions is {timeout_ms} ms, not within 1 to {max} ms");
            let limit = Some(reply_error::limit("transaction_timeout_max_ms", max, Some(timeout_ms.into()), true));
            return Err(v1::Error {
                limit,
                ..v1::Error::extended(ExtendedErrorCode::InvalidTransactionTimeout, message)
            });
        }
        self.decide(node, id, TransactionStep::Init { timeout_ms, nonce, resume }).await.map(|reply| reply.producer)
    }

    /// Adds partitions to a transaction, which begins with its first ones.
    pub async fn add(
        self: &Arc<Self>,
        node: &Node,
        transaction: &Transaction,
        participants: BTreeSet<LogIdentity>,
    ) -> Result<TransactionNumber, v1::Error> {
        let Transaction { id, producer } = transaction;
        let metadata = node.metadata.state().borrow().clone();
        let exists = |it: &LogIdentity| {
            metadata.topic(it.topic_id).is_some_and(|topic| it.partition.get() < topic.partition_count())
        };
        if !participants.iter().all(exists) {
            return Err(v1::Error::new(
                ErrorCode::LeaderNotAvailable,
                "the coordinator does not know the partition yet",
            ));
        }
        self.delivered(id, PREVIOUS_WAIT).await;
        let add =
            TransactionStep::Add { producer: *producer, participants, metadata_version: metadata.metadata_version() };
        let number = self.change(node, id, add).await?.number;
        self.led().see(id, number);
        Ok(number)
    }

    /// Ends a transaction for its producer, and returns the identity of the next one. For version 1 of Kafka's
    /// transactions, `number` is the latest number of the id when the request arrived.
    pub async fn end(
        self: &Arc<Self>,
        node: &Node,
        transaction: &Transaction,
        outcome: Outcome,
        number: Option<TransactionNumber>,
    ) -> Result<ProducerIdAndEpoch, v1::Error> {
        let step = TransactionStep::Decide { producer: transaction.producer, outcome, number };
        self.decide(node, &transaction.id, step).await.map(|reply| reply.producer)
    }

    /// Commits a step that may end a transaction, and waits for the participants.
    pub(super) async fn decide(
        self: &Arc<Self>,
        node: &Node,
        id: &TransactionalId,
        step: TransactionStep,
    ) -> Result<TransactionReply, v1::Error> {
        let reply = self.change(node, id, step).await?;
        self.delivered(id, DELIVERY_WAIT).await;
        Ok(reply)
    }

    /// Commits a step. Every final error comes from committed state.
    pub(super) async fn change(
        &self,
        node: &Node,
        id: &TransactionalId,
        step: TransactionStep,
    ) -> Result<TransactionReply, v1::Error> {
        let mut needs_producer_id = matches!(step, TransactionStep::Init { .. }) && self.stored(id).is_none();
        loop {
            let spare_producer_id = if needs_producer_id {
                let next =
                    timeout(ALLOCATION_TIMEOUT, node.producer_ids.next(node.config.node_id, &node.metadata)).await;
                let late =
                    |_| v1::Error::new(ErrorCode::CoordinatorNotAvailable, "no producer id was allocated in time");
                Some(next.map_err(late)?.map_err(|error| propose_error(&error))?)
            } else {
                None
            };
            let command = TransactionCommand { time_ms: node.clock().now_ms(), spare_producer_id, step: step.clone() };
            let command = CoordinatorCommand { group_id: id.as_group(), change: GroupChange::Transaction(command) };
            match self.replicated.change(&command).await {
                Ok(GroupOutcome::Transaction(reply)) => {
                    count_removals(node, &step, &reply);
                    self.count(node, id, &reply);
                    return Ok(reply);
                }
                Err(CoordinateError::Refused(GroupError::Transaction(TransactionError::NeedsProducerId))) => {
                    needs_producer_id = true;
                }
                Err(CoordinateError::Log(error @ ProduceError::NotLeader(_))) => {
                    return Err(node.coordination_error(&error));
                }
                other => {
                    return Err(coordinate_error(&other.err().unwrap_or(CoordinateError::Log(ProduceError::Stopped))));
                }
            }
        }
    }

    fn count(&self, node: &Node, id: &TransactionalId, reply: &TransactionReply) {
        let (Some(decision), metrics) = (reply.decided, &node.plane.metrics) else { return };
        if decision.outcome == Outcome::Commit {
            metrics.transactions_committed.inc();
            return;
        }
        let cause = decision.cause.as_str();
        metrics.transactions_aborted.get_or_create(&Label("cause", cause.to_owned())).inc();
        if decision.cause != EndCause::Producer {
            tracing::info!(transactional_id = %id, cause, "transaction aborted");
        }
        if decision.cause == EndCause::Fenced {
            let mut led = self.led();
            let before = led.fencings.get(id).map_or(0, |(count, _)| *count);
            led.fencings.insert(id.clone(), (before.saturating_add(1), Instant::now()));
        }
    }

    /// If an id has a decided transaction, waits for some time until its participants have applied the outcome.
    async fn delivered(self: &Arc<Self>, id: &TransactionalId, wait: Duration) {
        if let Some(mut delivering) = self.stored(id).and_then(|stored| self.deliver(id, &stored)) {
            drop(timeout(wait, delivering.changed()).await);
        }
    }

    /// Starts the delivery of a committed decision, unless it runs.
    fn deliver(self: &Arc<Self>, id: &TransactionalId, stored: &TransactionalProducer) -> Option<watch::Receiver<()>> {
        let active = stored.active.as_ref()?;
        let end = End { producer_id: active.producer_id, number: stored.number, outcome: active.outcome? };
        let deliveries = self.deliveries.upgrade()?;
        let start = || {
            let (applied, delivering) = watch::channel(());
            let delivery =
                Delivery { coordinator: Arc::clone(self), id: id.clone(), end, active: active.clone(), applied };
            deliveries.waiting.lock().push(delivery);
            deliveries.wake.notify_one();
            delivering
        };
        Some(self.delivering.lock().entry((id.clone(), stored.number)).or_insert_with(start).clone())
    }

    /// Aborts the transactions that have timed out, resumes deliveries, and removes expired ids.
    pub(super) async fn keep_up(self: &Arc<Self>, node: &Node) {
        let mut steps = Vec::new();
        let now = node.clock().running();
        let is_expiry_due = {
            // Locked first, so that a transaction that begins meanwhile is not forgotten.
            let mut led = self.led();
            let active: BTreeMap<_, _> = self.replicated.look(|state| {
                state.transactions().active().map(|(id, stored)| (id.clone(), Arc::clone(stored))).collect()
            });
            led.active.retain(|id, _| active.contains_key(id));
            // An id stays contested for long enough to fire its alert.
            let kept = |count| FENCING_INTERVAL + node.config.alert_after * u32::from(count >= FENCINGS_MIN);
            led.fencings.retain(|_, (count, at)| at.elapsed() < kept(*count));
            for (id, stored) in &active {
                let watched = led.see(id, stored.number).since.elapsed();
                let is_late = watched >= Duration::from_millis(stored.timeout_ms.into());
                if self.deliver(id, stored).is_none() && is_late {
                    steps
                        .push((id.clone(), TransactionStep::Abort { number: stored.number, cause: EndCause::Timeout }));
                }
            }
            let is_due = led.expired_at.elapsed() >= EXPIRY_INTERVAL;
            led.expired_at = if is_due { Instant::now() } else { led.expired_at };
            is_due
        };
        if let Some(now) = now.filter(|_| is_expiry_due) {
            let since_ms = now.before(Duration::from_millis(ID_KEPT_MS.unsigned_abs()));
            self.replicated.look(|state| {
                let idle =
                    state.transactions().all().filter(|(_, it)| it.active.is_none() && it.updated_ms <= since_ms);
                steps.extend(
                    idle.map(|(id, _)| (id.clone(), TransactionStep::Remove { idle_since_ms: Some(since_ms) })),
                );
            });
        }
        // A step that fails is found again.
        let changes = steps.iter().map(|(id, step)| async move {
            if self.change(node, id, step.clone()).await.is_ok() {
                self.stored(id).and_then(|stored| self.deliver(id, &stored));
            }
        });
        join_all(changes).await;
    }

    /// Lists the ids that several producers keep taking from each other.
    pub(super) fn contested(&self) -> Vec<TransactionalId> {
        self.led().fencings.iter().filter(|(_, (count, _))| *count >= FENCINGS_MIN).map(|(id, _)| id.clone()).collect()
    }

    /// Lists the ids whose transaction has been active for `margin` beyond its timeout.
    pub(super) fn overdue(&self, margin: Duration) -> Vec<TransactionalId> {
        let active = self.led().active.clone();
        let is_overdue = |id, Seen { number, since, .. }: &Seen| {
            let stored = self.stored(id).filter(|stored| stored.number == *number && stored.active.is_some());
            stored.is_some_and(|stored| since.elapsed() > Duration::from_millis(stored.timeout_ms.into()) + margin)
        };
        active.iter().filter(|(id, seen)| is_overdue(id, seen)).map(|(id, _)| id.clone()).collect()
    }

    fn led(&self) -> MutexGuard<'_, Led> {
        let (mut led, epoch) = (self.led.lock(), self.replicated.leadership().borrow().epoch);
        if led.epoch != epoch {
            *led = Led::new(epoch);
        }
        led
    }
}

impl Led {
    fn new(epoch: LeaderEpoch) -> Self {
        Self { epoch, active: BTreeMap::new(), fencings: BTreeMap::new(), expired_at: Instant::now() }
    }

    /// Notes a transaction, unless this leader has seen it, or a later one of its id.
    fn see(&mut self, id: &TransactionalId, number: TransactionNumber) -> &mut Seen {
        let new = || Seen { number, since: Instant::now() };
        let seen = self.active.entry(id.clone()).or_insert_with(new);
        if seen.number < number {
            *seen = new();
        }
        seen
    }
}

fn count_removals(node: &Node, step: &TransactionStep, reply: &TransactionReply) {
    let metrics = &node.plane.metrics;
    if reply.evicted > 0 {
        metrics.removed(Removal::TransactionalIdEvicted, reply.evicted as u64);
    }
    let removal = match (step, reply.decided.map(|decision| decision.cause)) {
        (TransactionStep::Remove { idle_since_ms: Some(_) }, _) => Removal::TransactionalIdExpired,
        (TransactionStep::Remove { idle_since_ms: None }, _) => Removal::TransactionalIdDeleted,
        (_, Some(EndCause::Timeout)) => Removal::TransactionTimedOut,
        (_, Some(EndCause::Operator)) => Removal::TransactionAborted,
        (_, Some(EndCause::Fenced)) => Removal::TransactionFenced,
        (_, Some(EndCause::Producer) | None) => return,
    };
    metrics.removed(removal, 1);
}
