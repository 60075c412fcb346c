//! Makes every call as each kind of caller. A refusal must change nothing, and must appear in the audit log.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::time::Duration;

use tidelog_client::{AccessMode, Credentials, NewToken, NewTopic, Offset, OffsetCommit, Record, UserChange};
use tidelog_grpc::calls::{CALLS, Callers};
use tidelog_proto::api::v1;
use tokio::time::sleep;

use super::rows::{self, Names, Row, named, rows};
use super::secured::{PASSWORD, Secured, name, token_id};
use super::wire::{Caller, Outcome, sent};
use crate::running::{Running, send};

const OPERATIONS: [&str; 8] =
    ["read", "write", "create", "delete", "alter", "describe", "describe-configs", "alter-configs"];

/// The principal in the audit log if no user is known.
const ANONYMOUS: &str = "(anonymous)";

/// The calls that need no credentials.
const OPEN: [&str; 7] = ["Login", "Describe", "Challenge", "Prove", "Redeem", "Check", "Watch"];

/// The calls that only brokers may make.
const INTERNAL: [&str; 9] = [
    "Relay",
    "Link",
    "InstallState",
    "ReadLog",
    "Propose",
    "Confirm",
    "JoinTransaction",
    "ApplyOutcome",
    "CheckTransaction",
];

/// A broker with a topic, a group, a queue, an open transaction, a user and a role.
struct Matrix {
    secured: Secured,
    mode: AccessMode,
    anonymous: Caller,
    admin: Caller,
    names: Names,
    /// The users that make calls, each with its current rules.
    users: BTreeMap<String, (Caller, BTreeSet<String>)>,
    /// The event, the principal and the call of each expected entry of the audit log.
    audited: BTreeSet<(&'static str, String, &'static str)>,
    wrong: Vec<String>,
}

impl Matrix {
    async fn start(mode: AccessMode) -> Self {
        let configs = [("auto_create_topics", "true")];
        let secured = match mode {
            AccessMode::Login => Secured::start(&configs).await,
            _ => Secured::of(Running::start(&configs).await, Credentials::default()).await,
        };
        let anonymous = Caller::anonymous(&secured.address()).await;
        let admin =
            if mode == AccessMode::Login { anonymous.with(&secured.token("admin").await) } else { anonymous.clone() };
        let (topic_id, token_id, users, audited, wrong) = Default::default();
        let names = Names {
            topic: "orders",
            group: "billing",
            queue: "emails",
            transactional_id: "copier",
            topic_id,
            token_id,
        };
        let mut matrix = Self { secured, mode, anonymous, admin, names, users, audited, wrong };
        matrix.restore().await;
        matrix
    }

    /// Deletes everything that a row can create or change, and creates what the rows name.
    async fn restore(&mut self) {
        let Secured { client, admin, .. } = &self.secured;
        admin.set_access_mode(self.mode).await.unwrap();
        for name in ["emails", "new"].map(str::to_owned) {
            self.admin.call(&sent::<()>("Queues/DeleteQueue", &v1::DeleteQueueRequest { name })).await;
        }
        drop(admin.delete_group("billing").await);
        for topic in ["orders", "new", "new.dlq"] {
            drop(admin.delete_topic(topic).await);
        }
        for name in ["ana", "team", "new"].map(name) {
            drop((admin.delete_user(&name).await, admin.delete_role(&name).await));
        }
        admin.create_role(&name("team"), &[]).await.unwrap();
        self.names.token_id = token_id(&self.secured.user("ana", &[]).await).to_owned();
        let created = admin.create_topic(NewTopic::new("orders").partitions(1).config("segment_bytes", "1048576"));
        created.await.unwrap();
        self.names.topic_id = admin.describe_topic("orders").await.unwrap().id.as_bytes().to_vec().into();
        let queue = client.queue("emails").topic("orders").open().await.unwrap();
        queue.put_schedule(tidelog_client::Schedule::new("report", "0 0 29 2 *", Record::task("a"))).await.unwrap();
        send(client, ["a", "b", "c"].map(|value| Record::to("orders").value(value))).await;
        let commit =
            OffsetCommit { topic: "orders".to_owned(), partition: 0, offset: Offset::new(1), metadata: String::new() };
        admin.commit_group_offsets("billing", &[commit]).await.unwrap();
        let transactional_id = "copier".to_owned();
        client.producer().transactional(&transactional_id).timeout(Duration::from_secs(3600)).build().await.unwrap();
        let idle = admin.describe_transaction(&transactional_id).await.unwrap();
        let first =
            v1::TransactionRef { transactional_id, producer_id: idle.producer_id, producer_epoch: idle.producer_epoch };
        let begun = self.admin.call(&rows::produce_in("orders", first)).await;
        assert!(matches!(begun, Outcome::Served(_)), "{begun:?}");
    }

    /// Describes everything that a row can change.
    async fn state(&self) -> String {
        let Secured { admin, client, .. } = &self.secured;
        let topics = admin.list_topics(false).await.unwrap().into_iter().map(|topic| topic.name);
        let groups = admin.list_groups().await.unwrap().into_iter().map(|group| group.group_id);
        let names: Vec<String> = topics.map(|topic| topic.to_string()).chain(groups).collect();
        let queues = client.queues().await.unwrap();
        let records = v1::ListRecordsRequest { queue: "emails".to_owned(), ..Default::default() };
        let mut group = admin.describe_group("billing").await;
        // The coordinator samples the committed offsets by its clock, whatever the calls do.
        for partition in group.iter_mut().flat_map(|group| &mut group.partitions) {
            partition.earlier = None;
        }
        let topic = v1::DescribeTopicsRequest { topics: Vec::from_iter(named("orders")) };
        let schedules = v1::ListSchedulesRequest { queue: "emails".to_owned() };
        let described = [
            self.admin.call(&sent::<v1::ListTransactionsResponse>("Transactions/ListTransactions", &())).await,
            self.admin.call(&sent::<v1::ListSchedulesResponse>("Queues/ListSchedules", &schedules)).await,
            self.admin.call(&sent::<v1::ListRecordsResponse>("Queues/ListRecords", &records)).await,
            self.admin.call(&sent::<v1::DescribeTopicsResponse>("Admin/DescribeTopics", &topic)).await,
        ];
        let security = (admin.list_users().await, admin.list_roles().await, admin.list_tokens().await);
        let mode = admin.describe_caller().await.unwrap().mode;
        format!("{names:?} {queues:?} {group:?} {described:?} {security:?} {mode}")
    }

    /// Replaces the rules of a user, and returns its caller.
    async fn user(&mut self, user: &str, rules: impl IntoIterator<Item = String>) -> Caller {
        if !self.users.contains_key(user) {
            let caller = self.anonymous.with(&self.secured.user(user, &[]).await);
            self.users.insert(user.to_owned(), (caller, BTreeSet::new()));
        }
        let ((caller, held), rules) = (self.users.get_mut(user).unwrap(), BTreeSet::from_iter(rules));
        let (add, remove) = (Vec::from_iter(rules.difference(held)), Vec::from_iter(held.difference(&rules)));
        self.secured.change_rules(user, &add, &remove).await;
        *held = rules;
        caller.clone()
    }

    fn expect(&mut self, row: &Row, caller: &str, outcome: &Outcome, is_right: bool) {
        if !is_right {
            self.wrong.push(format!("{} {:?} as {caller}: {outcome:?}", row.sent.call.method, row.needs));
        }
    }

    /// Checks that a call succeeds, and undoes its effects.
    async fn permits(&mut self, place: usize, label: &str, caller: &Caller) {
        let (row, before) = (rows(&self.names).swap_remove(place), self.state().await);
        let outcome = caller.call(&row.sent).await;
        // A join token reveals the cluster secret, so even an open cluster gives it only to an admin.
        let needs_admin = self.mode == AccessMode::Open && row.sent.call.method == "CreateJoinToken";
        // The same holds for the hashes of passwords and tokens.
        let hides_logins = self.mode == AccessMode::Open && row.sent.call.method == "ExportLogins";
        let is_right = match (&outcome, row.fails.or(needs_admin.then_some("log in as an admin"))) {
            _ if hides_logins => matches!(outcome, Outcome::Refused(_)),
            (Outcome::Served(text), None) => text.contains(row.shows.unwrap_or_default()),
            (Outcome::Failed(text), Some(part)) => text.contains(part),
            (Outcome::Unauthenticated(text), Some(part)) => OPEN.contains(&row.sent.call.method) && text.contains(part),
            _ => false,
        };
        self.expect(&row, label, &outcome, is_right);
        if self.state().await != before {
            self.restore().await;
        }
    }

    /// Checks that these callers are not authenticated.
    async fn rejects(&mut self, row: &Row, callers: &[(&str, &str, Caller)]) {
        let (before, mut texts) = (self.state().await, BTreeSet::new());
        for (label, principal, caller) in callers {
            let outcome = caller.call(&row.sent).await;
            self.expect(row, label, &outcome, matches!(outcome, Outcome::Unauthenticated(_)));
            self.audited.insert(("unauthenticated", (*principal).to_owned(), row.sent.call.method));
            texts.extend(label.contains("token").then(|| format!("{outcome:?}")));
        }
        assert!(texts.len() <= 1, "the texts reveal why a token is invalid: {texts:?}");
        assert_eq!(self.state().await, before, "{}", row.sent.call.method);
    }

    /// Checks that users without one of the row's permissions are refused.
    async fn refuses(&mut self, row: &Row) {
        let mut callers = Vec::new();
        for (user, rules) in lacking(row) {
            let caller = self.user(&user, rules).await;
            callers.push((user, caller));
        }
        let before = self.state().await;
        for (user, caller) in callers {
            let outcome = caller.call(&row.sent).await;
            let is_right = match (&outcome, row.shows) {
                (Outcome::Served(text) | Outcome::Failed(text), Some(hidden)) => !text.contains(hidden),
                (Outcome::Refused(text), None) => text.contains(&format!("{user} is not authorized")),
                _ => false,
            };
            self.expect(row, &user, &outcome, is_right);
            self.audited.extend(row.shows.is_none().then_some(("refused", user, row.sent.call.method)));
        }
        assert_eq!(self.state().await, before, "{}", row.sent.call.method);
    }

    async fn finish(mut self) {
        for event in self.secured.audit_log().await {
            let is_found = |kind: &str, principal: &str, call: &str| {
                event["event"] == kind && event["principal"] == principal && event["call"] == call
            };
            self.audited.retain(|(kind, principal, call)| !is_found(kind, principal, call));
        }
        self.wrong.extend(self.audited.iter().map(|missing| format!("the audit log lacks {missing:?}")));
        assert!(self.wrong.is_empty(), "{} wrong results:\n{}", self.wrong.len(), self.wrong.join("\n"));
        self.secured.running.stop().await;
    }
}

fn texts(rules: &[&str]) -> Vec<String> {
    rules.iter().map(|rule| (*rule).to_owned()).collect()
}

/// Returns users that must be refused, with their rules: one without rules, and four for each permission of the row.
fn lacking(row: &Row) -> Vec<(String, Vec<String>)> {
    let mut users = vec![("nothing".to_owned(), texts(&row.given))];
    for (place, need) in row.needs.iter().enumerate() {
        let (operation, resource) = need.split_once(' ').unwrap();
        let implies = |other: &str| match operation {
            "describe" => ["read", "write", "delete", "alter"].contains(&other),
            _ => (operation, other) == ("describe-configs", "alter-configs"),
        };
        let other_operations = OPERATIONS.into_iter().filter(|other| *other != operation && !implies(other));
        let mut near: Vec<String> = other_operations.map(|other| format!("{other} {resource}")).collect();
        let shorter = &resource[..resource.len() - 1];
        let mut variants = vec![("denied", vec![(*need).to_owned(), format!("deny {need}")])];
        if let Some((kind, name)) = resource.split_once(':') {
            let other_kind = if kind == "topic" { "group" } else { "topic" };
            let others =
                [format!("{resource}2"), shorter.to_owned(), format!("{resource}x*"), format!("{other_kind}:{name}")];
            near.extend(others.map(|other| format!("all {other}")));
            variants.push(("denied-by-prefix", vec![(*need).to_owned(), format!("deny {operation} {shorter}*")]));
            variants.push(("allowed-by-prefix", vec![format!("all {shorter}*"), format!("deny {need}")]));
        } else {
            near.push(if resource == "cluster" { "all security" } else { "all cluster" }.to_owned());
        }
        let rest = row.needs.iter().filter(|other| *other != need).chain(&row.given).map(|rule| (*rule).to_owned());
        for (kind, rules) in variants.into_iter().chain([("near", near)]) {
            users.push((format!("{kind}-{place}"), rest.clone().chain(rules).collect()));
        }
    }
    users
}

#[test]
fn every_call_has_a_row() {
    let (topic_id, token_id) = Default::default();
    let rows = rows(&Names { topic: "a", group: "b", queue: "c", transactional_id: "d", topic_id, token_id });
    for call in CALLS {
        assert!(rows.iter().any(|row| row.sent.call == call), "{call:?}");
        assert_eq!(
            OPEN.contains(&call.method),
            matches!(call.callers, Callers::Everyone | Callers::Probes),
            "{call:?}"
        );
        assert_eq!(INTERNAL.contains(&call.method), call.callers == Callers::Brokers, "{call:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow; `just slow` runs it"]
async fn an_open_cluster_serves_every_call_without_credentials() {
    let mut matrix = Matrix::start(AccessMode::Open).await;
    for place in 0..rows(&matrix.names).len() {
        matrix.permits(place, "anonymous", &matrix.anonymous.clone()).await;
    }
    matrix.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow; `just slow` runs it"]
async fn each_call_needs_exactly_its_permissions() {
    let mut matrix = Matrix::start(AccessMode::Login).await;
    for place in 0..rows(&matrix.names).len() {
        let row = rows(&matrix.names).swap_remove(place);
        if !row.needs.is_empty() {
            matrix.refuses(&row).await;
        }
        if !INTERNAL.contains(&row.sent.call.method) {
            let exact = matrix.user("exact", [texts(&row.needs), texts(&row.given)].concat()).await;
            matrix.permits(place, "a user with exactly these permissions", &exact).await;
        }
    }
    matrix.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow; `just slow` runs it"]
async fn admins_make_the_calls_of_clients_and_brokers_make_all() {
    let mut matrix = Matrix::start(AccessMode::Login).await;
    let secret = fs::read_to_string(matrix.secured.running.dir.path().join("data/cluster.key")).unwrap();
    let (broker, is_accepted) = Caller::broker(&matrix.secured.address(), &secret).await;
    assert!(is_accepted);
    for (place, row) in rows(&matrix.names).iter().enumerate() {
        if INTERNAL.contains(&row.sent.call.method) {
            matrix.rejects(row, &[("the admin", ANONYMOUS, matrix.admin.clone())]).await;
        } else {
            matrix.permits(place, "the admin", &matrix.admin.clone()).await;
        }
        matrix.permits(place, "a broker", &broker).await;
    }
    for topic in ["__audit", "__coordinator"] {
        let write = sent::<v1::ProduceResponse>("Broker/Produce", &rows::produce(named(topic)));
        let delete = v1::DeleteTopicsRequest { topics: Vec::from_iter(named(topic)) };
        for change in [write, sent::<v1::DeleteTopicsResponse>("Admin/DeleteTopics", &delete)] {
            let outcome = matrix.admin.call(&change).await;
            assert!(!matches!(outcome, Outcome::Served(_)), "{topic}: {outcome:?}");
        }
    }
    matrix.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow; `just slow` runs it"]
async fn callers_without_valid_credentials_reach_only_the_open_calls() {
    let (mut matrix, other) = (Matrix::start(AccessMode::Login).await, Secured::start(&[]).await);
    let (Matrix { secured, anonymous, .. }, admin) = (&matrix, &matrix.secured.admin);
    let short = NewToken { lifetime: Some(Duration::from_millis(1)), ..NewToken::default() };
    let (revoked, disabled) = (secured.token("admin").await, secured.user("off", &["all topic:*"]).await);
    let mut changed = secured.token("admin").await;
    let expired = admin.create_token(short).await.unwrap().0;
    admin.revoke_token(token_id(&revoked)).await.unwrap();
    admin.alter_user(&name("off"), [UserChange::Enabled(false)]).await.unwrap();
    let place = changed.len() - 9;
    changed.replace_range(place..=place, if changed[place..].starts_with('a') { "b" } else { "a" });
    let session = Credentials::password("admin", PASSWORD);
    other.connect(session.clone()).await;
    let (foreign_broker, is_accepted) = Caller::broker(&secured.address(), &"x".repeat(43)).await;
    assert!(!is_accepted);
    sleep(Duration::from_millis(2)).await;
    let mut callers = [
        ("anonymous", ANONYMOUS, anonymous.clone()),
        ("a broker of another cluster", ANONYMOUS, foreign_broker),
        ("a revoked token", ANONYMOUS, anonymous.with(&revoked)),
        ("a changed token", ANONYMOUS, anonymous.with(&changed)),
        ("a token of another cluster", ANONYMOUS, anonymous.with(&other.token("admin").await)),
        ("a session token of another cluster", ANONYMOUS, anonymous.with(session.current_token().unwrap().expose())),
        ("an expired token", "admin", anonymous.with(expired.expose())),
        ("a token of a disabled user", "off", anonymous.with(&disabled)),
    ];
    let mut rows: Vec<(usize, Row)> = rows(&matrix.names).into_iter().enumerate().collect();
    // Permitted calls come last, because undoing them creates a token, which deletes the expired one.
    rows.sort_by_key(|(_, row)| (OPEN.contains(&row.sent.call.method), INTERNAL.contains(&row.sent.call.method)));
    for (place, row) in rows {
        // An internal call ignores tokens, so the audit log names no user.
        if INTERNAL.contains(&row.sent.call.method) {
            callers.iter_mut().for_each(|(_, principal, _)| *principal = ANONYMOUS);
        }
        if OPEN.contains(&row.sent.call.method) {
            matrix.permits(place, "anonymous", &callers[0].2).await;
        } else {
            matrix.rejects(&row, &callers).await;
        }
    }
    other.running.stop().await;
    matrix.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refusal_does_not_reveal_what_exists() {
    let mut matrix = Matrix::start(AccessMode::Login).await;
    let caller = matrix.user("nothing", []).await;
    let token_id = "0123456789abcdef".to_owned();
    let absent = Names {
        topic: "ORDERS",
        group: "BILLING",
        queue: "EMAILS",
        transactional_id: "COPIER",
        token_id,
        ..matrix.names.clone()
    };
    for (row, other) in rows(&matrix.names).iter().zip(rows(&absent)).filter(|(row, _)| !row.needs.is_empty()) {
        let [present, absent] = [caller.call(&row.sent).await, caller.call(&other.sent).await];
        let is_same = format!("{present:?}").eq_ignore_ascii_case(&format!("{absent:?}"));
        matrix.expect(row, &format!("nothing, unlike {present:?} for what exists"), &absent, is_same);
    }
    let by_id = Some(v1::TopicRef { by: Some(v1::topic_ref::By::Id(matrix.names.topic_id.clone())) });
    let outcome = caller.call(&rows::fetch(by_id)).await;
    assert!(matches!(&outcome, Outcome::Refused(text) if !text.contains("orders")), "{outcome:?}");
    matrix.finish().await;
}
