//! A cluster with the topic `t`, a native client, and users.

use tempfile::TempDir;
use tidelog_client::{Client, Credentials, NewTopic, Queue};
use tidelog_server::{Broker, TestCluster};
use tidelog_testkit::memory_dir;

use super::client::Caller;
use crate::brokers::start_cluster_in;
use crate::users::{ALL, Users as _, until};

pub(super) struct Cluster {
    pub(super) brokers: TestCluster,
    pub(super) native: Client,
    _dir: TempDir,
}

impl Cluster {
    /// Returns an open cluster, and a caller of broker 1.
    pub(super) async fn start(count: u32, configs: &[(&str, &str)]) -> (Self, Caller) {
        let dir = memory_dir();
        let brokers = start_cluster_in(dir.path(), count, configs).await;
        let cluster = Self { native: Client::connect(brokers.bootstrap()).await.unwrap(), brokers, _dir: dir };
        cluster.create(NewTopic::new("t").partitions(count)).await;
        let http = cluster.at(1);
        (cluster, http)
    }

    /// Returns a cluster with logins, and the callers `admin` and `ana`. Both may use all topics and queues.
    pub(super) async fn secured(count: u32) -> (Self, Caller, Caller) {
        let dir = memory_dir();
        let (brokers, tokens) = TestCluster::secured(dir.path(), count).await;
        let native = Client::builder(brokers.bootstrap()).credentials(Credentials::token(&tokens[0]));
        let cluster = Self { native: native.connect().await.unwrap(), brokers, _dir: dir };
        cluster.create(NewTopic::new("t").partitions(count)).await;
        // A broker that has these rules also knows the topic.
        cluster.brokers.allow(ALL).await;
        let [admin, ana] = tokens.map(|token| cluster.at(1).bearing(&token));
        (cluster, admin, ana)
    }

    pub(super) fn broker(&self, id: u32) -> &Broker {
        self.brokers.broker(id).unwrap()
    }

    pub(super) fn at(&self, id: u32) -> Caller {
        Caller { address: self.broker(id).address(), headers: Vec::new(), is_http2: false }
    }

    pub(super) async fn create(&self, topic: NewTopic) {
        self.native.admin().create_topic(topic).await.unwrap();
    }

    /// Creates the queue `q` on the topic `t`.
    pub(super) async fn queue(&self, configs: &[(&str, &str)]) -> Queue {
        let builder = self.native.queue("q").topic("t");
        configs.iter().fold(builder, |builder, (key, value)| builder.config(*key, *value)).open().await.unwrap()
    }

    /// Waits until broker 1 has these lines among its metrics, each after `tidelog_web_`.
    pub(super) async fn expect_metrics(&self, lines: &str) {
        for line in lines.split(", ") {
            until(line, async || self.broker(1).metrics()().contains(&format!("\ntidelog_web_{line}\n"))).await;
        }
    }
}
