//! Creating, changing and deleting topics.

use tidelog_client::{ConfigChange, NewTopic, Offset, Record};
use tidelog_proto::api::v1;
use tidelog_proto::api::v1::broker_client::BrokerClient;
use tidelog_prove::until;
use tonic::transport::Endpoint;

use crate::running::{Running, create, read_all, send};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_topic_is_created_described_extended_and_deleted() {
    let running = Running::start(&[("num_partitions", "3")]).await;
    let client = running.client().await;
    let admin = client.admin();
    admin.create_topic(NewTopic::new("orders").config("retention_ms", "60000")).await.expect("the topic is created");
    let again = admin.create_topic(NewTopic::new("orders")).await.expect_err("it is there");
    assert!(again.to_string().contains("orders"), "{again}");
    assert_eq!(admin.describe_topic("orders").await.expect("the topic exists").partitions.len(), 3);
    let topics = admin.list_topics(false).await.expect("the broker responds");
    assert_eq!(topics.iter().map(|topic| topic.name.as_str()).collect::<Vec<_>>(), ["orders"]);

    admin.create_partitions("orders", 5).await.expect("the topic has more partitions");
    assert_eq!(admin.describe_topic("orders").await.expect("the topic exists").partitions.len(), 5);
    assert!(admin.create_partitions("orders", 4).await.is_err(), "the number of partitions cannot shrink");

    let topic_dirs = || {
        let entries = std::fs::read_dir(running.dir.path().join("data")).expect("the data directory");
        entries.filter(|entry| entry.as_ref().expect("an entry").path().is_dir()).count()
    };
    assert_eq!(topic_dirs(), 2, "the topic's, and that of the metadata");
    admin.delete_topic("orders").await.expect("it goes");
    assert!(admin.describe_topic("orders").await.is_err());
    until("its files go", async || (topic_dirs() <= 1).then_some(())).await;

    // A topic that is recreated under the name of a deleted topic starts empty.
    create(&client, "orders", 1).await;
    assert_eq!(read_all(&client, "orders", 1).await[&0], Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partitions_accept_records_as_soon_as_metadata_lists_them() {
    let (running, client) = Running::with_topic("wide", 60).await;
    // Start with the newest partition, which has had the least time to elect a leader.
    produce_once(&running, "wide", (0..60).rev()).await;
    client.admin().create_partitions("wide", 120).await.expect("the topic has more partitions");
    produce_once(&running, "wide", (60..120).rev()).await;
    let running = running.restart().await;
    produce_once(&running, "wide", (0..120).rev()).await;
}

/// Sends one record to each of these partitions, without retries.
async fn produce_once(running: &Running, topic: &str, partitions: impl Iterator<Item = u32>) {
    let address = format!("http://{}", running.broker.address());
    let channel = Endpoint::from_shared(address).expect("an address").connect().await.expect("the port is open");
    let mut broker = BrokerClient::new(channel);
    for partition in partitions {
        let request = v1::ProduceRecordsRequest {
            topic: Some(v1::TopicRef { by: Some(v1::topic_ref::By::Name(topic.to_owned())) }),
            partition: Some(partition),
            acks: v1::Acks::All.into(),
            records: vec![v1::NewRecord { value: Some("at once".into()), ..Default::default() }],
        };
        let response = broker.produce_records(request).await.expect("the broker responds").into_inner();
        let result = response.results.into_iter().next().and_then(|result| result.result);
        assert!(matches!(result, Some(v1::produce_records_result::Result::Appended(_))), "{partition}: {result:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn errors_of_invalid_topics_name_the_value_and_the_limit() {
    let running = Running::start(&[]).await;
    let client = running.client().await;
    let admin = client.admin();
    let refused = [
        (NewTopic::new("no spaces"), "no spaces"),
        (NewTopic::new("x".repeat(250)), "249"),
        (NewTopic::new("t").partitions(0), "0"),
        (NewTopic::new("t").partitions(1_000_000), "4096"),
        (NewTopic::new("t").config("retention_m", "1"), "retention_ms"),
        (NewTopic::new("t").config("segment_bytes", "1"), "segment_bytes"),
        (NewTopic::new("__audit"), "reserved"),
    ];
    for (topic, named) in refused {
        let error = admin.create_topic(topic).await.expect_err(named).to_string();
        assert!(error.contains(named), "{error} does not name {named}");
    }
    assert!(admin.list_topics(true).await.expect("the broker responds").is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn topic_configs_take_effect_without_a_restart() {
    let (_running, client) = Running::with_topic("t", 1).await;
    let producer = client.producer().build().await.expect("valid settings");
    let large = || Record::to("t").value("x".repeat(3000));
    producer.send(large()).await.expect("the buffer has room").await.expect("it fits");
    let change = [ConfigChange::Set { key: "batch_bytes_max".to_owned(), value: "2048".to_owned() }];
    client.admin().alter_topic_configs("t", change).await.expect("a valid request");
    let refused = producer.send(large()).await.expect("the buffer has room").await.expect_err("it is too large now");
    assert!(refused.to_string().contains("2048"), "{refused}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deleted_records_stay_deleted_after_a_restart() {
    let (running, client) = Running::with_topic("t", 1).await;
    send(&client, (0..50).map(|number| Record::to("t").value(number.to_string()))).await;
    let start = client.admin().delete_records("t", 0, Offset::new(20)).await.expect("a valid request");
    assert_eq!(start, Offset::new(20));
    let beyond = client.admin().delete_records("t", 0, Offset::new(51)).await.expect_err("there is no such record");
    assert!(beyond.to_string().contains("51"), "{beyond}");
    drop(client);
    let running = running.restart().await;
    let described = running.client().await.admin().describe_topic("t").await.expect("the topic exists");
    let replica = described.partitions[0].replica.as_ref().expect("it is held here");
    assert_eq!((replica.log_start_offset, replica.high_watermark), (Offset::new(20), Offset::new(50)));
}
