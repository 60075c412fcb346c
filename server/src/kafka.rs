//! Kafka's protocol, on the same port as gRPC.
//!
//! This module only translates. Records pass through the sessions of `produce` and the reads of `fetch`, administration
//! calls the handlers of `admin`, and groups are those of `consumer_groups`. So both protocols have the same permits,
//! limits and metrics.
//!
//! - `codec`: the types of the wire format, and the generated messages
//! - `frames`, `connection`: requests and responses on a connection, in order
//! - [`apis`]: the table of all APIs, with their versions and permissions
//! - `call`, `items`, `quota`: the context of a request, its lists of items, and its quotas
//! - `failure`, `error_codes`: Kafka's errors, and those that each API may return
//! - `sasl`: logins
//! - `metadata`, `produce`, `fetch`, `list_offsets`: records
//! - `groups`, `offsets`, `group_admin`: consumer groups
//! - `topics`, `configs`, `topic_configs`, `replicas`, `acls`: administration

mod acls;
pub mod apis;
mod call;
pub(crate) mod codec;
mod configs;
mod connection;
mod error_codes;
mod failure;
mod fetch;
mod frames;
mod group_admin;
mod groups;
mod items;
mod list_offsets;
mod metadata;
mod offsets;
mod produce;
mod quota;
mod replicas;
mod sasl;
#[cfg(test)]
mod tests;
mod topic_configs;
mod topics;

use std::sync::Arc;

use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::data_plane::ended;
use crate::replicas::Node;

/// Serves the connections of Kafka clients, until the broker ends its streams or this is dropped.
#[derive(Debug)]
pub(crate) struct KafkaServer(JoinSet<()>);

impl KafkaServer {
    pub(crate) fn start(node: &Arc<Node>) -> Self {
        let (sender, mut accepted) = mpsc::unbounded_channel();
        if node.config.kafka {
            drop(node.path.kafka.set(sender));
        }
        let (node, large_requests) = (Arc::clone(node), Arc::new(Semaphore::new(frames::LARGE_REQUESTS_BYTES)));
        Self(JoinSet::from_iter([async move {
            let (mut connections, mut ending) = (JoinSet::new(), node.path.ending());
            loop {
                tokio::select! {
                    Some(stream) = accepted.recv() => {
                        connections.spawn(connection::serve(Arc::clone(&node), stream, Arc::clone(&large_requests)));
                    }
                    Some(_) = connections.join_next() => {}
                    () = ended(&mut ending) => break,
                }
            }
            drop(accepted);
            let drained = async { while connections.join_next().await.is_some() {} };
            drop(timeout(node.config.shutdown_timeout, drained).await);
            connections.shutdown().await;
        }]))
    }

    /// Waits until the accepted requests are answered, after the broker has ended its streams.
    pub(crate) async fn stopped(mut self) {
        self.0.join_next().await;
    }
}
