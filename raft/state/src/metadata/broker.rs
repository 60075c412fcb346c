//! Registered and removed brokers.

use crate::metadata::{Address, BootId, ClusterVersion, DirectoryId, ListenerAddresses, Rack};

/// The first incarnation number that the metadata group assigns to a broker's replicas. Incarnation 0 is reserved for
/// the broker's replica of the metadata group, which exists before any command.
pub const FIRST_INCARNATION: u32 = 1;

/// A fork of the cluster raises the boot counters of its directories to a multiple of this number, see [`first_boot`].
const BOOTS_PER_FORK: u64 = 1 << 24;

/// The number of tags that tell forks apart. The original cluster has the tag 0.
const FORK_TAGS: u64 = 1 << 24;

/// Returns the boot counter at which a directory begins in a fork, after `depth` forks. It rises with each fork, and
/// contains a tag of the fork's ID, so that a registration shows in which fork it was made.
#[must_use]
pub const fn first_boot(depth: u16, fork_id: u64) -> u64 {
    if depth == 0 { 0 } else { (depth as u64 * FORK_TAGS + fork_id % (FORK_TAGS - 1) + 1) * BOOTS_PER_FORK }
}

/// Checks whether two boot counters were counted in the same fork, or both in the original cluster.
#[must_use]
pub const fn is_same_fork(boot_counter: u64, other: u64) -> bool {
    boot_counter / BOOTS_PER_FORK % FORK_TAGS == other / BOOTS_PER_FORK % FORK_TAGS
}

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
