//! The directory that is the object store of tiered accounts: its faults, and its comparison with the brokers' state.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::{fs, io};

use futures_util::future::try_join_all;
use tidelog_client::{BrokerId, ConfigChange, NewTopic};
use tidelog_proto::api::TopicSelector;
use tidelog_proto::api::v1::admin_client::AdminClient;
use tidelog_proto::api::v1::describe_topics_result::Result as Answer;
use tidelog_proto::api::v1::{DescribeTopicsRequest, ReplicaDescription, TopicRef};
use tidelog_proto::ids::TopicName;
use tidelog_prove::{Accounts, connect, persist};
use tidelog_state::tier::Manifest;

use super::Outcome;
use super::cluster::Cluster;

/// The faults that come on top of the pairs, in turn. Without one, the pair meets uploads and deletions.
pub(super) const FAULTS: [Option<StoreFault>; 3] = [None, Some(StoreFault::Empty), Some(StoreFault::Missing)];

/// The store of all brokers.
pub(super) struct Store {
    root: PathBuf,
    /// The first generation of accounts that is tiered.
    pub(super) first_generation: usize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum StoreFault {
    /// The directory is gone.
    Missing,
    /// An empty directory is in its place, as when a share is not mounted.
    Empty,
}

impl StoreFault {
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Missing => "missing-store",
            Self::Empty => "empty-store",
        }
    }
}

impl Store {
    pub(super) fn new(dir: &Path, first_generation: usize) -> io::Result<Self> {
        Ok(Self { root: std::path::absolute(dir.join("store"))?, first_generation })
    }

    /// Returns the variables of each broker. If the whole run is tiered, so are AMQP queues and dead letters.
    pub(super) fn variables(&self) -> Vec<(&'static str, OsString)> {
        let mut variables = vec![
            ("TIDELOG_TIER_URL", self.root.clone().into_os_string()),
            ("TIDELOG_TIER_SAVE_INTERVAL_MS", "1000".into()),
            ("TIDELOG_TOPIC_LOCAL_RETENTION_BYTES", "0".into()),
            ("TIDELOG_TOPIC_TIER_KEEP_DELETED_MS", "0".into()),
        ];
        if self.first_generation == 0 {
            variables.push(("TIDELOG_TOPIC_TIERED", "true".into()));
            variables.push(("TIDELOG_TOPIC_SEGMENT_MS", "2000".into()));
        }
        variables
    }

    pub(super) fn begin(&self, fault: StoreFault) -> io::Result<()> {
        fs::rename(&self.root, self.root.with_extension("away"))?;
        if fault == StoreFault::Empty {
            let mount_point = self.root.with_extension("empty");
            fs::create_dir_all(&mount_point)?;
            fs::rename(mount_point, &self.root)?;
        }
        Ok(())
    }

    /// Brings the store back. That hides whatever brokers have written to the empty directory.
    pub(super) fn heal(&self, fault: StoreFault) -> io::Result<()> {
        if fault == StoreFault::Empty {
            fs::rename(&self.root, self.root.with_extension("empty"))?;
        }
        fs::rename(self.root.with_extension("away"), &self.root)
    }

    /// Gives each partition a new leader, which sweeps, and waits until the store equals its state.
    pub(super) async fn settle(&self, cluster: &Cluster, accounts: &Accounts) -> Outcome {
        let mut sweeps = Vec::new();
        for account in &accounts.all {
            for partition in 0..account.partitions {
                sweeps.push(self.sweep(cluster, &account.name, partition));
            }
        }
        let objects: usize = try_join_all(sweeps).await?.into_iter().sum();
        println!("store and state are equal: {objects} objects");
        Ok(())
    }

    async fn sweep(&self, cluster: &Cluster, topic: &str, partition: u32) -> Outcome<usize> {
        let admin = cluster.client.admin();
        let what = format!("the sweep of {topic}/{partition}");
        let topic_id = persist(&what, || admin.describe_topic(topic)).await?.id;
        let leader = persist(&what, || admin.transfer_leadership(topic, partition, None)).await?;
        let compared = persist(&what, || async {
            let replica = describe(cluster, leader, topic, partition).await?;
            let folder = |cluster_id: &String| self.root.join(format!("{cluster_id}/{topic_id}/{partition}"));
            let folder = names(&self.root)?.iter().map(folder).find(|folder| folder.is_dir());
            compare(&folder.ok_or("nothing is uploaded")?, replica)
        });
        Ok(compared.await?)
    }
}

/// Tiers the topics of the accounts.
pub(super) async fn tier(cluster: &Cluster, accounts: &Accounts) -> Outcome {
    let admin = cluster.client.admin();
    let change = || ConfigChange::Set { key: "tiered".to_owned(), value: "true".to_owned() };
    for account in &accounts.all {
        persist("a tiered topic", || admin.alter_topic_configs(&account.name, [change()])).await?;
    }
    Ok(())
}

/// Waits until all brokers have found the store again.
pub(super) async fn recover(cluster: &Cluster) -> Outcome {
    let admin = cluster.client.admin();
    persist("the return of the store", || admin.check_topic(NewTopic::new("probe").config("tiered", "true"))).await?;
    Ok(())
}

/// Waits until no replica has the first record of the first account, so that its final audit needs the store.
pub(super) async fn wait_until_cold(cluster: &Cluster, accounts: &Accounts) -> Outcome {
    let admin = cluster.client.admin();
    let topic = &accounts.all[0].name;
    let cold = persist("records that are only in the store", || async {
        for broker in &admin.describe_topic(topic).await?.partitions[0].replicas {
            let replica = describe(cluster, *broker, topic, 0).await?;
            if replica.tier.ok_or("the topic is not tiered")?.local_start_offset <= replica.log_start_offset {
                return Err(format!("broker {broker} has all records of {topic}").into());
            }
        }
        Outcome::Ok(())
    });
    Ok(cold.await?)
}

/// Checks that a partition's folder has the objects of its newest manifest and no others, and that the manifest agrees
/// with a replica. Returns the number of objects.
fn compare(folder: &Path, replica: ReplicaDescription) -> Outcome<usize> {
    let manifests = folder.join("manifest");
    let newest = names(&manifests)?.pop_last().ok_or("there is no manifest")?;
    let state = Manifest::decode(&fs::read(manifests.join(newest))?)?.state;
    let tier = replica.tier.ok_or("the topic is not tiered")?;
    let figures = [
        ("log start", state.log_start.get(), replica.log_start_offset),
        ("uploaded end", state.covered_end().get(), tier.uploaded_end_offset),
        ("size", state.stored_bytes(), tier.stored_bytes),
    ];
    for (what, published, replicated) in figures {
        if published != replicated {
            return Err(format!("the {what} is {published} in the manifest, and {replicated} in the state").into());
        }
    }
    let named: BTreeSet<String> = state.rows.iter().map(|row| row.name.to_string()).collect();
    let stored = names(&folder.join("data"))?;
    if stored != named {
        return Err(
            format!("only in the store: {:?}; only in the state: {:?}", &stored - &named, &named - &stored).into()
        );
    }
    Ok(named.len())
}

/// Describes a broker's replica of a partition.
async fn describe(cluster: &Cluster, broker: BrokerId, topic: &str, partition: u32) -> Outcome<ReplicaDescription> {
    let machine =
        cluster.machines.iter().find(|machine| machine.broker.id() == broker.get()).ok_or("no such broker")?;
    let mut client = AdminClient::new(connect(machine.broker.address().to_owned()).await?);
    let topics = vec![TopicRef::from(&TopicSelector::Name(TopicName::new(topic)?))];
    let mut request = tonic::Request::new(DescribeTopicsRequest { topics });
    request.metadata_mut().insert("authorization", format!("Bearer {}", cluster.admin_token.expose()).parse()?);
    let answer = client.describe_topics(request).await?.into_inner().results.pop().and_then(|answer| answer.result);
    let Some(Answer::Topic(described)) = answer else { return Err(format!("broker {broker} lacks {topic}").into()) };
    let replica = described.partitions.into_iter().nth(partition as usize).and_then(|partition| partition.replica);
    Ok(replica.ok_or("the broker has no replica")?)
}

/// Lists a folder. The store removes one that is empty.
fn names(folder: &Path) -> io::Result<BTreeSet<String>> {
    match fs::read_dir(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(BTreeSet::new()),
        entries => entries?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect(),
    }
}
