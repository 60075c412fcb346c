//! Tests of the commands that restore topics and users.
#![allow(clippy::unwrap_used, reason = "tests")]

use super::test_commands::{Cluster, broker_id, delete, start, topic, topic_id};
use crate::metadata::{
    ClusterId, ClusterVersion, Grace, Home, MetadataCommand, MetadataError, Origin, RestoreTopic, Retention, StoreId,
    TierError,
};

fn with_store() -> Cluster {
    let mut cluster = Cluster::of(2);
    cluster.apply(&MetadataCommand::SetClusterVersion { cluster_version: ClusterVersion::FOURTH }).unwrap();
    for number in [1, 2] {
        let boot_id = start(number, 1).boot_id;
        let store_id = Some(StoreId::new([5; 16]));
        cluster.apply(&MetadataCommand::ReportStore { broker_id: broker_id(number), boot_id, store_id }).unwrap();
    }
    cluster
}

fn restore(number: u32, home: Home, owned: &[Home]) -> MetadataCommand {
    MetadataCommand::RestoreTopic(RestoreTopic {
        topic: topic(number, &format!("orders-{number}"), &[&[2, 1]]),
        origin: Some(Origin { home, ends: Vec::new(), renumbering: None }),
        owned: owned.to_vec(),
        read: vec![home],
        queues: Vec::new(),
        producer_floor: 9000,
    })
}

fn foreign() -> Home {
    Home { cluster_id: ClusterId::new([7; 16]), topic_id: topic_id(77) }
}

#[test]
fn one_replica_founds_a_restored_partition() {
    let mut cluster = with_store();
    cluster.apply(&restore(1, foreign(), &[])).unwrap();
    let partition = cluster.partition(1);
    assert_eq!(partition.initial_voters, [partition.replicas[0]]);
    assert_eq!(partition.joining, [partition.replicas[1]]);
    assert_eq!(cluster.state.next_producer_id().get(), 9000);
}

#[test]
fn objects_have_one_owner_and_pass_on_until_their_purge_begins() {
    let mut cluster = with_store();
    let cluster_id = cluster.state.cluster_id().unwrap();
    let own = |number| Home { cluster_id, topic_id: topic_id(number) };
    let taken = |number| MetadataError::Tier(TierError::NotRestorable { topic_id: topic_id(number) });
    cluster.apply(&restore(1, foreign(), &[foreign()])).unwrap();
    assert_eq!(cluster.apply(&restore(2, foreign(), &[foreign()])), Err(taken(77)));
    assert_eq!(cluster.apply(&restore(2, own(1), &[])), Err(taken(1)));

    cluster.apply(&delete(1)).unwrap();
    cluster.apply(&restore(2, own(1), &[])).unwrap();
    assert_eq!(cluster.state.tier().topic(topic_id(2)).unwrap().owned, [foreign(), own(1)]);
    assert_eq!(cluster.apply(&restore(3, own(1), &[])), Err(taken(1)));

    cluster.apply(&delete(2)).unwrap();
    cluster.apply(&MetadataCommand::PlanPurge { topic_id: topic_id(2), at_ms: None }).unwrap();
    assert_eq!(cluster.apply(&restore(3, own(2), &[])), Err(taken(2)));
}

#[test]
fn no_topic_reads_objects_that_another_one_owns() {
    let mut cluster = with_store();
    let taken = Err(MetadataError::Tier(TierError::NotRestorable { topic_id: topic_id(77) }));
    cluster.apply(&restore(1, foreign(), &[])).unwrap();
    assert_eq!(cluster.apply(&restore(2, foreign(), &[foreign()])), taken);

    cluster.apply(&delete(1)).unwrap();
    cluster.apply(&restore(2, foreign(), &[foreign()])).unwrap();
    assert_eq!(cluster.apply(&restore(3, foreign(), &[])), taken);
}

#[test]
fn an_existing_topic_lends_its_objects_only_in_a_grace_period() {
    let mut cluster = with_store();
    cluster.apply(&MetadataCommand::SetClusterVersion { cluster_version: ClusterVersion::FIFTH }).unwrap();
    cluster.apply(&restore(1, foreign(), &[foreign()])).unwrap();
    let own = Home { cluster_id: cluster.state.cluster_id().unwrap(), topic_id: topic_id(1) };
    let taken = Err(MetadataError::Tier(TierError::NotRestorable { topic_id: topic_id(1) }));
    let note = |from, to| MetadataCommand::NoteRetention { topic_id: topic_id(1), from, to };
    let before = Retention { ms: None, bytes: None, grace: None };
    let shortened = Retention { ms: Some(1), grace: Some(Grace { began_ms: 5, shortened_ms: 5 }), ..before };
    cluster.apply(&note(None, before)).unwrap();
    assert_eq!(cluster.apply(&restore(2, own, &[])), taken);

    cluster.apply(&note(Some(before), shortened)).unwrap();
    // A deposed controller cannot end the period.
    cluster.apply(&note(None, before)).unwrap();
    cluster.apply(&restore(2, own, &[])).unwrap();
    let copy = cluster.state.tier().topic(topic_id(2)).unwrap();
    assert_eq!((&copy.owned[..], &copy.borrowed[..]), (&[][..], &[own][..]));
}
