//! Errors of `tidelog cluster`.

use std::time::Duration;

use tidelog_client::BrokerId;

use crate::views::text::{Counted, listed};

#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    #[error("broker {wanted} did not take over, and broker {leader} leads instead; see tidelog cluster health")]
    OtherLeader { wanted: BrokerId, leader: BrokerId },
    /// A later reassignment overrode the replica assignment that this command requested.
    #[error(
        "another change moved {partition} to brokers {}; the cluster itself keeps up to 3 replicas of each \
         partition of __coordinator",
        listed(.brokers)
    )]
    Superseded { partition: String, brokers: Vec<BrokerId> },
    #[error(
        "{partition} continues with the replica of broker {broker}, but accepts no records after {} s; see the log of \
         broker {broker} for the reason, and tidelog cluster health for its state",
        .waited.as_secs()
    )]
    NotRecovered { partition: String, broker: BrokerId, waited: Duration },
    #[error(
        "{} recovered, {} not; see the notes above for the reasons",
        Counted(*.recovered, "partition", "partitions"),
        Counted(*.failed, "was", "were")
    )]
    PartlyRecovered { recovered: u64, failed: u64 },
    #[error(
        "{} would skip new records; stop the members, and run the commands above",
        Counted(*.groups, "consumer group", "consumer groups")
    )]
    GroupsBeyondEnd { groups: u64 },
    #[error("broker {broker} has no open replica of {partition}")]
    NoSuchSource { partition: String, broker: BrokerId },
    #[error(
        "broker {broker} runs, but has not opened its replica of {partition}, which may be the most complete; try \
         again, or choose another replica with --from-broker"
    )]
    ReplicaClosed { partition: String, broker: BrokerId },
    #[error(
        "broker {broker} has the newest records of {partition}, but its replica is damaged, and another one may have \
         older records; choose one with --from-broker"
    )]
    NewestIsDamaged { partition: String, broker: BrokerId },
    #[error(
        "no replica of {partitions} answers, and nothing else needs a recovery; start every broker that still has its \
         data directory, also one that has just exited, and repeat this command; only for a broker whose disk is lost, \
         see tidelog cluster replace --help"
    )]
    NoReplicaLeft { partitions: String },
    #[error("{reason}; the brokers resume the moves once they can")]
    MovesBlocked { reason: String },
    #[error("cannot read the metadata in {}: {reason}", .dir.display())]
    MetadataUnreadable { dir: std::path::PathBuf, reason: String },
}
