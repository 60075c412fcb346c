//! The gRPC service `tidelog.v1.Broker`. Each call is delegated to the module that implements it.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;

use futures_util::{Stream, stream};
use tidelog_proto::api::v1::broker_server::Broker;
use tidelog_proto::api::{Messages, fetch_body, v1};
use tonic::{Request, Response, Status, Streaming};

use crate::access::Access;
use crate::data_plane::DataPlane;
use crate::fetch::list_offsets;
use crate::produce::plain_records;
use crate::transport::raw_body;
use crate::transport::request_limits::sizes::MESSAGE_BYTES_MAX;
use crate::{fetch, produce};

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
    path: Arc<DataPlane>,
    cluster: Arc<dyn ClusterCalls>,
}

impl BrokerService {
    /// Serves the partitions of the data plane (`path`), and delegates calls about the cluster to `cluster`.
    #[must_use]
    pub fn new(path: Arc<DataPlane>, cluster: Arc<dyn ClusterCalls>) -> Self {
        Self { path, cluster }
    }
}

type Responses<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

#[tonic::async_trait]
impl Broker for BrokerService {
    type ProduceStream = Responses<v1::ProduceResponse>;
    type FetchStream = Responses<v1::FetchResponse>;
    type FetchRecordsStream = Responses<v1::FetchRecordsResponse>;

    async fn produce(
        &self,
        mut request: Request<Streaming<v1::ProduceRequest>>,
    ) -> Result<Response<Self::ProduceStream>, Status> {
        let body = raw_body::of_request(&mut request);
        let body = body.ok_or_else(|| Status::internal("the request has no body of its own"))?;
        let request = request.map(|_| Messages::requests(body, MESSAGE_BYTES_MAX));
        Ok(Response::new(Box::pin(produce::serve(Arc::clone(&self.path), request))))
    }

    async fn fetch(
        &self,
        request: Request<Streaming<v1::FetchRequest>>,
    ) -> Result<Response<Self::FetchStream>, Status> {
        let responses = fetch::serve(Arc::clone(&self.path), request);
        Ok(raw_body::response(fetch_body(responses), Box::pin(stream::empty())))
    }

    async fn list_offsets(
        &self,
        request: Request<v1::ListOffsetsRequest>,
    ) -> Result<Response<v1::ListOffsetsResponse>, Status> {
        let access = Access::of(&self.path.gate, &request);
        list_offsets::list_offsets_for(&self.path, &access, request.into_inner()).await.map(Response::new)
    }

    async fn metadata(&self, request: Request<v1::MetadataRequest>) -> Result<Response<v1::MetadataResponse>, Status> {
        let access = Access::of(&self.path.gate, &request);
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
        plain_records::produce_records(Arc::clone(&self.path), request).await.map(Response::new)
    }

    async fn fetch_records(
        &self,
        request: Request<v1::FetchRecordsRequest>,
    ) -> Result<Response<Self::FetchRecordsStream>, Status> {
        let access = Access::of(&self.path.gate, &request);
        let records = fetch::serve_records_for(Arc::clone(&self.path), access, request.into_inner()).await?;
        Ok(Response::new(Box::pin(records)))
    }
}
