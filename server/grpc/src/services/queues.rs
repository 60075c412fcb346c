//! The gRPC service `tidelog.v1.Queues`.

use std::sync::Arc;

use futures_util::TryStreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use tidelog_broker::access::Access;
use tidelog_broker::queues::calls;
use tidelog_broker::replicas::Node;
use tidelog_broker::reply_error::CallError;
use tidelog_proto::api::v1;
use tidelog_proto::api::v1::queues_server::Queues;
use tonic::{Request, Response, Status, Streaming};

use crate::access_layer::access_of;
use crate::status::{requests, respond, status};

/// Serves a unary call.
pub(crate) type Handler<Q, T> = for<'a> fn(&'a Node, &'a Access, Q) -> BoxFuture<'a, Result<T, CallError>>;

type Responses = BoxStream<'static, Result<v1::ConsumeResponse, Status>>;

/// Implements the unary calls from a table of their names and messages.
macro_rules! queue_calls {
    ($($call:ident($request:ident) -> $response:ident;)*) => {
        /// The handlers of the unary calls are passed in, so that they are compiled with the rest of the administration.
        #[derive(Debug)]
        pub struct QueuesService {
            pub node: Arc<Node>,
            $(pub $call: Handler<v1::$request, v1::$response>,)*
        }

        #[tonic::async_trait]
        impl Queues for QueuesService {
            type ConsumeStream = Responses;

            async fn consume(
                &self,
                request: Request<Streaming<v1::ConsumeRequest>>,
            ) -> Result<Response<Responses>, Status> {
                let access = access_of(&self.node.plane.gate, &request);
                let responses = calls::consume(Arc::clone(&self.node), access, requests(request.into_inner()));
                Ok(Response::new(Box::pin(responses.map_err(status))))
            }

            $(async fn $call(&self, request: Request<v1::$request>) -> Result<Response<v1::$response>, Status> {
                self.node.joined().await;
                let access = access_of(&self.node.plane.gate, &request).about(request.get_ref());
                respond((self.$call)(&self.node, &access, request.into_inner()).await)
            })*
        }
    };
}

queue_calls! {
    put_queue(PutQueueRequest) -> PutQueueResponse;
    delete_queue(DeleteQueueRequest) -> DeleteQueueResponse;
    list_queues(ListQueuesRequest) -> ListQueuesResponse;
    describe_queue(DescribeQueueRequest) -> DescribeQueueResponse;
    list_records(ListRecordsRequest) -> ListRecordsResponse;
    change_records(ChangeRecordsRequest) -> ChangeRecordsResponse;
    seek_queue(SeekQueueRequest) -> SeekQueueResponse;
    await_record(AwaitRecordRequest) -> AwaitRecordResponse;
    export_queue(ExportQueueRequest) -> ExportQueueResponse;
    import_queue(ImportQueueRequest) -> ImportQueueResponse;
    put_schedule(PutScheduleRequest) -> PutScheduleResponse;
    delete_schedule(DeleteScheduleRequest) -> DeleteScheduleResponse;
    list_schedules(ListSchedulesRequest) -> ListSchedulesResponse;
}
