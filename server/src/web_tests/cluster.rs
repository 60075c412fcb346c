//! A cluster with the topic `t`, a native client, and users.

use std::time::Duration;

use tempfile::{NamedTempFile, TempDir};
use tidelog_broker::access::tokens::new_api_token;
use tidelog_broker::clock::now_ms;
use tidelog_client::{Client, Credentials, NewTopic, Queue};
use tidelog_proto::security::{Effect, Grantee, Name, Rule};
use tidelog_raft::metadata::MetadataCommand;
use tidelog_raft::metadata::security::{SecurityCommand, Token};

use super::client::{Caller, soon};
use crate::Broker;
use crate::testing::cluster::TestCluster;

pub(super) const ALL: &str = "all topic:*, all group:*";

pub(super) struct Cluster {
    pub(super) brokers: TestCluster,
    pub(super) native: Client,
    _dir: TempDir,
}

impl Cluster {
    /// Returns an open cluster, and a caller of broker 1.
    pub(super) async fn start(count: u32, configs: &[(&str, &str)]) -> (Self, Caller) {
        let dir = tempfile::tempdir().unwrap();
        let brokers = TestCluster::start_in(dir.path(), count, configs).await.unwrap();
        let cluster = Self { native: Client::connect(brokers.bootstrap()).await.unwrap(), brokers, _dir: dir };
        cluster.create(NewTopic::new("t").partitions(count)).await;
        let http = cluster.at(1);
        (cluster, http)
    }

    /// Returns a cluster with logins, and the callers `admin` and `ana`. Both may use all topics and queues.
    pub(super) async fn secured(count: u32) -> (Self, Caller, Caller) {
        let dir = tempfile::tempdir().unwrap();
        let (_, file) = NamedTempFile::new_in(&dir).unwrap().keep().unwrap();
        std::fs::write(&file, "0123456789abcdef".repeat(4)).unwrap();
        let configs = ["admin_password_file", "cluster_secret_file"].map(|key| (key, file.to_str().unwrap()));
        let brokers = TestCluster::start_in(dir.path(), count, &configs).await.unwrap();
        change(&brokers, SecurityCommand::CreateUser { name: ana(), roles: [].into(), verifiers: Vec::new() }).await;
        let tokens = [token(&brokers, "admin").await.1, token(&brokers, "ana").await.1];
        let native = Client::builder(brokers.bootstrap()).credentials(Credentials::token(&tokens[0]));
        let cluster = Self { native: native.connect().await.unwrap(), brokers, _dir: dir };
        cluster.create(NewTopic::new("t").partitions(count)).await;
        // A broker that has these rules also knows the topic.
        cluster.allow(ALL).await;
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

    /// Replaces the rules of `ana` by a list such as `all topic:*, deny read topic:q`.
    pub(super) async fn allow(&self, rules: &str) {
        let rule = |text: &str| {
            let (effect, text) = text.strip_prefix("deny ").map_or((Effect::Allow, text), |it| (Effect::Deny, it));
            let (operation, resource) = text.split_once(' ').unwrap();
            Rule { effect, operation: operation.parse().unwrap(), resource: resource.parse().unwrap() }
        };
        let add = rules.split_terminator(", ").map(rule).collect();
        let remove = &self.broker(1).node().plane.gate.security().borrow().users[&ana()].rules - &add;
        change(&self.brokers, SecurityCommand::ChangeRules { grantee: Grantee::User(ana()), add, remove }).await;
    }

    /// Waits until broker 1 has these lines among its metrics, each after `tidelog_web_`.
    pub(super) async fn expect_metrics(&self, lines: &str) {
        for line in lines.split(", ") {
            until(line, async || self.broker(1).metrics()().contains(&format!("\ntidelog_web_{line}\n"))).await;
        }
    }
}

pub(super) fn ana() -> Name {
    Name::new("ana").unwrap()
}

/// Makes a change, and waits until all brokers apply it.
pub(super) async fn change(brokers: &TestCluster, command: SecurityCommand) {
    let metadata = &brokers.broker(1).unwrap().node().metadata;
    metadata.propose(&MetadataCommand::Security(command)).await.unwrap();
    let version = metadata.state().borrow().security().version;
    for broker in (1..).map_while(|id| brokers.broker(id)) {
        until("the rules", async || broker.node().plane.gate.security().borrow().version >= version).await;
    }
}

pub(super) async fn token(brokers: &TestCluster, user: &str) -> (u64, String) {
    let ((id, hash, secret), user) = (new_api_token(), Name::new(user).unwrap());
    let token = Token { user, hash, roles: [].into(), expires_ms: now_ms() + 1_800_000, description: "".into() };
    change(brokers, SecurityCommand::CreateToken { id, token, now_ms: now_ms() }).await;
    (id, secret.expose().to_owned())
}

pub(super) async fn until(what: &str, mut is_true: impl AsyncFnMut() -> bool) {
    let poll = async {
        while !is_true().await {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    soon(what, poll).await;
}
