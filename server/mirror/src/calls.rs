//! The gRPC service `tidelog.v1.Mirrors`.

mod define;
mod describe;
mod logins;
mod promote;
mod replace;
mod verify;

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use tidelog_broker::access::permission::AlterCluster;
use tidelog_broker::access::permit::Permit;
use tidelog_broker::amqp_topology::AmqpTopology;
use tidelog_broker::cluster::change;
use tidelog_broker::replicas::Node;
use tidelog_grpc::access_layer::access_of;
use tidelog_grpc::status::status;
use tidelog_proto::api::v1::{self, mirrors_server::Mirrors};
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::security::Name;
use tidelog_raft::metadata::{MetadataCommand, MetadataError, Mirror, MirrorChange, MirrorError};
use tokio::time::timeout;
use tonic::{Request, Response, Status};

use crate::progress::AllProgress;

/// How long a call waits for an unknown mirror to appear, because this broker's metadata may lag behind.
const METADATA_LAG_MAX: Duration = Duration::from_secs(1);

pub(crate) struct Service {
    pub(crate) node: Arc<Node>,
    pub(crate) progress: Arc<AllProgress>,
    pub(crate) topology: Arc<dyn AmqpTopology>,
}

/// Implements the calls from a table of their handlers and messages. `with` names a further field that a handler gets.
macro_rules! calls {
    ($($module:ident::$call:ident($request:ident) -> $response:ident $(, with $field:ident)?;)*) => {
        impl Mirrors for Service {
            $(async fn $call(&self, request: Request<v1::$request>) -> Result<Response<v1::$response>, Status> {
                self.node.joined().await;
                let access = access_of(&self.node.plane.gate, &request).about(request.get_ref());
                let response = $module::$call(&self.node, $(&*self.$field,)? &access, request.into_inner()).await;
                response.map(Response::new).map_err(status)
            })*
        }
    };
}

calls! {
    define::put_mirror(PutMirrorRequest) -> PutMirrorResponse;
    define::pause_mirror(PauseMirrorRequest) -> PauseMirrorResponse;
    define::delete_mirror(DeleteMirrorRequest) -> DeleteMirrorResponse, with topology;
    define::check_mirror_source(CheckMirrorSourceRequest) -> CheckMirrorSourceResponse;
    describe::list_mirrors(ListMirrorsRequest) -> ListMirrorsResponse;
    describe::describe_mirror(DescribeMirrorRequest) -> DescribeMirrorResponse, with progress;
    logins::export_logins(ExportLoginsRequest) -> ExportLoginsResponse;
    replace::plan_replacement(PlanReplacementRequest) -> PlanReplacementResponse;
    promote::promote_mirror(PromoteMirrorRequest) -> PromoteMirrorResponse, with progress;
    verify::verify_mirror(VerifyMirrorRequest) -> VerifyMirrorResponse;
}

/// Returns an error that the client does not retry.
fn invalid(reason: impl Display) -> v1::Error {
    v1::Error::new(ErrorCode::InvalidRequest, reason.to_string())
}

fn mirror_name(text: &str) -> Result<Name, v1::Error> {
    Name::new(text).map_err(|error| invalid(format!("the name of the mirror is invalid: {error}")))
}

async fn existing(node: &Node, name: &str) -> Result<(Name, Mirror), v1::Error> {
    let name = mirror_name(name)?;
    let mut state = node.metadata.state();
    drop(timeout(METADATA_LAG_MAX, state.wait_for(|state| state.mirrors().get(&name).is_some())).await);
    let mirror = state.borrow().mirrors().get(&name).cloned();
    let mirror = mirror.ok_or_else(|| v1::Error::from(&MetadataError::Mirror(MirrorError::Unknown(name.clone()))))?;
    Ok((name, mirror))
}

async fn apply(node: &Node, permit: &Permit<AlterCluster>, name: &Name, change: MirrorChange) -> Result<(), v1::Error> {
    change::apply(node, permit, &MetadataCommand::ChangeMirror { name: name.clone(), change }, false).await
}
