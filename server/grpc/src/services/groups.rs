//! The gRPC service `tidelog.v1.Groups`.

use std::sync::Arc;

use futures_util::TryStreamExt as _;
use futures_util::stream::BoxStream;
use tidelog_broker::consumer_groups::calls;
use tidelog_broker::consumer_groups::group_lags::SharedLags;
use tidelog_broker::replicas::Node;
use tidelog_proto::api::v1;
use tidelog_proto::api::v1::groups_server::Groups;
use tonic::{Request, Response, Status, Streaming};

use crate::access_layer::access_of;
use crate::status::{requests, respond, status};

#[derive(Debug)]
pub(crate) struct GroupsService {
    pub(crate) node: Arc<Node>,
    pub(crate) lags: Arc<SharedLags>,
}

type Responses = BoxStream<'static, Result<v1::JoinResponse, Status>>;

/// Implements the unary calls from a table of their names and messages. `with` names a further field that a call gets.
macro_rules! group_calls {
    ($($call:ident($request:ident) -> $response:ident $(, with $field:ident)?;)*) => {
        impl Groups for GroupsService {
            type JoinStream = Responses;

            async fn join(&self, request: Request<Streaming<v1::JoinRequest>>) -> Result<Response<Responses>, Status> {
                let access = access_of(&self.node.plane.gate, &request);
                let responses = calls::join(Arc::clone(&self.node), access, requests(request.into_inner()));
                Ok(Response::new(Box::pin(responses.map_err(status))))
            }

            $(async fn $call(&self, request: Request<v1::$request>) -> Result<Response<v1::$response>, Status> {
                let access = access_of(&self.node.plane.gate, &request);
                respond(calls::$call(&self.node, $(&self.$field,)? access, request.into_inner()).await)
            })*
        }
    };
}

group_calls! {
    commit_offsets(CommitOffsetsRequest) -> CommitOffsetsResponse;
    describe_group(DescribeGroupRequest) -> DescribeGroupResponse;
    list_groups(ListGroupsRequest) -> ListGroupsResponse, with lags;
    delete_offsets(DeleteOffsetsRequest) -> DeleteOffsetsResponse;
    delete_group(DeleteGroupRequest) -> DeleteGroupResponse;
}
