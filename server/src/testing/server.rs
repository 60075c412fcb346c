//! A gRPC server with partitions on real logs.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use tidelog_broker::config::{BrokerConfig, Settings};
use tidelog_broker::data_plane::DataPlane;
use tidelog_broker::partitions::hosted::HostedPartition;
use tidelog_broker::partitions::table::{ClusterSnapshot, Placement, Topic};
use tidelog_grpc::services::broker::{BrokerService, ClusterCalls};
use tidelog_proto::api::v1;
use tidelog_proto::api::v1::broker_client::BrokerClient;
use tidelog_proto::ids::{LeaderEpoch, TopicName};
use tidelog_raft::Leadership;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status, Streaming};

use crate::testing::logs::{LocalLog, OTHER_BROKER, THIS_BROKER, TOPIC_ID, hosted_on};
use crate::transport::grpc::{routes, serve};

/// How long a test waits for any one result.
pub(crate) const PATIENCE: Duration = Duration::from_secs(20);

/// A cluster that is always unavailable.
#[derive(Debug)]
pub(crate) struct NoCluster;

#[tonic::async_trait]
impl ClusterCalls for NoCluster {
    async fn metadata(&self, _: v1::MetadataRequest) -> Result<v1::MetadataResponse, Status> {
        Err(Status::unavailable("no cluster"))
    }

    async fn init_producer_id(&self) -> Result<v1::InitProducerIdResponse, Status> {
        Err(Status::unavailable("no cluster"))
    }
}

pub(crate) struct TestServer {
    pub(crate) plane: Arc<DataPlane>,
    pub(crate) logs: Vec<Arc<LocalLog>>,
    pub(crate) hosted: Vec<Arc<HostedPartition>>,
    pub(crate) client: BrokerClient<Channel>,
    pub(crate) channel: Channel,
    pub(crate) address: SocketAddr,
    stop: oneshot::Sender<()>,
    server: JoinHandle<Result<(), tonic::transport::Error>>,
}

impl TestServer {
    /// Starts a server whose topic `t` has the given number of local partitions.
    pub(crate) async fn start(partitions: u32) -> Self {
        Self::start_with(partitions, config()).await
    }

    pub(crate) async fn start_with(partitions: u32, config: BrokerConfig) -> Self {
        let plane = data_plane(config);
        let logs: Vec<_> = (0..partitions).map(LocalLog::open_partition).collect();
        let hosted: Vec<_> = logs.iter().map(|log| hosted_on(Arc::clone(log))).collect();
        plane.table.replace(topology(&hosted, false));

        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (routes, _) = routes(BrokerService::new(Arc::clone(&plane), Arc::new(NoCluster)));
        let (stop, stopped) = oneshot::channel();
        let stopped = stopped.map(drop);
        let server = tokio::spawn(serve(
            Box::new(listener),
            routes,
            Arc::clone(&plane),
            "127.0.0.1:24999".parse().ok(),
            stopped,
        ));
        let endpoint = Endpoint::from_shared(format!("http://{address}")).unwrap();
        let channel = endpoint.connect().await.unwrap();
        let client = BrokerClient::new(channel.clone()).max_decoding_message_size(8 * 1024 * 1024);
        Self { plane, logs, hosted, client, channel, address, stop, server }
    }

    /// Stops the server, and waits until all its connections have ended.
    pub(crate) async fn stop(self) {
        drop((self.client, self.channel, self.stop));
        tokio::time::timeout(PATIENCE, self.server).await.unwrap().unwrap().unwrap();
    }

    pub(crate) async fn produce(&mut self) -> (mpsc::Sender<v1::ProduceRequest>, Streaming<v1::ProduceResponse>) {
        let (sender, requests) = requests();
        let responses = self.client.produce(requests).await.unwrap().into_inner();
        (sender, responses)
    }

    pub(crate) async fn fetch(&mut self) -> (mpsc::Sender<v1::FetchRequest>, Streaming<v1::FetchResponse>) {
        let (sender, requests) = requests();
        let responses = self.client.fetch(requests).await.unwrap().into_inner();
        (sender, responses)
    }
}

/// Returns the default configs.
pub(crate) fn config() -> BrokerConfig {
    let mut settings = Settings::default();
    settings.set_flag("data_dir", "data").unwrap();
    BrokerConfig::new(&settings).unwrap()
}

/// Returns a data plane with these configs and no partitions.
pub(crate) fn data_plane(config: BrokerConfig) -> Arc<DataPlane> {
    Arc::new(DataPlane::new(Arc::new(config)))
}

/// Returns a snapshot with one topic, `t`. It has the `hosted` partitions, and one more partition that another broker
/// leads.
pub(crate) fn topology(hosted: &[Arc<HostedPartition>], is_internal: bool) -> ClusterSnapshot {
    let elsewhere = Leadership { leader: Some(OTHER_BROKER), epoch: LeaderEpoch::new(3), is_serving: false };
    let mut partitions: Vec<_> = hosted.iter().cloned().map(Placement::Here).collect();
    partitions.push(Placement::Elsewhere(elsewhere));
    let name = TopicName::new("t").unwrap();
    let mut topology = ClusterSnapshot::default();
    topology.put_topic(Arc::new(Topic { id: TOPIC_ID, name, is_internal, partitions }));
    topology.put_broker(THIS_BROKER, "127.0.0.1:1");
    topology.put_broker(OTHER_BROKER, "127.0.0.1:2");
    topology
}

pub(crate) fn topic_ref() -> Option<v1::TopicRef> {
    Some(v1::TopicRef { by: Some(v1::topic_ref::By::Name("t".to_owned())) })
}

fn requests<T: Send + 'static>() -> (mpsc::Sender<T>, Request<impl futures_util::Stream<Item = T> + Send + 'static>) {
    let (sender, receiver) = mpsc::channel(64);
    let stream =
        futures_util::stream::unfold(receiver, |mut receiver| async { Some((receiver.recv().await?, receiver)) });
    (sender, Request::new(stream))
}

/// Returns the next response of a stream.
pub(crate) async fn next<T>(responses: &mut Streaming<T>) -> T {
    try_next(responses).await.unwrap().expect("a response")
}

pub(crate) async fn try_next<T>(responses: &mut Streaming<T>) -> Result<Option<T>, Status> {
    tokio::time::timeout(PATIENCE, responses.message()).await.expect("in time")
}
