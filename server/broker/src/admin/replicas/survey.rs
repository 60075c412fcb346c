//! Asks all brokers for their disks and replicas, before moves are planned.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tidelog_log::LogIdentity;
use tidelog_proto::api::v1;
use tidelog_proto::ids::{BrokerId, PartitionId, TopicName};
use tidelog_raft::metadata::{MetadataState, Partition};
use tokio::time::timeout;

use super::sizes::{self, Sizes};
use crate::replicas::Node;
use crate::replicas::health::{Trouble, troubles};

/// How long to wait for a broker. One that is slower gets no replicas.
const ASK_TIMEOUT: Duration = Duration::from_secs(5);

/// What the brokers have reported.
#[derive(Default)]
pub(super) struct Survey {
    /// The disk of each broker that has answered.
    pub(super) disks: BTreeMap<BrokerId, Disk>,
    pub(super) sizes: Sizes,
    /// The replicas that are known to be out of sync.
    pub(super) behind: BTreeSet<(LogIdentity, BrokerId)>,
}

/// The file system of a data directory.
#[derive(Clone, Copy, Debug)]
pub(super) struct Disk {
    pub(super) total_bytes: u64,
    pub(super) free_bytes: u64,
    pub(super) reserve_bytes: u64,
}

/// The answer of one broker.
struct Report {
    disk: Disk,
    sizes: Vec<v1::ReplicaSize>,
    troubles: Vec<Trouble>,
}

impl Survey {
    /// Asks the brokers that are online. Sizes make the answers large, so they are optional.
    pub(super) async fn collect(node: &Node, state: &MetadataState, with_sizes: bool) -> Self {
        let online: Vec<BrokerId> = state.brokers().map(|(id, _)| id).filter(|id| node.is_up(*id)).collect();
        let asked: Vec<_> = online.iter().map(|id| timeout(ASK_TIMEOUT, ask(node, state, *id, with_sizes))).collect();
        let mut survey = Self::default();
        let mut sizes = Vec::new();
        for (broker, answer) in online.into_iter().zip(join_all(asked).await) {
            match answer.unwrap_or_else(|_| Err("no answer in time".to_owned())) {
                Ok(report) => {
                    survey.disks.insert(broker, report.disk);
                    sizes.extend(report.sizes);
                    for trouble in report.troubles {
                        survey.behind.extend(trouble.out_of_sync.iter().map(|behind| (trouble.identity, *behind)));
                    }
                }
                Err(error) => tracing::debug!(%broker, error, "failed to get the state of a broker"),
            }
        }
        survey.sizes = Sizes::new(sizes);
        survey
    }

    pub(super) fn is_online(&self, broker: BrokerId) -> bool {
        self.disks.contains_key(&broker)
    }

    pub(super) fn is_in_sync(&self, log: LogIdentity, broker: BrokerId) -> bool {
        self.is_online(broker) && !self.behind.contains(&(log, broker))
    }

    pub(super) fn is_majority_online(&self, brokers: &[BrokerId]) -> bool {
        2 * brokers.iter().filter(|broker| self.is_online(**broker)).count() > brokers.len()
    }

    /// Checks whether a majority of the complete replicas is online. Without it, no replica can join or leave.
    pub(super) fn has_quorum(&self, partition: &Partition) -> bool {
        let held = partition.replicas.iter().chain(&partition.leaving);
        let complete: Vec<_> = held.filter(|it| !partition.joining.contains(it)).map(|it| it.broker()).collect();
        self.is_majority_online(&complete)
    }
}

impl Disk {
    /// Checks whether the broker rejects records.
    pub(super) fn is_full(self) -> bool {
        self.free_bytes < self.reserve_bytes
    }

    /// Returns how much must go, so that at most `percent` are used and the reserve is free.
    pub(super) fn excess_bytes(self, percent: u64) -> u64 {
        self.bytes_above(percent).max(self.reserve_bytes).saturating_sub(self.free_bytes)
    }

    /// Checks whether, with `bytes` more, at most `percent` are used and twice the reserve is free.
    pub(super) fn has_room(self, bytes: u64, percent: u64) -> bool {
        let kept_free = self.bytes_above(percent).max(self.reserve_bytes.saturating_mul(2));
        self.free_bytes >= kept_free.saturating_add(bytes)
    }

    fn bytes_above(self, percent: u64) -> u64 {
        self.total_bytes / 100 * 100_u64.saturating_sub(percent)
    }
}

async fn ask(node: &Node, state: &MetadataState, broker: BrokerId, with_sizes: bool) -> Result<Report, String> {
    if broker == node.config.node_id {
        let disk = own_disk(node).await.map_err(|error| error.to_string())?;
        let sizes = if with_sizes { sizes::own(node) } else { Vec::new() };
        return Ok(Report { disk, sizes, troubles: troubles(node) });
    }
    let request = v1::DescribeBrokerRequest { include_replica_sizes: with_sizes, check_disk: false };
    let answer = node.plane.other_brokers()?.describe_broker(node.peers(), broker, request).await?;
    let dir = answer.data_dir.ok_or("the answer lacks the data directory")?;
    let trouble = |troubled: v1::TroubledPartition| {
        let topic = state.topic_by_name(&TopicName::new(&troubled.topic).ok()?)?;
        Some(Trouble {
            identity: LogIdentity { topic_id: topic.id, partition: PartitionId::new(troubled.partition) },
            is_led: !troubled.without_leader,
            out_of_sync: troubled.missing_broker_ids.into_iter().map(BrokerId::new).collect(),
        })
    };
    Ok(Report {
        disk: Disk { total_bytes: dir.total_bytes, free_bytes: dir.free_bytes, reserve_bytes: dir.reserve_bytes },
        sizes: answer.replica_sizes,
        troubles: answer.troubled_partitions.into_iter().filter_map(trouble).collect(),
    })
}

async fn own_disk(node: &Node) -> io::Result<Disk> {
    let environment = Arc::clone(node.host.environment());
    let dir = node.host.path().to_owned();
    let reserve_bytes = node.config.disk_reserve_bytes;
    let measure = move || {
        Ok(Disk {
            total_bytes: environment.total_bytes(&dir)?,
            free_bytes: environment.free_bytes(&dir)?,
            reserve_bytes,
        })
    };
    tidelog_raft::blocking(measure).await?
}
