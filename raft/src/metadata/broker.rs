//! Registered and removed brokers.

use crate::metadata::{Address, BootId, ClusterVersion, DirectoryId, Rack};

/// First incarnation that the metadata group assigns to a broker's replicas. Incarnation 0 is the replica of the
/// metadata group itself, which exists before any command.
pub const FIRST_INCARNATION: u32 = 1;

/// Record of a removed broker, kept until a broker with the same ID registers with another data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RemovedBroker {
    /// Its data directory, which can never register again.
    pub directory_id: DirectoryId,
    /// See [`Broker::next_incarnation`].
    pub next_incarnation: u32,
}

/// A registered broker, online or offline.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Broker {
    /// Advertised address.
    pub address: Address,
    /// Rack; `None` if not configured.
    pub rack: Option<Rack>,
    /// ID of the registered data directory. A broker that starts with a different directory has lost its votes.
    pub directory_id: DirectoryId,
    /// Start counter of the directory at its last registration. A lower counter means that the directory was restored
    /// from an old copy.
    pub boot_counter: u64,
    /// ID of the process run that registered last.
    pub boot_id: BootId,
    /// Newest cluster version that the broker supports.
    pub cluster_version_max: ClusterVersion,
    /// Incarnation of the broker's next replica. Never decreases, so no incarnation is used twice.
    pub next_incarnation: u32,
    /// Whether the data directory is retired. The broker may register with a new one, once.
    pub is_replaced: bool,
}
