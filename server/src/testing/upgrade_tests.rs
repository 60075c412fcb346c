//! Tests of the upgrade from cluster version 1 to the newest.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tidelog_broker::cluster::extra_listeners::warnings;
use tidelog_broker::config::Settings;
use tidelog_client::{Client, NewTopic};
use tidelog_log::environment::RealEnvironment;
use tidelog_proto::api::v1;
use tidelog_proto::api::v1::admin_client::AdminClient;
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::ids::BrokerId;
use tidelog_raft::metadata::{Address, ClusterVersion, MetadataCommand, MetadataError, RegisterBroker};
use tidelog_raft::{Host, HostConfig, ProposeError};
use tonic::transport::{Channel, Endpoint};

use crate::Broker;
use crate::testing::metadata::registration;

/// Returns the command that registers broker 2 as supporting cluster versions up to `cluster_version_max`.
fn other(boot_counter: u64, cluster_version_max: ClusterVersion) -> MetadataCommand {
    // Nothing listens on this port: broker 2 exists only in the metadata.
    let address = Address::new("127.0.0.1:1").unwrap();
    let first = registration(2, None);
    MetadataCommand::RegisterBroker(RegisterBroker { address, boot_counter, cluster_version_max, ..first })
}

/// Creates a data directory as an earlier release did.
async fn begin_at(cluster_version: ClusterVersion, dir: &Path) {
    let environment = Arc::new(RealEnvironment::new());
    let host = Host::open(environment, dir, BrokerId::new(1), HostConfig::default()).unwrap();
    let metadata = host.open_metadata().await.unwrap();
    let cluster_id = host.me().identity.cluster_id;
    metadata.propose(&MetadataCommand::FormatCluster { cluster_id, cluster_version }).await.unwrap();
    metadata.close().await.unwrap();
    tokio::task::spawn_blocking(move || host.shutdown()).await.unwrap().unwrap();
}

async fn start(dir: &Path) -> Broker {
    let mut settings = Settings::default();
    let data_dir = dir.display().to_string();
    for (key, value) in [("data_dir", data_dir.as_str()), ("listen", "127.0.0.1:0"), ("http_listen", "127.0.0.1:0")] {
        settings.set_flag(key, value).unwrap();
    }
    settings.set_flag("extra_listen", "out=127.0.0.1:0").unwrap();
    Broker::start(&settings).await.unwrap()
}

async fn versions(admin: &mut AdminClient<Channel>) -> (u32, u32) {
    let cluster = admin.describe_cluster(v1::DescribeClusterRequest {}).await.unwrap().into_inner();
    (cluster.cluster_version, cluster.cluster_version_supported)
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_keeps_its_version_until_it_is_upgraded() {
    let dir = tempfile::tempdir().unwrap();
    begin_at(ClusterVersion::FIRST, dir.path()).await;
    let broker = start(dir.path()).await;
    let endpoint = Endpoint::from_shared(format!("http://{}", broker.address())).unwrap();
    let mut admin = AdminClient::new(endpoint.connect().await.unwrap());
    assert_eq!(versions(&mut admin).await, (1, 5));
    // Brokers of the first release may hold replicas of the topic, so its metadata must not use newer fields.
    let topic = v1::NewTopic { name: "t".to_owned(), ..Default::default() };
    let request = v1::CreateTopicsRequest { topics: vec![topic], validate_only: false };
    let created = admin.create_topics(request).await.unwrap().into_inner().results.remove(0).result;
    let Some(v1::create_topics_result::Result::Created(created)) = created else { panic!("{created:?}") };
    assert_eq!(created.replicas_wanted, None);

    let metadata = broker.node().metadata();
    metadata.propose(&other(1, ClusterVersion::FIRST)).await.unwrap();
    assert_eq!(versions(&mut admin).await, (1, 1));
    // The broker has started with its extra listener, but publishes it only after the upgrade.
    assert!(warnings(&metadata.state().borrow(), &broker.node().config)[0].contains("tidelog cluster upgrade"));
    let refused = admin.upgrade_cluster(v1::UpgradeClusterRequest {}).await.unwrap().into_inner();
    let error = refused.error.unwrap();
    assert_eq!((refused.cluster_version, error.known_code()), (1, Some(ErrorCode::UnsupportedVersion)));
    assert!(error.message.starts_with("broker 2 supports cluster versions up to 1, not 5"), "{}", error.message);

    metadata.propose(&other(2, ClusterVersion::NEWEST)).await.unwrap();
    let upgraded = admin.upgrade_cluster(v1::UpgradeClusterRequest {}).await.unwrap().into_inner();
    assert_eq!((upgraded.previous_cluster_version, upgraded.cluster_version, upgraded.error), (1, 5, None));
    let mut state = metadata.state();
    let published = state.wait_for(|state| state.brokers().any(|(_, broker)| !broker.listeners.is_empty()));
    drop(tokio::time::timeout(Duration::from_secs(30), published).await.unwrap());
    let back = metadata.propose(&other(3, ClusterVersion::FIRST)).await;
    assert!(matches!(back, Err(ProposeError::Refused(MetadataError::BrokerTooOld { .. }))), "{back:?}");
    broker.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn new_cluster_has_the_newest_version() {
    let dir = tempfile::tempdir().unwrap();
    let broker = start(dir.path()).await;
    let newest = broker.node().metadata().state().borrow().cluster_version();
    assert_eq!(newest, Some(ClusterVersion::NEWEST));
    broker.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn queues_store_only_filters_that_all_brokers_read() {
    let dir = tempfile::tempdir().unwrap();
    begin_at(ClusterVersion::THIRD, dir.path()).await;
    let broker = start(dir.path()).await;
    let client = Client::connect(broker.address().to_string()).await.unwrap();
    client.admin().create_topic(NewTopic::new("t")).await.unwrap();
    let put = |filter| client.queue("q").topic("t").filter(filter).open();

    let queue = put("value.paid == true and key ~ '(?i-u)a'").await.unwrap();
    assert_eq!(queue.listing().config("filter"), Some(r#"value.paid == "true" && key ~ "(?i-u)a""#));
    let refused = put("key ~ '(?i)a'").await.unwrap_err().to_string();
    assert!(refused.contains("needs cluster version 4"), "{refused}");
    client.admin().upgrade_cluster().await.unwrap();
    put("key ~ '(?i)a'").await.unwrap();
    broker.stop().await.unwrap();
}
