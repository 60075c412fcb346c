//! The unary calls of the service `Queues`.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use tidelog_broker::data_plane::ended;
use tidelog_broker::queues::calls::definition::{delete_queue, list_queues, put_queue};
use tidelog_broker::queues::calls::{describe, records, saved};
use tidelog_broker::replicas::Node;
use tidelog_broker::reply_error::{CallError, shutting_down};
use tidelog_grpc::services::queues::QueuesService;
use tidelog_proto::api::v1;

use crate::schedules::calls as schedules;

pub(crate) fn service(node: Arc<Node>) -> QueuesService {
    QueuesService {
        node,
        put_queue: |node, access, request| Box::pin(async { Ok(put_queue(node, access, request).await?) }),
        delete_queue: |node, access, request| {
            Box::pin(async move {
                delete_queue(node, access, &request.name).await?;
                Ok(v1::DeleteQueueResponse {})
            })
        },
        list_queues: |node, access, _| {
            Box::pin(async {
                access.authenticated()?;
                Ok(list_queues(node, access))
            })
        },
        describe_queue: |node, access, request| Box::pin(describe(node, access, request)),
        list_records: |node, access, request| until_shutdown(node, records::list(node, access, request)),
        change_records: |node, access, request| until_shutdown(node, records::change(node, access, request)),
        seek_queue: |node, access, request| until_shutdown(node, records::seek(node, access, request)),
        await_record: |node, access, request| until_shutdown(node, records::wait(node, access, request)),
        export_queue: |node, access, request| until_shutdown(node, saved::export(node, access, request)),
        import_queue: |node, access, request| until_shutdown(node, saved::import(node, access, request)),
        put_schedule: |node, access, request| Box::pin(async { Ok(schedules::put(node, access, request).await?) }),
        delete_schedule: |node, access, request| {
            Box::pin(async { Ok(schedules::delete(node, access, request).await?) })
        },
        list_schedules: |node, access, request| Box::pin(async { Ok(schedules::list(node, access, request).await?) }),
    }
}

/// Runs a call that may take long, and abandons it if the broker shuts down.
fn until_shutdown<'a, T>(
    node: &Node,
    call: impl Future<Output = Result<T, CallError>> + Send + 'a,
) -> BoxFuture<'a, Result<T, CallError>> {
    let mut ending = node.plane.ending();
    Box::pin(async move {
        tokio::select! {
            response = call => response,
            () = ended(&mut ending) => Err(shutting_down()),
        }
    })
}
