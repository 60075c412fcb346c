//! The voters of the metadata group follow the racks, and are replaced if they stay offline.

use std::time::Duration;

use tidelog_proto::ids::BrokerId;
use tidelog_state::metadata::{ClusterVersion, MetadataCommand, Rack};
use tokio::time::sleep;

use super::machines::{Machines, until};
use crate::metadata_group::MetadataGroup;
use crate::metadata_group::voters::ABSENCE_MAX;
use crate::replica::reconfiguration::Reconfiguration;

/// Changes the members until these brokers vote.
async fn reach(metadata: &[MetadataGroup], absence_max: Duration, voters: [u32; 3]) {
    until(&format!("{voters:?} vote"), async || {
        let mut is_done = false;
        for group in metadata {
            is_done |= group.follow_brokers_after(absence_max).await == Ok(Reconfiguration::Done);
        }
        is_done && metadata.iter().all(|group| group.voters().into_iter().map(BrokerId::get).eq(voters))
    })
    .await;
}

/// Regression: the first brokers stayed the voters, whatever their racks and however long they were offline.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn voters_follow_the_racks_and_a_lost_one_is_replaced() {
    let machines = Machines::new(4);
    let (mut brokers, mut metadata) = (machines.start_all(), Vec::new());
    let cluster_id = brokers[0].host.me().identity.cluster_id;
    for broker in &brokers {
        metadata.push(broker.open_metadata().await);
    }
    let format = MetadataCommand::FormatCluster { cluster_id, cluster_version: ClusterVersion::FIRST };
    metadata[0].propose(&format).await.expect("it leads");
    for (place, (broker, rack)) in brokers.iter().zip(["a", "a", "b", "c"]).enumerate() {
        let (address, rack) = (machines.addresses[&broker.id()].clone(), Rack::new(rack).expect("a word"));
        let register = broker.host.me().registration(address, Some(rack));
        let follow = async {
            loop {
                drop(metadata[0].follow_brokers().await);
                sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::select! {
            () = follow => {}
            registered = metadata[place].propose(&register) => drop(registered.expect("it joins")),
        }
        if place == 2 {
            reach(&metadata[..3], ABSENCE_MAX, [1, 2, 3]).await;
        }
    }
    // Broker 2 learns of this change, and of the next, only if it stays a member.
    reach(&metadata, ABSENCE_MAX, [1, 3, 4]).await;

    drop((metadata.pop(), brokers.pop()));
    reach(&metadata, Duration::ZERO, [1, 2, 3]).await;
    drop((metadata.pop(), brokers.pop()));
    let allocate = MetadataCommand::AllocateProducerIds { broker_id: BrokerId::new(1), count: 10 };
    until("two of the new voters commit", async || metadata[0].propose(&allocate).await.is_ok()).await;
}
