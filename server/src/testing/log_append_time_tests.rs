//! Tests of topics with `timestamp_type=log_append_time`, which use the leader's clock instead of the producer's
//! timestamps.

use tidelog_broker::clock::now_ms;
use tidelog_proto::api::v1;
use tidelog_proto::batch::{DecodeLimits, TimestampType};
use tidelog_proto::ids::Offset;
use tidelog_raft::ReplicatedLog as _;

use crate::testing::logs::{batch_of, settings};
use crate::testing::server::{TestServer, topic_ref};
use crate::testing::streams::{acks, appended_of, entry, produce_request};

/// Regression test: `timestamp_type=log_append_time` had no effect. The log kept the producer's timestamps, and
/// acknowledgements carried no append time.
#[tokio::test]
async fn records_and_acks_have_the_log_append_time() {
    let mut server = TestServer::start(1).await;
    server.hosted[0].set_settings(settings(&[("timestamp_type", "log_append_time")]));
    let before_ms = now_ms();
    let (requests, mut responses) = server.produce().await;
    let request = produce_request(vec![entry(1, 0, &batch_of(&["a", "b"]))]);
    requests.send(request).await.expect("an open stream");
    let acks = acks(&mut responses, 1).await;
    let appended = appended_of(&acks[0]);
    let first_ms = appended.log_append_time_ms.expect("the leader's time");

    let record = v1::NewRecord { value: Some("c".into()), timestamp_ms: Some(5), ..Default::default() };
    let request = v1::ProduceRecordsRequest { topic: topic_ref(), partition: Some(0), acks: 0, records: vec![record] };
    let results = server.client.produce_records(request).await.expect("a response").into_inner().results;
    let Some(v1::produce_records_result::Result::Appended(appended)) = &results[0].result else {
        panic!("{results:?}")
    };
    let second_ms = appended.timestamp_ms;

    let after_ms = now_ms();
    assert!([before_ms, first_ms, second_ms, after_ms].is_sorted(), "{before_ms} {first_ms} {second_ms} {after_ms}");
    let read = server.logs[0].reader().read(Offset::ZERO, Offset::new(3), u64::MAX).expect("a readable log");
    let mut times = Vec::new();
    for batch in &read.batches {
        assert_eq!(batch.header().attributes().timestamp_type(), TimestampType::LogAppendTime);
        times.extend(
            batch
                .records(DecodeLimits::DEFAULT)
                .expect("a valid batch")
                .map(|record| record.expect("a valid record").timestamp),
        );
    }
    assert_eq!(times, [first_ms, first_ms, second_ms]);
}
