//! Takes the place of `protocols.rs` without the feature `protocols`. The broker then serves only gRPC, and refuses the
//! configs and the data that need more, because it would ignore them otherwise.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{Request, Response, StatusCode};
use tidelog_broker::access::gate::Gate;
use tidelog_broker::amqp_topology::{AmqpTopology, Import, Imported, LatestRecords, StoredQueue};
use tidelog_broker::config::{BrokerConfig, Settings};
use tidelog_broker::connections::origin::Origin;
use tidelog_broker::finding::Finding;
use tidelog_broker::replicas::Node;
use tidelog_broker::services::Services;
use tidelog_port::http_api::HttpApi;
use tidelog_proto::api::v1;
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::security::{AMQP_TOPIC, Name};
use tidelog_raft::metadata::MetadataState;
use tidelog_raft::peers::Connector;
use tidelog_tier::{Directory, Location, Store};
use tonic::service::Routes;

use crate::needs_protocols::NeedsProtocols;
use crate::transport::grpc;

/// Beside those that turn them on, the configs of the missing parts start with one of these.
const CONFIG_PREFIXES: [&str; 9] =
    ["alert_webhook", "amqp_", "jwt_", "kafka_", "mirror_", "tier_credentials", "tier_endpoint", "tier_region", "web_"];

#[derive(Clone, Debug, Default)]
pub(crate) struct ProtocolState {}

impl ProtocolState {
    pub(crate) fn topology(&self) -> Arc<dyn AmqpTopology> {
        Arc::new(NoTopology)
    }

    pub(crate) const fn findings(&self, _: &Node) -> Vec<Finding> {
        Vec::new()
    }
}

#[derive(Debug)]
pub(crate) struct Protocols;

/// What the ports serve.
pub(crate) struct Endpoints {
    pub(crate) routes: Routes,
    pub(crate) http_api: Option<HttpApi>,
    pub(crate) management: Option<ManagementApi>,
}

impl Protocols {
    pub(crate) fn start(
        node: &Arc<Node>,
        services: &Services,
        _: &ProtocolState,
        _: Connector,
        _: SocketAddr,
    ) -> (Self, Endpoints) {
        let routes = grpc::with_security(tidelog_grpc::port::routes(node, services), node);
        (Self, Endpoints { routes, http_api: None, management: None })
    }

    pub(crate) async fn drain(&mut self) {}

    pub(crate) async fn wait_for_new_members(&self) {}

    pub(crate) async fn stopped(self) {}
}

/// Returns the error for a config that is set for a missing part. Turning a part off is allowed.
pub(crate) fn unserved_config(settings: &Settings, config: &BrokerConfig) -> Option<NeedsProtocols> {
    let is_unserved = |key: &str| match key {
        "amqp" => config.amqp,
        "http_api" => config.http_api,
        "kafka" => config.kafka,
        _ => CONFIG_PREFIXES.iter().any(|prefix| key.starts_with(prefix)),
    };
    let mut set = settings.described().into_iter().filter(|set| set.source() != v1::ConfigSource::Default);
    set.find(|set| is_unserved(&set.key)).map(|set| NeedsProtocols { cause: format!("the config {}", set.key) })
}

/// Resolves once the cluster is known to have data of a missing part.
pub(crate) async fn unserved_data(node: &Node) -> NeedsProtocols {
    let mut state = node.metadata().state();
    loop {
        if let Some(cause) = data_of_protocols(&state.borrow_and_update()) {
            return NeedsProtocols { cause };
        }
        if state.changed().await.is_err() {
            return std::future::pending().await;
        }
    }
}

fn data_of_protocols(state: &MetadataState) -> Option<String> {
    if let Some((name, _)) = state.mirrors().all().next() {
        return Some(format!("the cluster's mirror {name}"));
    }
    let has_amqp = state.topics().any(|topic| topic.name.as_str() == AMQP_TOPIC);
    has_amqp.then(|| "the cluster's data of AMQP clients".to_owned())
}

/// Returns the store that `tier_url` names, which must be a directory.
pub(crate) fn open_store(config: &BrokerConfig) -> io::Result<Option<Arc<dyn Store>>> {
    match &config.tier_url {
        None => Ok(None),
        Some(Location::Directory(root)) => Ok(Some(Arc::new(Directory::new(root.clone())))),
        Some(Location::S3 { .. }) => Err(missing("a tier_url that starts with s3://")),
    }
}

pub(crate) async fn send(_: Request<Bytes>, _: usize) -> io::Result<(StatusCode, Bytes)> {
    Err(missing("a request to another server"))
}

fn missing(cause: &str) -> io::Error {
    io::Error::other(NeedsProtocols { cause: cause.to_owned() })
}

/// Has no value, so the HTTP port has no management API.
#[derive(Clone, Debug)]
pub(crate) enum ManagementApi {}

pub(crate) async fn manage(api: &ManagementApi, _: &Arc<Gate>, _: &Arc<Origin>, _: Request<Bytes>) -> Response<Bytes> {
    match *api {}
}

/// The topology of a cluster that has no data of AMQP.
struct NoTopology;

impl AmqpTopology for NoTopology {
    fn save(&self, _: &LatestRecords) -> Bytes {
        Bytes::new()
    }

    fn stored_queues(&self, _: &LatestRecords) -> Vec<StoredQueue> {
        Vec::new()
    }

    fn import<'a>(&'a self, _: &'a Node, import: Import) -> BoxFuture<'a, Result<Imported, v1::Error>> {
        let refusal = v1::Error::new(ErrorCode::InvalidRequest, missing("the saved data of AMQP clients").to_string());
        Box::pin(async move { if import.saved.is_empty() { Ok(Imported::default()) } else { Err(refusal) } })
    }

    fn check_mirror_deletion<'a>(&'a self, _: &'a Node, _: &'a Name) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async { Ok(()) })
    }
}
