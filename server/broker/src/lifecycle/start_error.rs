//! Errors that can occur while a broker starts or stops.

use std::io;

use tidelog_proto::ids::BrokerId;
use tidelog_raft::metadata::{Address, ClusterId, MetadataError};
use tidelog_raft::{DirectoryIdentity, HostError, ProposeError, TaskPanic};

/// The broker failed to start, or to shut down cleanly.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The data directory cannot be used.
    #[error("{0}")]
    Host(HostError),
    /// The directory does not belong to a broker.
    #[error("{} is not the data directory of a broker", dir.display())]
    NotABroker {
        /// The directory.
        dir: std::path::PathBuf,
    },
    /// The broker's identity, votes or copy of the cluster metadata are damaged or missing.
    #[error(
        "{error}; if the cluster has other brokers, run tidelog cluster replace {broker_id}, then start this broker \
         with an empty directory; if it has none, keep the directory, and see what is intact with tidelog cluster \
         recover --data-dir DIR --dry-run"
    )]
    MetadataLost {
        /// The broker.
        broker_id: BrokerId,
        /// The damage.
        error: HostError,
    },
    /// This broker's ID is already taken in the cluster that it tries to join.
    #[error(
        "broker ID {broker_id} is taken by {address}; set another --node-id, or, if the data directory of that broker \
         is permanently lost, replace it with this one; run: tidelog cluster replace {broker_id}"
    )]
    NumberTaken {
        /// The ID.
        broker_id: BrokerId,
        /// The address of the other broker.
        address: Address,
    },
    /// The broker holds data of one cluster, but is configured to join another.
    #[error(
        "the data directory holds topics of cluster {}, or its users, but {address}, given by --join, belongs to \
         cluster {found}; start without --join to keep the data, or with an empty directory to join",
        own.cluster_id
    )]
    OtherCluster {
        /// The broker's cluster.
        own: DirectoryIdentity,
        /// The address given by `--join`.
        address: Address,
        /// The cluster that the broker at `address` belongs to.
        found: ClusterId,
    },
    /// The cluster to join requires a secret that this broker does not have.
    #[error(
        "broker {broker_id} requires authentication by the cluster secret: copy its cluster.key into the data \
         directory, or run \"tidelog cluster join-token\" and start with --join-token-file"
    )]
    NeedsSecret {
        /// The broker that has answered.
        broker_id: BrokerId,
    },
    /// The metadata group rejects the broker.
    #[error("the cluster rejected this broker: {0}")]
    Register(ProposeError),
    /// A log cannot be closed.
    #[error("failed to close a log: {0}")]
    Close(io::Error),
    /// The broker cannot close its logs, because another task still holds a reference to its state.
    #[error("the broker is still in use")]
    InUse,
    /// A task ended early.
    #[error("a task of the broker ended unexpectedly")]
    Stopped,
    /// A background task has panicked. The broker has closed its logs.
    #[error("{0}")]
    Panic(TaskPanic),
}

impl StartError {
    /// Adds the remedy to the error, if the files of the broker itself are damaged.
    pub(super) fn of_host(broker_id: BrokerId, error: HostError) -> Self {
        if error.is_lost() { Self::MetadataLost { broker_id, error } } else { Self::Host(error) }
    }

    /// Returns why the metadata group rejects the broker, if it does.
    #[must_use]
    pub fn refusal(&self) -> Option<&MetadataError> {
        match self {
            Self::Register(ProposeError::Refused(error)) => Some(error),
            _ => None,
        }
    }
}
