//! The state of a cluster at one time, as text and as JSON.

use std::fmt::Display;
use std::time::Duration;

use serde_json::{Map, Value};
use tidelog_client::{Admin, BrokerDescription, Client, ConfigEntry, ConfigSource};
use tidelog_command::session::Trust;
use tidelog_command::terminal::Table;
use tidelog_command::views::groups::look_up_all;
use tidelog_command::views::health::look_at;
use tidelog_proto::text::Timestamp;
use tokio::time::{Instant, timeout_at};

use super::metrics;
use crate::cluster::members;
use crate::group::describe as group_describe;
use crate::monitoring::alert;
use crate::topic::describe as topic_describe;

/// Time limit for all requests together, since an unhealthy cluster answers slowly.
const TIME_MAX: Duration = Duration::from_secs(120);

/// The collected data, and the requests that failed.
pub(super) struct Snapshot {
    text: String,
    object: Map<String, Value>,
    /// Each broker's metrics text. Brokers whose metrics could not be fetched are left out.
    metrics: Vec<(BrokerDescription, String)>,
    /// Each failed request, with the reason.
    pub(super) unanswered: Vec<String>,
    deadline: Instant,
}

impl Snapshot {
    /// Collects all data.
    pub(super) async fn take(client: &Client, trust: &Trust, taken_ms: i64) -> Self {
        let version = env!("CARGO_PKG_VERSION");
        let mut snapshot = Self {
            text: format!("Collected at {} by tidelog {version}.\n", Timestamp(taken_ms)),
            object: Map::new(),
            metrics: Vec::new(),
            unanswered: Vec::new(),
            deadline: Instant::now() + TIME_MAX,
        };
        snapshot.put("taken_ms", taken_ms.into());
        snapshot.put("taken_by", version.into());
        let admin = client.admin();
        snapshot.health(client).await;
        snapshot.alerts(&admin).await;
        snapshot.brokers(&admin, trust).await;
        snapshot.topics(&admin).await;
        snapshot.groups(&admin).await;
        snapshot.put("unanswered", snapshot.unanswered.clone().into());
        snapshot
    }

    /// Returns the name, description and text of each file.
    pub(super) fn files(self) -> Vec<(String, String, String)> {
        let mut text = self.text;
        if !self.unanswered.is_empty() {
            text.push_str("\n== Failed requests\n");
            self.unanswered.iter().for_each(|question| text.extend([question, "\n"]));
        }
        let holds = "health, alerts, brokers, topics, groups, and non-default configs".to_owned();
        let objects = format!("{:#}\n", Value::Object(self.object));
        let mut files = vec![
            ("cluster.txt".to_owned(), holds, text),
            ("cluster.json".to_owned(), "the same as JSON, with every config".to_owned(), objects),
        ];
        for (broker, page) in self.metrics {
            files.push((format!("metrics-{}.txt", broker.id), format!("the metrics of broker {}", broker.id), page));
        }
        files
    }

    async fn health(&mut self, client: &Client) {
        let look = async { Ok::<_, String>(look_at(client).await) };
        let Some(findings) = self.ask("health", look).await else { return };
        let (text, object) = findings.sum();
        self.line("\n== Health");
        self.line(&text);
        findings.problems.iter().for_each(|(problem, _)| self.line(problem));
        self.put("health", object);
        self.put("problems", findings.problems.into_iter().map(|(_, object)| object).collect());
    }

    async fn alerts(&mut self, admin: &Admin) {
        let Some(alerts) = self.ask("the alerts", alert::table(admin)).await else { return };
        self.line(if alerts.is_empty() { "\n== No alerts" } else { "\n== Alerts" });
        let alerts = if alerts.is_empty() { Value::Array(Vec::new()) } else { self.table(alerts) };
        self.put("alerts", alerts);
    }

    async fn brokers(&mut self, admin: &Admin, trust: &Trust) {
        let Some(cluster) = self.ask("the brokers", admin.describe_cluster()).await else { return };
        let brokers = cluster.brokers.clone();
        self.put("cluster_id", cluster.cluster_id.clone().into());
        self.line(&format!("\n== Brokers of cluster {}", cluster.cluster_id));
        let members = async { Ok::<_, String>(members::table(admin, cluster).await) };
        if let Some(members) = self.ask("the state of the brokers", members).await {
            let members = self.table(members);
            self.put("members", members);
        }
        let mut all = Map::new();
        for broker in brokers {
            let id = broker.id;
            let asked = admin.describe_broker_configs(id);
            let Some(configs) = self.ask(format_args!("configs of broker {id}"), asked).await else { continue };
            all.insert(id.to_string(), self.configs(&format!("\n== Configs of broker {id}"), &configs));
            let listen = configs.iter().find(|config| config.key == "http_listen");
            let listen = listen.and_then(|config| config.value.as_deref()).unwrap_or_default();
            let page = metrics::page(trust, listen, &broker.address);
            if let Some(page) = self.ask(format_args!("metrics of broker {id}"), page).await {
                self.metrics.push((broker, page));
            }
        }
        self.put("broker_configs", all.into());
    }

    async fn topics(&mut self, admin: &Admin) {
        let Some(topics) = self.ask("the topics", admin.list_topics(true)).await else { return };
        let mut all = Vec::new();
        for topic in topics {
            let name = topic.name.as_str();
            let asked = admin.describe_topic(name);
            let Some(topic) = self.ask(format_args!("topic {name}"), asked).await else { continue };
            let (text, mut object) = topic_describe::heading(&topic);
            self.line(&format!("\n== {text}"));
            object["partitions"] = self.table(topic_describe::partitions_table(&topic));
            object["configs"] = self.configs("", &topic.configs);
            all.push(object);
        }
        self.put("topics", all.into());
    }

    async fn groups(&mut self, admin: &Admin) {
        let Some(groups) = self.ask("the groups", admin.list_groups()).await else { return };
        let mut all = Vec::new();
        for group in groups {
            let name = group.group_id;
            let Some(mut group) = self.ask(format_args!("group {name}"), admin.describe_group(&name)).await else {
                continue;
            };
            // The metadata of a committed offset belongs to the application, so it stays out of the bundle.
            let committed = group.partitions.iter_mut().filter_map(|partition| partition.committed.as_mut());
            committed.for_each(|committed| committed.metadata.clear());
            let what = format!("the lag of group {name}");
            let lookups = async { Ok::<_, String>(look_up_all(admin, &group).await) };
            let found = self.ask(&what, lookups).await.unwrap_or_default();
            let failed = found.iter().find_map(|found| found.as_ref().err());
            self.unanswered.extend(failed.map(|error| format!("{what}, in some partitions: {error}")));
            let known = found.into_iter().map(|found| found.ok().flatten()).chain(std::iter::repeat(None));

            let (text, mut object) = group_describe::heading(&name, &group);
            self.line(&format!("\n== {text}"));
            object["members"] = self.table(group_describe::members_table(&group));
            self.line("");
            object["partitions"] = self.table(group_describe::partitions_table(&group, known));
            all.push(object);
        }
        self.put("groups", all.into());
    }

    /// Waits for a response until the deadline. If the request fails, adds it to `unanswered` with the label `what`.
    async fn ask<T, E: Display>(
        &mut self,
        what: impl Display,
        answer: impl Future<Output = Result<T, E>>,
    ) -> Option<T> {
        let reason = match timeout_at(self.deadline, answer).await {
            Ok(Ok(answer)) => return Some(answer),
            Ok(Err(error)) => error.to_string(),
            Err(_) => format!("the time limit of {} s for all requests has passed", TIME_MAX.as_secs()),
        };
        self.unanswered.push(format!("{what}: {reason}"));
        None
    }

    /// Appends the non-default configs to the text report. Returns all configs, including defaults, for the JSON
    /// report.
    fn configs(&mut self, heading: &str, configs: &[ConfigEntry]) -> Value {
        let mut set = configs.iter().filter(|config| config.source != ConfigSource::Default).peekable();
        if set.peek().is_some() {
            self.line(heading);
            self.table(topic_describe::configs_table(set));
        }
        let (_, all) = topic_describe::configs_table(configs).lines();
        all.into_iter().map(|(_, object)| object).collect()
    }

    /// Appends a table to the text report, and returns its rows for the JSON report.
    fn table<const COLUMNS: usize>(&mut self, table: Table<COLUMNS>) -> Value {
        let (headings, rows) = table.lines();
        self.line(&headings);
        let objects = rows.into_iter().map(|(text, object)| {
            self.line(&text);
            object
        });
        objects.collect()
    }

    fn line(&mut self, text: &str) {
        self.text.extend([text, "\n"]);
    }

    fn put(&mut self, name: &str, value: Value) {
        self.object.insert(name.to_owned(), value);
    }
}
