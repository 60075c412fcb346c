//! Calls other brokers as their client.
//!
//! Plain records are forwarded to the leaders of their partitions, so that clients may call any broker. A call is
//! forwarded at most once: the receiving broker rejects records of partitions that it does not lead. The records count
//! against the forwarding broker's in-flight limits until the leader answers or the client's deadline passes.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt as _, TryStreamExt as _};
use parking_lot::Mutex;
use tidelog_broker::limits::MESSAGE_BYTES_MAX;
use tidelog_broker::remote::{Answer, OtherBrokers, Reply};
use tidelog_proto::api::peer::participation_client::ParticipationClient;
use tidelog_proto::api::peer::trust_client::TrustClient;
use tidelog_proto::api::v1::admin_client::AdminClient;
use tidelog_proto::api::v1::broker_client::BrokerClient;
use tidelog_proto::api::v1::groups_client::GroupsClient;
use tidelog_proto::api::v1::queues_client::QueuesClient;
use tidelog_proto::api::{decode_status_details, peer, v1};
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::group::GroupId;
use tidelog_proto::ids::BrokerId;
use tidelog_raft::metadata::Address;
use tidelog_raft::peers::{Connector, Peers};
use tokio::sync::OnceCell;
use tokio::time::{Instant, timeout_at};
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::transport::Channel;
use tonic::{Code, Request, Status};

/// The header that marks a call as forwarded by another broker.
const FORWARDED: &str = "tidelog-forwarded";

/// Connections to partition leaders.
#[derive(Debug)]
pub struct Forwarder {
    connector: Connector,
    /// The address of each broker, and the connection to it. A broken connection reopens by itself.
    channels: Mutex<BTreeMap<u32, (String, Channel)>>,
    /// The connections for transactions. One that fails is replaced, because only a new one is authenticated.
    lanes: Mutex<BTreeMap<(BrokerId, Lane), LazyChannel>>,
}

/// A connection that its first caller opens.
type LazyChannel = Arc<OnceCell<Channel>>;

/// Calls to coordinators may wait for calls to participants, so they must not take all streams of their connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Lane {
    ToCoordinator,
    ToParticipant,
}

/// Returns whether another broker has forwarded the call.
pub(crate) fn is_forwarded(headers: &MetadataMap) -> bool {
    headers.contains_key(FORWARDED)
}

impl OtherBrokers for Forwarder {
    fn forward<'a>(
        &'a self,
        leader: &'a v1::LeaderHint,
        records: v1::ProduceRecordsRequest,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<Vec<v1::ProduceRecordsResult>, v1::Error>> {
        Box::pin(async move {
            let count = records.records.len();
            let is_reused = self.channels.lock().contains_key(&leader.broker_id);
            let mut answer = self.call(leader, records.clone(), deadline).await?;
            // A connection that has reopened by itself is not authenticated. The leader has then not read the records.
            if answer.as_ref().is_err_and(|status| status.code() == Code::Unauthenticated) && is_reused {
                self.channels.lock().remove(&leader.broker_id);
                answer = self.call(leader, records, deadline).await?;
            }
            let results = answer.map_err(|status| failed_call(leader.broker_id, &status))?.results;
            if results.len() == count { Ok(results) } else { Err(unknown(leader.broker_id, "wrong number of results")) }
        })
    }

    fn produce<'a>(
        &self,
        peers: &'a Peers,
        leader: BrokerId,
        request: v1::ProduceRequest,
    ) -> Answer<'a, BoxStream<'static, Result<v1::ProduceResponse, String>>> {
        Box::pin(async move {
            let client = BrokerClient::new(peers.channel(leader).await.map_err(reason)?);
            let mut client = client.max_encoding_message_size(MESSAGE_BYTES_MAX);
            let responses = client.produce(stream::iter([request])).await.map_err(reason)?;
            Ok(responses.into_inner().map_err(reason).boxed())
        })
    }

    fn list_offsets<'a>(
        &self,
        peers: &'a Peers,
        leader: BrokerId,
        request: v1::ListOffsetsRequest,
    ) -> Answer<'a, v1::ListOffsetsResponse> {
        Box::pin(async move {
            let mut client = BrokerClient::new(peers.channel(leader).await.map_err(reason)?);
            Ok(client.list_offsets(request).await.map_err(reason)?.into_inner())
        })
    }

    fn describe_queue<'a>(
        &self,
        peers: &'a Peers,
        leader: BrokerId,
        request: v1::DescribeQueueRequest,
    ) -> Reply<'a, v1::DescribeQueueResponse> {
        Box::pin(async move {
            let mut client = QueuesClient::new(peers.channel(leader).await.map_err(leader_error)?);
            Ok(client.describe_queue(request).await.map_err(leader_error)?.into_inner())
        })
    }

    fn seek_queue<'a>(
        &self,
        peers: &'a Peers,
        leader: BrokerId,
        request: v1::SeekQueueRequest,
    ) -> Reply<'a, v1::SeekQueueResponse> {
        Box::pin(async move {
            let mut client = QueuesClient::new(peers.channel(leader).await.map_err(leader_error)?);
            Ok(client.seek_queue(request).await.map_err(leader_error)?.into_inner())
        })
    }

    fn restore_from_tier<'a>(
        &self,
        peers: &'a Peers,
        broker: BrokerId,
        request: v1::RestoreFromTierRequest,
    ) -> Answer<'a, v1::RestoreFromTierResponse> {
        Box::pin(async move {
            let mut client = AdminClient::new(peers.channel(broker).await.map_err(reason)?);
            Ok(client.restore_from_tier(request).await.map_err(reason)?.into_inner())
        })
    }

    fn describe_broker<'a>(
        &self,
        peers: &'a Peers,
        broker: BrokerId,
        request: v1::DescribeBrokerRequest,
    ) -> Answer<'a, v1::DescribeBrokerResponse> {
        Box::pin(async move {
            let mut client = AdminClient::new(peers.channel(broker).await.map_err(reason)?);
            Ok(client.describe_broker(request).await.map_err(reason)?.into_inner())
        })
    }

    fn confirm<'a>(
        &self,
        peers: &'a Peers,
        broker: BrokerId,
        request: peer::ConfirmRequest,
    ) -> Answer<'a, peer::ConfirmResponse> {
        Box::pin(async move {
            let mut client = TrustClient::new(peers.channel(broker).await.map_err(reason)?);
            Ok(client.confirm(request).await.map_err(reason)?.into_inner())
        })
    }

    fn has_group<'a>(&self, peers: &'a Peers, coordinator: BrokerId, group_id: &'a GroupId) -> Answer<'a, bool> {
        Box::pin(async move {
            let mut client = GroupsClient::new(peers.channel(coordinator).await.map_err(reason)?);
            match client.describe_group(v1::DescribeGroupRequest { group_id: group_id.to_string() }).await {
                Ok(_) => Ok(true),
                Err(status) if status.code() == Code::NotFound => Ok(false),
                Err(status) => Err(reason(status)),
            }
        })
    }

    fn join_transaction<'a>(
        &'a self,
        peers: &'a Peers,
        to: BrokerId,
        request: peer::JoinTransactionRequest,
    ) -> Reply<'a, peer::JoinTransactionResponse> {
        Box::pin(async move {
            let key = (to, Lane::ToCoordinator);
            let answer = self.participation(peers, key).await?.join_transaction(request).await;
            answer.map(tonic::Response::into_inner).map_err(|status| self.unanswered(key, &status))
        })
    }

    fn apply_outcome<'a>(
        &'a self,
        peers: &'a Peers,
        to: BrokerId,
        request: peer::ApplyOutcomeRequest,
    ) -> Reply<'a, peer::ApplyOutcomeResponse> {
        Box::pin(async move {
            let key = (to, Lane::ToParticipant);
            let answer = self.participation(peers, key).await?.apply_outcome(request).await;
            answer.map(tonic::Response::into_inner).map_err(|status| self.unanswered(key, &status))
        })
    }

    fn check_transaction<'a>(
        &'a self,
        peers: &'a Peers,
        to: BrokerId,
        request: peer::CheckTransactionRequest,
    ) -> Reply<'a, peer::CheckTransactionResponse> {
        Box::pin(async move {
            let key = (to, Lane::ToCoordinator);
            let answer = self.participation(peers, key).await?.check_transaction(request).await;
            answer.map(tonic::Response::into_inner).map_err(|status| self.unanswered(key, &status))
        })
    }
}

fn reason(status: Status) -> String {
    status.message().to_owned()
}

/// Returns the leader's error. Any other failure is retriable.
fn leader_error(status: Status) -> v1::Error {
    decode_status_details(Bytes::copy_from_slice(status.details()))
        .unwrap_or_else(|| v1::Error::new(ErrorCode::LeaderNotAvailable, reason(status)))
}

impl Forwarder {
    pub fn boxed(connector: Connector) -> Box<dyn OtherBrokers> {
        Box::new(Self { connector, channels: Mutex::default(), lanes: Mutex::default() })
    }

    async fn participation(
        &self,
        peers: &Peers,
        key: (BrokerId, Lane),
    ) -> Result<ParticipationClient<Channel>, v1::Error> {
        let lane = Arc::clone(self.lanes.lock().entry(key).or_default());
        let channel =
            lane.get_or_try_init(|| peers.channel(key.0)).await.map_err(|status| self.unanswered(key, &status))?;
        Ok(ParticipationClient::new(channel.clone()))
    }

    /// Returns the other broker's error about a transaction. Any other failure is retriable, on a new connection.
    fn unanswered(&self, key: (BrokerId, Lane), status: &Status) -> v1::Error {
        let error = decode_status_details(Bytes::copy_from_slice(status.details()));
        error.filter(|_| !matches!(status.code(), Code::Unauthenticated | Code::PermissionDenied)).unwrap_or_else(
            || {
                self.lanes.lock().remove(&key);
                let message = format!("the call to broker {} failed: {}", key.0, status.message());
                v1::Error::new(ErrorCode::CoordinatorNotAvailable, message)
            },
        )
    }

    /// Calls the leader. The outer error is that of connecting.
    async fn call(
        &self,
        leader: &v1::LeaderHint,
        records: v1::ProduceRecordsRequest,
        deadline: Instant,
    ) -> Result<Result<v1::ProduceRecordsResponse, Status>, v1::Error> {
        let connected = timeout_at(deadline, self.channel(leader)).await;
        let channel = connected.unwrap_or_else(|_| Err("no answer in time".to_owned())).map_err(|reason| {
            let v1::LeaderHint { broker_id, address, .. } = leader;
            let message =
                format!("broker {broker_id} leads the partition and cannot be reached at {address}: {reason}");
            v1::Error::new(ErrorCode::LeaderNotAvailable, message)
        })?;
        let mut request = Request::new(records);
        request.metadata_mut().insert(FORWARDED, MetadataValue::from_static("1"));
        request.set_timeout(deadline.saturating_duration_since(Instant::now()));
        let mut client = BrokerClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
        let answered = timeout_at(deadline, client.produce_records(request)).await;
        let answer = answered.unwrap_or_else(|_| Err(Status::deadline_exceeded("no answer in time")));
        Ok(answer.map(tonic::Response::into_inner))
    }

    async fn channel(&self, leader: &v1::LeaderHint) -> Result<Channel, String> {
        if let Some((address, channel)) = self.channels.lock().get(&leader.broker_id)
            && *address == leader.address
        {
            return Ok(channel.clone());
        }
        let address = Address::new(&leader.address).map_err(|error| error.to_string())?;
        let channel =
            self.connector.channel_to(&address, Some(BrokerId::new(leader.broker_id))).await.map_err(reason)?;
        self.channels.lock().insert(leader.broker_id, (leader.address.clone(), channel.clone()));
        Ok(channel)
    }
}

/// Converts the error of a failed forwarding call. If the status carries no Tidelog error, the leader may have stored
/// the records.
fn failed_call(broker_id: u32, status: &Status) -> v1::Error {
    if is_unconnected(status) {
        let message = format!("broker {broker_id} leads the partition and cannot be reached: {}", status.message());
        return v1::Error::new(ErrorCode::LeaderNotAvailable, message);
    }
    if let Some(error) = decode_status_details(Bytes::copy_from_slice(status.details())) {
        return error;
    }
    match status.code() {
        // The gRPC library reports its own timeout as a cancellation.
        Code::DeadlineExceeded | Code::Cancelled => {
            let message = format!(
                "broker {broker_id} leads the partition and did not answer in time; the records may or may not be \
                 stored"
            );
            v1::Error::new(ErrorCode::RequestTimedOut, message)
        }
        _ => unknown(broker_id, status.message()),
    }
}

/// Returns whether the connection attempt failed, in which case the records never left this broker.
fn is_unconnected(status: &Status) -> bool {
    let mut source = std::error::Error::source(status);
    while let Some(error) = source {
        if error.is::<tonic::ConnectError>() {
            return true;
        }
        source = error.source();
    }
    false
}

fn unknown(broker_id: u32, reason: &str) -> v1::Error {
    let message = format!(
        "the call to broker {broker_id}, which leads the partition, failed: {reason}; the records may or may not be \
         stored"
    );
    v1::Error::new(ErrorCode::StorageError, message)
}
