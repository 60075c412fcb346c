//! Calls other brokers as their client.
//!
//! Plain records are forwarded to the leaders of their partitions, so that clients may call any broker. A call is
//! forwarded at most once: the receiving broker rejects records of partitions that it does not lead. The records count
//! against the forwarding broker's in-flight limits until the leader answers or the client's deadline passes.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt as _, TryStreamExt as _};
use parking_lot::Mutex;
use tidelog_broker::limits::MESSAGE_BYTES_MAX;
use tidelog_broker::remote::{Answer, OtherBrokers};
use tidelog_proto::api::v1::broker_client::BrokerClient;
use tidelog_proto::api::v1::groups_client::GroupsClient;
use tidelog_proto::api::{decode_status_details, v1};
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::group::GroupId;
use tidelog_proto::ids::BrokerId;
use tidelog_proto::sorted_map::SortedMap;
use tidelog_raft::metadata::Address;
use tidelog_raft::peers::{Connector, Peers};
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
    channels: Mutex<SortedMap<u32, (String, Channel)>>,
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
}

fn reason(status: Status) -> String {
    status.message().to_owned()
}

impl Forwarder {
    pub fn boxed(connector: Connector) -> Box<dyn OtherBrokers> {
        Box::new(Self { connector, channels: Mutex::default() })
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
