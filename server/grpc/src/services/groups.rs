//! The gRPC service `tidelog.v1.Groups`.

use std::sync::Arc;

use futures_util::TryStreamExt as _;
use futures_util::stream::BoxStream;
use tidelog_broker::consumer_groups::calls;
use tidelog_broker::replicas::Node;
use tidelog_proto::api::v1;
use tidelog_proto::api::v1::groups_server::Groups;
use tonic::{Request, Response, Status, Streaming};

use crate::access_layer::access_of;
use crate::status::{requests, respond, status};

#[derive(Debug)]
pub(crate) struct GroupsService(pub(crate) Arc<Node>);

type Responses = BoxStream<'static, Result<v1::JoinResponse, Status>>;

/// Implements the unary calls from a table of their names and messages.
macro_rules! group_calls {
    ($($call:ident($request:ident) -> $response:ident;)*) => {
        #[tonic::async_trait]
        impl Groups for GroupsService {
            type JoinStream = Responses;

            async fn join(&self, request: Request<Streaming<v1::JoinRequest>>) -> Result<Response<Responses>, Status> {
                let access = access_of(&self.0.plane.gate, &request);
                let responses = calls::join(Arc::clone(&self.0), access, requests(request.into_inner()));
                Ok(Response::new(Box::pin(responses.map_err(status))))
            }

            $(async fn $call(&self, request: Request<v1::$request>) -> Result<Response<v1::$response>, Status> {
                respond(calls::$call(&self.0, access_of(&self.0.plane.gate, &request), request.into_inner()).await)
            })*
        }
    };
}

group_calls! {
    commit_offsets(CommitOffsetsRequest) -> CommitOffsetsResponse;
    describe_group(DescribeGroupRequest) -> DescribeGroupResponse;
    list_groups(ListGroupsRequest) -> ListGroupsResponse;
    delete_offsets(DeleteOffsetsRequest) -> DeleteOffsetsResponse;
    delete_group(DeleteGroupRequest) -> DeleteGroupResponse;
}
