//! Idempotent writes.

use futures_util::future::join_all;
use futures_util::stream;
use serde_json::json;
use tidelog_client::{NewTopic, Position};
use tidelog_proto::api::TopicSelector;
use tidelog_proto::api::v1::{self, broker_client::BrokerClient};
use tonic::transport::Endpoint;

use super::client::{Caller, LINES};
use super::cluster::Cluster;
use crate::users::until;

#[tokio::test]
async fn a_key_counts_for_one_caller_and_its_records() {
    let (cluster, admin, user) = Cluster::secured(1).await;
    let mut callers = vec![admin.clone(), user.clone()];
    for subject in ["ada", "bob"] {
        callers.push(user.bearing(&user.ticket(subject, "10m").await));
    }
    for (offset, caller) in callers.iter().enumerate() {
        let first = format!(r#"POST topics/t/records?key=a v => 200 "offset":{offset},"duplicate":false"#);
        caller.with("idempotency-key: k").check(&first).await;
        caller.with("idempotency-key: \"k\"").check(&first.replace("false", "true")).await;
        caller.with("idempotency-key: k").check("POST topics/t/records?key=a w => 422 other records").await;
    }
    let page = admin.read("").await;
    assert_eq!(page.all("value"), "v v v v");
    // A copy of a record, with its ID, is a new record.
    admin.with(LINES).expect(&format!("POST topics/t/records {}", page.text), 200, r#""offset":7"#).await;
    cluster.queue(&[]).await;
    let rows = "POST queues/q/tasks?delay=1s job => 200 q/0/8\n".repeat(2);
    admin.with("idempotency-key: job").check(&rows).await;
}

#[tokio::test]
async fn a_socket_keeps_the_order_of_both_kinds_of_writes() {
    let (_cluster, http) = Cluster::start(1, &[]).await;
    let mut socket = http.socket().await;
    for value in ["1", "2", "x", "3", "2", "y", "4"] {
        let key = value.parse::<u8>().is_ok().then_some(value);
        let record = json!({ "key": "b", "value": value });
        let command = json!({ "type": "publish", "id": "p", "topic": "t", "idempotency_key": key, "record": record });
        socket.run(&command.to_string(), "").await;
    }
    socket.expect(&"p:ok ".repeat(7)).await;
    assert_eq!(http.read("").await.all("value"), "1 2 x 3 y 4");
}

#[tokio::test]
async fn repeats_at_any_broker_are_dropped_at_the_same_time_and_after_a_kill() {
    let (mut cluster, http, _) = Cluster::secured(3).await;
    cluster.create(NewTopic::new("u").partitions(3).config("batch_bytes_max", "1000")).await;
    let callers = [1, 2, 3].map(|id| Caller { address: cluster.at(id).address, ..http.with("idempotency-key: k") });
    // Each partition gets several batches.
    let record = |number: u32| json!({ "key": (number > 0).then_some(number), "value": "x".repeat(200) });
    let request = format!("POST topics/u/records.json {}", json!((0..40).map(record).collect::<Vec<_>>()));
    let replies = join_all(callers.iter().map(|caller| caller.expect(&request, 200, ""))).await;
    assert_eq!(replies.iter().map(|reply| reply.text.matches("false").count()).sum::<usize>(), 40);
    cluster.brokers.kill(3).unwrap();
    let repeat = callers[1].expect(&request, 200, "").await;
    assert_eq!(repeat.text, replies[2].text.replace("false", "true"));
    assert_eq!(http.expect("GET topics/u/records", 200, "").await.text.lines().count(), 40);
}

/// The key `f` moves to the partition that `b` leaves, and was confirmed with the offset of `b`.
#[tokio::test]
async fn a_repeat_after_more_partitions_is_not_taken_for_other_records() {
    let (cluster, http) = Cluster::start(1, &[]).await;
    cluster.create(NewTopic::new("u").partitions(2)).await;
    let caller = http.with("idempotency-key: k");
    let request = r#"POST topics/u/records.json [{"key":"b","value":"1"},{"key":"f","value":"2"}]"#;
    caller.expect(request, 200, r#"[{"partition":0,"offset":0,"#).await;
    cluster.native.admin().create_partitions("u", 3).await.unwrap();
    http.expect("GET topics/u/records?partition=2", 200, "").await;
    caller.expect(request, 200, r#"{"partition":0,"offset":1,"duplicate":false}]"#).await;
}

/// Records without a key left or joined those that name their partition, and the repeat got 422.
#[tokio::test]
async fn a_repeat_of_records_without_keys_is_accepted_after_more_partitions() {
    let (cluster, http) = Cluster::start(1, &[]).await;
    let with_id = |id: &str| json!({ "value": id, "headers": { "tidelog-message-id": id } });
    let bodies = [json!([{ "value": 1, "partition": 0 }, { "value": 2 }]), json!(["a", "b", "f"].map(with_id))];
    let write_all = async || {
        for (key, body) in bodies.iter().cycle().take(16).enumerate() {
            let caller = http.with(&format!("idempotency-key: {key}"));
            caller.expect(&format!("POST topics/t/records.json {body}"), 200, "").await;
        }
    };
    write_all().await;
    cluster.native.admin().create_partitions("t", 3).await.unwrap();
    http.read("partition=2").await;
    write_all().await;
}

#[tokio::test]
async fn a_repeat_at_a_full_queue_gets_the_first_answer() {
    let (cluster, http) = Cluster::start(1, &[]).await;
    cluster.queue(&[("length_max", "1"), ("on_overflow", "refuse")]).await;
    let caller = http.with("idempotency-key: k");
    caller.check("POST topics/t/records v => 200").await;
    until("a refusal", async || http.call("POST topics/t/records more").await.status == 503).await;
    caller.check(r#"POST topics/t/records v => 200 "offset":0,"duplicate":true"#).await;
    caller.check("POST topics/t/records w => 422").await;
    http.with("idempotency-key: new").check("POST topics/t/records v => 503 length_max").await;
}

#[tokio::test]
async fn a_new_leader_does_not_take_the_copy_of_a_client_for_the_write() {
    let (mut cluster, http) = Cluster::start(1, &[]).await;
    http.with("idempotency-key: k").check("POST topics/t/records v => 200").await;
    let mut consumer = cluster.native.consumer().replay("t", Position::Start).build().await.unwrap();
    let copy = v1::ProduceBatch {
        topic: Some((&TopicSelector::Name("t".parse().unwrap())).into()),
        record_batch: consumer.next_batch().await.unwrap().unwrap().stored().bytes().clone(),
        ..Default::default()
    };
    let channel = Endpoint::from_shared(format!("http://{}", http.address)).unwrap().connect().await.unwrap();
    let request = v1::ProduceRequest { acks: v1::Acks::All.into(), timeout_ms: None, batches: vec![copy] };
    BrokerClient::new(channel).produce(stream::iter([request])).await.unwrap().into_inner().message().await.unwrap();
    assert_eq!(http.read("").await.all("value"), "v v");
    cluster.brokers.kill(1).unwrap();
    cluster.brokers.restart(1).await.unwrap();
    let caller = cluster.at(1).with("idempotency-key: k");
    until("the broker serves", async || caller.call("GET topics/t/records").await.status == 200).await;
    caller.check(r#"POST topics/t/records v => 200 "offset":0,"duplicate":true"#).await;
}

/// The error had the code of the last try, which found no leader, and a socket took that for "not stored".
#[tokio::test]
async fn an_unknown_outcome_has_its_code_and_no_repeat_moves_to_another_partition() {
    let (cluster, http) = Cluster::start(3, &[]).await;
    cluster.create(NewTopic::new("u").partitions(3).replication_factor(1)).await;
    http.check("GET topics/u/records => 200").await;
    let remote = (0..3).find(|it| cluster.brokers.high_watermark(3, "u", *it).is_some()).unwrap();
    let write = async |key: u32| http.with(&format!("idempotency-key: {key}")).call("POST topics/u/records v").await;
    let mut key = 0;
    while write(key).await.all("partition") != remote.to_string() {
        key += 1;
    }
    let mut socket = http.socket().await;
    let record = json!({ "value": "v" });
    let repeat =
        json!({ "type": "publish", "id": "p", "topic": "u", "idempotency_key": key.to_string(), "record": record });
    let paused = cluster.brokers.pause(3).await;
    socket.run(&repeat.to_string(), "p:error:REQUEST_TIMED_OUT").await;
    drop(paused);
    assert_eq!(socket.run(&repeat.to_string(), "p:ok").await["data"]["duplicate"], true);
}
