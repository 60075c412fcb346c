//! Requests and responses of `Produce` and `Fetch` streams.

use bytes::Bytes;
use tidelog_proto::api::v1;
use tidelog_proto::api::v1::fetch_command::Command;
use tidelog_proto::api::v1::fetch_item::Item;
use tidelog_proto::api::v1::fetch_open::Position;
use tidelog_proto::batch::{DecodeLimits, Record, RecordBatch};
use tidelog_proto::error_code::ErrorCode;
use tokio::sync::mpsc::Sender;
use tonic::Streaming;

use crate::testing::server::{TestServer, next, topic_ref};

pub(crate) fn entry(correlation_id: u64, partition: u32, batch: &RecordBatch) -> v1::ProduceBatch {
    raw(correlation_id, partition, batch.bytes().clone())
}

pub(crate) fn raw(correlation_id: u64, partition: u32, record_batch: Bytes) -> v1::ProduceBatch {
    v1::ProduceBatch { correlation_id, topic: topic_ref(), partition, record_batch, ..Default::default() }
}

pub(crate) fn produce_request(batches: Vec<v1::ProduceBatch>) -> v1::ProduceRequest {
    v1::ProduceRequest { acks: 0, timeout_ms: None, batches }
}

/// Collects `count` acknowledgements.
pub(crate) async fn acks(responses: &mut Streaming<v1::ProduceResponse>, count: usize) -> Vec<v1::ProduceAck> {
    let mut acks = Vec::new();
    while acks.len() < count {
        acks.extend(next(responses).await.acks);
    }
    assert_eq!(acks.len(), count);
    acks
}

pub(crate) fn appended_of(ack: &v1::ProduceAck) -> &v1::AppendedBatch {
    match &ack.result {
        Some(v1::produce_ack::Result::Appended(appended)) => appended,
        other => panic!("{other:?}"),
    }
}

pub(crate) fn offset_of(ack: &v1::ProduceAck) -> u64 {
    appended_of(ack).base_offset
}

pub(crate) fn error_of(ack: &v1::ProduceAck) -> &v1::Error {
    match &ack.result {
        Some(v1::produce_ack::Result::Error(error)) => error,
        other => panic!("{other:?}"),
    }
}

pub(crate) fn code_of(ack: &v1::ProduceAck) -> ErrorCode {
    error_of(ack).known_code().unwrap()
}

pub(crate) fn open(partition: u32, position: Position) -> v1::FetchOpen {
    v1::FetchOpen { topic: topic_ref(), partition, position: Some(position), generation: 1, ..Default::default() }
}

pub(crate) fn command(fetch_id: u32, command: Command) -> v1::FetchCommand {
    v1::FetchCommand { fetch_id, command: Some(command) }
}

pub(crate) fn fetch_request(credit_bytes: u32, commands: Vec<v1::FetchCommand>) -> v1::FetchRequest {
    v1::FetchRequest { credit_bytes, commands }
}

pub(crate) fn named(name: v1::NamedOffset) -> Position {
    Position::Named(name.into())
}

/// Reads a stream item by item.
pub(crate) struct Reader {
    pub(crate) responses: Streaming<v1::FetchResponse>,
    items: std::vec::IntoIter<v1::FetchItem>,
}

impl Reader {
    pub(crate) fn new(responses: Streaming<v1::FetchResponse>) -> Self {
        Self { responses, items: Vec::new().into_iter() }
    }

    /// Opens a stream.
    pub(crate) async fn of(server: &mut TestServer) -> (Sender<v1::FetchRequest>, Self) {
        let (requests, responses) = server.fetch().await;
        (requests, Self::new(responses))
    }

    pub(crate) async fn next(&mut self) -> v1::FetchItem {
        loop {
            if let Some(item) = self.items.next() {
                return item;
            }
            self.items = next(&mut self.responses).await.items.into_iter();
        }
    }

    pub(crate) async fn opened(&mut self) -> v1::FetchOpened {
        match self.next().await.item {
            Some(Item::Opened(opened)) => opened,
            other => panic!("{other:?}"),
        }
    }

    pub(crate) async fn closed(&mut self) -> v1::FetchClosed {
        match self.next().await.item {
            Some(Item::Closed(closed)) => *closed,
            other => panic!("{other:?}"),
        }
    }

    pub(crate) async fn error(&mut self) -> v1::Error {
        let closed = self.closed().await;
        assert_eq!(closed.reason(), v1::FetchCloseReason::Failed);
        closed.error.unwrap()
    }

    /// Reads `count` records and returns their offsets.
    pub(crate) async fn offsets(&mut self, count: usize) -> Vec<u64> {
        self.records(count).await.iter().map(|record| record.offset.get()).collect()
    }

    /// Reads `count` records.
    pub(crate) async fn records(&mut self, count: usize) -> Vec<Record> {
        let mut records = Vec::new();
        while records.len() < count {
            match self.next().await.item {
                Some(Item::Batches(batches)) => {
                    for batch in batches.record_batches {
                        let batch = RecordBatch::parse(batch).unwrap().verified().unwrap();
                        records.extend(batch.records(DecodeLimits::DEFAULT).unwrap().map(Result::unwrap));
                    }
                }
                other => panic!("{other:?}"),
            }
        }
        records
    }
}
