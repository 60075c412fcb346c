//! Serves the calls of the AMQP listeners of other brokers.

use tidelog_proto::api::peer::amqp_server::Amqp;
use tidelog_proto::api::peer::{RelayRequest, RelayResponse};
use tonic::{Request, Response, Status};

use crate::hub::HubHandle;

/// The gRPC service `tidelog.peer.v1.Amqp`. The hub starts when the cluster first uses AMQP.
#[derive(Debug)]
pub(crate) struct RelayService(pub(crate) HubHandle);

impl Amqp for RelayService {
    async fn relay(&self, request: Request<RelayRequest>) -> Result<Response<RelayResponse>, Status> {
        let request = request.into_inner();
        if request.request_id == 0 {
            return Err(Status::invalid_argument("request_id is missing"));
        }
        // Without a hub, this broker has no connection and no queue. It reads the topology before its first.
        let Some(hub) = self.0.get() else { return Ok(Response::new(Default::default())) };
        if !request.messages.is_empty() {
            return Ok(Response::new(hub.relay.receive(request)));
        }
        tokio::select! {
            read = hub.log.read_to(request.topology_end) => read.map_err(|fault| Status::unavailable(fault.text))?,
            () = hub.cluster.protocol().scope.until_stopping() => {}
        }
        Ok(Response::new(RelayResponse::default()))
    }
}
