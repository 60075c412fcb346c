//! Consumer groups: members share partitions and resume at committed offsets.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::stream::{self, StreamExt as _};
use tidelog_client::{
    AdminError, AutoCommit, Client, CommitError, Consumer, ConsumerBuilder, ErrorCode, NewTopic, Offset, OffsetCommit,
    Position, Rebalance, Record,
};
use tidelog_proto::api::v1;
use tidelog_proto::api::v1::groups_client::GroupsClient;
use tidelog_prove::until;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tonic::transport::Channel;

use crate::brokers::start_cluster;
use crate::running::{PATIENCE, Running, create, next, send};

const PARTITIONS: u32 = 6;

/// The received offsets of one partition, each paired with the member that received it.
type Given = Vec<(u64, u32)>;

/// The records that the members of a group received, by partition.
#[derive(Clone, Default)]
struct Seen(Arc<Mutex<BTreeMap<u32, Given>>>);

impl Seen {
    fn count(&self) -> usize {
        self.0.lock().unwrap().values().map(Vec::len).sum()
    }

    /// Counts, for each member, the partitions in which it received the most recent record.
    fn readers(&self) -> BTreeMap<u32, usize> {
        let mut readers = BTreeMap::new();
        for (_, reader) in self.0.lock().unwrap().values().filter_map(|partition| partition.last().copied()) {
            *readers.entry(reader).or_default() += 1;
        }
        readers
    }

    async fn wait_for(&self, count: usize) {
        until("all records arrive", async || (self.count() >= count).then_some(())).await;
    }
}

fn member(client: &Client, group: &str) -> ConsumerBuilder {
    client.consumer().group(group).subscribe(["orders"]).start(Position::Start)
}

/// Joins a group and reads as member `number` until it is stopped, then closes the consumer.
async fn read(client: &Client, number: u32, seen: &Seen) -> (JoinHandle<()>, oneshot::Sender<()>) {
    // The session outlasts every wait of a test, so only the leaving of a member frees its partitions in time.
    let mut consumer = member(client, "billing").session_timeout(2 * PATIENCE).build().await.unwrap();
    let (stop, mut stopped) = oneshot::channel();
    let seen = seen.clone();
    let task = tokio::spawn(async move {
        loop {
            let record = tokio::select! {
                record = consumer.next() => record.unwrap().unwrap(),
                _ = &mut stopped => break,
            };
            let mut seen = seen.0.lock().unwrap();
            seen.entry(record.partition.get()).or_default().push((record.offset.get(), number));
        }
        consumer.close().await.unwrap();
    });
    (task, stop)
}

/// Sends records to the partitions in turn.
async fn produce(client: &Client, count: u32) {
    send(client, (0..count).map(|number| Record::to("orders").partition(number % PARTITIONS).value("v"))).await;
}

/// Regression test: the next member started such partitions at their end, and skipped records.
#[tokio::test]
async fn a_member_that_closes_at_once_commits_the_start_of_every_partition() {
    let (running, client) = Running::with_topic("orders", PARTITIONS).await;
    produce(&client, PARTITIONS).await;
    let starts = [(Position::Start, 0), (Position::End, 1)];
    for (number, (start, expected)) in starts.into_iter().enumerate() {
        let group = format!("brief-{number}");
        let consumer = member(&client, &group).start(start).build().await.unwrap();
        consumer.rebalances().await.unwrap().next().await.unwrap();
        consumer.close().await.unwrap();
        let partitions = client.admin().describe_group(&group).await.unwrap().partitions;
        let committed: Vec<_> = partitions.iter().map(|it| Some(it.committed.as_ref()?.offset)).collect();
        assert_eq!(committed, [Some(Offset::new(expected)); PARTITIONS as usize], "{start:?}");
    }
    running.stop().await;
}

/// Regression test: a member that failed on its first record left partitions without an offset.
#[tokio::test]
async fn every_start_is_committed_before_the_first_record_even_if_its_partition_is_paused() {
    let (running, client) = Running::with_topic("orders", PARTITIONS).await;
    produce(&client, PARTITIONS).await;
    let mut consumer = member(&client, "billing").build().await.unwrap();
    consumer.rebalances().await.unwrap().next().await.unwrap();
    consumer.pause("orders", 0).unwrap();
    assert_ne!(next(&mut consumer).await.partition.get(), 0);
    let partitions = client.admin().describe_group("billing").await.unwrap().partitions;
    assert_eq!(partitions.iter().filter(|it| it.committed.is_some()).count(), PARTITIONS as usize);
    consumer.resume("orders", 0).unwrap();
    while next(&mut consumer).await.partition.get() != 0 {}
    consumer.close().await.unwrap();
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow; `just slow` runs it"]
async fn closing_fails_while_an_offline_partition_has_no_start() {
    let mut cluster = start_cluster(3).await;
    let client = Client::connect(cluster.bootstrap()).await.unwrap();
    client.admin().create_topic(NewTopic::new("orders").partitions(PARTITIONS).replication_factor(1)).await.unwrap();
    produce(&client, PARTITIONS).await;
    let mut other = member(&client, "other").build().await.unwrap();
    next(&mut other).await;
    other.close().await.unwrap();
    cluster.kill(3).unwrap();

    let mut consumer = member(&client, "billing").build().await.unwrap();
    next(&mut consumer).await;
    let error = consumer.close().await.unwrap_err().to_string();
    assert!(error.contains("no start offset for orders/") && error.contains("and 1 more"), "{error}");
    cluster.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn members_share_partitions_and_take_over_those_of_a_leaving_member() {
    let (running, client) = Running::with_topic("orders", PARTITIONS).await;
    produce(&client, 600).await;
    let seen = Seen::default();

    let (first, stop_first) = read(&client, 1, &seen).await;
    seen.wait_for(600).await;
    let (second, stop_second) = read(&client, 2, &seen).await;
    until("both members read three partitions", async || {
        produce(&client, PARTITIONS).await;
        (seen.readers() == BTreeMap::from([(1, 3), (2, 3)])).then_some(())
    })
    .await;
    stop_first.send(()).unwrap();
    timeout(PATIENCE, first).await.expect("the member leaves").unwrap();
    let before = seen.count();
    produce(&client, PARTITIONS).await;
    seen.wait_for(before + PARTITIONS as usize).await;
    assert_eq!(seen.readers(), BTreeMap::from([(2, 6)]));
    stop_second.send(()).unwrap();
    timeout(PATIENCE, second).await.expect("the member leaves").unwrap();

    for (partition, records) in seen.0.lock().unwrap().iter() {
        let is_complete = records.iter().map(|(offset, _)| *offset).eq(0..records.len() as u64);
        assert!(is_complete, "partition {partition}: once and in order");
    }
    running.stop().await;
}

#[tokio::test]
async fn the_next_member_resumes_at_the_committed_offset() {
    let (running, client) = Running::with_topic("orders", 1).await;
    produce_to(&client, "orders", 0, 0..30).await;
    let off = || member(&client, "manual").auto_commit(AutoCommit::Off, Duration::from_millis(10));

    let mut consumer = off().build().await.unwrap();
    for _ in 0..10 {
        next(&mut consumer).await;
    }
    consumer.commit().await.unwrap();
    for _ in 0..5 {
        next(&mut consumer).await;
    }
    consumer.close().await.unwrap();
    let mut consumer = off().build().await.unwrap();
    assert_eq!(next(&mut consumer).await.offset, Offset::new(10), "only an explicit commit stores offsets");
    let commit = |offset, partition| {
        let (topic, metadata) = ("orders".to_owned(), "half way".to_owned());
        vec![OffsetCommit { topic, partition, offset: Offset::new(offset), metadata }]
    };
    consumer.commit_offsets(commit(20, 0)).await.unwrap();
    assert_eq!(consumer.commit_offsets(commit(20, 1)).await, Err(CommitError::Fenced), "the group has no such member");
    let admin = client.admin();
    let refused = admin.commit_group_offsets("manual", &commit(1, 0)).await.unwrap_err();
    assert!(matches!(refused, AdminError::Refused { error, .. } if error.code == Some(ErrorCode::NonEmptyGroup)));
    consumer.close().await.unwrap();

    let described = admin.describe_group("manual").await.unwrap();
    let committed = described.partitions[0].committed.clone().unwrap();
    assert_eq!((committed.offset, committed.metadata.as_str()), (Offset::new(20), "half way"));
    assert_eq!(admin.lag("orders", 0, committed.offset).await.unwrap().records, 10);
    admin.commit_group_offsets("manual", &commit(29, 0)).await.unwrap();
    let mut consumer = off().build().await.unwrap();
    assert_eq!(next(&mut consumer).await.offset, Offset::new(29));
    consumer.close().await.unwrap();
    admin.delete_group("manual").await.unwrap();
    let gone = admin.describe_group("manual").await.unwrap_err();
    assert!(matches!(gone, AdminError::Refused { error, .. } if error.code == Some(ErrorCode::GroupIdNotFound)));
    running.stop().await;
}

async fn produce_to(client: &Client, topic: &str, partition: u32, values: std::ops::Range<u32>) {
    let record = |number: u32| {
        let region = if number % 10 == 3 { "eu" } else { "us" };
        Record::to(topic).partition(partition).value(number.to_string()).header("region", region)
    };
    send(client, values.map(record)).await;
}

#[tokio::test]
async fn a_partition_moves_only_after_the_application_confirms_its_revocation() {
    let (running, client) = Running::with_topic("orders", 2).await;
    let first = member(&client, "told").build().await.unwrap();
    let mut rebalances = first.rebalances().await.unwrap();
    let first = tokio::spawn(drain(first));
    let Some(Rebalance::Assigned { partitions, epoch }) = rebalances.next().await else {
        panic!("the first member has partitions")
    };
    assert_eq!(partitions.len(), 2);

    let second = member(&client, "told").build().await.unwrap();
    let mut given = second.rebalances().await.unwrap();
    let second = tokio::spawn(drain(second));
    let Some(Rebalance::Revoked(revocation)) = rebalances.next().await else {
        panic!("the first member gives up partitions")
    };
    assert_eq!(revocation.partitions().len(), 1);
    let early = timeout(Duration::from_millis(500), given.next()).await;
    assert!(early.is_err(), "the partition has no new owner before its revocation is confirmed");
    drop(revocation);
    let Some(Rebalance::Assigned { partitions, epoch: later }) = given.next().await else {
        panic!("the second member receives the partition")
    };
    assert_eq!(partitions.len(), 1);
    assert!(later > epoch, "{later} is not above {epoch}");
    first.abort();
    second.abort();
    running.stop().await;
}

/// Without a session thread, an application that blocks sends no heartbeats. Meanwhile the first fetched records wait in the
/// consumer's buffer.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_was_silent_for_too_long_returns_no_buffered_records() {
    let (running, client) = Running::with_topic("orders", 1).await;
    produce_to(&client, "orders", 0, 0..20).await;
    let address = running.broker.address().to_string();
    let (read, one_is_read) = oneshot::channel();
    let (replace, is_replaced) = std::sync::mpsc::sync_channel(0);
    let silent = std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let client = Client::builder(address).session_thread(false).connect().await.unwrap();
            let member = member(&client, "silent").session_timeout(Duration::from_secs(1));
            let mut consumer = member.auto_commit(AutoCommit::Off, PATIENCE).build().await.unwrap();
            assert_eq!(next(&mut consumer).await.offset, Offset::new(0));
            read.send(()).unwrap();
            is_replaced.recv().unwrap();
            timeout(Duration::from_secs(1), consumer.next()).await.map(|record| record.unwrap().unwrap().offset)
        })
    });
    one_is_read.await.unwrap();
    let mut other = member(&client, "silent").build().await.unwrap();
    for expected in 0..20 {
        assert_eq!(next(&mut other).await.offset, Offset::new(expected));
    }
    replace.send(()).unwrap();
    let given = tokio::task::spawn_blocking(|| silent.join().unwrap()).await.unwrap();
    assert!(given.is_err(), "{given:?} was returned, although another member has read it");
    other.close().await.unwrap();
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_static_member_whose_session_has_expired_does_not_replace_its_successor() {
    let (running, client) = Running::with_topic("orders", 1).await;
    produce_to(&client, "orders", 0, 0..1).await;
    let address = running.broker.address().to_string();
    let (read, one_is_read) = oneshot::channel();
    let (replace, is_replaced) = std::sync::mpsc::sync_channel(0);
    let silent = std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let client = Client::builder(address).session_thread(false).connect().await.unwrap();
            let member = member(&client, "static").instance_id("a").session_timeout(Duration::from_secs(1));
            let mut consumer = member.auto_commit(AutoCommit::Off, PATIENCE).build().await.unwrap();
            let mut producer = client.producer().transactional("a").build().await.unwrap();
            next(&mut consumer).await;
            // Offsets that may be in flight make the member take a new id.
            let transaction = producer.begin().await.unwrap();
            transaction.send_offsets(&consumer).await.unwrap();
            transaction.abort().await.unwrap();
            read.send(()).unwrap();
            is_replaced.recv().unwrap();
            timeout(PATIENCE, consumer.next()).await.unwrap().unwrap().map(|record| record.offset)
        })
    });
    one_is_read.await.unwrap();
    let is_empty = async || client.admin().describe_group("static").await.ok()?.members.is_empty().then_some(());
    until("the session expires", is_empty).await;
    let mut successor = member(&client, "static").instance_id("a").build().await.unwrap();
    next(&mut successor).await;
    replace.send(()).unwrap();
    let error = tokio::task::spawn_blocking(|| silent.join().unwrap()).await.unwrap().unwrap_err();
    assert!(error.to_string().contains("the same instance id"), "{error}");
    successor.close().await.unwrap();
    running.stop().await;
}

#[tokio::test]
async fn records_that_are_marked_during_a_revocation_are_committed() {
    let (running, client) = Running::with_topic("orders", 2).await;
    produce_to(&client, "orders", 0, 0..1).await;
    produce_to(&client, "orders", 1, 0..1).await;
    let mut first = member(&client, "marking").auto_commit(AutoCommit::Marked, PATIENCE).build().await.unwrap();
    let records = [next(&mut first).await, next(&mut first).await];
    assert!(timeout(Duration::ZERO, first.next()).await.is_err());
    let mut rebalances = first.rebalances().await.unwrap();
    assert!(matches!(rebalances.next().await, Some(Rebalance::Assigned { .. })));
    let mut second = member(&client, "marking").build().await.unwrap();
    let Some(Rebalance::Revoked(revocation)) = rebalances.next().await else { panic!("nothing is revoked") };
    produce_to(&client, "orders", revocation.partitions()[0].partition.get(), 1..2).await;
    for record in &records {
        first.mark_processed(record);
    }
    drop(revocation);
    assert_eq!(next(&mut second).await.offset, Offset::new(1));
    drop((first, second));
    running.stop().await;
}

async fn drain(mut consumer: Consumer) {
    while consumer.next().await.is_some() {}
}

#[tokio::test]
async fn new_topics_and_partitions_are_read_from_their_first_record() {
    let (running, client) = Running::with_topic("orders-eu", 1).await;
    produce_to(&client, "orders-eu", 0, 0..3).await;
    let later = || client.consumer().group("later").subscribe_pattern("orders-.*");
    let mut consumer = later().build().await.unwrap();
    // The group starts at the end, so it does not read earlier records.
    until("the group commits its start offset", async || {
        assert!(timeout(Duration::from_millis(10), consumer.next()).await.is_err());
        let group = client.admin().describe_group("later").await.ok()?;
        group.partitions.iter().any(|it| it.committed.is_some()).then_some(())
    })
    .await;
    client.admin().create_partitions("orders-eu", 2).await.unwrap();
    // Use a new client: the metadata cached by `client` does not have the added partition yet.
    produce_to(&running.client().await, "orders-eu", 1, 10..12).await;
    for expected in [0, 1] {
        let record = next(&mut consumer).await;
        assert_eq!((record.partition.get(), record.offset), (1, Offset::new(expected)));
    }
    create(&client, "orders-us", 1).await;
    produce_to(&client, "orders-us", 0, 0..3).await;
    for expected in 0..3 {
        let record = next(&mut consumer).await;
        assert_eq!((record.topic.as_str(), record.offset), ("orders-us", Offset::new(expected)));
    }
    consumer.close().await.unwrap();

    // The group has no members when this topic is created, so the records are produced before the topic is assigned.
    create(&client, "orders-uk", 1).await;
    produce_to(&client, "orders-uk", 0, 0..3).await;
    let mut consumer = later().build().await.unwrap();
    let record = next(&mut consumer).await;
    assert_eq!((record.topic.as_str(), record.offset), ("orders-uk", Offset::new(0)));
    consumer.close().await.unwrap();
    running.stop().await;
}

/// Returns the first request of a member that reads `orders`.
fn subscribe(group: &str) -> v1::JoinRequest {
    let subscription = v1::MemberSubscription {
        group_id: group.to_owned(),
        member_id: "member".to_owned(),
        topics: vec!["orders".to_owned()],
        session_timeout_ms: 60_000,
        rebalance_timeout_ms: 60_000,
        ..Default::default()
    };
    v1::JoinRequest { step: Some(v1::join_request::Step::Subscribe(subscription)) }
}

/// Regression test: a member waited for its commit until the links were back, and lost its session meanwhile.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_coordinator_that_is_cut_off_ends_the_stream_of_a_member_that_waits_for_a_change() {
    let cluster = start_cluster(3).await;
    let client = Client::connect(cluster.bootstrap()).await.unwrap();
    create(&client, "orders", 1).await;
    let consumer = member(&client, "billing").build().await.unwrap();
    let group = until("the group exists", async || client.admin().describe_group("billing").await.ok()).await;
    let coordinator = group.coordinator.get();
    consumer.close().await.unwrap();
    let address = format!("http://{}", cluster.broker(coordinator).unwrap().address());
    let channel = Channel::from_shared(address).unwrap().connect().await.unwrap();
    let (send, leave) = oneshot::channel();
    let requests = stream::iter([subscribe("billing")]).chain(stream::once(async { leave.await.unwrap() }));
    let mut events = GroupsClient::new(channel).join(requests.chain(stream::pending())).await.unwrap().into_inner();
    timeout(PATIENCE, events.message()).await.unwrap().expect("the member is assigned");

    cluster.cut_off(coordinator);
    send.send(v1::JoinRequest { step: Some(v1::join_request::Step::Leave(v1::MemberLeave {})) }).unwrap();
    let ended = async { while events.message().await.is_ok_and(|event| event.is_some()) {} };
    timeout(PATIENCE, ended).await.expect("the stream ends while the coordinator is cut off");
    cluster.heal();
    cluster.stop().await.unwrap();
}

/// Regression test: a group that subscribed before its topic existed started at the end of the topic, and missed the
/// records that were produced before the assignment.
#[tokio::test]
async fn a_group_that_waits_for_its_topic_reads_it_from_the_first_record() {
    let running = Running::start(&[]).await;
    let client = running.client().await;
    assert!(client.admin().describe_group("early").await.is_err());
    let address = format!("http://{}", running.broker.address());
    let channel = Channel::from_shared(address).unwrap().connect().await.unwrap();
    let requests = stream::iter([subscribe("early")]).chain(stream::pending());
    let mut events = GroupsClient::new(channel).join(requests).await.unwrap().into_inner();
    let mut assigned = async || loop {
        let event = timeout(PATIENCE, events.message()).await.unwrap().unwrap().unwrap().event;
        if let Some(v1::join_response::Event::Assignment(assignment)) = event {
            return assignment.topics.into_iter().flat_map(|topic| topic.partitions).collect::<Vec<_>>();
        }
    };
    assert_eq!(assigned().await, []);
    create(&client, "orders", 1).await;
    let expected = v1::AssignedPartition { partition: 0, committed_offset: None, from_start: true };
    assert_eq!(assigned().await, [expected]);
    drop(events);
    running.stop().await;
}

#[tokio::test]
async fn a_filtering_consumer_receives_only_matches_and_commits_past_the_rest() {
    let (running, client) = Running::with_topic("orders", 1).await;
    produce_to(&client, "orders", 0, 0..40).await;
    let mut consumer = member(&client, "picky").filter("header.region == \"eu\"").build().await.unwrap();
    for expected in [3, 13, 23, 33] {
        assert_eq!(next(&mut consumer).await.offset, Offset::new(expected));
    }
    assert!(timeout(Duration::from_millis(200), consumer.next()).await.is_err(), "no others match");
    consumer.close().await.unwrap();
    let described = client.admin().describe_group("picky").await.unwrap();
    let committed = described.partitions[0].committed.as_ref().unwrap().offset;
    assert_eq!(committed, Offset::new(40), "records that do not match are not scanned again");
    running.stop().await;
}
