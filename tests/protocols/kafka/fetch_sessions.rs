//! Fetch sessions: requests and responses name only the partitions that changed.

use tidelog_kafka::codec::{delete_topics, fetch};
use tokio::time::Instant;

use super::client::{Client, PATIENCE, batch, create, errors, produce, start};

/// A consumer of the topic `t`.
struct Consumer {
    client: Client,
    session_id: i32,
    session_epoch: i32,
}

/// A partition of a response: its number, its high watermark, and whether it has records.
type Found = (i32, i64, bool);

fn found(response: &fetch::Response) -> Vec<Found> {
    let partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
    partitions.map(|it| (it.partition_index, it.high_watermark, it.records.0.iter().any(|it| !it.is_empty()))).collect()
}

impl Consumer {
    fn new(client: Client) -> Self {
        Self { client, session_id: 0, session_epoch: 0 }
    }

    /// Returns the next request of the session, with these partitions and offsets.
    fn request(&mut self, changed: &[(i32, i64)]) -> fetch::Request {
        let partitions = changed.iter().map(|&(partition, fetch_offset)| fetch::FetchPartition {
            partition,
            fetch_offset,
            partition_max_bytes: 1 << 20,
            ..Default::default()
        });
        let topic = fetch::FetchTopic { topic: "t".to_owned(), partitions: partitions.collect(), ..Default::default() };
        let Self { session_id, session_epoch, .. } = *self;
        self.session_epoch += 1;
        fetch::Request { session_id, session_epoch, topics: vec![topic], ..Default::default() }
    }

    async fn call(&mut self, request: fetch::Request) -> Vec<Found> {
        let response = self.client.call(request).await;
        assert!(errors(&response).is_empty(), "{response:?}");
        self.session_id = response.session_id;
        found(&response)
    }

    async fn fetch(&mut self, changed: &[(i32, i64)]) -> Vec<Found> {
        let request = self.request(changed);
        self.call(request).await
    }

    /// Sends a request that waits for records.
    async fn wait(&mut self, changed: &[(i32, i64)]) {
        let request = fetch::Request { max_wait_ms: 600_000, min_bytes: 1, ..self.request(changed) };
        self.client.send(&request).await;
    }

    async fn forget(&mut self, partitions: Vec<i32>) -> Vec<Found> {
        let topic = fetch::ForgottenTopic { topic: "t".to_owned(), partitions, ..Default::default() };
        let request = fetch::Request { forgotten_topics_data: vec![topic], ..self.request(&[]) };
        self.call(request).await
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn session_reports_only_the_partitions_with_news() {
    let (broker, _dir) = start(&[]).await;
    let mut producer = Client::of(&broker).await;
    producer.call(create("t", 4)).await;
    let mut consumer = Consumer::new(Client::of(&broker).await);
    assert_eq!(consumer.fetch(&[(0, 0), (1, 0), (2, 0)]).await, [(0, 0, false), (1, 0, false), (2, 0, false)]);
    assert_ne!(consumer.session_id, 0);
    assert_eq!(consumer.fetch(&[]).await, []);

    // A partition that the request does not name ends the wait, again and again.
    for offset in 0..3 {
        consumer.wait(&[]).await;
        producer.call(produce("t", 1, batch("a", 0))).await;
        assert_eq!(found(&consumer.client.receive::<fetch::Request>().await), [(1, offset + 1, true)]);
        assert_eq!(consumer.fetch(&[]).await, [(1, offset + 1, true)], "the offset has not moved");
        assert_eq!(consumer.fetch(&[(1, offset + 1)]).await, []);
    }
    assert_eq!(consumer.fetch(&[(1, 0), (3, 0)]).await, [(1, 3, true), (3, 0, false)], "a seek, and a new partition");

    assert_eq!(consumer.forget(vec![1, 2]).await, []);
    producer.call(produce("t", 2, batch("b", 0))).await;
    assert_eq!(consumer.fetch(&[]).await, []);
    assert_eq!(consumer.fetch(&[(2, 0)]).await, [(2, 1, true)]);
    assert_eq!(consumer.forget(vec![0, 2, 3]).await, []);
    assert_eq!(consumer.session_id, 0, "the session ends with its last partition");
    broker.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partitions_without_room_get_their_turn_unasked() {
    let (broker, _dir) = start(&[]).await;
    let mut consumer = Consumer::new(Client::of(&broker).await);
    consumer.client.call(create("t", 3)).await;
    for partition in [0, 1, 2, 0, 1, 2] {
        consumer.client.call(produce("t", partition, batch("a", 0))).await;
    }
    let mut changed = vec![(0, 0), (1, 0), (2, 0)];
    for (partition, next_offset) in [(0, 1), (1, 1), (2, 1), (0, 2), (1, 2), (2, 2)] {
        let request = fetch::Request { max_bytes: 1, ..consumer.request(&changed) };
        let served: Vec<_> =
            consumer.call(request).await.into_iter().filter(|(.., has_records)| *has_records).collect();
        assert_eq!(served, [(partition, 2, true)]);
        changed = vec![(partition, next_offset)];
    }
    broker.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn session_reports_the_deletion_of_an_idle_topic() {
    let (broker, _dir) = start(&[]).await;
    let mut consumer = Consumer::new(Client::of(&broker).await);
    consumer.client.call(create("t", 1)).await;
    consumer.fetch(&[(0, 0)]).await;
    let deletion = delete_topics::Request { topic_names: vec!["t".to_owned()], ..Default::default() };
    assert!(errors(&consumer.client.call_in(5, deletion).await).is_empty());
    let deadline = Instant::now() + PATIENCE;
    loop {
        assert!(Instant::now() < deadline, "the consumer is not told");
        let request = fetch::Request { max_wait_ms: 100, min_bytes: 1, ..consumer.request(&[]) };
        if errors(&consumer.client.call(request).await) == [3] {
            break;
        }
    }
    broker.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn session_ends_after_a_wrong_request_and_is_declined_beyond_its_limits() {
    let (broker, _dir) = start(&[("fetch_partitions_max", "2")]).await;
    let mut other = Client::of(&broker).await;
    other.call(create("t", 3)).await;
    let started = async |partitions: &[(i32, i64)]| {
        let mut consumer = Consumer::new(Client::of(&broker).await);
        assert_eq!(consumer.fetch(partitions).await.len(), partitions.len());
        consumer
    };
    assert_eq!(started(&[(0, 0), (1, 0), (2, 0)]).await.session_id, 0);
    assert_eq!(started(&[(0, 0), (0, 0)]).await.session_id, 0);

    let mut consumer = started(&[(0, 0), (1, 0)]).await;
    let request = consumer.request(&[(2, 0)]);
    assert_eq!(errors(&other.call(request.clone()).await), [70], "another connection");
    assert_eq!(errors(&consumer.client.call(request).await), [70], "too many partitions");

    let mut consumer = started(&[(0, 0)]).await;
    let request = consumer.request(&[]);
    assert_eq!(errors(&consumer.client.call(fetch::Request { session_epoch: 2, ..request.clone() }).await), [71]);
    assert_eq!(errors(&consumer.client.call(request).await), [70]);

    let mut consumer = started(&[(0, 0)]).await;
    let request = consumer.request(&[]);
    assert_eq!(errors(&consumer.client.call_in(13, request).await), [106]);
    broker.stop().await.unwrap();
}
