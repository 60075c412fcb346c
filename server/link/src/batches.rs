//! Sends a batch as it is. A producer would join it with the records of other callers.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{TryFutureExt, stream};
use parking_lot::Mutex;
use tidelog_broker::access::permission::WriteTopic;
use tidelog_broker::access::permit::Permit;
use tidelog_client::embedded::{Link, Links};
use tidelog_proto::api::v1::broker_client::BrokerClient;
use tidelog_proto::api::v1::{self, produce_ack};
use tonic::Status;
use tonic::transport::Endpoint;

use crate::ProtocolContext;

/// A connection with an open call gets a ping after this much silence, and is replaced after as much again.
const PING_TIME: Duration = Duration::from_secs(4);

/// Sends single batches to their leaders.
pub struct BatchSender {
    links: Links,
    by_address: Mutex<HashMap<String, Arc<dyn Link>>>,
}

impl BatchSender {
    pub fn new(protocol: &Arc<ProtocolContext>) -> Self {
        Self { links: protocol.links(), by_address: Mutex::default() }
    }

    /// Sends a batch to the broker at an address once, without a timeout, and returns the answer of that broker.
    pub async fn send(
        &self,
        _: &Permit<WriteTopic>,
        address: &str,
        batch: v1::ProduceBatch,
    ) -> Result<produce_ack::Result, Status> {
        let link = self.link(address)?;
        let service = tower::service_fn(move |request| Arc::clone(&link).call(request).map_err(Status::from_error));
        let mut client = BrokerClient::new(tower::util::BoxService::new(service));
        let request = v1::ProduceRequest { acks: v1::Acks::All.into(), timeout_ms: None, batches: vec![batch] };
        let mut responses = client.produce(stream::iter([request])).await?.into_inner();
        let result = responses.message().await?.and_then(|mut response| response.acks.pop()?.result);
        // Without its end, the stream would be reset, and a broker closes a connection after many resets.
        drop(responses.message().await);
        result.ok_or_else(|| Status::unavailable("the leader has not answered"))
    }

    fn link(&self, address: &str) -> Result<Arc<dyn Link>, Status> {
        let mut by_address = self.by_address.lock();
        if let Some(link) = by_address.get(address) {
            return Ok(Arc::clone(link));
        }
        let endpoint = Endpoint::from_shared(format!("http://{address}"));
        let endpoint = endpoint.map_err(|error| Status::unavailable(error.to_string()))?;
        let link = (self.links)(&endpoint.http2_keep_alive_interval(PING_TIME).keep_alive_timeout(PING_TIME));
        by_address.insert(address.to_owned(), Arc::clone(&link));
        Ok(link)
    }
}
