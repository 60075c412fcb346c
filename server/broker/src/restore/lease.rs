//! The lease on a cluster's folder. It keeps brokers that lack what the store has from writing there: those that were
//! started from old snapshots, and a cluster whose copy has run meanwhile.
//!
//! `protocol` has the rules. This module gives them the metadata and the store.

mod protocol;

use bytes::Bytes;
use tidelog_raft::metadata::{ClusterVersion, Lease, MetadataCommand};
use tidelog_tier::Listing;
use tokio::sync::Mutex;

use self::protocol::{Holder, Name, Site};
use super::owners::folder;
use super::source::current;
use crate::cluster::change::propose_error;
use crate::cold::ColdError;
use crate::replicas::Node;

/// This broker's part in the lease. A renewal holds the lock.
#[derive(Default)]
pub(crate) struct LeaseHolder(Mutex<Holder>);

/// This cluster, as one broker knows it.
struct Cluster<'a>(&'a Node);

/// Lists the folder `owners`, and checks there that this cluster has the lease.
///
/// The first call of a broker renews the lease, because a copy of its disk has every name from before its start.
pub(super) async fn checked_listing(node: &Node, lease: &LeaseHolder) -> Result<Listing, ColdError> {
    let cluster = Cluster(node);
    {
        // A broker that may not write would commit a name that the store never gets.
        node.plane.cold.bucket.check_writable().await?;
        let mut holder = lease.0.lock().await;
        holder.begin(&cluster, || cluster.is_new_fork()).await?;
    }
    let listing = cluster.listing().await?;
    protocol::check(&cluster, &names(&listing)).await.map(|_| listing)
}

/// Draws the next name, so that snapshots from before this moment no longer have the lease.
pub(super) async fn renew(node: &Node, lease: &LeaseHolder) -> Result<(), ColdError> {
    let _turn = lease.0.lock().await;
    protocol::renew(&Cluster(node)).await
}

/// Checks whether this cluster has the lease, without any write.
pub(super) async fn is_held(node: &Node) -> Result<bool, ColdError> {
    let cluster = Cluster(node);
    match protocol::check(&cluster, &cluster.list().await?).await {
        Err(ColdError::LeaseLost) => Ok(false),
        checked => checked.map(|_| true),
    }
}

/// Takes the lease from whichever cluster has it.
pub(super) async fn claim(node: &Node) -> Result<(), ColdError> {
    protocol::claim(&Cluster(node)).await
}

fn names(listing: &Listing) -> Vec<Name> {
    listing.objects.iter().filter_map(|object| Name::parse(&object.name)).collect()
}

impl Cluster<'_> {
    /// With `cluster fork --own`, the operator has already said that this copy takes over.
    fn is_new_fork(&self) -> bool {
        self.fork().is_some() && current(self.0).lease().and_then(|lease| lease.fork) != self.fork()
    }

    async fn listing(&self) -> Result<Listing, ColdError> {
        self.0.plane.cold.bucket.list(&self.folder()).await
    }

    async fn commit_command(&self, command: &MetadataCommand) -> Result<(), ColdError> {
        let proposed = self.0.metadata.propose(command).await;
        proposed.map(drop).map_err(|error| ColdError::NotRenewed { reason: propose_error(&error).message })
    }

    fn folder(&self) -> String {
        folder(self.0.host.me().identity.cluster_id)
    }

    fn fork(&self) -> Option<u64> {
        self.0.host.me().identity.fork.id()
    }
}

impl Site for Cluster<'_> {
    fn name(&self) -> Option<Name> {
        self.0.metadata.state().borrow().lease().map(Name::of)
    }

    async fn catch_up(&self) -> Result<(), ColdError> {
        let cluster_version = current(self.0).cluster_version().unwrap_or(ClusterVersion::FIFTH);
        self.commit_command(&MetadataCommand::SetClusterVersion { cluster_version }).await
    }

    async fn draw(&self, from: Option<Name>, number: u64) -> Result<Name, ColdError> {
        let lease = current(self.0).lease();
        // Only a claim skips a number.
        let renewed = lease.filter(|lease| lease.number.saturating_add(1) == number);
        let claimed_at = renewed.map_or(number, |lease| lease.claimed_at);
        let to = Lease { number, random: self.0.host.environment().random_u64(), fork: self.fork(), claimed_at };
        if lease.map(Name::of) == from {
            self.commit_command(&MetadataCommand::RenewLease { from: lease, to }).await?;
        }
        Ok(Name::of(to))
    }

    async fn list(&self) -> Result<Vec<Name>, ColdError> {
        Ok(names(&self.listing().await?))
    }

    async fn put(&self, name: Name) -> Result<(), ColdError> {
        self.0.plane.cold.bucket.put(&format!("{}/{name}", self.folder()), Bytes::from_static(b"lease\n")).await
    }

    async fn delete(&self, name: Name) -> Result<(), ColdError> {
        self.0.plane.cold.bucket.delete(&format!("{}/{name}", self.folder())).await
    }
}
