//! Writes and reads.

use futures_util::future::join_all;
use serde_json::Value;
use tidelog_client::{NewTopic, Offset, Record};

use super::client::LINES;
use super::cluster::Cluster;

#[tokio::test]
async fn a_write_stores_its_body_and_parameters_over_both_versions_of_http() {
    let (_cluster, http) = Cluster::start(1, &[("auto_create_topics", "true")]).await;
    let rows = r#"POST topics/t/records?key=%C3%A9+1&header=a=b=c&partition=0 {"id": 7} => 200 {"partition":0,"offset":
        GET topics/t/records?from=-1 => 200 {"headers":[{"key":"a","value":"b=c"}],"key":"é 1","offset":
        GET topics/t/records?filter=value.id%3D%3D7&from=-1 => 200 "topic":"t","value":"{\"id\": 7}"}
        POST topics/t/records?priority=3 => 200
        GET topics/t/records?from=-1 => 200 {"headers":[{"key":"tidelog-priority","value":"3"}],"key":null
        GET topics/t/records?from=-1 => 200 "value":""}
        POST topics/new/records v => 200"#;
    http.check(rows).await;
    http.http2().check(rows).await;
}

#[tokio::test]
async fn positions_exist_behind_an_open_transaction_and_count_back_from_the_last_record() {
    let (cluster, http) = Cluster::start(1, &[]).await;
    let mut producer = cluster.native.producer().transactional("p").build().await.unwrap();
    let transaction = producer.begin().await.unwrap();
    transaction.send_with_delivery(Record::to("t").value("open")).await.unwrap().await.unwrap();
    http.write("skipped wanted").await;
    let page = http.read("from=2").await;
    let later = http.read("from=@2200-01-01T00:00").await;
    assert_eq!(http.read(&page.onward()).await.text, "");
    let mut events = http.follow("from=2", "live").await;
    for _ in 0..5 {
        transaction.send_with_delivery(Record::to("t").value("last")).await.unwrap().await.unwrap();
    }
    transaction.abort().await.unwrap();
    events.expect("wanted").await;
    assert_eq!(http.read(&page.onward()).await.all("value"), "wanted");
    assert_eq!(http.read(&later.onward()).await.text, "");
    assert_eq!(http.read("from=-1").await.all("value"), "wanted");
}

#[tokio::test]
async fn lines_are_stored_together_or_not_at_all() {
    let (_cluster, http) = Cluster::start(1, &[]).await;
    let (one, two) = (r#"{"value":1.10}"#, r#"{"key":"own","value":"two"}"#);
    for (body, status, part) in [
        (format!("{one}\n{two}\n"), 200, "{\"partition\":0,\"offset\":0}\n{\"partition\":0,\"offset\":1}\n"),
        (format!("\u{feff}{one}\r\n{two}\r\n"), 200, ""),
        (format!("\n{one}\n \t\r\n\n{two}"), 200, ""),
        (format!("{one}{two}"), 200, ""),
        (format!("{one}\r\n\r\n{{\"value\":1,\"kye\":2}}"), 400, "line 3: "),
        (format!("{one}\n{{\"value\":1,\"partition\":1}}"), 404, "line 2: "),
        (format!("{one}\n{{\"value\":"), 400, "line 2"),
        (format!(r#"{{"value":1,"headers":{:?}}}"#, vec![""; 20_000]), 400, "number of headers"),
        (format!("[{one}]"), 400, "array"),
        (one.chars().flat_map(|it| [it, '\0']).collect(), 400, "UTF-16"),
        ("\u{feff}\r\n".into(), 400, "no records"),
    ] {
        let before = http.read("from=end").await;
        http.with(LINES).expect(&format!("POST topics/t/records?key=k {body}"), status, part).await;
        let stored = http.read(&before.onward()).await;
        assert_eq!(
            [stored.all("key"), stored.all("value")],
            if status == 200 { ["k own", "1.10 two"] } else { [""; 2] }
        );
    }
}

#[tokio::test]
async fn a_bad_record_fails_no_record_of_another_caller() {
    let (cluster, http) = Cluster::start(1, &[]).await;
    let topic = NewTopic::new("c").partitions(1).config("cleanup_policy", "compact").config("headers_max", "1");
    cluster.create(topic.config("batch_bytes_max", "1000")).await;
    let ([fits, large], http) = ([900, 990].map(|it| format!(r#""key":1,"value":"{:it$}""#, "")), http.with(LINES));
    let rows = [
        (r#""key":1,"value":1"#, 200),
        (r#""value":1"#, 400),
        (r#""key":1,"value":1,"headers":{"a":1,"b":2}"#, 400),
        (r#""key":1,"value":1,"timestamp_ms":9223372036854775807"#, 400),
        (r#""key":1,"value":1,"timestamp_ms":-9223372036854775808"#, 200),
        (&fits, 200),
        (&large, 413),
    ];
    let write = async |(fields, status)| http.expect(&format!("POST topics/c/records {{{fields}}}"), status, "").await;
    join_all(rows.repeat(8).into_iter().map(write)).await;
    assert_eq!(cluster.brokers.high_watermark(1, "c", 0), Some(Offset::new(24)));
}

#[tokio::test]
async fn a_read_selects_records_and_its_cursor_continues_behind_them() {
    let (_cluster, http) = Cluster::start(1, &[]).await;
    http.write("a0 b1 a2 c3").await;
    for (query, values, rest) in [
        ("from=end", "", ""),
        ("from=1&limit=2", "b1 a2", "c3"),
        ("from=-9&limit=1", "a0", "b1 a2 c3"),
        ("from=@-1h&partition=0", "a0 b1 a2 c3", ""),
        ("from=@2200-01-01T00:00", "", ""),
        ("key=b&limit=1", "b1", "a2 c3"),
        ("key=b&key=a&prefix=a", "a0 b1 a2", ""),
        ("filter=value~%22[23]%22", "a2 c3", ""),
        ("key=x&wait=50ms", "", ""),
    ] {
        let page = http.read(query).await;
        assert_eq!([page.all("value"), http.read(&page.onward()).await.all("value")], [values, rest], "{query}");
        assert_eq!(page.headers["tidelog-caught-up"], rest.is_empty().to_string(), "{query}");
    }
    http.write(&vec!["x".repeat(600_000); 3].join(" ")).await;
    let page = http.read("key=x").await;
    assert_eq!([page.all("offset"), http.read(&page.onward()).await.all("offset")], ["4 5", "6"]);
}

#[tokio::test]
async fn a_waiting_read_ends_with_its_first_records() {
    let (cluster, http) = Cluster::start(1, &[]).await;
    let (page, ()) = tokio::join!(http.read("key=a&wait=30s&limit=1"), async {
        cluster.expect_metrics("streams 1").await;
        http.write("b0").await;
        http.write("a1 a2").await;
    });
    assert_eq!([page.all("value"), http.read(&page.onward()).await.all("value")], ["a1", "a2"]);
}

#[tokio::test]
async fn readers_see_only_committed_transactions() {
    let (cluster, http) = Cluster::start(1, &[]).await;
    let mut producer = cluster.native.producer().transactional("id").build().await.unwrap();
    for (commits, values) in [(false, "after"), (true, "inside after")] {
        let (before, transaction) = (http.read("from=end").await, producer.begin().await.unwrap());
        transaction.send_with_delivery(Record::to("t").value("inside")).await.unwrap().await.unwrap();
        http.write("after").await;
        let (during, mut events) = (http.read(&before.onward()).await, http.follow("", "live").await);
        if commits { transaction.commit().await } else { transaction.abort().await }.unwrap();
        events.expect(values).await;
        assert_eq!([during.all("value"), http.read(&during.onward()).await.all("value")], ["", values]);
    }
}

#[tokio::test]
async fn readers_learn_of_added_partitions_deleted_records_and_a_deleted_topic() {
    let (cluster, http) = Cluster::start(1, &[]).await;
    let (admin, from, mut live) = (cluster.native.admin(), http.read("").await.onward(), http.follow("", "live").await);
    let read = format!("GET topics/t/records?{from}");
    admin.create_partitions("t", 2).await.unwrap();
    live.expect("live").await;
    http.check("POST topics/t/records?partition=1 a => 200\nPOST topics/t/records?partition=1 b => 200").await;
    live.expect("a b").await;
    assert_eq!([http.read(&from).await.all("value"), http.read("partition=0").await.text], ["a b", ""]);
    admin.delete_records("t", 1, Offset::new(1)).await.unwrap();
    http.expect(&read, 410, "0 to 0 of t/1 were deleted").await;
    http.follow(&from, "reset:OFFSET_OUT_OF_RANGE b live").await;
    admin.delete_topic("t").await.unwrap();
    live.expect("closed:UNKNOWN_TOPIC_OR_PARTITION end").await;
    http.expect(&read, 404, "no topic t").await;
    cluster.create(NewTopic::new("t").partitions(2)).await;
    http.check("POST topics/t/records?partition=1 new => 200").await;
    http.expect(&read, 410, "was deleted").await;
    http.follow(&from, "reset:UNKNOWN_TOPIC_ID new live").await;
    cluster.expect_metrics("resets_total 2").await;
}

#[tokio::test]
async fn pages_take_the_partitions_in_turn_as_objects_with_their_cursor() {
    let (cluster, http) = Cluster::start(1, &[]).await;
    cluster.create(NewTopic::new("u").partitions(2)).await;
    let lines = r#"{"value":1,"partition":0}{"value":1,"partition":1}{"value":1,"partition":null}"#.repeat(100);
    http.with(LINES).expect(&format!("POST topics/u/records {lines}"), 200, "").await;
    let (mut from, mut counts) = ("start".to_owned(), [0; 2]);
    for _ in 0..40 {
        let page = http.expect(&format!("GET topics/u/records.json?limit=2&from={from}"), 200, "false}").await;
        for record in serde_json::from_str::<[Value; 2]>(&page.all("records")).unwrap() {
            let count = &mut counts[usize::from(record["partition"] == 1)];
            assert_eq!(record["offset"], *count);
            *count += 1;
        }
        from = page.all("cursor");
    }
    assert!(!counts.contains(&0), "{counts:?}");
    http.with("content-type: multipart/form-data; boundary=x").check("POST topics/u/records v => 415 form").await;
}
