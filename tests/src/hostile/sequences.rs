//! Sequence numbers of idempotent producers: gaps, duplicates, old epochs.

use tidelog_proto::api::v1;
use tidelog_proto::batch::{ProducerStamp, RecordBatch};
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::ids::{ProducerEpoch, ProducerId, Sequence};
use tidelog_raft::BATCHES_MAX;
use tonic::Status;

use super::host::{Host, PLAIN, good, good_batch};
use super::row::Row;
use super::seen::{Seen, body};

/// The partition to which the test cases of this file produce.
const PARTITION: u32 = 1;

/// Epoch and sequence of a batch.
type Place = (u16, u32);

/// Returns a test case in which a new producer first stores the batches `stored`, and then sends the batches `sent` in
/// one request. `must` is the expected result of the last batch.
fn row(what: &str, must: Seen, stored: Vec<Place>, sent: &'static [Place]) -> Row {
    Row::new(format!("a producer with {what}"), must, async move |host: &Host| {
        let answer = host.broker().init_producer_id(v1::InitProducerIdRequest {}).await?;
        let Some(v1::init_producer_id_response::Result::Producer(identity)) = answer.into_inner().result else {
            panic!("no identity")
        };
        for place in stored {
            assert_eq!(send(host, identity.producer_id, &[place]).await?, Seen::Answered);
            host.stored(PLAIN, PARTITION, 1);
        }
        send(host, identity.producer_id, sent).await
    })
}

async fn send(host: &Host, producer_id: u64, places: &[Place]) -> Result<Seen, Status> {
    let batch = |(epoch, sequence): &Place| {
        let (id, epoch) = (ProducerId::new(producer_id), ProducerEpoch::new(*epoch));
        let stamp = ProducerStamp { id, epoch, base_sequence: Some(Sequence::new(*sequence)) };
        let batch = RecordBatch::parse(good_batch()).and_then(RecordBatch::verified).expect("the batch is valid");
        let record_batch = batch.with_producer(stamp).expect("the header has these fields").into_bytes();
        v1::ProduceBatch { correlation_id: (*sequence).into(), partition: PARTITION, record_batch, ..good() }
    };
    let batches = places.iter().map(batch).collect();
    host.produce_request(v1::ProduceRequest { batches, ..Default::default() }).await
}

pub(super) fn rows() -> Vec<Row> {
    const BEFORE_FIRST: u32 = i32::MAX.unsigned_abs();
    let (gap, repeated) = (|| body(ErrorCode::OutOfOrderSequence), || body(ErrorCode::DuplicateSequence));
    let many = (0..).take(BATCHES_MAX + 1).map(|sequence| (0, sequence)).collect();
    vec![
        row("a gap after its last batch", gap(), vec![(0, 0)], &[(0, 2)]),
        row("a sequence just before the first, after wraparound", gap(), vec![(0, 0)], &[(0, BEFORE_FIRST)]),
        row("a batch that is sent twice and stored once", Seen::Answered, vec![(0, 0)], &[(0, 0)]),
        row("a batch that is too old for its offset to be known", repeated(), many, &[(0, 0)]),
        row("a batch of an older epoch", body(ErrorCode::InvalidProducerEpoch), vec![(1, 0)], &[(0, 0)]),
        row("a newer epoch that does not start with 0", gap(), vec![(0, 0)], &[(1, 1)]),
        // Sequence 5 is refused because it leaves a gap. Sequence 6 continues from that refused batch, so it must fail
        // too.
        row("a valid batch after a refused one", body(ErrorCode::NotLeader), vec![(0, 0)], &[(0, 5), (0, 6)]),
    ]
}
