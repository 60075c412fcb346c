//! Clusters with logins, for the tests of protocols.

use std::path::Path;
use std::time::Duration;

use tempfile::NamedTempFile;
use tidelog_broker::access::tokens::new_api_token;
use tidelog_broker::clock::now_ms;
use tidelog_proto::security::{Effect, Grantee, Name, Rule};
use tidelog_raft::metadata::MetadataCommand;
use tidelog_raft::metadata::security::{SecurityCommand, Token};
use tidelog_server::TestCluster;
use tokio::time::{Instant, sleep};

use crate::brokers::start_cluster_in;

/// How long a test waits for any one result.
pub(crate) const PATIENCE: Duration = Duration::from_secs(20);

pub(crate) const ALL: &str = "all topic:*, all group:*";

pub(crate) trait Users: Sized {
    /// Returns a cluster with a secret and logins, and the tokens of `admin` and of `ana`, who has no rules.
    async fn secured(dir: &Path, count: u32) -> (Self, [String; 2]);

    /// Makes a change, and waits until all brokers apply it.
    async fn change(&self, command: SecurityCommand);

    async fn token(&self, user: &str) -> (u64, String);

    /// Replaces the rules of `ana` by a list such as `all topic:*, deny read topic:q`.
    async fn allow(&self, rules: &str);
}

impl Users for TestCluster {
    async fn secured(dir: &Path, count: u32) -> (Self, [String; 2]) {
        let (_, file) = NamedTempFile::new_in(dir).unwrap().keep().unwrap();
        std::fs::write(&file, "0123456789abcdef".repeat(4)).unwrap();
        let configs = ["admin_password_file", "cluster_secret_file"].map(|key| (key, file.to_str().unwrap()));
        let brokers = start_cluster_in(dir, count, &configs).await;
        brokers.change(SecurityCommand::CreateUser { name: ana(), roles: [].into(), verifiers: Vec::new() }).await;
        let tokens = [brokers.token("admin").await.1, brokers.token("ana").await.1];
        (brokers, tokens)
    }

    async fn change(&self, command: SecurityCommand) {
        let metadata = &self.broker(1).unwrap().node().metadata;
        metadata.propose(&MetadataCommand::Security(command)).await.unwrap();
        let version = metadata.state().borrow().security().version;
        for broker in (1..).map_while(|id| self.broker(id)) {
            until("the rules arrive", async || broker.node().plane.gate.security().borrow().version >= version).await;
        }
    }

    async fn token(&self, user: &str) -> (u64, String) {
        let ((id, hash, secret), user) = (new_api_token(), Name::new(user).unwrap());
        let token = Token { user, hash, roles: [].into(), expires_ms: now_ms() + 1_800_000, description: "".into() };
        self.change(SecurityCommand::CreateToken { id, token, now_ms: now_ms() }).await;
        (id, secret.expose().to_owned())
    }

    async fn allow(&self, rules: &str) {
        let rule = |text: &str| {
            let (effect, text) = text.strip_prefix("deny ").map_or((Effect::Allow, text), |it| (Effect::Deny, it));
            let (operation, resource) = text.split_once(' ').unwrap();
            Rule { effect, operation: operation.parse().unwrap(), resource: resource.parse().unwrap() }
        };
        let add = rules.split_terminator(", ").map(rule).collect();
        let remove = &self.broker(1).unwrap().node().plane.gate.security().borrow().users[&ana()].rules - &add;
        self.change(SecurityCommand::ChangeRules { grantee: Grantee::User(ana()), add, remove }).await;
    }
}

pub(crate) fn ana() -> Name {
    Name::new("ana").unwrap()
}

pub(crate) async fn until(what: &str, mut is_true: impl AsyncFnMut() -> bool) {
    let deadline = Instant::now() + PATIENCE;
    while !is_true().await {
        assert!(Instant::now() < deadline, "timed out waiting until {what}");
        sleep(Duration::from_millis(10)).await;
    }
}
