//! Mirrors: the brokers copy topics, groups and queues from Kafka or another Tidelog, and every record keeps its
//! offset.
//!
//! - `source`: the client of the other cluster
//! - `runner`: starts and stops the work of each mirror, which `run` and `progress` describe
//! - `survey`: the metadata leader copies topics, configs and queues, which `selection` chooses
//! - `copier`: each leader copies the records of its partitions
//! - `batches`, `compare`: turn a fetch into a dense log, and compare two logs. Pure
//! - `groups`: each coordinator copies the offsets of its groups
//! - `divergence`: finds where the source may have lost copied records, so that groups and queues do not follow it
//!   there
//! - `differences`: what the survey and the groups find that a promotion will change
//! - `report`: stores those differences, so that they outlast a restart
//! - `image`: the internal topic with what a promotion imports beside the records
//! - `delivery`: the state of a queue, as the image stores it. Pure
//! - `promotion`: ends the copy, and imports the image
//! - `status`, `monitor`: reports, metrics and alerts
//! - `calls`: the gRPC service
//!
//! A task shows each failure to the operator, and tries again in its next round. Where the failure decides more than
//! that, its type says so: `CopyError::recovery` for the copy of a partition, `ImportError::is_final` for the state of
//! a queue, and `VerifyError::is_retriable` for a verification.
//!
//! This crate is internal. Programs use `tidelog-server`, whose paths are stable.

#![forbid(unsafe_code)]

mod batches;
mod calls;
mod compare;
mod copier;
mod delivery;
mod differences;
mod divergence;
mod groups;
mod image;
mod monitor;
mod progress;
mod promotion;
mod report;
mod run;
mod runner;
mod selection;
mod source;
mod status;
mod survey;

use std::sync::Arc;

use tidelog_broker::amqp_topology::AmqpTopology;
use tidelog_broker::queues::QueueTasks;
use tidelog_broker::replicas::Node;
use tidelog_link::{ProtocolContext, Running};
use tidelog_proto::api::v1::mirrors_server::MirrorsServer;
use tidelog_raft::peers::Connector;
use tidelog_raft::tasks::{TaskKind, spawn};
use tonic::service::Routes;

pub use self::monitor::findings;
pub use self::progress::AllProgress;
pub use self::source::network::{Connect, Stream, connect_on_this_thread};

/// Starts the tasks of all mirrors, which reach this broker as a client through `routes`. Returns the handle of the
/// tasks, and `routes` with the gRPC service of the mirrors added.
pub fn start(
    node: &Arc<Node>,
    queues: &Arc<QueueTasks>,
    progress: Arc<AllProgress>,
    topology: Arc<dyn AmqpTopology>,
    connector: Connector,
    routes: Routes,
) -> (Running, Routes) {
    node.plane
        .metrics
        .register_collector(monitor::Gauges { node: Arc::downgrade(node), mirrors: Arc::clone(&progress) });
    let fetched = node.plane.metrics.add("mirror_fetched_bytes", "Bytes of batches that mirrors have fetched");
    let (protocol, running) = ProtocolContext::new(node, queues, connector, routes.clone());
    spawn(
        TaskKind::Background(&protocol.scope),
        "mirrors",
        runner::run(Arc::clone(&protocol), Arc::clone(&progress), Arc::clone(&topology), fetched),
    );
    spawn(
        TaskKind::Background(&protocol.scope),
        "unused images of mirrors",
        image::remove_unused(Arc::clone(&protocol)),
    );
    (running, routes.add_service(MirrorsServer::new(calls::Service { node: Arc::clone(node), progress, topology })))
}
