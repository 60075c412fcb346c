//! The cluster and its brokers.

use tidelog_proto::api::v1::admin_client;
use tidelog_proto::api::{self, FieldError, v1};
use tidelog_proto::group::METADATA_GROUP_NAME;
use tidelog_proto::ids::{BrokerId, LeaderEpoch, Offset, PartitionId};

use super::{Admin, AdminError, Subject, done, only, topic_name, topic_ref};
use crate::cluster::Target;

/// A cluster and its brokers.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released, so its shape is fixed")]
pub struct ClusterDescription {
    /// The id of the cluster, which never changes.
    pub cluster_id: String,
    /// The leader of the metadata group; `None` if there is none.
    pub controller: Option<BrokerId>,
    /// All registered brokers by id, including those that are offline.
    pub brokers: Vec<BrokerDescription>,
    /// The voters of the metadata group. More than half of them must be online.
    pub voters: Vec<BrokerId>,
    /// The cluster version, which determines the commands and formats in use; 0 if the broker does not report it.
    pub cluster_version: u32,
    /// The newest cluster version that all registered brokers support, see [`Admin::upgrade_cluster`].
    pub cluster_version_supported: u32,
}

/// The result of a cluster upgrade.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released, so its shape is fixed")]
pub struct ClusterUpgrade {
    /// The cluster version before the upgrade.
    pub previous_version: u32,
    /// The cluster version now: the newest that all brokers support.
    pub version: u32,
}

/// A broker and its address.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released, so its shape is fixed")]
pub struct BrokerDescription {
    /// The id of the broker.
    pub id: BrokerId,
    /// The advertised address: `host:port`.
    pub address: String,
    /// The configured rack, zone or room.
    pub rack: Option<String>,
}

/// The status that a broker reports about itself.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released, so its shape is fixed")]
pub struct BrokerStatus {
    /// The id and address of the broker.
    pub broker: BrokerDescription,
    /// The version of Tidelog that it runs.
    pub version: String,
    /// The start time in milliseconds since the Unix epoch, by the broker's clock.
    pub started_ms: i64,
    /// The number of replicas on the broker.
    pub replica_count: u32,
    /// The number of partitions that the broker leads.
    pub leader_count: u32,
    /// The status of its data directory, if reported.
    pub data_dir: Option<DataDirStatus>,
    /// The active alerts.
    pub alerts: Vec<Alert>,
    /// How many more alerts are active than `alerts` lists.
    pub alerts_left_out: u32,
    /// The most recent leader elections that this broker won, newest first.
    pub elections: Vec<Election>,
    /// The offline or under-replicated partitions that have a replica on the broker.
    pub troubled_partitions: Vec<TroubledPartition>,
    /// The number of offline or under-replicated partitions that were left out of `troubled_partitions`.
    pub troubled_partitions_left_out: u32,
    /// The records and bytes that were produced and fetched since the broker started.
    pub traffic: Traffic,
    /// The broker's file descriptor limit. Set only while the broker has hit that limit and cannot open partitions.
    pub exhausted_descriptors_max: Option<u64>,
}

/// How many records and bytes clients have produced to a broker and fetched from it. The byte counts measure batches as
/// they were sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released, so its shape is fixed")]
pub struct Traffic {
    /// Appended records.
    pub produced_records: u64,
    /// Appended bytes.
    pub produced_bytes: u64,
    /// Fetched records.
    pub fetched_records: u64,
    /// Fetched bytes.
    pub fetched_bytes: u64,
}

/// A partition that is offline or under-replicated.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released, so its shape is fixed")]
pub struct TroubledPartition {
    /// The name of the topic, or `(metadata)` for the metadata group.
    pub topic: String,
    /// The number of the partition.
    pub partition: PartitionId,
    /// Whether the partition is offline: as far as this broker knows, no leader is in contact with a quorum.
    pub is_without_leader: bool,
    /// The brokers whose replicas are offline, cannot write, or have lacked an entry for 5 s. The partition's leader
    /// lists all of them, any other broker only itself.
    pub missing: Vec<BrokerId>,
}

impl TroubledPartition {
    /// Checks whether this is the metadata group, and not a partition of a topic.
    #[must_use]
    pub fn is_metadata(&self) -> bool {
        self.topic == METADATA_GROUP_NAME
    }
}

/// The election of a broker as the leader of a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released, so its shape is fixed")]
pub struct Election {
    /// The name of the topic; `None` for the metadata group.
    pub topic: Option<String>,
    /// The number of the partition.
    pub partition: PartitionId,
    /// The leader epoch that started with the election.
    pub leader_epoch: LeaderEpoch,
    /// The time in milliseconds since the Unix epoch, by the broker's clock.
    pub time_ms: i64,
}

/// A lasting problem that needs an operator.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released, so its shape is fixed")]
pub struct Alert {
    /// The alert rule, such as `group-lag`.
    pub rule: String,
    /// The affected consumer group; `None` if the alert is about the broker itself.
    pub group_id: Option<String>,
    /// The description of the problem.
    pub message: String,
    /// When the problem began, in milliseconds since the Unix epoch, by the broker's clock.
    pub since_ms: i64,
}

/// A data directory and its disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released, so its shape is fixed")]
pub struct DataDirStatus {
    /// The size of the file system in bytes.
    pub total_bytes: u64,
    /// The free bytes of the file system.
    pub free_bytes: u64,
    /// The broker refuses to append records while the disk has fewer free bytes than this.
    pub reserve_bytes: u64,
    /// The total size of all logs in bytes.
    pub log_bytes: u64,
}

/// Whether a broker can store records.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DiskCheck {
    /// Whether the broker has tried to write.
    pub is_checked: bool,
    /// Whether the broker rejects records for lack of disk space.
    pub is_full: bool,
    /// Why the broker failed to write and sync a small file.
    pub write_error: Option<String>,
}

/// The progress of removing a broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "released, so its shape is fixed")]
pub enum BrokerRemoval {
    /// The broker's replicas are still moving to other brokers.
    Moving {
        /// The number of partitions that the broker still holds.
        partitions_left: u32,
    },
    /// The broker is removed from the cluster.
    Done,
}

impl Admin {
    /// Describes the cluster and its brokers.
    ///
    /// # Errors
    /// If no broker answers.
    pub async fn describe_cluster(&self) -> Result<ClusterDescription, AdminError> {
        let request = v1::DescribeClusterRequest {};
        self.about(Subject::Cluster, Target::Any, admin_client::DESCRIBE_CLUSTER, request, |answer| {
            Ok(ClusterDescription {
                cluster_id: answer.cluster_id,
                controller: answer.controller_id.map(BrokerId::new),
                brokers: answer.brokers.into_iter().map(BrokerDescription::from).collect(),
                voters: answer.voter_ids.into_iter().map(BrokerId::new).collect(),
                cluster_version: answer.cluster_version,
                cluster_version_supported: answer.cluster_version_supported,
            })
        })
        .await
    }

    /// Raises the cluster version to the newest one that the brokers support, which enables that version's features.
    /// The upgrade cannot be undone.
    ///
    /// # Errors
    /// If a registered broker does not support that version (the error names it), or no broker answers.
    pub async fn upgrade_cluster(&self) -> Result<ClusterUpgrade, AdminError> {
        let request = v1::UpgradeClusterRequest {};
        self.about(Subject::Cluster, Target::Any, admin_client::UPGRADE_CLUSTER, request, |answer| {
            done(answer.error)?;
            let previous_version = answer.previous_cluster_version;
            let version = answer.cluster_version;
            Ok(ClusterUpgrade { previous_version, version })
        })
        .await
    }

    /// Describes the status of a broker.
    ///
    /// # Errors
    /// If the broker does not exist or does not answer.
    pub async fn describe_broker(&self, broker: BrokerId) -> Result<BrokerStatus, AdminError> {
        Ok(self.broker_status(broker, false).await?.0)
    }

    /// Describes the status of a broker, and lets it prove that it can write to its disk. That takes up to 3 s.
    ///
    /// # Errors
    /// If the broker does not exist or does not answer.
    pub async fn check_broker(&self, broker: BrokerId) -> Result<(BrokerStatus, DiskCheck), AdminError> {
        self.broker_status(broker, true).await
    }

    /// Returns the alerts of a broker that make the cluster unhealthy, such as a wrong clock. Unlike
    /// [`BrokerStatus::alerts`], they end with their cause.
    ///
    /// # Errors
    /// If the broker does not exist or does not answer.
    pub async fn broker_problems(&self, broker: BrokerId) -> Result<Vec<Alert>, AdminError> {
        let request = v1::DescribeBrokerRequest::default();
        let read = |answer: v1::DescribeBrokerResponse| Ok(answer.problems.into_iter().map(Alert::from).collect());
        self.about(Subject::Broker(broker), Target::Broker(broker), admin_client::DESCRIBE_BROKER, request, read).await
    }

    async fn broker_status(&self, broker: BrokerId, check_disk: bool) -> Result<(BrokerStatus, DiskCheck), AdminError> {
        let request = v1::DescribeBrokerRequest { check_disk, include_replica_sizes: false };
        self.about(Subject::Broker(broker), Target::Broker(broker), admin_client::DESCRIBE_BROKER, request, |answer| {
            let broker = answer.broker.ok_or(FieldError::Missing { field: "broker" })?;
            let elections = answer.elections.into_iter().map(election);
            let is_below_reserve = answer.data_dir.is_some_and(|dir| dir.free_bytes < dir.reserve_bytes);
            let disk = DiskCheck {
                is_checked: answer.disk_check.is_some(),
                is_full: is_below_reserve || answer.disk_check.as_ref().is_some_and(|check| check.is_full),
                write_error: answer.disk_check.and_then(|check| check.write_error),
            };
            let status = BrokerStatus {
                broker: broker.into(),
                version: answer.version,
                started_ms: answer.started_ms,
                replica_count: answer.replica_count,
                leader_count: answer.leader_count,
                data_dir: answer.data_dir.map(|dir| {
                    let v1::DataDirDescription { total_bytes, free_bytes, reserve_bytes, log_bytes } = dir;
                    DataDirStatus { total_bytes, free_bytes, reserve_bytes, log_bytes }
                }),
                alerts: answer.alerts.into_iter().map(Alert::from).collect(),
                alerts_left_out: answer.alerts_left_out,
                elections: elections.collect::<Result<_, FieldError>>()?,
                troubled_partitions: answer.troubled_partitions.into_iter().map(TroubledPartition::from).collect(),
                troubled_partitions_left_out: answer.troubled_partitions_left_out,
                traffic: answer.traffic.unwrap_or_default().into(),
                exhausted_descriptors_max: answer.exhausted_descriptors_max,
            };
            Ok((status, disk))
        })
        .await
    }

    /// Transfers the leadership of a partition to `to`, or to the most up-to-date replica. Returns the new leader.
    ///
    /// # Errors
    /// If the partition does not exist, `to` has no voting replica of it, or the new leader is not elected in time.
    pub async fn transfer_leadership(
        &self,
        topic: &str,
        partition: u32,
        to: Option<BrokerId>,
    ) -> Result<BrokerId, AdminError> {
        let name = topic_name(topic)?;
        let to_broker_id = to.map(BrokerId::get);
        let request = v1::TransferLeadershipRequest { topic: Some(topic_ref(&name)), partition, to_broker_id };
        let partition = PartitionId::new(partition);
        let subject = Subject::Partition(name.clone(), partition);
        let read = |answer: v1::TransferLeadershipResponse| match answer.result {
            None => Err(FieldError::Missing { field: "result" }.into()),
            Some(v1::transfer_leadership_response::Result::Error(error)) => Err((*error).into()),
            Some(v1::transfer_leadership_response::Result::LeaderId(leader)) => Ok(BrokerId::new(leader)),
        };
        self.about(subject, Target::Leader(&name, partition), admin_client::TRANSFER_LEADERSHIP, request, read).await
    }

    /// Assigns the replicas of a partition to `brokers`. The first broker in the list is the preferred leader.
    ///
    /// Returns when the assignment is committed. The data moves in the background while
    /// [`PartitionDescription::is_moving`](crate::PartitionDescription::is_moving) is set.
    ///
    /// # Errors
    /// If the partition does not exist, or a broker is not registered or listed twice.
    pub async fn assign_replicas(&self, topic: &str, partition: u32, brokers: &[BrokerId]) -> Result<(), AdminError> {
        let name = topic_name(topic)?;
        let broker_ids = brokers.iter().map(|broker| broker.get()).collect();
        let assignment = v1::ReplicaAssignment { topic: Some(topic_ref(&name)), partition, broker_ids };
        let request = v1::AssignReplicasRequest { assignments: vec![assignment] };
        let subject = Subject::Partition(name.clone(), PartitionId::new(partition));
        let read = |answer: v1::AssignReplicasResponse| done(only(answer.results)?.error);
        self.about(subject, Target::Any, admin_client::ASSIGN_REPLICAS, request, read).await
    }

    /// Declares that a broker has lost its data directory, so that the broker may start with an empty one. Its replicas
    /// are rebuilt from the other brokers. Partitions without another replica are lost.
    ///
    /// # Errors
    /// If the broker does not exist.
    pub async fn replace_broker(&self, broker: BrokerId) -> Result<(), AdminError> {
        let request = v1::ReplaceBrokerRequest { broker_id: broker.get() };
        let read = |answer: v1::ReplaceBrokerResponse| done(answer.error);
        self.about(Subject::Broker(broker), Target::Any, admin_client::REPLACE_BROKER, request, read).await
    }

    /// Takes the next step of removing a broker. Its replicas move to other brokers in the background. Once no replica
    /// is left, the broker is removed.
    ///
    /// Call it again until it returns [`BrokerRemoval::Done`]. An interrupted removal can be resumed at any time.
    ///
    /// # Errors
    /// If the broker does not exist, or a partition has a replica on every broker, so that there is nowhere to move it.
    pub async fn remove_broker(&self, broker: BrokerId) -> Result<BrokerRemoval, AdminError> {
        let request = v1::RemoveBrokerRequest { broker_id: broker.get() };
        self.about(Subject::Broker(broker), Target::Any, admin_client::REMOVE_BROKER, request, |answer| {
            done(answer.error)?;
            let partitions_left = answer.partitions_left;
            Ok(if answer.removed { BrokerRemoval::Done } else { BrokerRemoval::Moving { partitions_left } })
        })
        .await
    }

    /// Moves replicas so that each topic and the bytes are spread about evenly over the brokers. Returns the number of
    /// moves, which run in the background as with [`Admin::assign_replicas`].
    ///
    /// # Errors
    /// If no broker answers, or some of the moves could not be committed.
    pub async fn spread_replicas(&self) -> Result<u32, AdminError> {
        let read = |answer: v1::SpreadReplicasResponse| done(answer.error).map(|()| answer.moves);
        self.about(Subject::Cluster, Target::Any, admin_client::SPREAD_REPLICAS, v1::SpreadReplicasRequest {}, read)
            .await
    }

    /// Returns a replica's last leader epoch and log end offset. Both take uncommitted entries into account. Of two
    /// replicas, the one with the newer epoch has all acknowledged records.
    ///
    /// # Errors
    /// If the broker does not answer, or has no replica of the partition.
    pub async fn log_end(
        &self,
        topic: &str,
        partition: u32,
        broker: BrokerId,
    ) -> Result<(LeaderEpoch, Offset), AdminError> {
        self.replica_state(topic, partition, broker).await.map(|state| (state.last_epoch, state.end))
    }

    /// Like [`Admin::log_end`], and also says what a recovery from a damaged replica would lose.
    ///
    /// # Errors
    /// If the broker does not answer, or has no usable replica of the partition.
    pub async fn replica_state(
        &self,
        topic: &str,
        partition: u32,
        broker: BrokerId,
    ) -> Result<ReplicaState, AdminError> {
        self.recover(topic, partition, broker, false).await
    }

    /// Recovers a partition that has permanently lost a majority of its replicas, using the surviving replica on
    /// `broker`. Returns the log end offset.
    ///
    /// Records that this replica does not have are lost, even if they were acknowledged. The other replicas are
    /// rebuilt.
    ///
    /// # Errors
    /// If the broker does not answer, or has no replica of the partition.
    pub async fn recover_partition(&self, topic: &str, partition: u32, broker: BrokerId) -> Result<Offset, AdminError> {
        self.recover(topic, partition, broker, true).await.map(|state| state.end)
    }

    async fn recover(
        &self,
        topic: &str,
        partition: u32,
        broker: BrokerId,
        accept_loss: bool,
    ) -> Result<ReplicaState, AdminError> {
        let name = topic_name(topic)?;
        let request = v1::RecoverPartitionRequest { topic: Some(topic_ref(&name)), partition, accept_loss };
        let subject = Subject::Partition(name.clone(), PartitionId::new(partition));
        self.about(subject, Target::Broker(broker), admin_client::RECOVER_PARTITION, request, |answer| {
            done(answer.error)?;
            let start = Offset::new(answer.log_start_offset);
            Ok(ReplicaState {
                last_epoch: LeaderEpoch::new(answer.last_epoch),
                end: Offset::new(answer.log_end_offset),
                damage: Some(ReplicaDamage { start, loss: answer.loss }).filter(|damage| !damage.loss.is_empty()),
            })
        })
        .await
    }

    /// Simulates a one-way network partition for tests: `broker` can no longer send to the brokers in `to`, but still
    /// receives their messages. Its links to brokers not in `to` are restored.
    ///
    /// # Errors
    /// If the broker does not answer, or does not allow link cuts. Only brokers of a development cluster allow them.
    pub async fn set_link_cuts(&self, broker: BrokerId, to: &[BrokerId]) -> Result<(), AdminError> {
        let request = v1::SetLinkCutsRequest { broker_ids: to.iter().map(|to| to.get()).collect() };
        let subject = Subject::Broker(broker);
        self.about(subject, Target::Broker(broker), admin_client::SET_LINK_CUTS, request, |_| Ok(())).await
    }
}

/// What a replica has, for the choice of the one to recover a partition from.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReplicaState {
    /// The leader epoch of the last entry.
    pub last_epoch: LeaderEpoch,
    /// The log end offset, including uncommitted records.
    pub end: Offset,
    /// Present if the replica cannot open.
    pub damage: Option<ReplicaDamage>,
}

/// What a recovery from a damaged replica keeps and loses.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReplicaDamage {
    /// The first offset that is kept.
    pub start: Offset,
    /// What is lost, in words.
    pub loss: String,
}

impl From<v1::BrokerAddress> for BrokerDescription {
    fn from(broker: v1::BrokerAddress) -> Self {
        Self { id: BrokerId::new(broker.broker_id), address: broker.address, rack: broker.rack }
    }
}

fn election(election: v1::Election) -> Result<Election, FieldError> {
    Ok(Election {
        topic: election.topic,
        partition: PartitionId::new(election.partition),
        leader_epoch: api::leader_epoch("elections.leader_epoch", election.leader_epoch)?,
        time_ms: election.time_ms,
    })
}

impl From<v1::TroubledPartition> for TroubledPartition {
    fn from(troubled: v1::TroubledPartition) -> Self {
        Self {
            topic: troubled.topic,
            partition: PartitionId::new(troubled.partition),
            is_without_leader: troubled.without_leader,
            missing: troubled.missing_broker_ids.into_iter().map(BrokerId::new).collect(),
        }
    }
}

impl From<v1::Traffic> for Traffic {
    fn from(traffic: v1::Traffic) -> Self {
        let v1::Traffic { produced_records, produced_bytes, fetched_records, fetched_bytes } = traffic;
        Self { produced_records, produced_bytes, fetched_records, fetched_bytes }
    }
}

impl From<v1::Alert> for Alert {
    fn from(alert: v1::Alert) -> Self {
        let v1::Alert { rule, group_id, message, since_ms } = alert;
        Self { rule, group_id, message, since_ms }
    }
}
