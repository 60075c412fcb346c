//! Transactions on a broker. The replicated state (`tidelog_raft::transactions`) decides everything; this module
//! proposes its changes, and carries outcomes to the participants. A new leader starts from that state alone.
//!
//! - `coordinator`: the transactional ids of one partition of `__coordinator`, and their timeouts
//! - `outcome`: delivers the outcome of a transaction to its participants
//! - `participants`: the calls of participants to a coordinator
//! - `monitor`: finds transactions that no coordinator ends; metrics and alerts
//! - `calls`: the calls of producers and operators

pub mod calls;
mod coordinator;
pub mod monitor;
pub mod outcome;
pub mod participants;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use tidelog_log::LogIdentity;
use tidelog_proto::api::v1;
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::group::{GroupId, TransactionalId};
use tidelog_raft::Group;
use tidelog_raft::coordinator::{CommittedOffset, GroupChange, StagedBy};
use tidelog_raft::transactions::Begin;
use tokio::sync::Notify;
use tokio::time::sleep;

pub use self::coordinator::Transactions;
use self::monitor::Monitor;
use self::outcome::Delivery;
use crate::consumer_groups::{Groups, coordinate_error};
use crate::participation::{self, Joining, Transaction};
use crate::queues::QueueTasks;
use crate::replicas::Node;
use crate::replicas::feature::{Attachment, Feature};

/// The interval between two checks for timeouts, and for outcomes that an earlier leader has not delivered.
const TICK: Duration = Duration::from_millis(500);

/// What the coordinators and participants on one broker share.
pub struct TransactionService {
    deliveries: Arc<Deliveries>,
    monitor: Mutex<Monitor>,
    queues: Arc<QueueTasks>,
}

/// Attaches a coordinator of transactions to each partition of `__coordinator`.
#[derive(Debug)]
pub(crate) struct TransactionCoordinators(pub(crate) Arc<TransactionService>);

impl Feature for TransactionCoordinators {
    fn attach(&self, _: &Node, group: &Group) -> Option<Attachment> {
        Some(Box::new(Arc::new(Transactions::new(group.coordinator()?.clone(), Arc::downgrade(&self.0.deliveries)))))
    }
}

/// The deliveries that [`run`] has not started yet: at most one for each transaction.
#[derive(Default)]
struct Deliveries {
    waiting: Mutex<Vec<Delivery>>,
    wake: Notify,
}

impl TransactionService {
    /// Creates the service. It ends the accepts of transactions in `queues`.
    pub fn new(queues: Arc<QueueTasks>) -> Self {
        Self { deliveries: Arc::default(), monitor: Mutex::default(), queues }
    }
}

impl fmt::Debug for TransactionService {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TransactionService").finish_non_exhaustive()
    }
}

/// Returns the coordinator of a transactional id. The caller must have authorized the request.
///
/// # Errors
/// Another broker coordinates the id, or none does now.
pub async fn coordinator(node: &Node, id: &TransactionalId) -> Result<Arc<Transactions>, v1::Error> {
    node.joined().await;
    node.coordinating(&id.as_group(), Arc::clone)
}

/// Adds offsets of a group that this broker coordinates to a transaction: all of them, or none.
pub async fn stage_offsets(
    node: &Node,
    groups: &Groups,
    group_id: &GroupId,
    transaction: &Transaction,
    joining: Joining,
    by: StagedBy,
    offsets: BTreeMap<LogIdentity, CommittedOffset>,
) -> Result<(), v1::Error> {
    let missing = || v1::Error::new(ErrorCode::CoordinatorNotAvailable, "there are no consumer groups yet");
    let participant = node.coordinator_log(group_id).ok_or_else(missing)?;
    let number = participation::number(&node.plane, transaction, participant, joining).await?;
    let begin = Begin { transactional_id: transaction.id.clone(), producer: transaction.producer, number };
    let staged =
        groups.change(group_id, GroupChange::StageOffsets { begin, by, offsets, time_ms: node.clock().now_ms() }).await;
    staged.map(drop).map_err(|error| coordinate_error(&error))
}

/// Delivers outcomes, aborts transactions that time out, and watches the partitions that this broker leads.
pub(crate) async fn run(node: Arc<Node>, service: Arc<TransactionService>) {
    node.plane.coordinators.get_or_init(|| Box::new(participants::OfCluster(Arc::downgrade(&node))));
    let deliver = async {
        let deliveries = &service.deliveries;
        let mut running = FuturesUnordered::new();
        loop {
            running.extend(deliveries.waiting.lock().drain(..).map(|delivery| delivery.run(&node, &service)));
            tokio::select! {
                () = deliveries.wake.notified() => {}
                Some(()) = running.next() => {}
            }
        }
    };
    let keep_up = async {
        loop {
            sleep(TICK).await;
            join_all(led(&node).iter().map(|transactions| transactions.keep_up(&node))).await;
        }
    };
    tokio::join!(deliver, keep_up, monitor::run(&node, &service));
}

/// Returns the coordinators that this broker leads.
fn led(node: &Node) -> Vec<Arc<Transactions>> {
    node.led_coordinators().iter().filter_map(|open| open.attached().cloned()).collect()
}

/// Returns the name of a partition's topic, unless it is deleted.
fn topic_name(node: &Node, partition: LogIdentity) -> Option<String> {
    node.metadata.state().borrow().topic(partition.topic_id).map(|topic| topic.name.to_string())
}
