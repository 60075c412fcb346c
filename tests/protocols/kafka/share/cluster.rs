//! Changes of the leader.

use tidelog_client::BrokerId;
use tidelog_kafka::codec::share_fetch;

use super::worker::*;
use crate::brokers::start_cluster;
use crate::kafka::client::{Client, create, errors, fetch};
use crate::kafka::groups::find;
use crate::users::until;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transfer_answers_a_waiting_fetch_and_repeats_no_accepted_record() {
    let cluster = start_cluster(3).await;
    let connect = async |id| Client::of(cluster.broker(id).unwrap()).await;
    let admin = native(cluster.broker(1).unwrap()).await.admin();
    let lead = async |id| {
        let leader = Some(BrokerId::new(id));
        until("the leader has moved", async || admin.transfer_leadership("t", 0, leader).await.ok() == leader).await;
        let mut client = connect(id).await;
        until("it serves", async || errors(&client.call(fetch("t", 0, 0)).await).is_empty()).await;
        client
    };
    let mut coordinator = connect(1).await;
    let mut topic = create("t", 1);
    topic.topics[0].replication_factor = 3;
    let topic_id = coordinator.call(topic).await.topics[0].topic_id;
    find(&mut coordinator).await;
    let next = |id: u32| id % 3 + 1;
    let mut id = 0;
    until("the member has joined", async || {
        id = next(id);
        coordinator = connect(id).await;
        assigned(&coordinator.call(beat(0, &["t"])).await) == [1]
    })
    .await;

    let mut worker = Worker::new(lead(id).await, "a", topic_id);
    append(&mut worker.client, "t", "ab").await;
    worker.take(2).await;
    assert_eq!(worker.acknowledge(&[(0, 1, &[ACCEPT])]).await, OK);
    let waiting = worker.fetch(1, &[]);
    worker.client.send(&waiting).await;
    let mut successor = Worker::new(lead(next(id)).await, "a", topic_id);
    assert_eq!(errors(&worker.client.receive::<share_fetch::Request>().await), [6]);
    until("the new leader is named", async || {
        worker.poll().await.node_endpoints.iter().any(|it| it.node_id == next(id).cast_signed())
    })
    .await;
    assert_eq!(worker.acknowledge(&[(1, 1, &[ACCEPT])]).await, [6]);
    append(&mut successor.client, "t", "c").await;
    assert_eq!(successor.take(1).await, [(2, 1)]);

    // The coordinator now reaches the queue on another broker.
    assert_eq!(progress(&mut coordinator).await, [(2, 1)]);
    successor.close(&[]).await;
    coordinator.call(beat(-1, &[])).await;
    assert_eq!(errors(&coordinator.call(seek("t", 1)).await), OK);
    assert_eq!(progress(&mut coordinator).await, [(1, 2)]);

    // Regression: the group skipped records, if its queue was deleted while its members were on their way to a leader.
    let queue = native(cluster.broker(1).unwrap()).await.queue("g").open().await.unwrap();
    queue.delete().await.unwrap();
    until("the queue is gone", async || progress(&mut coordinator).await == [(1, -1)]).await;
    cluster.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_that_shuts_down_delivers_no_more_but_takes_the_outcomes() {
    let mut group = Joined::with(&[]).await;
    let mut worker = group.worker("a").await;
    append(&mut group.admin, "t", "ab").await;
    worker.take(1).await;
    let last = worker.fetch(1, &[(0, 0, &[ACCEPT])]);
    let ((), response) = tokio::join!(biased; group.stop(), worker.client.call(last));
    assert_eq!(acquired(&response), []);
}
