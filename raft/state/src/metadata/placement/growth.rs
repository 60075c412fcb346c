//! Adds replicas to topics that were created before enough brokers were registered.

use std::collections::BTreeMap;

use tidelog_proto::ids::{BrokerId, TopicId};

use crate::metadata::placement::rack_mates;
use crate::metadata::{Assignment, MetadataState, Move};

impl MetadataState {
    /// Returns the reassignments that raise topics to their pending replication factor (`replicas_wanted`); see
    /// [`MetadataState::missing_replicas`].
    #[must_use]
    pub fn wanted_replicas(&self, is_available: impl Fn(BrokerId) -> bool) -> Vec<Move> {
        let waiting = self.unsettled_topics().filter_map(|topic| Some((topic.id, topic.replicas_wanted?)));
        self.missing_replicas(&waiting.collect(), is_available)
    }

    /// Plans reassignments that add replicas until each partition has the number that `wanted` gives for its topic, or
    /// no broker is available. Each new replica goes to a rack with the fewest replicas of its partition, and there to
    /// the broker with the fewest replicas of its topic, then of all topics. Skips partitions that are being
    /// reassigned.
    #[must_use]
    pub fn missing_replicas(
        &self,
        wanted: &BTreeMap<TopicId, u32>,
        is_available: impl Fn(BrokerId) -> bool,
    ) -> Vec<Move> {
        if wanted.is_empty() {
            return Vec::new();
        }
        let mut loads = self.broker_loads();
        let mut moves = Vec::new();
        let growing = wanted.iter().filter_map(|(topic_id, wanted)| Some((self.topic(*topic_id)?, *wanted)));
        for (topic, wanted) in growing {
            let mut of_topic = self.broker_loads_of([topic]);
            for (log, partition) in topic.partitions().filter(|(_, partition)| !partition.is_moving) {
                let held = partition.replicas.iter().map(|replica| replica.broker());
                let mut brokers: Vec<usize> =
                    held.filter_map(|broker| loads.iter().position(|load| load.broker_id == broker)).collect();
                let held = brokers.len();
                while brokers.len() < usize::try_from(wanted).unwrap_or(usize::MAX) {
                    let free =
                        (0..loads.len()).filter(|at| !brokers.contains(at) && is_available(loads[*at].broker_id));
                    let best = free.min_by_key(|&at| {
                        (rack_mates(&loads, &brokers, at), of_topic[at].replicas, loads[at].replicas)
                    });
                    let Some(best) = best else { break };
                    loads[best].replicas += 1;
                    of_topic[best].replicas += 1;
                    brokers.push(best);
                }
                if brokers.len() > held {
                    let brokers = brokers.into_iter().map(|at| loads[at].broker_id).collect();
                    moves.push((log, Assignment { brokers }));
                }
            }
        }
        moves
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use tidelog_log::LogIdentity;
    use tidelog_proto::ids::PartitionId;

    use super::*;
    use crate::metadata::apply::test_commands::{Cluster, register, topic, topic_id};
    use crate::metadata::{ClusterVersion, CreateTopic, MetadataCommand, MetadataError};

    fn cluster_of(brokers: u32) -> Cluster {
        let mut cluster = Cluster::of(brokers);
        cluster.apply(&MetadataCommand::SetClusterVersion { cluster_version: ClusterVersion::SECOND }).unwrap();
        cluster
    }

    fn carry_out(cluster: &mut Cluster) -> usize {
        let moves = cluster.state.wanted_replicas(|_| true);
        cluster.reassign(&moves);
        for LogIdentity { topic_id, partition } in moves.iter().map(|(log, _)| *log) {
            let replicas = cluster.state.topic(topic_id).unwrap().partition(partition).unwrap().replicas.clone();
            cluster.apply(&MetadataCommand::ReplicasMoved { topic_id, partition, replicas }).unwrap();
        }
        moves.len()
    }

    #[test]
    fn waiting_topic_gets_replicas_as_brokers_join() {
        let mut cluster = cluster_of(1);
        let command = CreateTopic { replicas_wanted: Some(3), ..topic(1, "early", &[&[1], &[1]]) };
        cluster.apply(&MetadataCommand::CreateTopic(command)).unwrap();
        assert_eq!(carry_out(&mut cluster), 0, "no other broker is registered");
        cluster.apply(&register(2)).unwrap();
        let decoded = MetadataState::decode(cluster.state.encode());
        assert_eq!(decoded.as_ref(), Ok(&cluster.state), "the encoding round-trips");
        assert_eq!(cluster.state.wanted_replicas(|_| false), Vec::new(), "the other broker is offline");
        assert_eq!(carry_out(&mut cluster), 2);
        cluster.apply(&register(3)).unwrap();
        assert_eq!((carry_out(&mut cluster), carry_out(&mut cluster)), (2, 0));
        let early = cluster.state.topic(topic_id(1)).unwrap();
        assert!(early.partitions.iter().all(|partition| partition.replicas.len() == 3));
        let factors = (early.replication_factor, early.replicas_wanted);
        assert_eq!(factors, (3, None), "new partitions use the same replication factor");
    }

    #[test]
    fn assigning_fewer_replicas_ends_the_wait_for_more() {
        let mut cluster = cluster_of(2);
        let command = CreateTopic { replicas_wanted: Some(3), ..topic(1, "early", &[&[1, 2]]) };
        cluster.apply(&MetadataCommand::CreateTopic(command)).unwrap();
        let assignment = Assignment { brokers: vec![BrokerId::new(2)] };
        let partition = PartitionId::new(0);
        cluster.apply(&MetadataCommand::AssignReplicas { topic_id: topic_id(1), partition, assignment }).unwrap();
        cluster.apply(&register(3)).unwrap();
        assert_eq!(cluster.state.topic(topic_id(1)).unwrap().replicas_wanted, None);
    }

    /// Cluster version 1 must reject `replicas_wanted`, because a broker of the first release cannot decode that field
    /// and would stop.
    #[test]
    fn waiting_for_replicas_requires_the_second_cluster_version() {
        let mut cluster = Cluster::of(1);
        let command = CreateTopic { replicas_wanted: Some(3), ..topic(1, "early", &[&[1]]) };
        let (current, needs) = (ClusterVersion::FIRST, ClusterVersion::SECOND);
        let refused = cluster.apply(&MetadataCommand::CreateTopic(command));
        assert_eq!(refused, Err(MetadataError::NeedsClusterVersion { current, needs }));
    }
}
