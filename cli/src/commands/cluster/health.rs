//! `tidelog cluster health`: checks brokers and partitions.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use clap::Args;
use futures_util::future::join_all;
use serde_json::{Value, json};
use tidelog_client::{
    AccessDescription, Admin, AdminError, BrokerDescription, BrokerId, BrokerStatus, Client, ClusterDescription,
    DiskCheck, ErrorCode,
};
use tokio::time::{Instant, sleep};

use super::outage::{Reachable, missing_majority};
use super::replication::Replication;
use super::targets::is_deleted;
use crate::error::CommandError;
use crate::options::{Options, Outcome};
use crate::ranges::timestamp::Timestamp;
use crate::records::output::closed;
use crate::session::{Connection, POLL_INTERVAL};
use crate::terminal::{ByteCount, Counted, Output};

/// How long the reset of a password is shown: a week.
const RECOVERY_SHOWN_MS: i64 = 7 * 24 * 60 * 60 * 1000;

#[derive(Clone, Debug, Args)]
pub(crate) struct Health {
    /// Repeat the check and print what changes. Runs until interrupted, unless --exit-when-healthy is set.
    #[arg(long)]
    watch: bool,
    /// Repeat the check until the cluster is healthy, then exit.
    #[arg(long)]
    exit_when_healthy: bool,
    /// With --exit-when-healthy, exit with code 10 if the cluster is not healthy after this time.
    #[arg(long, value_name = "SECONDS", requires = "exit_when_healthy")]
    timeout: Option<u64>,
    #[command(flatten)]
    connection: Connection,
}

/// The problems that a health check has found.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Findings {
    pub(crate) broker_count: usize,
    pub(crate) partition_count: usize,
    /// Each problem, as a line for text output and as an object for JSON output.
    pub(crate) problems: Vec<(String, Value)>,
    /// Advice, as a line of text and as a JSON object. A hint does not make the cluster unhealthy.
    pub(crate) hint: Option<(String, Value)>,
    /// Warnings about security. They do not make the cluster unhealthy either.
    pub(crate) warnings: BTreeSet<String>,
}

impl Health {
    pub(super) async fn run(&self, options: Options) -> Result<Outcome, CommandError> {
        tokio::select! {
            outcome = self.check_until_done(options) => outcome,
            () = closed(), if self.watch => Ok(Outcome::Done),
        }
    }

    async fn check_until_done(&self, options: Options) -> Result<Outcome, CommandError> {
        let deadline = self.timeout.map(|seconds| Instant::now() + Duration::from_secs(seconds));
        let mut printed = None;
        loop {
            let findings = self.check().await?;
            let is_healthy = findings.problems.is_empty();
            let is_over = deadline.is_some_and(|deadline| Instant::now() >= deadline);
            let mut continues = if self.exit_when_healthy { !is_healthy && !is_over } else { self.watch };
            if (self.watch || !continues) && printed.as_ref() != Some(&findings) {
                continues &= !findings.print(options)?;
                printed = Some(findings);
            }
            if !continues {
                return Ok(if is_healthy { Outcome::Done } else { Outcome::NotHealthy });
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Checks the cluster once.
    async fn check(&self) -> Result<Findings, CommandError> {
        let reachable = Reachable::ask(&self.connection).await?;
        let Some(client) = &reachable.client else {
            let mut findings = Findings::default();
            findings.problem("cluster", reachable.outage());
            return Ok(findings);
        };
        Ok(look_at(client).await)
    }
}

impl Findings {
    /// Prints all findings. Returns `true` if the reader has closed standard output.
    fn print(&self, options: Options) -> Result<bool, CommandError> {
        let mut output = Output::new(options.output);
        for (text, object) in &self.problems {
            output.line(text, || object.clone())?;
        }
        let (text, object) = self.sum();
        output.line(text, || object)?;
        if let Some((text, object)) = &self.hint {
            output.line(text, || object.clone())?;
        }
        for text in &self.warnings {
            output.line(format_args!("warning: {text}"), || json!({ "type": "warning", "warning": text }))?;
        }
        output.flush()?;
        Ok(output.is_closed())
    }

    /// Sums up the findings in one line.
    pub(super) fn sum(&self) -> (String, Value) {
        let is_healthy = self.problems.is_empty();
        let (brokers, partitions) = (self.broker_count, self.partition_count);
        let broker_count = Counted(brokers as u64, "broker", "brokers");
        let partition_count = Counted(partitions as u64, "partition", "partitions");
        let state = if is_healthy { "healthy" } else { "not healthy" };
        (
            format!("{state}: {broker_count}, {partition_count}"),
            json!({ "type": "health", "healthy": is_healthy, "brokers": brokers, "partitions": partitions }),
        )
    }

    /// Suggests `tidelog cluster upgrade` if all brokers support a newer cluster version.
    fn cluster_version(&mut self, cluster: &ClusterDescription) {
        let (current, supported) = (cluster.cluster_version, cluster.cluster_version_supported);
        if current > 0 && supported > current {
            let text = format!(
                "all brokers support cluster version {supported}, the cluster uses {current}; run \
                 tidelog cluster upgrade to raise it"
            );
            let object =
                json!({ "type": "upgrade", "cluster_version": current, "cluster_version_supported": supported });
            self.hint = Some((text, object));
        }
    }

    /// Adds the problems that a broker reports about itself.
    fn broker(&mut self, status: &BrokerStatus, disk: &DiskCheck) {
        let id = status.broker.id;
        if let Some(dir) = status.data_dir.filter(|_| disk.is_full) {
            let (free, reserve) = (ByteCount(dir.free_bytes), ByteCount(dir.reserve_bytes));
            let too_little = if dir.free_bytes < dir.reserve_bytes { "less than" } else { "too little above" };
            let what = format!(
                "broker {id} rejects records: {free} of its disk are free, {too_little} disk_reserve_bytes ({reserve})"
            );
            self.problem("broker", format!("{what}; free disk space, or shorten the retention of topics"));
        } else if let Some(error) = &disk.write_error {
            self.problem("broker", format!("broker {id} cannot write to its disk: {error}"));
        }
        if let Some(limit) = status.exhausted_descriptors_max {
            self.problem(
                "broker",
                format!(
                    "broker {id} cannot open all of its partitions: its limit is {limit} open files, and a partition \
                     needs three; raise the limit (ulimit -n, or LimitNOFILE of its service), and restart the broker"
                ),
            );
        }
        let more = status.troubled_partitions_left_out;
        if more > 0 {
            let more = Counted(more.into(), "more partition", "more partitions");
            self.problem("broker", format!("broker {id} reports {more} with problems"));
        }
    }

    /// Warns of a broker that is open to other hosts, and of a recent reset of a password.
    fn access(&mut self, broker: BrokerId, access: AccessDescription) {
        self.warnings.extend(access.exposure.map(|warning| format!("broker {broker}: {warning}")));
        let since_ms = chrono::Utc::now().timestamp_millis() - RECOVERY_SHOWN_MS;
        let reset = |ms| format!("the password of an admin was reset with the cluster secret at {}", Timestamp(ms));
        self.warnings.extend(access.recovered_ms.filter(|ms| *ms > since_ms).map(reset));
    }

    pub(super) fn problem(&mut self, about: &str, text: String) {
        let object = json!({ "type": "problem", "about": about, "problem": text });
        self.problems.push((text, object));
    }
}

/// Checks the cluster once.
pub(crate) async fn look_at(client: &Client) -> Findings {
    let mut findings = Findings::default();
    survey(&client.admin(), &mut findings).await;
    findings
}

/// Adds the problems of the cluster to `findings`. Returns the state of all replicas; `None` if it is not known.
pub(super) async fn survey(admin: &Admin, findings: &mut Findings) -> Option<Replication> {
    let cluster = match admin.describe_cluster().await {
        Ok(cluster) => cluster,
        Err(error) => {
            findings.problem("cluster", format!("the cluster cannot be described: {error}"));
            return None;
        }
    };
    findings.broker_count = cluster.brokers.len();
    findings.cluster_version(&cluster);
    if cluster.controller.is_none() {
        findings.problem("cluster", "the metadata group has no leader".to_owned());
    }
    let asked: Vec<_> = cluster.brokers.iter().map(|broker| admin.check_broker(broker.id)).collect();
    let (mut held, mut replication) = (BTreeMap::new(), Replication::new(&cluster));
    for (broker, status) in cluster.brokers.iter().zip(join_all(asked).await) {
        match status {
            Ok((status, disk)) => {
                held.insert(broker.id, status.replica_count);
                findings.broker(&status, &disk);
                replication.add_broker(status, &disk);
            }
            Err(AdminError::Refused { error, .. }) if error.code == Some(ErrorCode::ClusterAuthorizationFailed) => {
                findings.problem("cluster", format!("the health cannot be checked: {}", error.message));
                return None;
            }
            Err(error) => {
                let BrokerDescription { id, address, .. } = broker;
                let remedy = "restart it, or see tidelog cluster replace --help if its disk is lost";
                findings.problem("broker", format!("broker {id} at {address} does not answer ({error}): {remedy}"));
            }
        }
    }
    // Brokers of the first release do not know this call.
    for (broker, access) in held.keys().zip(join_all(held.keys().map(|broker| admin.describe_access(*broker))).await) {
        access.into_iter().for_each(|access| findings.access(*broker, access));
    }
    if let Some(broker) = held.keys().next() {
        findings.warnings.extend(admin.security_warnings(*broker).await.unwrap_or_default());
    }
    if let Some(text) = missing_majority(&cluster, &held.keys().copied().collect()) {
        findings.problem("cluster", text);
    }
    let is_complete = check_topics(admin, findings, &mut replication).await?;
    replication.settle(admin).await;
    replication.report(findings);
    is_complete.then_some(replication)
}

/// Checks every partition. Returns whether all topics were described; `None` if they cannot be listed.
async fn check_topics(admin: &Admin, findings: &mut Findings, replication: &mut Replication) -> Option<bool> {
    let topics = match admin.list_topics(true).await {
        Ok(topics) => topics,
        Err(error) => {
            findings.problem("cluster", format!("the topics cannot be listed: {error}"));
            return None;
        }
    };
    let mut is_complete = true;
    for topic in topics {
        match admin.describe_topic(topic.name.as_str()).await {
            Ok(described) => {
                findings.partition_count += described.partitions.len();
                for partition in described.partitions {
                    if partition.is_moving {
                        let name = format!("{}/{}", topic.name, partition.partition);
                        findings.problem("partition", format!("{name} is moving: new replicas are being created"));
                    }
                    replication.add_partition(topic.name.as_str(), partition);
                }
            }
            Err(error) if is_deleted(&error) => {}
            Err(error) => {
                is_complete = false;
                findings.problem("topic", format!("topic {} cannot be described: {error}", topic.name));
            }
        }
    }
    Some(is_complete)
}
