//! A broker that requires logins, and the steps of its admin.

use std::fs::{self, OpenOptions};
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use serde_json::Value;
use tidelog_client::{Admin, Client, Credentials, Effect, Grantee, Name, NewToken, Rule};
use tidelog_prove::until;
use tidelog_testkit::memory_dir;

use crate::running::{Running, read_all};

pub(super) const PASSWORD: &str = "correct horse battery staple";

pub(super) struct Secured {
    pub(super) running: Running,
    /// A client of the user `admin`.
    pub(super) client: Client,
    pub(super) admin: Admin,
}

pub(super) fn name(text: &str) -> Name {
    Name::new(text).unwrap()
}

/// Parses a rule such as `read topic:orders` or `deny read topic:orders`.
pub(super) fn rule(text: &str) -> Rule {
    let (effect, text) = text.strip_prefix("deny ").map_or((Effect::Allow, text), |text| (Effect::Deny, text));
    let (operation, resource) = text.split_once(' ').unwrap();
    Rule { effect, operation: operation.parse().unwrap(), resource: resource.parse().unwrap() }
}

/// Replaces a file by one that only its owner can read.
pub(super) fn write_private(path: &Path, text: &str) {
    let new = path.with_extension("new");
    OpenOptions::new().write(true).create_new(true).mode(0o600).open(&new).unwrap().write_all(text.as_bytes()).unwrap();
    fs::rename(new, path).unwrap();
}

impl Secured {
    pub(super) async fn start(configs: &[(&str, &str)]) -> Self {
        let dir = memory_dir();
        let file = dir.path().join("password");
        write_private(&file, PASSWORD);
        let running = Running::start(&[&[("admin_password_file", file.to_str().unwrap())], configs].concat()).await;
        Self::of(running, Credentials::password("admin", PASSWORD)).await
    }

    pub(super) async fn of(running: Running, credentials: Credentials) -> Self {
        let builder = Client::builder(running.broker.address().to_string());
        let client = builder.credentials(credentials).connect().await.unwrap();
        Self { admin: client.admin(), client, running }
    }

    pub(super) fn address(&self) -> String {
        self.running.broker.address().to_string()
    }

    pub(super) async fn connect(&self, credentials: Credentials) -> Client {
        Client::builder(self.address()).credentials(credentials).connect().await.unwrap()
    }

    /// Creates a user with some rules, and returns a token of it.
    pub(super) async fn user(&self, user: &str, rules: &[&str]) -> String {
        self.admin.create_user(&name(user), &[], None).await.unwrap();
        self.change_rules(user, rules, &[]).await;
        self.token(user).await
    }

    pub(super) async fn token(&self, user: &str) -> String {
        let token = NewToken { user: Some(name(user)), ..NewToken::default() };
        self.admin.create_token(token).await.unwrap().0.expose().to_owned()
    }

    pub(super) async fn change_rules<T: AsRef<str>>(&self, user: &str, add: &[T], remove: &[T]) {
        let [add, remove] = [add, remove].map(|rules| rules.iter().map(|text| rule(text.as_ref())).collect::<Vec<_>>());
        if !add.is_empty() || !remove.is_empty() {
            self.admin.change_rules(&Grantee::User(name(user)), &add, &remove).await.unwrap();
        }
    }

    /// Returns all events of the audit log up to now.
    pub(super) async fn audit_log(&self) -> Vec<Value> {
        let mark = format!("mark-{}", fastrand::u64(..));
        self.admin.create_role(&name(&mark), &[]).await.unwrap();
        until("the audit log is written", async || {
            self.admin.describe_topic("__audit").await.ok()?;
            let records = read_all(&self.client, "__audit", 1).await.remove(&0)?;
            let events = records.iter().map(|record| serde_json::from_str(record).unwrap());
            records.iter().any(|record| record.contains(&mark)).then(|| events.collect())
        })
        .await
    }
}

/// Returns the ID of an API token.
pub(super) fn token_id(token: &str) -> &str {
    &token["tidelog_".len()..][..16]
}
