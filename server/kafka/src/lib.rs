//! Kafka's protocol, on the same port as gRPC.
//!
//! This crate only translates. Records pass through the sessions of `produce` and the reads of `fetch`, and groups are
//! those of `consumer_groups`. So both protocols have the same permits, limits and metrics. The APIs for administration
//! are in `admin`.
//!
//! - `codec`: the types of the wire format, and the generated messages
//! - `listener`, `frames`, `connection`: requests and responses on a connection, in order
//! - [`apis`]: the table of all APIs, with their versions and permissions
//! - `call`, `quota`: the context of a request, and its quotas
//! - `failure`, `error_codes`: Kafka's errors, and those that each API may return
//! - `sasl`, `operations`: logins, and what a caller may do
//! - `metadata`, `produce`, `fetch`, `list_offsets`: records
//! - `groups`, `group_heartbeat`, `offsets`: consumer groups, with the classic protocol and that of KIP-848
//! - `share`: share groups, whose members read queues
//! - `transactions`, `added`: producer ids, and both versions of transactions
//!
//! This crate is internal. Programs use `tidelog-server`, whose paths are stable.

#![forbid(unsafe_code)]
#![allow(missing_docs, clippy::missing_errors_doc, clippy::missing_panics_doc, reason = "an internal crate")]

mod added;
pub mod admin;
pub mod apis;
pub mod call;
pub mod codec;
mod connection;
pub mod error_codes;
pub mod failure;
mod fetch;
pub mod frames;
pub mod group_heartbeat;
pub mod groups;
mod list_offsets;
mod listener;
mod metadata;
pub mod offsets;
pub mod operations;
mod produce;
mod quota;
mod sasl;
mod share;
mod transactions;

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tidelog_broker::connections::Attempts;
use tidelog_broker::data_plane::ended;
use tidelog_broker::queues::QueueTasks;
use tidelog_broker::replicas::Node;
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};

use self::listener::KafkaListener;

/// The time in which a member that has received its assignment fetches the offsets of its group.
pub const FETCHES_OFFSETS_WITHIN: Duration = Duration::from_secs(1);

/// What all connections share.
#[derive(Debug)]
struct Shared {
    /// The clients that this broker has disconnected.
    disconnected: Attempts,
    /// The requests for a missing topic that Kafka would have created.
    uncreated: Attempts,
    large_requests: Arc<Semaphore>,
    /// When a member of a group last received its assignment.
    last_assignment: Mutex<Option<Instant>>,
    queues: Arc<QueueTasks>,
    share_sessions: Arc<share::Sessions>,
}

/// Serves the connections of Kafka clients, until the broker ends its streams or this is dropped.
#[derive(Debug)]
pub struct KafkaServer {
    task: JoinSet<()>,
    shared: Arc<Shared>,
}

impl KafkaServer {
    pub fn start(node: &Arc<Node>, queues: Arc<QueueTasks>) -> Self {
        let (sender, mut accepted) = mpsc::unbounded_channel();
        let server = node.config.kafka.then_some(sender);
        node.plane.listeners.register(Arc::new(KafkaListener { server, refused: Attempts::default() }));
        let large_requests = Arc::new(Semaphore::new(frames::LARGE_REQUESTS_BYTES));
        let shared = Arc::new(Shared {
            disconnected: Attempts::default(),
            uncreated: Attempts::default(),
            large_requests,
            last_assignment: Mutex::default(),
            queues,
            share_sessions: Arc::default(),
        });
        let (node, for_connections) = (Arc::clone(node), Arc::clone(&shared));
        let task = JoinSet::from_iter([async move {
            let (mut connections, mut ending) = (JoinSet::new(), node.plane.ending());
            loop {
                tokio::select! {
                    Some((stream, caller)) = accepted.recv() => {
                        connections.spawn(connection::serve(Arc::clone(&node), stream, caller, Arc::clone(&for_connections)));
                    }
                    Some(_) = connections.join_next() => {}
                    () = ended(&mut ending) => break,
                }
            }
            drop(accepted);
            let drained = async { while connections.join_next().await.is_some() {} };
            drop(timeout(node.config.shutdown_timeout, drained).await);
            connections.shutdown().await;
        }]);
        Self { task, shared }
    }

    /// Stops deliveries to share groups, and waits briefly for the outcomes of the records that their members hold.
    /// Clients do not acknowledge these at a new leader, so they would be delivered again.
    pub async fn drain_share_sessions(&self) {
        self.shared.share_sessions.drain().await;
    }

    /// Waits until the members that have just received an assignment have fetched their offsets, or learned that their
    /// coordinator has moved. If the port is closed before, franz-go reports an error to its application.
    pub async fn wait_for_new_members(&self) {
        let last_assignment = *self.shared.last_assignment.lock();
        if let Some(assigned) = last_assignment {
            sleep_until(assigned + FETCHES_OFFSETS_WITHIN).await;
        }
    }

    /// Waits until the accepted requests are answered, after the broker has ended its streams.
    pub async fn stopped(mut self) {
        self.task.join_next().await;
    }
}
