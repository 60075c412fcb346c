//! Transactions over plain gRPC, without the retries and checks of the client library.

use futures_util::stream;
use tidelog_proto::api::v1::broker_client::BrokerClient;
use tidelog_proto::api::v1::transactions_client::TransactionsClient;
use tidelog_proto::api::{TopicSelector, decode_status_details, v1};
use tidelog_proto::batch::{BatchBuilder, Compression, NewRecord, ProducerStamp};
use tidelog_proto::ids::{ProducerEpoch, ProducerId, Sequence, TopicName};
use tidelog_server::Broker;
use tonic::Status;
use tonic::transport::Channel;

use super::steps::{text, until};

/// A connection to one broker. It reads and writes partition 0 of the topic `t`.
pub(super) struct Plain(Channel);

impl Plain {
    pub(super) fn to(broker: &Broker) -> Self {
        Self(Channel::from_shared(format!("http://{}", broker.address())).unwrap().connect_lazy())
    }

    /// Takes over an id, once this broker coordinates it.
    pub(super) async fn init(&self, id: &str, nonce: u64) -> v1::TransactionRef {
        let lookup = v1::MetadataRequest { topics: vec![topic("__coordinator")], ..Default::default() };
        BrokerClient::new(self.0.clone()).metadata(lookup).await.unwrap();
        let request = v1::InitTransactionsRequest { transactional_id: id.to_owned(), timeout_ms: None, nonce };
        let mut first = None;
        until("the coordinator answers", async || {
            let answer = TransactionsClient::new(self.0.clone()).init_transactions(request.clone()).await;
            first = answer.ok().and_then(|answer| answer.into_inner().transaction);
            first.is_some()
        })
        .await;
        first.unwrap()
    }

    pub(super) async fn end(&self, of: &v1::TransactionRef, commit: bool) -> Result<v1::TransactionRef, v1::Error> {
        let request = v1::EndTransactionRequest { transaction: Some(of.clone()), commit };
        let answer = TransactionsClient::new(self.0.clone()).end_transaction(request).await;
        let details = |status: Status| decode_status_details(status.details().to_vec().into()).unwrap();
        Ok(answer.map_err(details)?.into_inner().next.unwrap())
    }

    /// Sends a batch, and returns its offset.
    pub(super) async fn send(&self, batch: v1::ProduceBatch) -> Result<u64, v1::Error> {
        let request = v1::ProduceRequest { batches: vec![batch], ..Default::default() };
        let mut acks = BrokerClient::new(self.0.clone()).produce(stream::iter([request])).await.unwrap().into_inner();
        match acks.message().await.unwrap().unwrap().acks.remove(0).result.unwrap() {
            v1::produce_ack::Result::Appended(appended) => Ok(appended.base_offset),
            v1::produce_ack::Result::Error(error) => Err(*error),
        }
    }

    /// Reads the values below `end` with `FetchRecords`.
    pub(super) async fn fetch(&self, isolation_level: v1::IsolationLevel, end: u64) -> String {
        let request = v1::FetchRecordsRequest {
            topic: Some(topic("t")),
            position: Some(v1::fetch_records_request::Position::Offset(0)),
            end_offset: Some(end),
            isolation_level: isolation_level.into(),
            ..Default::default()
        };
        let mut responses = BrokerClient::new(self.0.clone()).fetch_records(request).await.unwrap().into_inner();
        let mut values = Vec::new();
        while let Some(response) = responses.message().await.unwrap() {
            let Some(v1::fetch_records_response::Result::Fetched(fetched)) = response.result else {
                panic!("{response:?}")
            };
            values.extend(fetched.records.iter().map(|record| text(record.value.as_deref())));
        }
        values.join(" ")
    }
}

/// Returns a batch of one record in a transaction.
pub(super) fn batch(of: &v1::TransactionRef, sequence: u32, value: &str) -> v1::ProduceBatch {
    let (id, epoch) = (ProducerId::new(of.producer_id), ProducerEpoch::new(of.producer_epoch.try_into().unwrap()));
    let stamp = ProducerStamp { id, epoch, base_sequence: Some(Sequence::new(sequence)) };
    let mut builder = BatchBuilder::new(Compression::None).producer(stamp).transactional();
    builder.push(&NewRecord { value: Some(value.as_bytes()), ..NewRecord::default() }).unwrap();
    let (record_batch, transactional_id) = (builder.finish().unwrap().into_bytes(), Some(of.transactional_id.clone()));
    v1::ProduceBatch { topic: Some(topic("t")), record_batch, transactional_id, ..Default::default() }
}

/// Returns the name of a result's error code.
pub(super) fn code<T>(result: Result<T, v1::Error>) -> &'static str {
    result.map_or_else(|error| error.code_name().unwrap(), |_| "OK")
}

fn topic(name: &str) -> v1::TopicRef {
    v1::TopicRef::from(&TopicSelector::Name(TopicName::new(name).unwrap()))
}
