//! Which replicas are in sync, put together from the reports of all brokers.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::fmt;
use std::time::Duration;

use futures_util::future::join_all;
use tidelog_client::{Admin, BrokerId, BrokerStatus, ClusterDescription, DiskCheck, PartitionDescription};
use tokio::time::{sleep, timeout};

use super::{Findings, is_led};
use crate::views::text::Counted;

/// Partitions reported as offline are checked a second time, but at most this many of them.
const DOUBTS_MAX: usize = 100;

/// How many of them are checked at a time. Brokers close a connection on which over 32 waiting calls are cancelled.
const PROBES_MAX: usize = 25;

/// How long the check waits for partitions to open and to get a leader, and how often it asks.
const OPENING_TIMEOUT: Duration = Duration::from_secs(1);
const OPENING_INTERVAL: Duration = Duration::from_millis(100);

/// A Raft group.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Group {
    /// A partition, by its topic and number.
    Partition(String, u32),
    /// The metadata group.
    Metadata,
}

impl fmt::Display for Group {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Partition(topic, partition) => write!(f, "{topic}/{partition}"),
            Self::Metadata => f.write_str("the cluster's metadata"),
        }
    }
}

/// The replicas of all groups, and their problems.
#[derive(Debug, Default)]
pub struct Replication {
    /// The brokers that vote in each group.
    pub voters: BTreeMap<Group, Vec<BrokerId>>,
    /// The number of open replicas on each broker that has answered.
    pub opened: BTreeMap<BrokerId, u32>,
    /// Replicas that are not in sync, by broker.
    pub missing: BTreeMap<BrokerId, BTreeSet<Group>>,
    /// The brokers whose disk is full or fails.
    pub unable: BTreeSet<BrokerId>,
    /// The groups that accept no writes.
    pub without_leader: BTreeSet<Group>,
    /// The groups whose replicas are being reassigned.
    pub moving: BTreeSet<Group>,
    /// Whether a broker has more problems than it reports.
    pub is_cut_short: bool,
    /// Partitions that some broker reports as offline, each with the brokers whose replicas are out of sync. These
    /// reports need a second check, because the reporting broker may itself be disconnected.
    doubtful: BTreeMap<(String, u32), BTreeSet<BrokerId>>,
    /// Whether some broker has run out of file descriptors, and so cannot open all of its partitions.
    lacks_files: bool,
}

impl Replication {
    pub(super) fn new(cluster: &ClusterDescription) -> Self {
        let mut replication = Self::default();
        replication.voters.insert(Group::Metadata, cluster.voters.clone());
        replication
    }

    /// Adds what a broker reports.
    pub(super) fn add_broker(&mut self, status: BrokerStatus, disk: &DiskCheck) {
        let reporter = status.broker.id;
        self.unable.extend((disk.is_full || disk.write_error.is_some()).then_some(reporter));
        self.opened.insert(reporter, status.replica_count);
        self.lacks_files |= status.exhausted_descriptors_max.is_some();
        self.is_cut_short |= status.troubled_partitions_left_out > 0;
        for troubled in status.troubled_partitions {
            if troubled.is_metadata() {
                let missing = if troubled.is_without_leader { vec![reporter] } else { troubled.missing };
                self.lack(&Group::Metadata, missing);
                continue;
            }
            // A broker that knows no leader can be wrong about others, but not about its own replica.
            let is_certain = |broker: &BrokerId| !troubled.is_without_leader || *broker == reporter;
            let (topic, partition) = (troubled.topic, troubled.partition.get());
            self.lack(&Group::Partition(topic.clone(), partition), troubled.missing.iter().copied().filter(is_certain));
            if troubled.is_without_leader {
                self.doubtful.entry((topic, partition)).or_default().extend(troubled.missing);
            }
        }
    }

    /// Adds a partition, as the metadata describe it.
    pub(super) fn add_partition(&mut self, topic: &str, partition: PartitionDescription) {
        let group = Group::Partition(topic.to_owned(), partition.partition.get());
        if partition.leader.is_none() {
            self.doubtful.entry((topic.to_owned(), partition.partition.get())).or_default();
        }
        if partition.is_moving {
            self.moving.insert(group.clone());
        }
        self.voters.insert(group, partition.replicas);
    }

    fn lack(&mut self, group: &Group, brokers: impl IntoIterator<Item = BrokerId>) {
        for broker in brokers {
            self.missing.entry(broker).or_default().insert(group.clone());
        }
    }

    /// Double-checks the partitions reported as offline by requesting their log end offsets. Only a leader with a
    /// quorum answers that request. Partitions beyond [`DOUBTS_MAX`] stay doubtful, and so do all after a round that
    /// confirms an outage: a struggling cluster gets no further load.
    pub(super) async fn settle(&mut self, admin: &Admin) {
        for _ in 0..DOUBTS_MAX / PROBES_MAX {
            self.probe(admin).await;
            if !self.without_leader.is_empty() {
                break;
            }
        }
        self.is_cut_short |= !self.doubtful.is_empty();
    }

    async fn probe(&mut self, admin: &Admin) {
        let checked: Vec<_> = std::iter::from_fn(|| self.doubtful.pop_first()).take(PROBES_MAX).collect();
        let is_led = join_all(checked.iter().map(|((topic, partition), _)| is_led(admin, topic, *partition))).await;
        for (((topic, partition), missing), _) in checked.into_iter().zip(is_led).filter(|(_, is_led)| !is_led) {
            let group = Group::Partition(topic, partition);
            self.lack(&group, missing);
            self.without_leader.insert(group);
        }
    }

    /// Drops the problems that are due to topics created or deleted during the check, which reads the brokers and the
    /// topics at different times. New partitions get [`OPENING_TIMEOUT`] to open and to elect a leader.
    pub(super) async fn allow_for_changes(&mut self, admin: &Admin) {
        let is_serving = |this: &Self| this.opening().is_empty() && this.without_leader.is_empty();
        if is_serving(self) && self.missing.is_empty() {
            return;
        }
        let wait = async {
            loop {
                self.recheck(admin).await;
                if is_serving(self) {
                    return;
                }
                sleep(OPENING_INTERVAL).await;
            }
        };
        // After the timeout, the remaining problems stand.
        _ = timeout(OPENING_TIMEOUT, wait).await;
    }

    async fn recheck(&mut self, admin: &Admin) {
        let statuses = join_all(self.opening().into_keys().map(|broker| admin.describe_broker(broker))).await;
        self.opened.extend(statuses.iter().flatten().map(|status| (status.broker.id, status.replica_count)));
        // The list follows the counts, so that no topic is left that was deleted before a count.
        if let Ok(topics) = admin.list_topics(true).await {
            self.retain_topics(&topics.iter().map(|topic| topic.name.as_str()).collect());
        }
        let has_leader = async |group: &Group| match group {
            Group::Partition(topic, partition) => is_led(admin, topic, *partition).await,
            Group::Metadata => false,
        };
        let mut answers = join_all(self.without_leader.iter().map(has_leader)).await.into_iter();
        self.without_leader.retain(|_| answers.next() != Some(true));
    }

    fn retain_topics(&mut self, topics: &HashSet<&str>) {
        let exists = |group: &Group| match group {
            Group::Partition(topic, _) => topics.contains(topic.as_str()),
            Group::Metadata => true,
        };
        self.voters.retain(|group, _| exists(group));
        self.without_leader.retain(exists);
        self.missing.values_mut().for_each(|groups| groups.retain(exists));
        self.missing.retain(|_, groups| !groups.is_empty());
    }

    /// Returns the brokers that answer but have not opened all their partitions, each with the number it should have.
    pub fn opening(&self) -> BTreeMap<BrokerId, u32> {
        let mut assigned: BTreeMap<BrokerId, u32> = BTreeMap::new();
        let partitions = self.voters.iter().filter(|(group, _)| **group != Group::Metadata);
        partitions.flat_map(|(_, voters)| voters).for_each(|broker| *assigned.entry(*broker).or_default() += 1);
        assigned.retain(|broker, assigned| self.opened.get(broker).is_some_and(|opened| opened < assigned));
        assigned
    }

    pub(super) fn report(&self, findings: &mut Findings) {
        for (broker, groups) in &self.missing {
            let why = "it is down, disconnected, catching up, or cannot write to its disk";
            findings.problem("broker", format!("broker {broker} is not in sync for {}: {why}", some_of(groups)));
        }
        if !self.doubtful.is_empty() {
            let more = Counted(self.doubtful.len() as u64, "more partition", "more partitions");
            findings.problem("partition", format!("a broker reports no leader for {more}"));
        }
        if !self.without_leader.is_empty() {
            let what = some_of(&self.without_leader);
            let remedy = if self.lacks_files {
                "a broker with a replica has reached its limit of open files"
            } else {
                "a majority of the brokers with a replica must be up, connected and able to write"
            };
            findings.problem("partition", format!("no records can be written to {what}: {remedy}"));
        }
        for (broker, assigned) in self.opening() {
            let (opened, assigned) = (self.opened[&broker], Counted(assigned.into(), "partition", "partitions"));
            findings.problem("broker", format!("broker {broker} has opened {opened} of its {assigned}"));
        }
    }
}

/// Names the first of some groups, and counts the others.
pub fn some_of(groups: &BTreeSet<Group>) -> String {
    let first = groups.first().map_or_default(Group::to_string);
    match groups.len() {
        ..=1 => first,
        count => format!("{first} and {} more", count - 1),
    }
}
