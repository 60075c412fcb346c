//! The calls about many queues. Their responses are cut to the size of a message.

use futures_util::{StreamExt as _, stream};
use prost::Message as _;
use tidelog_broker::access::Access;
use tidelog_broker::limits::USUAL_MESSAGE_BYTES_MAX;
use tidelog_broker::queues::QueueTasks;
use tidelog_broker::queues::calls::{self, definition};
use tidelog_broker::replicas::Node;
use tidelog_broker::reply_error::CallError;
use tidelog_proto::api::v1;
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::group::GroupId;

/// The size of the queues in a response. The rest of a message is for their tags and lengths.
const QUEUES_BYTES_MAX: usize = USUAL_MESSAGE_BYTES_MAX - 64 * 1024;

/// The number of queues in a `DescribeQueues` request.
const NAMES_MAX: usize = 1000;

/// How many queues are asked for their state at a time.
const REPORTS_MAX: usize = 16;

pub(super) async fn list(
    node: &Node,
    access: &Access,
    request: v1::ListQueuesRequest,
) -> Result<v1::ListQueuesResponse, CallError> {
    access.authenticated()?;
    let mut queues = definition::list_queues(node, access).queues;
    if request.only_scheduled {
        queues.retain(|queue| schedule_count(node, &queue.name).is_some_and(|count| count > 0));
    }
    let Some(after) = request.after else { return Ok(v1::ListQueuesResponse { queues, has_more: false }) };
    queues.retain(|queue| queue.name > after);
    let mut bytes = 0;
    let excess = queues.iter().position(|queue| {
        bytes += queue.encoded_len();
        bytes > QUEUES_BYTES_MAX
    });
    queues.truncate(excess.unwrap_or(queues.len()));
    Ok(v1::ListQueuesResponse { queues, has_more: excess.is_some() })
}

pub(super) async fn describe(
    node: &Node,
    tasks: &QueueTasks,
    access: &Access,
    request: v1::DescribeQueuesRequest,
) -> Result<v1::DescribeQueuesResponse, CallError> {
    access.authenticated()?;
    let mut names = request.names;
    if names.len() > NAMES_MAX {
        let message = format!("the request names {} queues, but at most {NAMES_MAX} are allowed", names.len());
        return Err(v1::Error::new(ErrorCode::InvalidRequest, message).into());
    }
    // Describing an unknown queue would wait for it to appear.
    names.retain(|name| access.sees_group(name) && schedule_count(node, name).is_some());
    let reports = names.into_iter().map(|name| async move {
        let description =
            calls::describe(node, tasks, access, v1::DescribeQueueRequest { name: name.clone() }).await.ok();
        v1::DescribedQueue { name, description }
    });
    let mut reports = stream::iter(reports).buffer_unordered(REPORTS_MAX);
    let mut queues = Vec::new();
    let mut bytes = 0;
    while let Some(queue) = reports.next().await {
        if queue.description.is_some() && bytes + queue.encoded_len() <= QUEUES_BYTES_MAX {
            bytes += queue.encoded_len();
            queues.push(queue);
        }
    }
    Ok(v1::DescribeQueuesResponse { queues })
}

/// Returns the number of schedules of a queue; `None` if there is no such queue.
fn schedule_count(node: &Node, name: &str) -> Option<usize> {
    let name = GroupId::new(name).ok()?;
    node.metadata.state().borrow().queue(&name).map(|queue| queue.schedules.len())
}
