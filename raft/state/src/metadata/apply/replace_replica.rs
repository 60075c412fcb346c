//! Replaces individual damaged replicas. Their brokers stay in the cluster.

use std::sync::Arc;

use tidelog_log::LogIdentity;
use tidelog_proto::ids::BrokerId;

use super::{Applied, MetadataError, MetadataOutcome, MetadataState};
use crate::metadata::Partition;
use crate::replica_id::ReplicaId;

impl MetadataState {
    /// Replaces a damaged replica. All other replicas must have caught up, so that at most one is rebuilt at a time.
    /// Idempotent.
    ///
    /// In a partition with two replicas, the damaged replica keeps its ID. That is safe, because no leader can be
    /// elected without the healthy replica. It is also necessary, because the healthy replica alone has no quorum to
    /// add a new member.
    pub(super) fn replace_replica(&mut self, log: LogIdentity, replica: ReplicaId) -> Applied {
        let (topic, old) = self.known_partition(log)?;
        let name = topic.name.clone();
        let partition = log.partition;
        let mut new = old.clone();
        let place = new.replicas.iter().position(|held| *held == replica);
        let Some(place) = place.filter(|_| !new.left.contains(&replica)) else { return Ok(MetadataOutcome::Unchanged) };
        if new.is_moving && !new.joining.contains(&replica) {
            return Err(MetadataError::PartitionMoving { name, partition });
        }
        if new.replicas.len() == 1 {
            return Err(MetadataError::NoReplica { name, partition });
        }
        if new.replicas.len() > 2 {
            new.replicas[place] = self.next_replica(replica.broker())?;
        }
        new.left.push(replica);
        new.joining.retain(|joining| *joining != replica);
        new.joining.push(new.replicas[place]);
        new.is_moving = true;
        self.note_issued(&[new.replicas[place]]);
        self.put_partition(log, new)
    }

    /// Recovers a partition from a single replica, which continues under a new ID. The other replicas are rebuilt from
    /// it.
    pub(super) fn recover_partition(&mut self, log: LogIdentity, broker_id: BrokerId) -> Applied {
        let (topic, old) = self.known_partition(log)?;
        let missing = || MetadataError::NoReplica { name: topic.name.clone(), partition: log.partition };
        let survivor = old.replica_on(broker_id).ok_or_else(missing)?;
        let old = old.clone();
        let others = old.replicas.iter().map(|replica| replica.broker()).filter(|other| *other != broker_id);
        let replicas = std::iter::once(broker_id).chain(others).map(|broker_id| self.next_replica(broker_id));
        let replicas: Vec<ReplicaId> = replicas.collect::<Result<_, _>>()?;
        self.note_issued(&replicas);
        Arc::make_mut(&mut self.tier).note_refounded(log.topic_id, log.partition);
        let gone = old.replicas.into_iter().chain(old.leaving).filter(|replica| *replica != survivor);
        let new = Partition {
            initial_voters: vec![replicas[0]],
            is_moving: replicas.len() > 1,
            joining: replicas[1..].to_vec(),
            replicas,
            leaving: Vec::new(),
            left: old.left.into_iter().chain(gone).collect(),
        };
        self.put_partition(log, new)
    }
}
