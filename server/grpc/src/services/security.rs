//! The gRPC service `tidelog.v1.Security`. Each call is delegated to the module that implements it.

use std::sync::Arc;

use futures_util::stream::BoxStream;
use futures_util::{StreamExt as _, TryStreamExt as _};
use tidelog_broker::access::Access;
use tidelog_broker::limits::MESSAGE_BYTES_MAX;
use tidelog_broker::replicas::Node;
use tidelog_broker::reply_error::CallError;
use tidelog_broker::security::{login, settings, tokens, users};
use tidelog_port::tls::authority::authorities;
use tidelog_proto::api::v1;
use tidelog_proto::api::v1::security_server::{Security, SecurityServer};
use tonic::{Request, Response, Status, Streaming};

use super::trust::origin;
use crate::access_layer::access_of;
use crate::status::{requests, respond, status};

/// Implements `tidelog.v1.Security`.
#[derive(Debug)]
pub struct SecurityService {
    node: Arc<Node>,
}

impl SecurityService {
    pub fn server(node: Arc<Node>) -> SecurityServer<Self> {
        SecurityServer::new(Self { node })
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX)
    }
}

type Responses = BoxStream<'static, Result<v1::LoginResponse, Status>>;

/// Implements the unary calls from a table of their names, their messages and the functions that serve them.
macro_rules! security_calls {
    ($($call:ident($request:ident) -> $response:ident = $module:ident;)*) => {
        impl Security for SecurityService {
            type LoginStream = Responses;

            async fn login(
                &self,
                request: Request<Streaming<v1::LoginRequest>>,
            ) -> Result<Response<Responses>, Status> {
                let address = origin(&request)?.address;
                let responses = login::login(&self.node, address, requests(request.into_inner())).await.map_err(status)?;
                Ok(Response::new(responses.map_err(status).boxed()))
            }

            $(async fn $call(&self, request: Request<v1::$request>) -> Result<Response<v1::$response>, Status> {
                wait_for_broker(&self.node, stringify!($call)).await?;
                let access = access_of(&self.node.plane.gate, &request).about(request.get_ref());
                respond($module::$call(&self.node, access, request.into_inner()).await)
            })*
        }
    };
}

security_calls! {
    describe_caller(DescribeCallerRequest) -> DescribeCallerResponse = login;
    create_user(CreateUserRequest) -> SecurityChanged = users;
    alter_user(AlterUserRequest) -> SecurityChanged = users;
    delete_user(DeleteUserRequest) -> SecurityChanged = users;
    list_users(ListUsersRequest) -> ListUsersResponse = users;
    create_role(CreateRoleRequest) -> SecurityChanged = users;
    delete_role(DeleteRoleRequest) -> SecurityChanged = users;
    list_roles(ListRolesRequest) -> ListRolesResponse = users;
    change_rules(ChangeRulesRequest) -> SecurityChanged = users;
    check_access(CheckAccessRequest) -> CheckAccessResponse = users;
    create_token(CreateTokenRequest) -> CreateTokenResponse = tokens;
    delete_token(DeleteTokenRequest) -> SecurityChanged = tokens;
    list_tokens(ListTokensRequest) -> ListTokensResponse = tokens;
    create_join_token(CreateJoinTokenRequest) -> CreateJoinTokenResponse = self;
    set_access(SetAccessRequest) -> SecurityChanged = settings;
    describe_access(DescribeAccessRequest) -> DescribeAccessResponse = settings;
    set_quota(SetQuotaRequest) -> SecurityChanged = settings;
}

/// Waits until the broker can answer a call. While it waits to raise the cluster version, it answers only the calls with
/// which an operator withdraws a right or replaces a broker. Below version 3, a call that removes a credential could open
/// its user to JWTs.
async fn wait_for_broker(node: &Node, call: &str) -> Result<(), Status> {
    const SERVED_WHILE_BLOCKED: [&str; 8] = [
        "describe_caller",
        "list_users",
        "list_roles",
        "list_tokens",
        "change_rules",
        "check_access",
        "describe_access",
        "create_join_token",
    ];
    match node.joined_or_blocked().await {
        Err(refusal) if !SERVED_WHILE_BLOCKED.contains(&call) => Err(status(refusal)),
        _ => Ok(()),
    }
}

async fn create_join_token(
    node: &Node,
    access: Access,
    request: v1::CreateJoinTokenRequest,
) -> Result<v1::CreateJoinTokenResponse, CallError> {
    let authority =
        |secret: &_| authorities(secret).ok().and_then(|all| Some(all.first()?.to_vec())).unwrap_or_default();
    tokens::create_join_token(node, access, request, authority).await
}
