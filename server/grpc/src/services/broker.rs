//! The gRPC service `tidelog.v1.Broker`. Each call is delegated to the module that implements it.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;

use futures_util::{Stream, TryStreamExt as _, stream};
use tidelog_broker::access::Access;
use tidelog_broker::connections::Caller;
use tidelog_broker::connections::in_flight::InFlightBudget;
use tidelog_broker::data_plane::DataPlane;
use tidelog_broker::fetch::list_offsets::list_offsets;
use tidelog_broker::fetch::plain_records::serve_records;
use tidelog_broker::fetch::session::FetchSession;
use tidelog_broker::limits::MESSAGE_BYTES_MAX;
use tidelog_broker::metadata_calls;
use tidelog_broker::produce::admission::Encoder;
use tidelog_broker::produce::plain_records;
use tidelog_broker::produce::session::ProduceSession;
use tidelog_broker::replicas::Node;
use tidelog_proto::api::grpc::CLIENT_HEADER;
use tidelog_proto::api::grpc::raw_body;
use tidelog_proto::api::v1::broker_server::Broker;
use tidelog_proto::api::{Messages, fetch_body, v1};
use tonic::{Request, Response, Status, Streaming};

use crate::access_layer::access_of;
use crate::call_deadline::CallDeadline;
use crate::leader_hints::readdressed;
use crate::other_brokers::is_forwarded;
use crate::status::{requests, respond, status};

/// The calls that concern the whole cluster, implemented by the node.
#[tonic::async_trait]
pub trait ClusterCalls: fmt::Debug + Send + Sync + 'static {
    /// Answers `Broker.Metadata`.
    async fn metadata(&self, request: v1::MetadataRequest) -> Result<v1::MetadataResponse, Status>;

    /// Answers `Broker.Metadata` with what a caller may see. By default, every caller sees everything.
    async fn metadata_for(
        &self,
        _access: Access,
        request: v1::MetadataRequest,
    ) -> Result<v1::MetadataResponse, Status> {
        self.metadata(request).await
    }

    /// Answers `Broker.InitProducerId`.
    async fn init_producer_id(&self) -> Result<v1::InitProducerIdResponse, Status>;
}

/// Implements `tidelog.v1.Broker`.
#[derive(Clone, Debug)]
pub struct BrokerService {
    plane: Arc<DataPlane>,
    cluster: Arc<dyn ClusterCalls>,
}

impl BrokerService {
    /// Serves the partitions of the data plane, and delegates calls about the cluster to `cluster`.
    #[must_use]
    pub fn new(plane: Arc<DataPlane>, cluster: Arc<dyn ClusterCalls>) -> Self {
        Self { plane, cluster }
    }
}

type Responses<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

impl Broker for BrokerService {
    type ProduceStream = Responses<v1::ProduceResponse>;
    type FetchStream = Responses<v1::FetchResponse>;
    type FetchRecordsStream = Responses<v1::FetchRecordsResponse>;

    async fn produce(
        &self,
        mut request: Request<Streaming<v1::ProduceRequest>>,
    ) -> Result<Response<Responses<v1::ProduceResponse>>, Status> {
        let body = raw_body::of_request(&mut request);
        let body = body.ok_or_else(|| Status::internal("the request has no body of its own"))?;
        let request = request.map(|_| Messages::requests(body, MESSAGE_BYTES_MAX));
        Ok(Response::new(Box::pin(produce(Arc::clone(&self.plane), request))))
    }

    async fn fetch(
        &self,
        request: Request<Streaming<v1::FetchRequest>>,
    ) -> Result<Response<Responses<v1::FetchResponse>>, Status> {
        let responses = fetch(Arc::clone(&self.plane), request);
        Ok(raw_body::response(fetch_body(responses), Box::pin(stream::empty())))
    }

    async fn list_offsets(
        &self,
        request: Request<v1::ListOffsetsRequest>,
    ) -> Result<Response<v1::ListOffsetsResponse>, Status> {
        let access = access_of(&self.plane.gate, &request);
        let listed = list_offsets(&self.plane, &access, request.into_inner()).await;
        respond(listed.map(|response| readdressed(&access, response)))
    }

    async fn metadata(&self, request: Request<v1::MetadataRequest>) -> Result<Response<v1::MetadataResponse>, Status> {
        let access = access_of(&self.plane.gate, &request);
        self.cluster.metadata_for(access, request.into_inner()).await.map(Response::new)
    }

    async fn init_producer_id(
        &self,
        _: Request<v1::InitProducerIdRequest>,
    ) -> Result<Response<v1::InitProducerIdResponse>, Status> {
        self.cluster.init_producer_id().await.map(Response::new)
    }

    async fn produce_records(
        &self,
        request: Request<v1::ProduceRecordsRequest>,
    ) -> Result<Response<v1::ProduceRecordsResponse>, Status> {
        produce_records(Arc::clone(&self.plane), request).await.map(Response::new)
    }

    async fn fetch_records(
        &self,
        request: Request<v1::FetchRecordsRequest>,
    ) -> Result<Response<Responses<v1::FetchRecordsResponse>>, Status> {
        let access = access_of(&self.plane.gate, &request);
        let records = serve_records(Arc::clone(&self.plane), access.clone(), request.into_inner()).await;
        let records = records.map_err(status)?.map_ok(move |response| readdressed(&access, response));
        Ok(Response::new(Box::pin(records.map_err(status))))
    }
}

#[tonic::async_trait]
impl ClusterCalls for Node {
    async fn metadata(&self, request: v1::MetadataRequest) -> Result<v1::MetadataResponse, Status> {
        self.metadata_for(Access::own(&self.plane.gate), request).await
    }

    async fn metadata_for(&self, access: Access, request: v1::MetadataRequest) -> Result<v1::MetadataResponse, Status> {
        metadata_calls::metadata(self, &access, request).await.map_err(status)
    }

    async fn init_producer_id(&self) -> Result<v1::InitProducerIdResponse, Status> {
        Ok(metadata_calls::init_producer_id(self).await)
    }
}

/// Serves one `Produce` stream until the returned stream is dropped.
pub fn produce<R>(
    plane: Arc<DataPlane>,
    request: Request<R>,
) -> impl Stream<Item = Result<v1::ProduceResponse, Status>> + Send + use<R>
where
    R: Stream<Item = Result<v1::ProduceRequest, Status>> + Send + Unpin + 'static,
{
    let encoder = if request.metadata().contains_key(CLIENT_HEADER) { Encoder::Own } else { Encoder::Other };
    let (access, budget) = (access_of(&plane.gate, &request), budget(&plane, &request));
    let session = ProduceSession::new(plane, access.clone(), budget, encoder, requests(request.into_inner()));
    session.responses().map_ok(move |response| readdressed(&access, response)).map_err(status)
}

/// Serves one `Fetch` stream until the returned stream is dropped.
pub fn fetch<R>(
    plane: Arc<DataPlane>,
    request: Request<R>,
) -> impl Stream<Item = Result<v1::FetchResponse, Status>> + Send + use<R>
where
    R: Stream<Item = Result<v1::FetchRequest, Status>> + Send + Unpin + 'static,
{
    let access = access_of(&plane.gate, &request);
    let session = FetchSession::new(plane, access.clone(), requests(request.into_inner()));
    session.responses().map_ok(move |response| readdressed(&access, response)).map_err(status)
}

/// Serves one `ProduceRecords` call.
///
/// # Errors
/// The request as a whole is malformed.
pub async fn produce_records(
    plane: Arc<DataPlane>,
    request: Request<v1::ProduceRecordsRequest>,
) -> Result<v1::ProduceRecordsResponse, Status> {
    let access = access_of(&plane.gate, &request);
    let call = plain_records::Call {
        access: access.clone(),
        budget: budget(&plane, &request),
        given_up_at: request.extensions().get::<CallDeadline>().map(|CallDeadline(deadline)| *deadline),
        may_forward: !is_forwarded(request.metadata()),
    };
    let produced = plain_records::produce_records(plane, call, request.into_inner()).await;
    produced.map(|response| readdressed(&access, response)).map_err(status)
}

fn budget<T>(plane: &DataPlane, request: &Request<T>) -> InFlightBudget {
    request.extensions().get::<Caller>().map_or_else(|| plane.in_flight_budget(), |caller| caller.budget.clone())
}
