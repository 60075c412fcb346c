//! Registered and removed brokers.

use crate::metadata::{Address, BootId, ClusterVersion, DirectoryId, ListenerAddresses, Rack};

/// The first incarnation number that the metadata group assigns to a broker's replicas. Incarnation 0 is reserved for
/// the broker's replica of the metadata group, which exists before any command.
pub const FIRST_INCARNATION: u32 = 1;

/// A fork of the cluster raises the boot counters of its directories to the next multiple of this number. So a
/// registration shows in which fork it was made.
pub const BOOTS_PER_FORK: u64 = 1 << 32;

/// What the metadata remembers about a removed broker. Kept until its ID is registered with a new data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RemovedBroker {
    /// The removed broker's data directory. No broker may register with it again.
    pub directory_id: DirectoryId,
    /// See [`Broker::next_incarnation`].
    pub next_incarnation: u32,
}

/// A registered broker, online or offline.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Broker {
    /// Advertised address.
    pub address: Address,
    /// The addresses of the extra listeners. Empty below cluster version 3.
    pub listeners: ListenerAddresses,
    /// Rack; `None` if not configured.
    pub rack: Option<Rack>,
    /// ID of the registered data directory. A broker that starts with a different directory has lost its votes.
    pub directory_id: DirectoryId,
    /// Boot counter of the directory at its last registration. If a broker reports a lower counter, its directory was
    /// restored from an old copy.
    pub boot_counter: u64,
    /// The boot ID of the process that registered last.
    pub boot_id: BootId,
    /// Newest cluster version that the broker supports.
    pub cluster_version_max: ClusterVersion,
    /// The incarnation number that the next new replica on this broker will get in its ID. It never decreases, so no
    /// replica ID is used twice.
    pub next_incarnation: u32,
    /// Whether an operator has retired the broker's data directory. If so, the broker may register a new directory,
    /// once.
    pub is_replaced: bool,
}
