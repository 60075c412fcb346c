//! Accepts the connections of AMQP clients. Until a cluster has its first, nothing else runs.

pub(crate) mod api;
mod relay;

use std::sync::Arc;

use futures_util::future::BoxFuture;
use tidelog_broker::connections::origin::Origin;
use tidelog_broker::connections::{Attempts, ByteStream, Caller, Head, Listener};
use tidelog_broker::limits::MESSAGE_BYTES_MAX;
use tidelog_broker::queues::QueueTasks;
use tidelog_broker::replicas::Node;
use tidelog_link::{ProtocolContext, Running};
use tidelog_proto::api::peer::amqp_server;
use tidelog_raft::peers::Connector;
use tidelog_raft::tasks::{TaskKind, spawn};
use tokio::sync::mpsc;
use tonic::service::Routes;

use self::api::ManagementApi;
use self::relay::RelayService;
use crate::connection;
use crate::hub::{Hub, HubHandle, log};
use crate::metrics::Metrics;

enum Accepted {
    Connection(Box<dyn ByteStream>, Arc<Origin>),
    Call(api::Waiting),
}

#[derive(Debug)]
struct AmqpListener {
    /// `None` if the config `amqp` is off. The limits of connections bound the channel.
    server: Option<mpsc::UnboundedSender<Accepted>>,
    refused: Attempts,
    hub: HubHandle,
}

/// Starts the listener, which calls `services` as the broker's own client. Returns them with its service for peers.
pub fn start(
    node: &Arc<Node>,
    queues: &Arc<QueueTasks>,
    hub: &HubHandle,
    connector: Connector,
    services: Routes,
) -> (Running, Routes, ManagementApi) {
    let (sender, accepted) = mpsc::unbounded_channel();
    let management = ManagementApi::new(sender.clone());
    let server = node.config.amqp.then_some(sender);
    node.plane.listeners.register(Arc::new(AmqpListener { server, refused: Attempts::default(), hub: hub.clone() }));
    let metrics = Arc::new(Metrics::registered(&node.plane.metrics));
    let (protocol, running) = ProtocolContext::new(node, queues, connector, services.clone());
    spawn(
        TaskKind::Background(&protocol.scope),
        "AMQP listener",
        serve(Arc::clone(&protocol), metrics, hub.clone(), accepted),
    );
    let relay = amqp_server::AmqpServer::new(RelayService(hub.clone())).max_decoding_message_size(MESSAGE_BYTES_MAX);
    (running, services.add_service(relay), management)
}

async fn serve(
    protocol: Arc<ProtocolContext>,
    metrics: Arc<Metrics>,
    handle: HubHandle,
    mut accepted: mpsc::UnboundedReceiver<Accepted>,
) {
    protocol.node.joined().await;
    // A broker without clients of its own still sweeps and forwards dead letters for the partitions that it leads.
    let mut next = tokio::select! {
        biased;
        Some(first) = accepted.recv() => Some(first),
        () = log::created(&protocol.node) => None,
    };
    let hub = match Hub::start(protocol, metrics, &handle).await {
        Ok(hub) => hub,
        Err(fault) => return tracing::error!(error = fault.text, "failed to start the AMQP listener"),
    };
    while let Some(client) = if next.is_some() { next.take() } else { accepted.recv().await } {
        let protocol = hub.cluster.protocol();
        let hub = Arc::clone(&hub);
        match client {
            Accepted::Connection(stream, origin) => spawn(
                TaskKind::Client(&protocol.scope),
                "AMQP connection",
                connection::serve(hub, stream, origin, protocol.stopping.subscribe()),
            ),
            Accepted::Call(call) => {
                spawn(TaskKind::Client(&protocol.scope), "call of the management API", call.serve(hub))
            }
        };
    }
}

impl Listener for AmqpListener {
    fn recognises(&self, head: Head) -> bool {
        head.starts_with(b"AMQP")
    }

    fn rules_warning(&self) -> Option<String> {
        self.hub.get()?.virtual_hosts.overlapping_rule()
    }

    fn accept(&self, stream: Box<dyn ByteStream>, caller: Caller) -> BoxFuture<'_, ()> {
        if let Some(server) = &self.server {
            // Sending fails only while the broker stops.
            drop(server.send(Accepted::Connection(stream, caller.origin)));
        } else if let Some(attempts) = self.refused.count() {
            let client = caller.origin.address;
            tracing::warn!(%client, attempts, "AMQP client disconnected: the config amqp of this broker is off");
        }
        Box::pin(async {})
    }
}
