//! A cluster with a store, whose topics keep nothing on the brokers once it is uploaded.

use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};

use tempfile::TempDir;
use tidelog_client::{AdminError, Client, ConfigChange, NewTopic, Record};
use tidelog_proto::api::TopicSelector;
use tidelog_proto::ids::{PartitionId, TopicName};
use tidelog_raft::metadata::{Home, MetadataState};
use tidelog_server::{Broker, TestCluster};
use tidelog_testkit::memory_dir;

use crate::brokers::start_cluster_in;
use crate::users::until;

/// The configs of all brokers, beside their store.
pub(super) const CONFIGS: [(&str, &str); 2] = [("cleanup_interval_ms", "100"), ("tier_save_interval_ms", "200")];

/// A segment has at most three records of [`value`], and an idle one is sealed too.
const TIERED: [(&str, &str); 4] =
    [("tiered", "true"), ("segment_bytes", "4096"), ("segment_ms", "100"), ("local_retention_bytes", "0")];

pub(super) struct Cluster {
    pub(super) brokers: TestCluster,
    pub(super) native: Client,
    pub(super) store: PathBuf,
    /// Has the store and the data directories.
    pub(super) dir: TempDir,
}

impl Cluster {
    /// Starts brokers with the tiered topic `t`, which has one partition and a replica on each.
    pub(super) async fn start(count: u32) -> Self {
        let cluster = Self::start_in(memory_dir(), count, &[]).await;
        cluster.wait_for_stores(count).await;
        cluster.native.admin().create_topic(tiered("t").replication_factor(count)).await.unwrap();
        cluster
    }

    /// Starts brokers without a topic.
    pub(super) async fn start_in(dir: TempDir, count: u32, configs: &[(&str, &str)]) -> Self {
        let store = dir.path().join("objects");
        let mut all = vec![("tier_url", store.to_str().unwrap())];
        all.extend(CONFIGS);
        all.extend_from_slice(configs);
        let brokers = start_cluster_in(dir.path(), count, &all).await;
        let native = Client::connect(brokers.bootstrap()).await.unwrap();
        Self { brokers, native, store, dir }
    }

    pub(super) fn broker(&self, id: u32) -> &Broker {
        self.brokers.broker(id).unwrap()
    }

    pub(super) fn state(&self) -> MetadataState {
        self.broker(1).node().metadata.state().borrow().clone()
    }

    pub(super) async fn wait_for_stores(&self, count: u32) {
        until("the brokers report their stores", async || self.state().tier().stores.len() == count as usize).await;
    }

    /// Changes configs of `t`.
    pub(super) async fn alter(&self, configs: &[(&str, &str)]) -> Result<(), AdminError> {
        let mut changes = Vec::new();
        for &(key, value) in configs {
            changes.push(ConfigChange::Set { key: key.into(), value: value.into() });
        }
        self.native.admin().alter_topic_configs("t", changes).await
    }

    /// Makes an existing `t` tiered.
    pub(super) async fn start_tiering(&self) -> Result<(), AdminError> {
        self.alter(&TIERED).await
    }

    /// Writes a [`record`] for each number, each in its own batch.
    pub(super) async fn write(&self, numbers: Range<u32>) {
        let producer = self.native.producer().build().await.unwrap();
        for number in numbers {
            producer.send(record(number)).await.unwrap().await.unwrap();
        }
        producer.close().await.unwrap();
    }

    /// Waits until no running broker has a record of `t` on its disk.
    pub(super) async fn wait_until_cold(&self) {
        let mut end = 0;
        let brokers: Vec<_> = (1..=3).filter_map(|id| self.brokers.broker(id)).collect();
        until("all records are only in the store", async || {
            let ends = (1..=3).filter_map(|id| self.brokers.high_watermark(id, "t", 0));
            end = ends.fold(end, |end, offset| offset.get().max(end));
            end > 0 && brokers.iter().all(|broker| local_start(broker) == Some(end))
        })
        .await;
        assert!(!self.objects().is_empty());
    }

    /// Returns the folder of `t` in the store.
    pub(super) fn folder(&self) -> PathBuf {
        let topic_id = self.state().topic_by_name(&TopicName::new("t").unwrap()).unwrap().id;
        self.store.join(Home { cluster_id: self.state().cluster_id().unwrap(), topic_id }.to_string())
    }

    /// Returns the objects with the records of `t`, oldest first.
    pub(super) fn objects(&self) -> Vec<PathBuf> {
        files(&self.folder().join("0/data"))
    }
}

pub(super) fn tiered(name: &str) -> NewTopic {
    TIERED.into_iter().fold(NewTopic::new(name).partitions(1), |topic, (key, value)| topic.config(key, value))
}

/// Returns the first offset of `t` on a broker's disk; `None` without a replica.
pub(super) fn local_start(broker: &Broker) -> Option<u64> {
    let topology = broker.topology();
    let selector = TopicSelector::Name(TopicName::new("t").unwrap());
    Some(topology.partition(&selector, PartitionId::new(0)).ok()?.local_start_offset().get())
}

pub(super) fn record(number: u32) -> Record {
    Record::to("t").value(value(number)).timestamp(time_ms(number))
}

pub(super) fn value(number: u32) -> String {
    format!("{number:01000}")
}

/// Returns the number of an intact [`value`].
pub(super) fn number(bytes: &[u8]) -> u32 {
    let number = str::from_utf8(bytes).unwrap().parse().unwrap();
    assert_eq!(bytes, value(number).as_bytes());
    number
}

pub(super) fn time_ms(number: u32) -> i64 {
    1_700_000_000_000 + 1000 * i64::from(number)
}

/// Returns the offset after the last record of an object, with which its name starts.
pub(super) fn end_offset(object: &Path) -> u32 {
    object.file_name().unwrap().to_str().unwrap().split('-').next().unwrap().parse().unwrap()
}

/// Lists the files below a folder in order, while brokers may delete some. A missing folder has none.
pub(super) fn files(folder: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
        let path = entry.path();
        if path.is_file() {
            found.push(path);
        } else {
            found.extend(files(&path));
        }
    }
    found.sort();
    found
}
