//! Tests of the start on a cluster version below 5. `tests/compat/clusters` has those with several brokers.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tidelog_broker::config::Settings;
use tidelog_client::{Client, NewTopic};
use tidelog_log::environment::RealEnvironment;
use tidelog_proto::ids::BrokerId;
use tidelog_proto::security::{Effect, Grantee, Name, Operation, ResourcePattern, Rule};
use tidelog_raft::metadata::security::SecurityCommand;
use tidelog_raft::metadata::{ClusterVersion, MetadataCommand};
use tidelog_raft::{Host, HostConfig};
use tidelog_testkit::free_addresses;

use crate::Broker;

const DAY: Duration = Duration::from_hours(24);

const READ_SECURITY: Rule =
    Rule { effect: Effect::Allow, resource: ResourcePattern::Security, operation: Operation::Read };

/// Creates a data directory as an earlier release did.
async fn begin_at(cluster_version: ClusterVersion, dir: &Path, changes: Vec<SecurityCommand>) {
    let environment = Arc::new(RealEnvironment::new());
    let host = Host::open(environment, dir, BrokerId::new(1), HostConfig::default()).unwrap();
    let metadata = host.open_metadata().await.unwrap();
    let cluster_id = host.me().identity.cluster_id;
    metadata.propose(&MetadataCommand::FormatCluster { cluster_id, cluster_version }).await.unwrap();
    for change in changes {
        metadata.propose(&MetadataCommand::Security(change)).await.unwrap();
    }
    metadata.close().await.unwrap();
    tokio::task::spawn_blocking(move || host.shutdown()).await.unwrap().unwrap();
}

async fn start(dir: &Path, listen: &str) -> Broker {
    let mut settings = Settings::default();
    let data_dir = dir.display().to_string();
    for (key, value) in [("data_dir", data_dir.as_str()), ("listen", listen), ("http_listen", "127.0.0.1:0")] {
        settings.set_flag(key, value).unwrap();
    }
    Broker::start(&settings).await.unwrap()
}

fn version(broker: &Broker) -> Option<ClusterVersion> {
    broker.node().metadata().state().borrow().cluster_version()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_start_raises_an_old_version_and_records_keep_their_age() {
    let dir = tempfile::tempdir().unwrap();
    begin_at(ClusterVersion::FIRST, dir.path(), Vec::new()).await;

    // The second start has only the lost time that the first has stored.
    for _ in 0..2 {
        let broker = start(dir.path(), "127.0.0.1:0").await;
        assert_eq!(version(&broker), Some(ClusterVersion::FIFTH));
        assert_ne!(broker.node().clock().running().unwrap().before(DAY), i64::MIN, "all the past counts as lost");
        broker.stop().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_start_waits_until_no_user_would_gain_the_export_of_secrets() {
    let dir = tempfile::tempdir().unwrap();
    let name = Name::new("ana").unwrap();
    let ana = Grantee::User(name.clone());
    let create = SecurityCommand::CreateUser { name, roles: [].into(), verifiers: Vec::new() };
    let grant = SecurityCommand::ChangeRules { grantee: ana.clone(), add: [READ_SECURITY].into(), remove: [].into() };
    begin_at(ClusterVersion::FOURTH, dir.path(), vec![create, grant]).await;
    let [address] = free_addresses();

    // The start binds its port before it first waits, and so before the operator connects.
    let operate = async {
        let admin = Client::builder(&address).retries_max(0).connect().await.unwrap().admin();
        let created = admin.create_topic(NewTopic::new("t")).await.unwrap_err();
        for refused in [created, admin.upgrade_cluster().await.unwrap_err()] {
            assert!(refused.to_string().contains("its log names the steps"), "{refused}");
        }
        assert_eq!(admin.describe_cluster().await.unwrap().cluster_version, 4);
        admin.change_rules(&ana, &[], &[READ_SECURITY]).await.unwrap();
        admin
    };
    let (broker, admin) = tokio::join!(biased; start(dir.path(), &address), operate);

    assert_eq!(version(&broker), Some(ClusterVersion::FIFTH));
    admin.create_topic(NewTopic::new("t")).await.unwrap();
    assert_eq!(admin.upgrade_cluster().await.unwrap().version, ClusterVersion::NEWEST.get());
    broker.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn new_cluster_has_the_newest_version() {
    let dir = tempfile::tempdir().unwrap();
    let broker = start(dir.path(), "127.0.0.1:0").await;
    assert_eq!(version(&broker), Some(ClusterVersion::NEWEST));
    broker.stop().await.unwrap();
}
