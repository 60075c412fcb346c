//! Batches of idempotent producers that arrive out of order.

use tidelog_kafka::codec::api_versions;
use tidelog_kafka::codec::produce::PartitionProduceResponse;
use tidelog_proto::batch::{BatchBuilder, Compression, NewRecord, ProducerStamp};
use tidelog_proto::ids::{ProducerEpoch, ProducerId, Sequence};

use super::client::{Client, create, produce, start};

/// Sends one record outside of a transaction. Returns its offset, or the error code.
pub(super) async fn send(client: &mut Client, producer_id: u64, sequence: u32) -> Result<i64, i16> {
    let answer = answer_to(client, producer_id, sequence).await;
    if answer.error_code == 0 { Ok(answer.base_offset) } else { Err(answer.error_code) }
}

async fn answer_to(client: &mut Client, producer_id: u64, sequence: u32) -> PartitionProduceResponse {
    let base_sequence = Some(Sequence::new(sequence));
    let stamp = ProducerStamp { id: ProducerId::new(producer_id), epoch: ProducerEpoch::new(0), base_sequence };
    let mut builder = BatchBuilder::new(Compression::None).producer(stamp);
    builder.push(&NewRecord::default()).unwrap();
    let mut response = client.call_in(11, produce("t", 0, builder.finish().unwrap().into_bytes())).await;
    response.responses[0].partition_responses.remove(0)
}

/// Sends an old sequence number, and returns whether the message calls it stored. The code must not be
/// DUPLICATE_SEQUENCE: Sarama reuses sequence numbers for other records, and takes that code for a success.
async fn is_called_stored(client: &mut Client, sequence: u32) -> bool {
    let answer = answer_to(client, 1, sequence).await;
    assert_eq!(answer.error_code, 45);
    answer.error_message.unwrap().contains("was appended")
}

async fn introduce(client: &mut Client, software: &str) {
    client.call(api_versions::Request { client_software_name: software.to_owned(), ..Default::default() }).await;
}

/// Producers send their next batches to a new leader while one still waits at the old leader. If the new leader stores
/// them, librdkafka reports the overtaken one as delivered.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unknown_producer_cannot_overtake_its_oldest_batch() {
    let (broker, _dir) = start(&[]).await;
    let mut client = Client::of(&broker).await;
    client.call(create("t", 1)).await;
    // A program may give librdkafka its own name.
    introduce(&mut client, "ClickHouse").await;
    // The producer that begins at 70 stands for a forgotten one.
    for (producer, first, offset) in [(1, 0, 0), (2, 70, 2)] {
        assert_eq!(send(&mut client, producer, first + 1).await, Err(6));
        assert_eq!(send(&mut Client::of(&broker).await, producer, first + 2).await, Err(6));
        assert_eq!(send(&mut client, producer, first).await, Ok(offset));
        assert_eq!(send(&mut client, producer, first + 1).await, Ok(offset + 1));
    }
    // If nothing was overtaken, the same batch comes back.
    assert_eq!([send(&mut client, 3, 70).await, send(&mut client, 3, 70).await], [Err(6), Ok(4)]);
    broker.stop().await.unwrap();
}

/// A forgotten producer of these clients must get no error, or it stalls or loses records. kafkajs sends no name.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_that_retries_badly_begins_anywhere_and_an_overtaken_batch_is_not_confirmed() {
    let (broker, _dir) = start(&[]).await;
    Client::of(&broker).await.call(create("t", 1)).await;
    let clients = [None, Some(""), Some("kgo"), Some("sarama"), Some("platformatic-kafka")];
    for (producer, software) in (0..).zip(clients) {
        let mut client = Client::of(&broker).await;
        if let Some(software) = software {
            introduce(&mut client, software).await;
        }
        assert_eq!(send(&mut client, producer, 1).await, Ok(producer.cast_signed()));
        assert_eq!(send(&mut client, producer, 0).await, Err(45));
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
    assert_eq!([is_called_stored(&mut client, 5).await, is_called_stored(&mut client, 4).await], [true, false]);
    broker.stop().await.unwrap();

    let (broker, _unused) = start(&[("data_dir", dir.path().to_str().unwrap())]).await;
    let mut client = Client::of(&broker).await;
    let led = async { while send(&mut client, 1, 24).await != Ok(19) {} };
    tokio::time::timeout(super::client::PATIENCE, led).await.unwrap();
    assert_eq!([is_called_stored(&mut client, 5).await, is_called_stored(&mut client, 4).await], [true, false]);
    broker.stop().await.unwrap();
}
