//! Batches of idempotent producers that arrive out of order.

use tidelog_proto::batch::{BatchBuilder, Compression, NewRecord, ProducerStamp};
use tidelog_proto::ids::{ProducerEpoch, ProducerId, Sequence};

use super::client::{Client, create, produce, start};

/// Sends one record outside of a transaction. Returns its offset, or the error code.
pub(super) async fn send(client: &mut Client, producer_id: u64, sequence: u32) -> Result<i64, i16> {
    let base_sequence = Some(Sequence::new(sequence));
    let stamp = ProducerStamp { id: ProducerId::new(producer_id), epoch: ProducerEpoch::new(0), base_sequence };
    let mut builder = BatchBuilder::new(Compression::None).producer(stamp);
    builder.push(&NewRecord::default()).unwrap();
    let response = client.call_in(11, produce("t", 0, builder.finish().unwrap().into_bytes())).await;
    let answer = &response.responses[0].partition_responses[0];
    if answer.error_code == 0 { Ok(answer.base_offset) } else { Err(answer.error_code) }
}

/// Java's producer sends its next batches to a new leader while one still waits at the old leader. The new one took
/// them, and answered the retry with DUPLICATE_SEQUENCE, which clients report as a success.
///
/// A forgotten producer looks the same, and must get no error: kafkajs would reuse sequence numbers in other partitions.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unknown_producer_begins_anywhere_and_an_overtaken_batch_is_not_confirmed() {
    let (broker, _dir) = start(&[]).await;
    let mut client = Client::of(&broker).await;
    client.call(create("t", 1)).await;
    for (producer, first, offset) in [(1, 0, 0), (2, 70, 1)] {
        assert_eq!(send(&mut client, producer, first + 1).await, Ok(offset));
        assert_eq!(send(&mut client, producer, first).await, Err(45));
    }
    broker.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_stored_batch_is_called_a_duplicate_also_after_a_restart() {
    let (broker, dir) = start(&[]).await;
    let mut client = Client::of(&broker).await;
    client.call(create("t", 1)).await;
    for sequence in 5..25 {
        assert_eq!(send(&mut client, 1, sequence).await, Ok(i64::from(sequence) - 5));
    }
    assert_eq!([send(&mut client, 1, 5).await, send(&mut client, 1, 4).await], [Err(46), Err(45)]);
    broker.stop().await.unwrap();

    let (broker, _unused) = start(&[("data_dir", dir.path().to_str().unwrap())]).await;
    let mut client = Client::of(&broker).await;
    let led = async { while send(&mut client, 1, 24).await != Ok(19) {} };
    tokio::time::timeout(super::client::PATIENCE, led).await.unwrap();
    assert_eq!([send(&mut client, 1, 5).await, send(&mut client, 1, 4).await], [Err(46), Err(45)]);
    broker.stop().await.unwrap();
}
