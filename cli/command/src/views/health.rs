//! Checks the brokers and the partitions of a cluster.

mod replication;

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use serde_json::{Value, json};
use tidelog_client::{
    AccessDescription, Admin, AdminError, BrokerDescription, BrokerId, BrokerStatus, CallError, Client,
    ClusterDescription, DiskCheck, ErrorCode, IsolationLevel, OffsetSpec,
};
use tidelog_proto::text::Timestamp;
use tidelog_records::clock::now_ms;
use tokio::time::timeout;

pub use self::replication::{Group, Replication, some_of};
use super::brokers::ANSWER_TIMEOUT;
use super::partitions::describe_listed;
use super::text::{ByteCount, Counted, listed};

/// How long the reset of a password is shown: a week.
const RECOVERY_SHOWN_MS: i64 = 7 * 24 * 60 * 60 * 1000;

/// The smallest number of voters that survives the loss of one.
const REDUNDANT_VOTERS: usize = 3;

/// The problems that a health check has found.
#[derive(Debug, Default, PartialEq)]
pub struct Findings {
    /// The number of brokers.
    pub broker_count: usize,
    /// The number of partitions that were checked.
    pub partition_count: usize,
    /// Each problem, as a line for text output and as an object for JSON output.
    pub problems: Vec<(String, Value)>,
    /// Advice, as a line of text and as a JSON object. A hint does not make the cluster unhealthy.
    pub hint: Option<(String, Value)>,
    /// Warnings, as about security. They do not make the cluster unhealthy either.
    pub warnings: BTreeSet<String>,
    /// Whether the caller lacks the permission for the check, so that the health is unknown.
    pub is_refused: bool,
}

impl Findings {
    /// Sums up the findings in one line.
    pub fn sum(&self) -> (String, Value) {
        let is_healthy = self.problems.is_empty();
        let (brokers, partitions) = (self.broker_count, self.partition_count);
        let broker_count = Counted(brokers as u64, "broker", "brokers");
        let partition_count = Counted(partitions as u64, "partition", "partitions");
        let state = if is_healthy { "healthy" } else { "not healthy" };
        let text = format!("{state}: {broker_count}, {partition_count}");
        (
            if self.is_refused { "health unknown: a permission is missing".to_owned() } else { text },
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

    /// Reports a metadata group that depends on a single broker, although the cluster has enough of them.
    fn metadata_voters(&mut self, cluster: &ClusterDescription) {
        if cluster.brokers.len() >= REDUNDANT_VOTERS && (1..REDUNDANT_VOTERS).contains(&cluster.voters.len()) {
            let voters = listed(cluster.voters.iter().copied());
            let remedy = "the other brokers become voters once they are up and have caught up";
            self.problem("cluster", format!("the cluster's metadata has too few voters ({voters}): {remedy}"));
        }
    }

    /// Adds the problems that a broker reports about itself.
    fn broker(&mut self, status: &BrokerStatus, disk: &DiskCheck) {
        let id = status.broker.id;
        if let Some(dir) = status.data_dir.filter(|_| disk.is_full) {
            let (free, reserve) = (ByteCount(dir.free_bytes), ByteCount(dir.reserve_bytes));
            let too_little = if dir.free_bytes < dir.reserve_bytes { "less than" } else { "too little above" };
            let inodes = if dir.free_bytes == 0 { " (or it lacks inodes: see df -i)" } else { "" };
            let what = format!(
                "broker {id} rejects records: {free} of its disk are free{inodes}, {too_little} disk_reserve_bytes ({reserve})"
            );
            let remedy = "free disk space, or shorten the retention of topics; a deletion needs a majority in sync, so \
                          first start any broker that is down, or else enlarge the disk or delete a topic";
            self.problem("broker", format!("{what}; {remedy}"));
        } else if let Some(error) = &disk.write_error {
            self.problem("broker", format!("broker {id} cannot write to its disk: {error}"));
        }
        if let Some(limit) = status.exhausted_descriptors_max {
            self.problem(
                "broker",
                format!(
                    "broker {id} cannot open all of its partitions: its limit is {limit} open files, and a partition \
                     needs up to three; raise the limit (ulimit -n, or LimitNOFILE of its service), and restart the \
                     broker"
                ),
            );
        }
        for alert in status.alerts.iter().filter(|alert| alert.rule == "tier-limit") {
            self.warnings.insert(format!("broker {id} reports {}: {}", alert.rule, alert.message));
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
        let since_ms = now_ms() - RECOVERY_SHOWN_MS;
        let reset = |ms| format!("the password of an admin was reset with the cluster secret at {}", Timestamp(ms));
        self.warnings.extend(access.recovered_ms.filter(|ms| *ms > since_ms).map(reset));
    }

    /// Adds a problem. `about` is its kind of subject, such as `broker`.
    pub fn problem(&mut self, about: &str, text: String) {
        let object = json!({ "type": "problem", "about": about, "problem": text });
        self.problems.push((text, object));
    }
}

/// Checks the cluster once.
pub async fn look_at(client: &Client) -> Findings {
    let mut findings = Findings::default();
    survey(&client.admin(), &mut findings).await;
    findings
}

/// Adds the problems of the cluster to `findings`. Returns the state of all replicas; `None` if it is not known.
pub async fn survey(admin: &Admin, findings: &mut Findings) -> Option<Replication> {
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
    findings.metadata_voters(&cluster);
    // Such a broker cannot be asked, and must not count as down.
    if let Some(broker) = cluster.brokers.iter().find(|broker| broker.address.is_empty()) {
        let remedy = "connect to the main port of a broker, or set extra_listen there";
        let text = format!("the health cannot be checked: broker {} lacks the listener of this connection", broker.id);
        findings.problem("broker", format!("{text}; {remedy}"));
        return None;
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
                findings.is_refused = true;
                return None;
            }
            Err(error) => {
                let BrokerDescription { id, address, .. } = broker;
                let remedy = "restart it, or see tidelog cluster replace --help if its disk is lost";
                let cause = match error {
                    // The text of this error advises the check that is running.
                    AdminError::Call(CallError::TimedOut { after, .. }) => format!("waited {} ms", after.as_millis()),
                    error => error.to_string(),
                };
                findings.problem("broker", format!("broker {id} at {address} does not answer ({cause}): {remedy}"));
            }
        }
    }
    let answering: Vec<BrokerId> = held.keys().copied().collect();
    check_alerts(admin, &answering, findings).await;
    // Brokers of the first release do not know this call.
    for (broker, access) in held.keys().zip(join_all(held.keys().map(|broker| admin.describe_access(*broker))).await) {
        access.into_iter().for_each(|access| findings.access(*broker, access));
    }
    // Some warnings depend on the configs of a broker.
    let warnings = join_all(held.keys().map(|broker| admin.security_warnings(*broker))).await;
    findings.warnings.extend(warnings.into_iter().flatten().flatten());
    if let Some(text) = missing_majority(&cluster, &held.keys().copied().collect()) {
        findings.problem("cluster", text);
    }
    let is_complete = check_topics(admin, findings, &mut replication).await?;
    replication.settle(admin).await;
    replication.allow_for_changes(admin).await;
    replication.report(findings);
    is_complete.then_some(replication)
}

/// Adds the alerts of `brokers` that make the cluster unhealthy.
async fn check_alerts(admin: &Admin, brokers: &[BrokerId], findings: &mut Findings) {
    let asked: Vec<_> = brokers.iter().map(|broker| admin.broker_problems(*broker)).collect();
    for (id, answer) in brokers.iter().zip(join_all(asked).await) {
        match answer {
            Ok(alerts) => {
                for alert in alerts {
                    findings.problem("alert", format!("broker {id} reports {}: {}", alert.rule, alert.message));
                }
            }
            Err(error) => findings.problem("broker", format!("the alerts of broker {id} cannot be read: {error}")),
        }
    }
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
    for (topic, described) in topics.iter().zip(describe_listed(admin, &topics).await) {
        match described {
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

/// Checks whether a partition has a leader that accepts records: only such a leader returns the log end offset.
pub async fn is_led(admin: &Admin, topic: &str, number: u32) -> bool {
    let end = admin.list_offset(topic, number, OffsetSpec::Latest(IsolationLevel::ReadUncommitted));
    timeout(ANSWER_TIMEOUT, end).await.is_ok_and(|end| end.is_ok())
}

/// Checks whether an error says that a topic does not exist. One that was listed may have been deleted since.
pub fn is_deleted(error: &AdminError) -> bool {
    let unknown = [Some(ErrorCode::UnknownTopicOrPartition), Some(ErrorCode::UnknownTopicId)];
    matches!(error, AdminError::Refused { error, .. } if unknown.contains(&error.code))
}

/// If the metadata group has lost its quorum, returns a message that says so and names the missing brokers.
pub(crate) fn missing_majority(cluster: &ClusterDescription, answering: &BTreeSet<BrokerId>) -> Option<String> {
    let voters = &cluster.voters;
    let up = voters.iter().filter(|voter| answering.contains(voter)).count();
    if voters.is_empty() || 2 * up > voters.len() {
        return None;
    }
    let list = |is_wanted: &dyn Fn(&BrokerId) -> bool| {
        let ids = listed(cluster.brokers.iter().map(|broker| broker.id).filter(is_wanted));
        if ids.is_empty() { "none".to_owned() } else { ids }
    };
    let answer = list(&|broker| answering.contains(broker));
    let silent = list(&|broker| !answering.contains(broker));
    let majority = Counted(voters.len() as u64 / 2 + 1, "broker", "brokers");
    let all = list(&|broker| voters.contains(broker));
    Some(format!(
        "the cluster has no quorum: brokers that answer: {answer}; that do not: {silent}. No topic can be changed, and \
         most partitions reject records, until {majority} out of {all} answer again; if the others are lost \
         permanently, see tidelog cluster recover --help"
    ))
}

#[cfg(test)]
mod tests {
    use tidelog_client::BrokerDescription;

    use super::*;

    fn cluster(brokers: u32, voters: u32) -> ClusterDescription {
        let broker = |id| BrokerDescription { id: BrokerId::new(id), address: format!("h:{id}"), rack: None };
        ClusterDescription {
            cluster_id: String::new(),
            controller: None,
            brokers: (1..=brokers).map(broker).collect(),
            voters: (1..=voters).map(BrokerId::new).collect(),
            cluster_version: 2,
            cluster_version_supported: 2,
        }
    }

    #[test]
    fn lost_quorum_lists_the_brokers_that_answer_and_those_that_do_not() {
        let answering = |ids: &[u32]| ids.iter().copied().map(BrokerId::new).collect::<BTreeSet<_>>();
        let text = missing_majority(&cluster(4, 3), &answering(&[3, 4])).unwrap();
        assert!(text.contains("brokers that answer: 3, 4; that do not: 1, 2."), "{text}");
        assert!(text.contains("until 2 brokers out of 1, 2, 3 answer again"), "{text}");
        assert_eq!(missing_majority(&cluster(4, 3), &answering(&[1, 3])), None);
    }
}
