//! Tests of the commands of mirrors.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::sync::Arc;

use tidelog_proto::group::GroupId;
use tidelog_proto::ids::{Offset, PartitionId};
use tidelog_proto::security::Name;

use super::test_commands::{Cluster, add_partitions, delete, put_queue, topic, topic_id};
use crate::metadata::security::{Security, User};
use crate::metadata::{
    ClusterVersion, MetadataCommand, MetadataError, MetadataState, MirrorChange, MirrorDefinition, MirrorError, Queue,
    Stop, StopCause, TopicConfigs,
};
use crate::queues::QueueNumber;

/// Applies a change, and checks that a snapshot keeps its result.
fn change(cluster: &mut Cluster, change: MirrorChange) -> Result<(), MetadataError> {
    cluster.apply(&MetadataCommand::ChangeMirror { name: Name::new("m").unwrap(), change })?;
    assert_eq!(MetadataState::decode(cluster.state.encode()).unwrap(), cluster.state);
    Ok(())
}

fn copy_topic(number: u32) -> MirrorChange {
    MirrorChange::CopyTopic {
        topic: topic(number, &format!("t{number}"), &[&[1], &[1]]),
        source_id: topic_id(99),
        origins: vec!["east".to_owned()],
        starts: vec![Offset::ZERO; 2],
        source_configs: TopicConfigs::default(),
    }
}

fn copy_queue() -> MirrorChange {
    let queue = Queue {
        number: QueueNumber::new(0),
        name: GroupId::new("q").unwrap(),
        topic_id: topic_id(1),
        starts: [3, 9].map(Offset::new).into(),
        dead_letter_topic: None,
        configs: Default::default(),
        owner: None,
        schedules: Default::default(),
    };
    MirrorChange::CopyQueue { queue }
}

fn mirroring() -> Cluster {
    let mut cluster = Cluster::of(1);
    let put = MirrorChange::PutMirror { definition: MirrorDefinition::default(), is_new: true };
    assert!(matches!(change(&mut cluster, put.clone()), Err(MetadataError::NeedsClusterVersion { .. })));
    cluster.apply(&MetadataCommand::SetClusterVersion { cluster_version: ClusterVersion::FOURTH }).unwrap();
    let stop = Some(Stop { cause: StopCause::TombstonesDeleted, offset: Offset::new(5), is_accepted: false });
    let stop = MirrorChange::SetStop { topic_id: topic_id(1), partition: PartitionId::new(1), stop };
    for step in [put, copy_topic(1), copy_queue(), stop] {
        change(&mut cluster, step).unwrap();
    }
    cluster
}

#[test]
fn a_promotion_takes_two_steps_and_starts_queues_within_the_copy() {
    let mut cluster = mirroring();
    let finish = MirrorChange::FinishPromotion { topic_id: topic_id(1), ends: vec![Offset::new(5); 2] };
    assert!(change(&mut cluster, finish.clone()).is_err());
    change(&mut cluster, MirrorChange::BeginPromotion { topic_ids: Vec::new(), promoter: None }).unwrap();
    for late in [copy_topic(2), copy_queue()] {
        assert!(matches!(change(&mut cluster, late), Err(MetadataError::Mirror(MirrorError::Outdated(_)))));
    }
    assert!(cluster.apply(&add_partitions(1, 2, &[&[1]])).is_err());

    change(&mut cluster, finish).unwrap();
    assert_eq!(cluster.state.queues().next().unwrap().starts, [3, 5].map(Offset::new));
    cluster.apply(&add_partitions(1, 2, &[&[1]])).unwrap();
}

#[test]
fn a_resting_queue_keeps_its_name_until_its_topic_is_deleted() {
    let mut cluster = mirroring();
    change(&mut cluster, copy_topic(2)).unwrap();
    let own = put_queue("q", 2, &[], &[]);
    assert!(matches!(cluster.apply(&own), Err(MetadataError::Mirror(MirrorError::Resting { .. }))));
    cluster.apply(&delete(1)).unwrap();
    cluster.apply(&own).unwrap();
    assert_eq!(cluster.state.check(), Ok(()));
}

#[test]
fn a_first_copy_may_pass_deleted_records_from_version_5_on_unless_it_is_compacted() {
    let mut cluster = mirroring();
    change(&mut cluster, copy_topic(2)).unwrap();
    cluster.apply(&MetadataCommand::SetClusterVersion { cluster_version: ClusterVersion::FIFTH }).unwrap();
    change(&mut cluster, copy_topic(3)).unwrap();
    let mut compacted = copy_topic(4);
    let MirrorChange::CopyTopic { source_configs, .. } = &mut compacted else { unreachable!() };
    source_configs.set("cleanup_policy", Some("compact,delete")).unwrap();
    change(&mut cluster, compacted).unwrap();
    let accepted = |number| {
        cluster.state.mirrors().topic(topic_id(number)).unwrap().stops.values().filter(|stop| stop.is_accepted).count()
    };
    assert_eq!([2, 3, 4].map(accepted), [0, 2, 0]);
}

#[test]
fn a_standby_stays_closed_until_its_import_ends_and_takes_no_logins_afterwards() {
    let mut cluster = mirroring();
    let definition = MirrorDefinition { standby_id: Some(7), ..MirrorDefinition::default() };
    let put = MirrorChange::PutMirror { definition, is_new: false };
    assert!(matches!(change(&mut cluster, put.clone()), Err(MetadataError::NeedsClusterVersion { .. })));
    cluster.apply(&MetadataCommand::SetClusterVersion { cluster_version: ClusterVersion::FIFTH }).unwrap();
    change(&mut cluster, put).unwrap();
    let mut part = Security::default();
    part.users.insert(Name::new("shop").unwrap(), Arc::new(User { needs_jwt_link: true, ..User::default() }));
    let logins = MirrorChange::CopyLogins { part };
    let finish = MirrorChange::FinishImport { topic_ids: Vec::new(), has_bindings: true, omissions: Vec::new() };
    let begin = |topic_ids| MirrorChange::BeginPromotion { topic_ids, promoter: None };
    for early in [logins.clone(), finish.clone(), begin(vec![topic_id(1)])] {
        assert!(change(&mut cluster, early).is_err());
    }

    change(&mut cluster, begin(Vec::new())).unwrap();
    let ends = vec![Offset::new(10); 2];
    assert!(change(&mut cluster, finish.clone()).is_err());
    assert!(change(&mut cluster, MirrorChange::FinishPromotion { topic_id: topic_id(1), ends: ends.clone() }).is_err());
    let positions = [(GroupId::new("q").unwrap(), [6, 12].map(Offset::new).into())].into();
    change(&mut cluster, MirrorChange::BeginImport { topic_id: topic_id(1), ends, positions }).unwrap();
    let queue = |cluster: &Cluster| Arc::clone(cluster.state.queues().next().unwrap());
    assert_eq!(queue(&cluster).starts, [6, 10].map(Offset::new));
    assert!(queue(&cluster).configs.policy().is_restoring && cluster.state.check_not_mirrored(topic_id(1)).is_err());
    assert!(cluster.apply(&put_queue("q", 1, &[], &[])).is_err());

    change(&mut cluster, logins.clone()).unwrap();
    change(&mut cluster, finish).unwrap();
    assert!(!queue(&cluster).configs.policy().is_paused && cluster.state.check_not_mirrored(topic_id(1)).is_ok());
    assert_eq!(cluster.state.security().users.len(), 1);
    assert!(change(&mut cluster, logins).is_err());
}
