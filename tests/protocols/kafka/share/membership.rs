//! Heartbeats, and the queues that they create or adopt.

use tidelog_kafka::codec::*;
use tidelog_proto::group::GroupId;
use tidelog_proto::ids::{BrokerId, Offset, TopicId, TopicName};
use tidelog_proto::security::Name;
use tidelog_raft::metadata::{Assignment, CreateTopic, MetadataCommand, MirrorChange, Queue};

use super::worker::*;
use crate::kafka::client::{create, errors};
use crate::kafka::groups::commit;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_assignment_follows_the_topics_and_is_repeated_until_it_has_arrived() {
    let mut group = Joined::with(&[]).await;
    let admin = &mut group.admin;
    let joined = admin.call(beat(0, &["t", "missing"])).await;
    let epoch = joined.member_epoch;
    assert_eq!(assigned(&joined), [2]);
    assert_eq!(admin.call(beat(epoch, &[])).await.assignment.0, None);
    let topics = vec![create_partitions::CreatePartitionsTopic { name: "t".to_owned(), count: 3, assignments: None }];
    admin.call(create_partitions::Request { topics, ..Default::default() }).await;
    for _ in 0..2 {
        let grown = admin.call(beat(epoch, &[])).await;
        assert_eq!((assigned(&grown), grown.member_epoch), (vec![3], epoch + 1));
    }
    for (epoch, expected) in [(epoch + 2, 110), (-2, 42), (0, 42), (-1, 0), (epoch + 1, 25)] {
        assert_eq!(admin.call(beat(epoch, &[])).await.error_code, expected, "{epoch}");
    }
    let subscribed_topic_names = Some((0..33).map(|number| format!("t{number}")).collect());
    let greedy = share_group_heartbeat::Request { subscribed_topic_names, ..beat(0, &[]) };
    assert_eq!(admin.call(greedy).await.error_code, 42);
    group.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn share_groups_and_consumer_groups_keep_their_names_apart() {
    let mut group = Joined::with(&[]).await;
    let admin = &mut group.admin;
    assert_eq!(errors(&admin.call(commit("", -1, "")).await), [24]);
    let group_id = "g.u".to_owned();
    assert_eq!(
        errors(&admin.call(offset_commit::Request { group_id: group_id.clone(), ..commit("", -1, "") }).await),
        OK
    );
    assert_eq!(admin.call(share_group_heartbeat::Request { group_id, ..beat(0, &["t"]) }).await.error_code, 69);
    admin.call(create("u", 1)).await;
    admin.call(create("v", 1)).await;
    join(admin, &["u", "v"]).await;
    let names = queues(&group.broker);
    assert_eq!(names[..4], ["g", "g.dlq", "g.v", "g.v.dlq"]);
    assert!(names[4].starts_with("share."), "{names:?}");
    group.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_mirrored_topic_is_assigned_when_its_resting_queue_is_promoted() {
    let mut group = Joined::with(&[]).await;
    let metadata = group.broker.node().metadata();
    let change = async |change| {
        metadata.propose(&MetadataCommand::ChangeMirror { name: Name::new("m").unwrap(), change }).await.unwrap();
    };
    let topic_id = TopicId::new([7; 16]);
    let topic = CreateTopic {
        topic_id,
        name: TopicName::new("u").unwrap(),
        internal: false,
        assignments: vec![Assignment { brokers: vec![BrokerId::new(1)] }],
        configs: Vec::new(),
        replicas_wanted: None,
    };
    let starts = vec![Offset::ZERO];
    change(MirrorChange::PutMirror { definition: Default::default(), is_new: true }).await;
    change(MirrorChange::CopyTopic {
        topic,
        source_id: topic_id,
        origins: Vec::new(),
        starts: starts.clone(),
        source_configs: Default::default(),
    })
    .await;
    assert_eq!(assigned(&group.admin.call(beat(0, &["t", "u"])).await), [2]);
    let model = Queue::clone(metadata.state().borrow().queues().next().unwrap());
    let queue = Queue {
        name: GroupId::new("g.u").unwrap(),
        topic_id,
        starts: starts.clone(),
        dead_letter_topic: None,
        ..model
    };
    change(MirrorChange::CopyQueue { queue }).await;
    assert_eq!(assigned(&group.admin.call(beat(0, &["t", "u"])).await), [2]);
    change(MirrorChange::BeginPromotion { topic_ids: vec![topic_id], promoter: None }).await;
    // The broker may finish the promotion first.
    let change = MirrorChange::FinishPromotion { topic_id, ends: starts };
    drop(metadata.propose(&MetadataCommand::ChangeMirror { name: Name::new("m").unwrap(), change }).await);
    join(&mut group.admin, &["t", "u"]).await;
    assert_eq!(queues(&group.broker), ["g", "g.dlq", "g.u"]);
    group.stop().await;
}
