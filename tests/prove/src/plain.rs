//! Consumers that use the API without the client library. Each consumer reads from one fixed broker, even if that
//! broker does not lead the partition.

use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use serde_json::json;
use tidelog_proto::api::TopicSelector;
use tidelog_proto::api::v1::broker_client::BrokerClient;
use tidelog_proto::api::v1::fetch_records_request::Position;
use tidelog_proto::api::v1::fetch_records_response::Result as Answer;
use tidelog_proto::api::v1::{FetchRecordsRequest, TopicRef};
use tidelog_proto::ids::TopicName;
use tokio::time::{sleep, timeout};
use tonic::transport::{Channel, Endpoint, Error};

use crate::clients::{Clients, Connect, POLL, Polled, TOPIC, name};

/// Timeout of a connection attempt.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// A consumer opens a new stream after this many consecutive polls without new records.
const IDLE_POLLS_MAX: u32 = 50;

/// Connects over TCP.
pub fn connect(address: String) -> BoxFuture<'static, Result<Channel, Error>> {
    async move { Endpoint::from_shared(format!("http://{address}"))?.connect().await }.boxed()
}

impl Clients {
    /// Reads a partition from one broker until the run is over. `place` is the broker's index in the cluster's broker
    /// list.
    pub(crate) async fn read_plain(self, connect: Connect, (place, partition): (usize, u32)) {
        let process = self.recorder.next();
        self.recorder.note(process, &json!({ "action": "assign", "partitions": { name(partition): 0 } }));
        let mut next_offset = 0;
        while !self.is_over() {
            if let Some(channel) = self.channel(connect, place).await {
                self.read_stream(channel, process, partition, &mut next_offset).await;
            }
            sleep(self.pause).await;
        }
    }

    async fn channel(&self, connect: Connect, place: usize) -> Option<Channel> {
        let cluster = self.client.admin().describe_cluster().await.ok()?;
        let address = cluster.brokers.get(place)?.address.clone();
        timeout(CONNECT_TIMEOUT, connect(address)).await.ok()?.ok()
    }

    /// Reads a stream until it ends or stays idle.
    async fn read_stream(&self, channel: Channel, process: u64, partition: u32, next_offset: &mut u64) {
        let topic = TopicName::new(TOPIC).ok().map(|topic| TopicRef::from(&TopicSelector::Name(topic)));
        let position = Some(Position::Offset(*next_offset));
        let request = FetchRecordsRequest { topic, partition, position, ..Default::default() };
        let mut client = BrokerClient::new(channel);
        let Ok(Ok(response)) = timeout(CONNECT_TIMEOUT, client.fetch_records(request)).await else { return };
        let (mut stream, mut idle_polls) = (response.into_inner(), 0);
        while !self.is_over() && idle_polls < IDLE_POLLS_MAX {
            let Ok(answer) = timeout(POLL, stream.message()).await else {
                idle_polls += 1;
                continue;
            };
            let Ok(Some(Some(Answer::Fetched(fetched)))) = answer.map(|answer| answer.map(|answer| answer.result))
            else {
                return;
            };
            idle_polls = 0;
            let mut polled = Polled::begin(&self.recorder, process);
            for record in &fetched.records {
                polled.add(partition, record.value.as_deref(), record.offset);
            }
            polled.end(&self.recorder, process);
            *next_offset = fetched.next_offset;
        }
    }
}
