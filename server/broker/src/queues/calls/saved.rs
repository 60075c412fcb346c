//! `ExportQueue` and `ImportQueue`: the delivery state of one partition, for backups.

use tidelog_proto::api::v1;
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::ids::Offset;
use tidelog_proto::queue::RECORDS_PER_CALL_MAX;

use super::records::{LedQueue, check_below};
use crate::access::Access;
use crate::access::permission::{DescribeGroup, ReadTopic, SeekGroup};
use crate::queues::commands::QueueTasks;
use crate::queues::dispatcher::Changed;
use crate::queues::partition::{LedPartition, now};
use crate::replicas::Node;
use crate::reply_error::{CallError, check_limit, invalid_request};

/// The size of an exported page, in records.
const PAGE_RECORDS: usize = 10_000;

pub async fn export(
    node: &Node,
    tasks: &QueueTasks,
    access: &Access,
    request: v1::ExportQueueRequest,
) -> Result<v1::ExportQueueResponse, CallError> {
    let (queue, _) =
        LedQueue::open::<DescribeGroup, ReadTopic>(node, tasks, access, &request.queue, request.partition).await?;
    let page = move |led: &mut LedPartition| {
        let read_offset = request.read_offset.map_or(led.dispatcher.records().position(), Offset::new);
        // A new leader, or a seek back, can put the queue behind. It then cannot tell which of the records below `read_offset` are settled.
        let is_known = read_offset <= led.dispatcher.records().position();
        let mut records =
            led.dispatcher.status().export(Offset::new(request.from_offset), read_offset, PAGE_RECORDS + 1);
        let next_offset = records.get(PAGE_RECORDS).map(|record| record.offset);
        records.truncate(PAGE_RECORDS);
        is_known.then_some(v1::ExportQueueResponse { read_offset: read_offset.get(), records, next_offset })
    };
    let behind = || v1::Error::new(ErrorCode::OffsetNotAvailable, "the queue has not read up to read_offset");
    Ok(queue.visit(page).await?.ok_or_else(behind)?)
}

pub async fn import(
    node: &Node,
    tasks: &QueueTasks,
    access: &Access,
    request: v1::ImportQueueRequest,
) -> Result<v1::ImportQueueResponse, CallError> {
    let (count, records) = (request.records.len(), request.records);
    check_limit("records_max", RECORDS_PER_CALL_MAX, count, || format!("request names {count} records"))?;
    if !records.is_sorted_by(|first, second| first.offset < second.offset) {
        return Err(invalid_request("the offsets must ascend", Some("records".to_owned())));
    }
    let (queue, end) =
        LedQueue::open::<SeekGroup, ReadTopic>(node, tasks, access, &request.queue, request.partition).await?;
    if let Some(last) = records.last().map(|last| Offset::new(last.offset)) {
        check_below(last, end, end)?;
        queue.require_stable(last.next()).await?;
    }
    let terms = queue.terms(records.iter().map(|record| Offset::new(record.offset)).collect()).await?;
    let apply = move |led: &mut LedPartition| {
        let may_grow = led.share.records_free() > 0;
        let now = now(&led.reader.clock);
        let full = records.iter().zip(terms).find(|(record, (offset, terms))| {
            let kept = terms.as_ref().filter(|_| *offset >= led.retained_from);
            matches!(led.dispatcher.import(record, kept, may_grow, now), Changed::Full | Changed::Later)
        });
        (full.map(|(record, _)| record.offset), led.commit())
    };
    let (full, committed) = queue.visit(apply).await?;
    committed.await.map_err(|_| queue.not_leader())?;
    let Some(offset) = full else { return Ok(v1::ImportQueueResponse {}) };
    let message = format!("the queue has no room for the state of offset {offset} now");
    Err(v1::Error::new(ErrorCode::QueueStateFull, message).into())
}
