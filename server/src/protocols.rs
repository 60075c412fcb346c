//! What the feature `protocols` adds to the core: Kafka's protocol, AMQP, the HTTP API, mirrors, S3, and the requests
//! to webhooks and to issuers of JWTs. Without the feature, `core_only.rs` takes the place of this module.

mod object_store;
mod web_client;

use std::net::SocketAddr;
use std::sync::Arc;

use tidelog_amqp::HubHandle;
pub(crate) use tidelog_amqp::{ManagementApi, manage};
use tidelog_broker::amqp_topology::AmqpTopology;
use tidelog_broker::config::{BrokerConfig, Settings};
use tidelog_broker::finding::Finding;
use tidelog_broker::replicas::Node;
use tidelog_broker::services::Services;
use tidelog_kafka::KafkaServer;
use tidelog_link::Running;
use tidelog_mirror::AllProgress;
use tidelog_port::http_api::HttpApi;
use tidelog_raft::peers::Connector;
use tonic::service::Routes;

pub(crate) use self::object_store::open_store;
pub(crate) use self::web_client::send;
use crate::needs_protocols::NeedsProtocols;
use crate::transport::{greeting, grpc};

/// The state of the protocols that the core reads. It exists before the node.
#[derive(Clone, Debug, Default)]
pub(crate) struct ProtocolState {
    pub(crate) amqp: HubHandle,
    mirrors: Arc<AllProgress>,
}

impl ProtocolState {
    pub(crate) fn topology(&self) -> Arc<dyn AmqpTopology> {
        Arc::new(self.amqp.clone())
    }

    pub(crate) fn findings(&self, node: &Node) -> Vec<Finding> {
        let mut findings = Vec::new();
        findings.extend(self.amqp.findings());
        findings.extend(tidelog_mirror::findings(node, &self.mirrors));
        findings
    }
}

/// The parts of a broker that translate other protocols, or call the broker as its own client.
#[derive(Debug)]
pub(crate) struct Protocols {
    kafka: KafkaServer,
    running: Vec<Running>,
}

/// What the ports serve.
pub(crate) struct Endpoints {
    pub(crate) routes: Routes,
    pub(crate) http_api: Option<HttpApi>,
    pub(crate) management: Option<ManagementApi>,
}

impl Protocols {
    /// Starts all protocols. Returns what the ports must serve for them and for the core.
    pub(crate) fn start(
        node: &Arc<Node>,
        services: &Services,
        state: &ProtocolState,
        connector: Connector,
        http_address: SocketAddr,
    ) -> (Self, Endpoints) {
        let queues = &services.queues;
        let routes = tidelog_grpc::port::routes(node, services);
        let signpost = Box::new(move |headers: &_| greeting::pointer(headers, Some(http_address)));
        let (web, http_api) = tidelog_web::start(node, queues, connector.clone(), routes.clone(), signpost);
        let (amqp, routes, management) = tidelog_amqp::start(node, queues, &state.amqp, connector.clone(), routes);

        let routes = grpc::with_security(routes, node);
        let progress = Arc::clone(&state.mirrors);
        let (mirrors, routes) = tidelog_mirror::start(node, queues, progress, state.topology(), connector, routes);
        let kafka = KafkaServer::start(node, Arc::clone(queues));
        (
            Self { kafka, running: vec![amqp, web, mirrors] },
            Endpoints { routes, http_api, management: Some(management) },
        )
    }

    /// Ends the work that needs this broker's partitions, before the broker gives up their leadership.
    pub(crate) async fn drain(&mut self) {
        let stopped = futures_util::future::join_all(self.running.drain(..).map(Running::stop));
        tokio::join!(stopped, self.kafka.drain_share_sessions());
    }

    /// Waits until the members of Kafka's groups have moved to the new coordinators.
    pub(crate) async fn wait_for_new_members(&self) {
        self.kafka.wait_for_new_members().await;
    }

    /// Waits until the last connections have ended, after the ports have closed.
    pub(crate) async fn stopped(self) {
        self.kafka.stopped().await;
    }
}

/// Accepts all configs.
pub(crate) const fn unserved_config(_: &Settings, _: &BrokerConfig) -> Option<NeedsProtocols> {
    None
}

/// Never resolves, because this broker serves all data.
pub(crate) async fn unserved_data(_: &Node) -> NeedsProtocols {
    std::future::pending().await
}
