//! Finds the brokers of this cluster at their current addresses, and announces the address of this one.
//!
//! Normally the metadata holds every address. But if a majority of brokers change their addresses, the metadata group
//! has no quorum to register the new ones. So each broker probes its configured addresses, the last known addresses,
//! and any further addresses in the replies.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures_util::future::join_all;
use tidelog_proto::api::peer;
use tidelog_proto::ids::BrokerId;
use tidelog_state::metadata::Address;

use super::{Found, Peers};

/// The maximum number of addresses to probe in one search. No cluster has this many brokers.
const ADDRESSES_MAX: usize = 1000;

/// A broker that answered at a configured address but belongs to another cluster, or to another fork of this one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stranger {
    /// The configured address.
    pub address: Address,
    /// The broker that listens there.
    pub found: Found,
}

impl Peers {
    /// Probes `addresses` and the last known broker addresses, and updates the address of each peer that it finds.
    /// Announces `me` as the address of this broker. Returns any brokers of other clusters found at `addresses`.
    pub async fn discover(&self, addresses: &[Address], me: &Address) -> Vec<Stranger> {
        let mut next: BTreeSet<Address> =
            addresses.iter().cloned().chain(self.addresses().all().into_values()).collect();
        let mut asked = BTreeSet::from_iter([me.clone()]);
        let mut strangers = Vec::new();
        let mut found_at: BTreeMap<BrokerId, Vec<Address>> = BTreeMap::new();
        while !next.is_empty() && asked.len() < ADDRESSES_MAX {
            let answers = join_all(next.iter().map(|address| self.introduce(address, me))).await;
            let here: Vec<Address> = std::mem::take(&mut next).into_iter().collect();
            asked.extend(here.iter().cloned());
            for (address, found) in here.into_iter().zip(answers) {
                let Some(found) = found else { continue };
                if !self.is_own(&found) {
                    if addresses.contains(&address) {
                        strangers.push(Stranger { address, found });
                    }
                    continue;
                }
                next.extend(
                    found.brokers.into_iter().map(|known| known.address).filter(|other| !asked.contains(other)),
                );
                found_at.entry(found.broker_id).or_default().push(address);
            }
        }
        found_at.remove(&self.me().identity.broker_id);
        for (broker, addresses) in found_at {
            // If the broker still answers at its known address, keep that address. Any other address where it answered
            // is an alias.
            let stays = self.addresses().all().get(&broker).is_some_and(|known| addresses.contains(known));
            if let Some(address) = addresses.first().filter(|_| !stays) {
                self.note_found(broker, address);
            }
        }
        strangers
    }

    /// Asks which broker listens at `address`. If that broker is in the same cluster, announces this broker's address
    /// `me` to it.
    async fn introduce(&self, address: &Address, me: &Address) -> Option<Found> {
        let found = self.0.connector.ask_who_is_at(address).await.ok()?;
        let identity = self.me().identity;
        if !self.is_own(&found) || found.broker_id == identity.broker_id {
            return Some(found);
        }
        let introduction = Some(self.introduction(found.broker_id));
        let request = peer::DescribeRequest { introduction, address: me.to_string() };
        // Ignore a rejected handshake here: this broker learns the reason when it tries to register.
        Some(self.0.connector.describe(address, Some(found.broker_id), request).await.unwrap_or(found))
    }

    fn is_own(&self, found: &Found) -> bool {
        let me = self.me().identity;
        found.cluster_id == me.cluster_id && found.fork.id() == me.fork.id()
    }

    /// Updates the address of a broker that announces a new one.
    pub(super) fn note_moved(&self, broker: BrokerId, address: String) {
        if let Ok(address) = Address::new(address)
            && broker != self.me().identity.broker_id
        {
            self.note_found(broker, &address);
        }
    }

    fn note_found(&self, broker: BrokerId, address: &Address) {
        if self.addresses().move_to(broker, address) {
            tracing::info!(%broker, %address, "broker found at a new address");
        }
    }

    /// Describes this broker and the addresses that it knows.
    pub(super) fn description(&self) -> peer::DescribeResponse {
        let me = self.me().identity;
        let metadata = self.known_metadata();
        let is_taken = |broker| {
            let known = metadata.as_ref().and_then(|metadata| metadata.broker(broker));
            known.is_some_and(|known| !known.is_replaced)
        };
        let known = |(broker, address): (BrokerId, Address)| peer::KnownBroker {
            broker_id: broker.get(),
            address: address.to_string(),
            registered: is_taken(broker),
        };
        peer::DescribeResponse {
            cluster_id: Bytes::copy_from_slice(&me.cluster_id.get()),
            broker_id: me.broker_id.get(),
            brokers: self.addresses().all().into_iter().map(known).collect(),
            requires_authentication: false,
            may_be_stale: self.may_be_stale(),
            fork: me.fork.message(),
            new_broker: None,
        }
    }
}
