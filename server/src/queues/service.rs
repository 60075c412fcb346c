//! The gRPC service `tidelog.v1.Queues`.

mod definition;
mod quota;
mod records;

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::Stream;
use futures_util::stream::poll_fn;
use tidelog_proto::api::v1;
use tidelog_proto::api::v1::queues_server::{Queues, QueuesServer};
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::group::MemberId;
use tokio::sync::{Semaphore, mpsc, watch};
use tonic::{Request, Response, Status, Streaming};

use self::definition::{delete_queue, list_queues, put_queue, readable, task, unknown};
use self::quota::StoreQuota;
use super::commands::{Command, report};
use super::members::{Answers, StreamId};
use crate::access::Access;
use crate::access::permission::{DescribeGroup, ReadGroup, ReadTopic};
use crate::access::permit::Denied;
use crate::data_plane::ended;
use crate::replicas::Node;
use crate::reply_error::{self, invalid_request, status};
use crate::transport::request_limits::sizes::MESSAGE_BYTES_MAX;

/// Maximum number of items in one `Settlements` message.
const SETTLEMENTS_MAX: usize = 10_000;

/// Maximum number of records that a member may report or settle in one message.
const RECORDS_MAX: u64 = 100_000;

/// Maximum length of a client ID. It is limited because `DescribeQueue` responses list the client ID of every member.
const CLIENT_ID_BYTES_MAX: usize = 1024;

/// Implements `tidelog.v1.Queues`.
#[derive(Debug)]
pub(crate) struct QueuesService {
    node: Arc<Node>,
    last_stream: AtomicU64,
}

impl QueuesService {
    pub(crate) fn new(node: Arc<Node>) -> Self {
        Self { node, last_stream: AtomicU64::new(0) }
    }

    /// Wraps the service in a gRPC server that limits the size of messages.
    pub(crate) fn into_server(self) -> QueuesServer<Self> {
        QueuesServer::new(self)
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX)
    }

    /// Waits until the node has joined its cluster, then returns it with the caller of a request.
    async fn node<T: fmt::Debug>(&self, request: Request<T>) -> (&Node, Access, T) {
        self.node.joined().await;
        (&self.node, Access::of(&self.node.path.gate, &request).about(request.get_ref()), request.into_inner())
    }

    /// Runs a call that may take long, and abandons it if the broker shuts down.
    async fn respond<T>(&self, call: impl Future<Output = Result<T, Status>>) -> Result<Response<T>, Status> {
        let mut ending = self.node.path.ending();
        tokio::select! {
            response = call => response.map(Response::new),
            () = ended(&mut ending) => Err(reply_error::shutting_down()),
        }
    }
}

type Responses = Pin<Box<dyn Stream<Item = Result<v1::ConsumeResponse, Status>> + Send>>;

#[tonic::async_trait]
impl Queues for QueuesService {
    type ConsumeStream = Responses;

    async fn consume(
        &self,
        request: Request<Streaming<v1::ConsumeRequest>>,
    ) -> Result<Response<Self::ConsumeStream>, Status> {
        let (answers, mut receiver) = mpsc::unbounded_channel();
        let stream = StreamId(self.last_stream.fetch_add(1, Ordering::Relaxed) + 1);
        let access = Access::of(&self.node.path.gate, &request);
        let (node, requests) = (Arc::clone(&self.node), request.into_inner());
        // Serve the stream in a separate task, which outlives the call and so can report that the client has
        // disconnected.
        tokio::spawn(async move {
            if let Err(status) = serve(node, access, requests, stream, &answers).await {
                drop(answers.send(Err(status)));
            }
        });
        Ok(Response::new(Box::pin(poll_fn(move |context| {
            receiver.poll_recv(context).map_ok(|(response, _permit)| response)
        }))))
    }

    async fn put_queue(&self, request: Request<v1::PutQueueRequest>) -> Result<Response<v1::PutQueueResponse>, Status> {
        let (node, access, request) = self.node(request).await;
        let put = put_queue(node, &access, request).await;
        put.map(Response::new).map_err(|error| status(&error))
    }

    async fn delete_queue(
        &self,
        request: Request<v1::DeleteQueueRequest>,
    ) -> Result<Response<v1::DeleteQueueResponse>, Status> {
        let (node, access, request) = self.node(request).await;
        let deleted = delete_queue(node, &access, &request.name).await;
        deleted.map(|()| Response::new(v1::DeleteQueueResponse {})).map_err(|error| status(&error))
    }

    async fn list_queues(
        &self,
        request: Request<v1::ListQueuesRequest>,
    ) -> Result<Response<v1::ListQueuesResponse>, Status> {
        let (node, access, _) = self.node(request).await;
        access.authenticated()?;
        Ok(Response::new(list_queues(node, &access)))
    }

    async fn describe_queue(
        &self,
        request: Request<v1::DescribeQueueRequest>,
    ) -> Result<Response<v1::DescribeQueueResponse>, Status> {
        let (node, access, request) = self.node(request).await;
        let report = report(&task::<DescribeGroup>(node, &access, &request.name).await?.1, &node.path.blocking).await;
        report.map(|report| Response::new(report.described)).ok_or_else(reply_error::shutting_down)
    }

    async fn list_records(
        &self,
        request: Request<v1::ListRecordsRequest>,
    ) -> Result<Response<v1::ListRecordsResponse>, Status> {
        let (node, access, request) = self.node(request).await;
        self.respond(records::list(node, &access, request)).await
    }

    async fn change_records(
        &self,
        request: Request<v1::ChangeRecordsRequest>,
    ) -> Result<Response<v1::ChangeRecordsResponse>, Status> {
        let (node, access, request) = self.node(request).await;
        self.respond(records::change(node, &access, request)).await
    }

    async fn seek_queue(
        &self,
        request: Request<v1::SeekQueueRequest>,
    ) -> Result<Response<v1::SeekQueueResponse>, Status> {
        let (node, access, request) = self.node(request).await;
        self.respond(records::seek(node, &access, request)).await
    }

    async fn await_record(
        &self,
        request: Request<v1::AwaitRecordRequest>,
    ) -> Result<Response<v1::AwaitRecordResponse>, Status> {
        let (node, access, request) = self.node(request).await;
        self.respond(records::wait(node, &access, request)).await
    }
}

/// Serves one stream of a member.
async fn serve(
    node: Arc<Node>,
    access: Access,
    mut requests: Streaming<v1::ConsumeRequest>,
    stream: StreamId,
    answers: &Answers,
) -> Result<(), Status> {
    let mut ending = node.path.ending();
    let joined = async {
        node.joined().await;
        let Some(v1::ConsumeRequest { step: Some(v1::consume_request::Step::Open(open)) }) = requests.message().await?
        else {
            return Err(invalid_request("the first request must be open", Some("open".to_owned())));
        };
        MemberId::new(open.member_id.as_str())
            .map_err(|error| invalid_request(format!("member_id: {error}"), Some("open.member_id".to_owned())))?;
        let bytes = open.client_id.len();
        reply_error::check_limit("client_id_bytes", CLIENT_ID_BYTES_MAX, bytes, || {
            format!("client_id has {bytes} bytes")
        })?;
        check_count(open.acquired.iter().map(|acquired| acquired.count))?;
        let (found, task, mut permit) = task::<ReadGroup>(&node, &access, &open.queue).await?;
        let mut topic = readable::<ReadTopic>(&node, &access, &found)?;
        let revoked = access.until(move |access| {
            access.renew(&mut permit)?;
            topic.iter_mut().try_for_each(|topic| access.renew(topic))
        });
        let queue = open.queue.clone();
        let join = Command::Join(stream, open, answers.clone());
        task.send(join).await.map_err(|_| status(&unknown(&queue)))?;
        Ok((task, queue, revoked))
    };
    let (task, queue, revoked) = tokio::select! {
        joined = joined => joined?,
        () = ended(&mut ending) => return Err(reply_error::shutting_down()),
    };
    let quota = StoreQuota::new(&node.path.gate, &access);
    // Release the node before the long-lived stream is served: the broker cannot shut down while a stream holds a
    // reference to it.
    drop(node);
    let outcome = forward(requests, (stream, answers), &task, &mut ending, (revoked, quota)).await;
    match outcome {
        Ok(true) => drop(task.send(Command::Leave(stream)).await),
        _ => drop(task.send(Command::Lost(stream)).await),
    }
    if task.is_closed() && !*ending.borrow() { Err(status(&unknown(&queue))) } else { outcome.map(drop) }
}

/// Passes the requests of a member to the task of the queue. Returns `true` if the member left explicitly, and `false`
/// if the stream ended for another reason.
async fn forward(
    mut requests: Streaming<v1::ConsumeRequest>,
    (stream, answers): (StreamId, &Answers),
    task: &mpsc::Sender<Command>,
    ending: &mut watch::Receiver<bool>,
    (revoked, quota): (impl Future<Output = Denied>, StoreQuota),
) -> Result<bool, Status> {
    let (mut revoked, unread_probe) = (std::pin::pin!(revoked), Arc::new(Semaphore::new(1)));
    loop {
        let admitted = async {
            let Some(request) = requests.message().await? else { return Ok::<_, Status>(None) };
            tokio::select! {
                biased;
                () = quota.admit(&request) => Ok(Some(request)),
                // The member has disconnected, and will repeat the request.
                () = answers.closed() => Ok(None),
            }
        };
        let request = tokio::select! {
            denied = &mut revoked => return Err(denied.into()),
            request = admitted => request?,
            () = ended(ending) => return Err(reply_error::shutting_down()),
            // The queue's task has ended, because the queue was deleted.
            () = task.closed() => return Ok(false),
        };
        let Some(request) = request else { return Ok(false) };
        let command = match request.step {
            Some(v1::consume_request::Step::CreditRecords(total)) => Command::Grant { stream, total, drains: false },
            Some(v1::consume_request::Step::DrainRecords(total)) => Command::Grant { stream, total, drains: true },
            Some(v1::consume_request::Step::Settle(settlements)) => {
                // An idle member probes its stream with an empty message. Answering it here saves waking the queue's
                // task. If the previous answer is unread, that task answers, and limits the memory.
                if settlements == v1::Settlements::default()
                    && let Ok(permit) = Arc::clone(&unread_probe).try_acquire_owned()
                {
                    let settled = vec![v1::SettlementResult::default()];
                    drop(answers.send(Ok((v1::ConsumeResponse { settled, ..Default::default() }, permit))));
                    continue;
                }
                if settlements.items.len() > SETTLEMENTS_MAX {
                    let count = settlements.items.len();
                    let limit =
                        reply_error::limit("settlements_max", SETTLEMENTS_MAX as u64, Some(count as u64), false);
                    return Err(reply_error::passed_limit(format!("request has {count} settlements"), limit));
                }
                check_count(settlements.items.iter().map(|item| item.count))?;
                Command::Settle(stream, settlements)
            }
            Some(v1::consume_request::Step::Leave(_)) => return Ok(true),
            Some(v1::consume_request::Step::Open(_)) => {
                return Err(invalid_request("open must be the first request only", Some("open".to_owned())));
            }
            None => return Err(status(&v1::Error::new(ErrorCode::InvalidRequest, "the request has no known step"))),
        };
        if task.send(command).await.is_err() {
            return Ok(false);
        }
    }
}

/// Rejects a message that refers to too many records, because processing them would stall the queue's task.
fn check_count(counts: impl Iterator<Item = u32>) -> Result<(), Status> {
    let count = counts.map(|count| u64::from(count.max(1))).sum::<u64>();
    if count <= RECORDS_MAX {
        return Ok(());
    }
    let limit = reply_error::limit("records_max", RECORDS_MAX, Some(count), false);
    Err(reply_error::passed_limit(format!("request names {count} records"), limit))
}
