//! Typed values, whole topics, errors in handlers, and the events of the client.

use std::collections::BTreeMap;
use std::error::Error;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tidelog_client::{Failure, NewTopic, Offset, Position, Record, ValueError};
use tidelog_proto::api::v1;
use tokio::time::{sleep, timeout};

use crate::running::{PATIENCE, Running};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_topic_of_typed_values_is_created_once_and_replayed_in_one_call() -> Result<(), Box<dyn Error>> {
    let (_running, client) = Running::with_topic("orders", 1).await;
    let admin = client.admin();
    assert!(admin.create_topic_if_missing(NewTopic::new("new")).await?.is_some());
    assert!(admin.create_topic_if_missing(NewTopic::new("orders").partitions(9)).await?.is_none());
    assert!(admin.create_topic_if_missing(NewTopic::new("bad").config("no", "such")).await.is_err());

    let (order, customer) = (BTreeMap::from([("total".to_owned(), 7)]), "ada".to_owned());
    let message = v1::Release { delay_ms: 5, is_unseen: false };
    let producer = client.producer().build().await?;
    let record = Record::to("orders").key_from(&customer).header("content-type", "text/plain");
    let framed = Record::to("orders").value_from(b"\0\0\0\0\x09{\"total\":7}");
    for (time, record) in (1..).zip([record.clone().json(&order)?, record.clone().protobuf(&message), record, framed]) {
        producer.send(record.timestamp(time)).await?.await?;
    }
    // The client has cached one partition. A replay must read the new, empty ones too.
    client.admin().create_partitions("orders", 3).await?;

    let replay = async |start, filter: &str| -> Result<_, Box<dyn Error>> {
        let mut consumer = client.consumer().replay("orders", start).filter(filter).build().await?;
        consumer.position("orders", 2)?;
        let mut records = Vec::new();
        while let Some(record) = timeout(PATIENCE, consumer.next()).await?.transpose()? {
            records.push(record);
        }
        Ok(records)
    };
    let [json, protobuf, null, framed] = &replay(Position::Start, "timestamp").await?[..] else { panic!("not 4") };
    assert_eq!((json.json::<BTreeMap<String, u8>>()?, json.key.as_deref()), (order.clone(), Some(&b"ada"[..])));
    assert_eq!((json.headers.get("content-type"), json.headers.len()), (Some(&b"application/json"[..]), 1));
    assert_eq!((protobuf.protobuf::<v1::Release>()?, protobuf.headers.get("other")), (message, None));
    assert!(matches!((null.json::<u8>(), protobuf.json::<u8>()), (Err(ValueError::Null), Err(ValueError::Json(_)))));
    assert_eq!((framed.json::<BTreeMap<String, u8>>()?, framed.schema_id(), json.schema_id()), (order, Some(9), None));
    assert_eq!(replay(Position::Timestamp(2), "value.total == 7").await?, std::slice::from_ref(framed));
    assert_eq!(replay(Position::Timestamp(99), "timestamp").await?, []);

    let mut following = client.consumer().assign_topic("orders", Position::Timestamp(99)).build().await?;
    producer.send(Record::to("orders").partition(0).value("later")).await?.await?;
    assert_eq!(timeout(PATIENCE, following.next()).await?.ok_or("ended")??.offset, Offset::new(4));
    Ok(())
}

#[test]
fn a_handler_can_pass_on_errors_boxes_and_text() {
    fn handle<E>(result: Result<(), E>) -> Result<(), Failure>
    where
        Failure: From<E>,
    {
        Ok(result?)
    }
    let failed = Err(Failure::retry("no"));
    assert_eq!(handle(Err(io::Error::other("no"))), failed);
    assert_eq!(handle(Err(Box::<dyn Error>::from("no"))), failed);
    assert_eq!(handle(Err("no")), failed);
}

#[derive(Clone, Default)]
struct Log(Arc<Mutex<Vec<u8>>>);

impl io::Write for Log {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().expect("no writer panics").write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Log {
    async fn wait_for(&self, texts: [&str; 2]) {
        let text = || String::from_utf8_lossy(&self.0.lock().expect("no writer panics")).into_owned();
        let logged = async {
            while !text().lines().any(|line| texts.iter().all(|text| line.contains(text))) {
                sleep(Duration::from_millis(10)).await;
            }
        };
        timeout(PATIENCE, logged).await.unwrap_or_else(|_| panic!("{texts:?} is not in {}", text()));
    }
}

#[tokio::test]
async fn the_client_reports_a_misspelt_topic_and_a_lost_broker() {
    let log = Log::default();
    let writer = log.clone();
    let subscriber = tracing_subscriber::fmt().with_env_filter("tidelog_client=info").with_ansi(false);
    // With a single subscriber, tracing disables an event for good if a thread without that subscriber emits it first.
    let _second = tracing::Dispatch::new(tracing::subscriber::NoSubscriber::new());
    let _logging = tracing::subscriber::set_default(subscriber.with_writer(move || writer.clone()).finish());
    let (running, client) = Running::with_topic("orders", 1).await;
    let member = client.consumer().group("billing").subscribe(["orders", "ordres"]);
    let _member = member.build().await.expect("valid settings");
    log.wait_for(["subscribed topic unavailable", "topic=ordres"]).await;
    running.stop().await;
    log.wait_for(["stream lost, reconnecting", "group member"]).await;
}
