//! The calls that a broker makes to other brokers, as their client.

use std::fmt;

use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use tidelog_log::LogIdentity;
use tidelog_proto::api::{peer, v1};
use tidelog_proto::group::{GroupId, TransactionalId};
use tidelog_proto::ids::BrokerId;
use tidelog_raft::peers::Peers;
use tidelog_raft::transactions::{ProducerIdAndEpoch, TransactionNumber};
use tokio::time::Instant;

/// The result of a call. The error says why it failed.
pub type Answer<'a, T> = BoxFuture<'a, Result<T, String>>;

/// The result of a call. The error is the other broker's, or a retriable one if that has not answered.
pub type Reply<'a, T> = BoxFuture<'a, Result<T, v1::Error>>;

/// Calls other brokers. The gRPC port implements it.
pub trait OtherBrokers: fmt::Debug + Send + Sync {
    /// Forwards records of one partition to its leader, and returns one result for each. An error applies to every
    /// record, and its code shows whether the leader may have stored them nevertheless.
    fn forward<'a>(
        &'a self,
        leader: &'a v1::LeaderHint,
        records: v1::ProduceRecordsRequest,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<Vec<v1::ProduceRecordsResult>, v1::Error>>;

    /// Sends batches to their leader, and returns its responses.
    fn produce<'a>(
        &self,
        peers: &'a Peers,
        leader: BrokerId,
        request: v1::ProduceRequest,
    ) -> Answer<'a, BoxStream<'static, Result<v1::ProduceResponse, String>>>;

    fn list_offsets<'a>(
        &self,
        peers: &'a Peers,
        leader: BrokerId,
        request: v1::ListOffsetsRequest,
    ) -> Answer<'a, v1::ListOffsetsResponse>;

    fn describe_queue<'a>(
        &self,
        peers: &'a Peers,
        leader: BrokerId,
        request: v1::DescribeQueueRequest,
    ) -> Reply<'a, v1::DescribeQueueResponse>;

    fn seek_queue<'a>(
        &self,
        peers: &'a Peers,
        leader: BrokerId,
        request: v1::SeekQueueRequest,
    ) -> Reply<'a, v1::SeekQueueResponse>;

    fn restore_from_tier<'a>(
        &self,
        peers: &'a Peers,
        broker: BrokerId,
        request: v1::RestoreFromTierRequest,
    ) -> Answer<'a, v1::RestoreFromTierResponse>;

    fn describe_broker<'a>(
        &self,
        peers: &'a Peers,
        broker: BrokerId,
        request: v1::DescribeBrokerRequest,
    ) -> Answer<'a, v1::DescribeBrokerResponse>;

    fn confirm<'a>(
        &self,
        peers: &'a Peers,
        broker: BrokerId,
        request: peer::ConfirmRequest,
    ) -> Answer<'a, peer::ConfirmResponse>;

    /// Asks a coordinator whether a consumer group exists.
    fn has_group<'a>(&self, peers: &'a Peers, coordinator: BrokerId, group_id: &'a GroupId) -> Answer<'a, bool>;

    fn join_transaction<'a>(
        &'a self,
        peers: &'a Peers,
        coordinator: BrokerId,
        request: peer::JoinTransactionRequest,
    ) -> Reply<'a, peer::JoinTransactionResponse>;

    fn apply_outcome<'a>(
        &'a self,
        peers: &'a Peers,
        leader: BrokerId,
        request: peer::ApplyOutcomeRequest,
    ) -> Reply<'a, peer::ApplyOutcomeResponse>;

    fn check_transaction<'a>(
        &'a self,
        peers: &'a Peers,
        coordinator: BrokerId,
        request: peer::CheckTransactionRequest,
    ) -> Reply<'a, peer::CheckTransactionResponse>;
}

/// One transaction, as its producer names it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transaction {
    pub id: TransactionalId,
    pub producer: ProducerIdAndEpoch,
}

/// Who makes a partition a participant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Joining {
    /// The partition adds itself.
    Add,
    /// The producer must have added it, as in version 1 of Kafka's transactions.
    Verify,
}

/// Reaches the coordinators of transactional ids, on this broker or another.
pub(crate) trait Coordinators: fmt::Debug + Send + Sync {
    /// Makes one attempt to get the number of a transaction that has `participant`.
    fn join<'a>(
        &'a self,
        transaction: &'a Transaction,
        participant: LogIdentity,
        joining: Joining,
    ) -> BoxFuture<'a, Result<TransactionNumber, v1::Error>>;
}
