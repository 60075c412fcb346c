//! The gRPC service `tidelog.v1.Queues`.

mod listing;

use std::sync::Arc;

use futures_util::TryStreamExt as _;
use futures_util::stream::BoxStream;
use tidelog_broker::access::Access;
use tidelog_broker::data_plane::ended;
use tidelog_broker::queues::QueueTasks;
use tidelog_broker::queues::calls::{self, definition, records, saved};
use tidelog_broker::queues::share::handover;
use tidelog_broker::replicas::Node;
use tidelog_broker::reply_error::{CallError, shutting_down};
use tidelog_broker::schedules;
use tidelog_proto::api::v1;
use tidelog_proto::api::v1::queues_server::Queues;
use tonic::{Request, Response, Status, Streaming};

use crate::access_layer::access_of;
use crate::status::{requests, status};

#[derive(Debug)]
pub(crate) struct QueuesService {
    pub(crate) node: Arc<Node>,
    pub(crate) tasks: Arc<QueueTasks>,
}

type Responses = BoxStream<'static, Result<v1::ConsumeResponse, Status>>;

/// Implements the unary calls from a table of their names, their messages and the functions that serve them.
/// `with` names a further field that a function gets.
macro_rules! queue_calls {
    ($($call:ident($request:ident) -> $response:ident $(, with $field:ident)? = $serve:path $(, $limit:ident)?;)*) => {
        impl Queues for QueuesService {
            type ConsumeStream = Responses;

            async fn consume(
                &self,
                request: Request<Streaming<v1::ConsumeRequest>>,
            ) -> Result<Response<Responses>, Status> {
                let access = access_of(&self.node.plane.gate, &request);
                let requests = requests(request.into_inner());
                let responses = calls::consume(Arc::clone(&self.node), Arc::clone(&self.tasks), access, requests);
                Ok(Response::new(Box::pin(responses.map_err(status))))
            }

            $(async fn $call(&self, request: Request<v1::$request>) -> Result<Response<v1::$response>, Status> {
                self.node.joined_or_blocked().await.map_err(status)?;
                let access = access_of(&self.node.plane.gate, &request).about(request.get_ref());
                let call = $serve(&self.node, $(&self.$field,)? &access, request.into_inner());
                $(let call = $limit(&self.node, call);)?
                call.await.map(Response::new).map_err(status)
            })*
        }
    };
}

queue_calls! {
    put_queue(PutQueueRequest) -> PutQueueResponse, with tasks = put_queue;
    delete_queue(DeleteQueueRequest) -> DeleteQueueResponse, with tasks = delete_queue;
    list_queues(ListQueuesRequest) -> ListQueuesResponse = listing::list;
    describe_queue(DescribeQueueRequest) -> DescribeQueueResponse, with tasks = calls::describe;
    describe_queues(DescribeQueuesRequest) -> DescribeQueuesResponse, with tasks = listing::describe, until_shutdown;
    list_records(ListRecordsRequest) -> ListRecordsResponse, with tasks = records::list, until_shutdown;
    change_records(ChangeRecordsRequest) -> ChangeRecordsResponse, with tasks = records::change, until_shutdown;
    seek_queue(SeekQueueRequest) -> SeekQueueResponse, with tasks = records::seek, until_shutdown;
    await_record(AwaitRecordRequest) -> AwaitRecordResponse, with tasks = records::wait, until_shutdown;
    export_queue(ExportQueueRequest) -> ExportQueueResponse, with tasks = saved::export, until_shutdown;
    import_queue(ImportQueueRequest) -> ImportQueueResponse, with tasks = saved::import, until_shutdown;
    put_schedule(PutScheduleRequest) -> PutScheduleResponse = schedules::calls::put;
    delete_schedule(DeleteScheduleRequest) -> DeleteScheduleResponse = schedules::calls::delete;
    list_schedules(ListSchedulesRequest) -> ListSchedulesResponse = schedules::calls::list;
}

async fn put_queue(
    node: &Node,
    tasks: &QueueTasks,
    access: &Access,
    request: v1::PutQueueRequest,
) -> Result<v1::PutQueueResponse, v1::Error> {
    handover::before_change(node, tasks, access, &request).await?;
    definition::put_queue(node, access, request).await
}

async fn delete_queue(
    node: &Node,
    tasks: &QueueTasks,
    access: &Access,
    request: v1::DeleteQueueRequest,
) -> Result<v1::DeleteQueueResponse, CallError> {
    handover::before_deletion(node, tasks, access, &request.name).await?;
    definition::delete_queue(node, access, &request.name).await?;
    Ok(v1::DeleteQueueResponse {})
}

/// Runs a call that may take long, and abandons it if the broker shuts down.
async fn until_shutdown<T>(node: &Node, call: impl Future<Output = Result<T, CallError>>) -> Result<T, CallError> {
    let mut ending = node.plane.ending();
    tokio::select! {
        response = call => response,
        () = ended(&mut ending) => Err(shutting_down()),
    }
}
