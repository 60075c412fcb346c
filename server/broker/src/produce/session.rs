//! One `Produce` stream.
//!
//! The session has no task of its own: it runs only while its response stream is polled. A client that stops reading
//! acknowledgements therefore gets back-pressure, and an idle stream costs nothing.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::{self, FuturesUnordered};
use futures_util::{FutureExt, Stream, StreamExt, TryStreamExt};
use tidelog_log::LogIdentity;
use tidelog_proto::api::{Acks, TopicSelector, TraceContext, v1};
use tidelog_proto::batch::TimestampType;
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::ids::PartitionId;
use tidelog_proto::security::{AMQP_TOPIC, AUDIT_TOPIC, PRESENCE_TOPIC};
use tidelog_raft::{AppendedBatch, BatchObserver, Pending, ProduceError};
use tokio::time::{Instant, sleep_until, timeout_at};

use super::admission::{self, Encoder, Refusal, Requirement};
use super::failed_producers::{FailedProducers, TooManyProducers};
use super::retry_delay::RetryDelay;
use crate::access::Access;
use crate::access::identity::Identity;
use crate::access::permission::WriteTopic;
use crate::access::permit::IMAGE_TOPIC;
use crate::access::permit::Permit;
use crate::connections::in_flight::{BytesInFlight, InFlightBudget, batch_cost};
use crate::data_plane::{DataPlane, ended};
use crate::metrics::OpenStream;
use crate::participation::Joining;
use crate::partitions::hosted::HostedPartition;
use crate::partitions::table::ClusterSnapshot;
use crate::produce::partition_queue::{BatchInfo, PartitionQueue, PendingBatch};
use crate::reply_error::{self, CallError, CallStream};
use crate::trace::{BatchLabels, TracedBatch};

/// Maximum number of acknowledgements in a response, which keeps it small even if all of them are errors.
const ACKS_PER_RESPONSE_MAX: usize = 1024;

/// The state of one stream: its unacknowledged batches.
pub struct ProduceSession {
    plane: Arc<DataPlane>,
    access: Access,
    /// The permit of the previous batch, which is usually for the same topic.
    permit: Option<Permit<WriteTopic>>,
    budget: InFlightBudget,
    encoder: Encoder,
    requests: CallStream<(v1::ProduceRequest, Joining)>,
    /// How the partitions of the latest request join their transactions.
    joining: Joining,
    /// Whether further requests may arrive: the client has not closed its side, and the broker is not shutting down.
    is_reading: bool,
    /// Resolves when the broker shuts down. Kept between requests, because each new wait costs a registration.
    ending: BoxFuture<'static, ()>,
    /// A request that waits for room in the in-flight budget. While it waits, no further request is read, and its bytes
    /// still count towards the connection's receive budget.
    admitting: Option<BoxFuture<'static, (v1::ProduceRequest, BytesInFlight)>>,
    queues: BTreeMap<LogIdentity, PartitionQueue>,
    /// The operations in progress. Each partition has at most one append, and each appended batch has a future that
    /// waits for its commit.
    steps: FuturesUnordered<BoxFuture<'static, Step>>,
    failed: FailedProducers,
    retry_delay: RetryDelay,
    /// The acknowledgements for the next responses.
    ready: Vec<v1::ProduceAck>,
    _counted: OpenStream,
}

/// An operation on a batch that has just completed.
enum Step {
    /// The log has accepted or rejected the batch.
    Appended(PendingBatch, Result<Pending, Refusal>),
    /// The batch is committed, was rejected later, or missed its deadline.
    Completed(PendingBatch, Result<AppendedBatch, Refusal>),
}

impl ProduceSession {
    pub fn new(
        plane: Arc<DataPlane>,
        access: Access,
        budget: InFlightBudget,
        encoder: Encoder,
        requests: impl Stream<Item = Result<v1::ProduceRequest, CallError>> + Send + 'static,
    ) -> Self {
        Self::with_joining(plane, access, budget, encoder, requests.map_ok(|request| (request, Joining::Add)).boxed())
    }

    /// Creates a session in which each request says how its partitions join their transactions.
    pub fn with_joining(
        plane: Arc<DataPlane>,
        access: Access,
        budget: InFlightBudget,
        encoder: Encoder,
        requests: CallStream<(v1::ProduceRequest, Joining)>,
    ) -> Self {
        let mut ending = plane.ending();
        let counted = plane.metrics.stream("Produce");
        Self {
            plane,
            access,
            permit: None,
            budget,
            encoder,
            requests,
            joining: Joining::Add,
            is_reading: true,
            ending: async move { ended(&mut ending).await }.boxed(),
            admitting: None,
            queues: BTreeMap::new(),
            steps: FuturesUnordered::new(),
            failed: FailedProducers::default(),
            retry_delay: RetryDelay::default(),
            ready: Vec::new(),
            _counted: counted,
        }
    }

    /// Runs the session, and returns its responses.
    pub fn responses(self) -> CallStream<v1::ProduceResponse> {
        Box::pin({
            stream::unfold(Some(self), |session| async move {
                let mut session = session?;
                let response = session.next_response().await?;
                // An error ends the call.
                let session = response.is_ok().then_some(session);
                Some((response, session))
            })
        })
    }

    async fn next_response(&mut self) -> Option<Result<v1::ProduceResponse, CallError>> {
        loop {
            if !self.ready.is_empty() {
                let count = self.ready.len().min(ACKS_PER_RESPONSE_MAX);
                let acks = self.ready.drain(..count).collect();
                return Some(Ok(v1::ProduceResponse { acks }));
            }
            if !self.is_reading && self.admitting.is_none() && self.steps.is_empty() {
                let is_ending = *self.plane.ending().borrow();
                return is_ending.then(|| Err(reply_error::shutting_down()));
            }

            let handled = tokio::select! {
                Some(step) = self.steps.next(), if !self.steps.is_empty() => self.steps_done(step),
                (request, bytes) = waiting(&mut self.admitting), if self.admitting.is_some() => {
                    self.admitting = None;
                    self.queue_batches(request, bytes)
                }
                request = self.requests.next(), if self.is_reading && self.admitting.is_none() => match request {
                    Some(Ok((request, joining))) => {
                        self.joining = joining;
                        self.begin_admission(request)
                    }
                    Some(Err(status)) => Err(status),
                    None => {
                        self.is_reading = false;
                        Ok(())
                    }
                },
                () = &mut self.ending, if self.is_reading => {
                    self.is_reading = false;
                    Ok(())
                }
            };
            if let Err(status) = handled {
                return Some(Err(status));
            }
        }
    }

    /// Validates the request as a whole, then takes its batches as soon as they fit into the in-flight budget.
    fn begin_admission(&mut self, request: v1::ProduceRequest) -> Result<(), CallError> {
        Acks::from_field(request.acks).map_err(|error| reply_error::refused_field(error, ""))?;
        let costs = request.batches.iter().map(|batch| batch_cost(batch.record_batch.len()));
        let bytes = costs.fold(0, u32::saturating_add);
        if bytes == 0 {
            return Ok(());
        }

        if let Some(bytes) = self.budget.try_acquire(bytes) {
            return self.queue_batches(request, bytes);
        }
        let budget = self.budget.clone();
        self.admitting = Some(async move { (request, budget.acquire(bytes).await) }.boxed());
        Ok(())
    }

    /// Splits a request into its batches, each with its share of the in-flight budget.
    fn queue_batches(&mut self, request: v1::ProduceRequest, mut bytes: BytesInFlight) -> Result<(), CallError> {
        let acks = Acks::from_field(request.acks).map_err(|error| reply_error::refused_field(error, ""))?;
        let timeout = request.timeout_ms.map_or(Duration::MAX, |ms| Duration::from_millis(ms.into()));
        let deadline = Instant::now() + timeout.min(self.plane.config.request_timeout);
        for (index, batch) in request.batches.into_iter().enumerate() {
            let bytes = bytes.split(batch_cost(batch.record_batch.len()));
            self.queue_batch(index, batch, acks, deadline, bytes)?;
        }
        Ok(())
    }

    /// Parses and authorizes a batch, and queues it behind the earlier batches of its partition. `index` is its
    /// position in the request.
    fn queue_batch(
        &mut self,
        index: usize,
        mut batch: v1::ProduceBatch,
        acks: Acks,
        deadline: Instant,
        bytes: BytesInFlight,
    ) -> Result<(), CallError> {
        let correlation_id = batch.correlation_id;
        let topic = match TopicSelector::from_field(batch.topic.as_ref()) {
            Ok(topic) => topic,
            Err(error) => {
                let error = error.into_error(&format!("batches[{index}]"));
                self.ready.push(refused(correlation_id, error));
                return Ok(());
            }
        };

        let partition = PartitionId::new(batch.partition);
        let batch_bytes = batch.record_batch.len();
        let parsed = admission::parse(std::mem::take(&mut batch.record_batch));
        let stamp = parsed.as_ref().ok().and_then(|batch| batch.header().producer());
        let size = (parsed.as_ref().map_or(0, |batch| batch.header().record_count()), batch_bytes);

        let arrived_at = Instant::now();
        let topology = self.plane.table.snapshot();
        let trace = batch.traceparent.as_deref().and_then(TraceContext::parse).and_then(|context| {
            let topic = topology.name(&topic);
            TracedBatch::begin(
                context,
                self.plane.spans.get(),
                BatchLabels { topic, partition, stamp, records: size.0 },
            )
        });
        let info = BatchInfo { correlation_id, acks, deadline, topic, partition, stamp, arrived_at, size, trace };

        let (is_internal, hosted) = match self.find(&topology, &info.topic, partition) {
            Ok(found) => found,
            Err(error) => return self.refuse(info, error, bytes),
        };
        let content = match parsed {
            _ if is_internal => {
                let message = "the topic is internal: clients may only read it";
                Err(Box::new(v1::Error::new(ErrorCode::InvalidTopic, message)))
            }
            Ok(parsed) => {
                Requirement::read(&batch, &parsed, self.joining, &self.access).map(|requirement| (parsed, requirement))
            }
            Err(refusal) => Err(Box::new(refusal.to_error(&self.plane, &hosted, stamp))),
        };

        let key = hosted.log().identity();
        let new_queue = || PartitionQueue::new(info.topic.clone(), Arc::clone(&hosted));
        let queue = self.queues.entry(key).or_insert_with(new_queue);
        queue.push(info, hosted, bytes, content);
        self.start_next(key)
    }

    /// Authorizes a batch and finds its partition. Also returns whether the topic is internal, and the caller may
    /// therefore not write to it.
    fn find(
        &mut self,
        topology: &ClusterSnapshot,
        selector: &TopicSelector,
        partition: PartitionId,
    ) -> Result<(bool, Arc<HostedPartition>), v1::Error> {
        let topic = topology.topic(selector);
        if !self
            .permit
            .as_ref()
            .is_some_and(|permit| permit.target().selector == *selector && self.access.holds(permit))
        {
            self.permit = Some(self.access.topic(selector, topic.as_ref().ok().map(|topic| &topic.name))?);
        }

        let found = topic.and_then(|topic| Ok((topic, topology.partition(selector, partition)?)));
        let (topic, hosted) = found.map_err(|error| reply_error::lookup_error(topology, &error))?;

        // A broker writes to internal topics through their leader. Without a cluster secret, it cannot prove that it is
        // a broker.
        let is_of_broker = || match topic.name.as_str() {
            AUDIT_TOPIC => *self.access.identity() == Identity::Broker,
            AMQP_TOPIC | IMAGE_TOPIC | PRESENCE_TOPIC => {
                *self.access.identity() == Identity::Broker || self.access.is_of_unproven_broker()
            }
            _ => false,
        };
        Ok((topic.is_internal && !is_of_broker(), Arc::clone(hosted)))
    }

    /// Rejects a batch that is not authorized, or whose partition is not on this broker. If the stream has
    /// unacknowledged batches of the partition, the error is queued after them.
    fn refuse(&mut self, info: BatchInfo, error: v1::Error, bytes: BytesInFlight) -> Result<(), CallError> {
        let mut queues = self.queues.iter_mut();
        if let Some((key, queue)) = queues.find(|(_, queue)| queue.is_of(&info.topic, info.partition)) {
            let key = *key;
            let hosted = Arc::clone(queue.partition());
            queue.push(info, hosted, bytes, Err(Box::new(error)));
            return self.start_next(key);
        }

        self.note_failure(&info)?;
        self.note_refusal(&info, &error);
        self.ready.push(refused(info.correlation_id, error));
        Ok(())
    }

    /// Starts to append the next batch that is queued for the partition `key`. Batches that must be rejected get their
    /// error immediately.
    fn start_next(&mut self, key: LogIdentity) -> Result<(), CallError> {
        while let Some((pending, content)) = self.queues.get_mut(&key).and_then(PartitionQueue::next) {
            let BatchInfo { topic, partition, stamp, .. } = &pending.info;
            let is_behind = self.failed.is_behind(topic, *partition, *stamp);
            let content = content.and_then(|batch| {
                let behind = Refusal::Log(ProduceError::Behind);
                if is_behind { Err(Box::new(behind.to_error(&self.plane, &pending.hosted, *stamp))) } else { Ok(batch) }
            });

            match content {
                Err(error) => self.settle_refused(&pending, *error)?,
                Ok((batch, requirement)) => {
                    let plane = Arc::clone(&self.plane);
                    let encoder = self.encoder;
                    let append = async move {
                        let observer = pending.info.trace.as_ref().map(|trace| BatchObserver::new(trace.share()));
                        let append = admission::append(&plane, &pending.hosted, batch, requirement, encoder, observer);
                        let appended = timeout_at(pending.info.deadline, append).await;
                        Step::Appended(pending, appended.unwrap_or(Err(Refusal::OutOfTime)))
                    };
                    if let Some(queue) = self.queues.get_mut(&key) {
                        queue.begin_append();
                    }
                    self.steps.push(append.boxed());
                }
            }
        }
        self.emit(key);
        Ok(())
    }

    /// Handles the completed operation `first` and all others that have completed by now, so that their
    /// acknowledgements share one response.
    fn steps_done(&mut self, first: Step) -> Result<(), CallError> {
        self.step_done(first)?;
        while self.ready.len() < ACKS_PER_RESPONSE_MAX {
            let Some(Some(step)) = self.steps.next().now_or_never() else { break };
            self.step_done(step)?;
        }
        Ok(())
    }

    fn step_done(&mut self, step: Step) -> Result<(), CallError> {
        // Hold this error back for a moment, so that the producer can queue its older batches again. See `retry_delay`.
        if let Step::Appended(batch, Err(Refusal::Log(ProduceError::UnknownProducer))) = &step
            && let Some(end) = self.retry_delay.start(Instant::now(), batch.info.deadline)
        {
            self.steps.push(sleep_until(end).map(|()| step).boxed());
            return Ok(());
        }

        match step {
            Step::Appended(batch, appended) => {
                let key = batch.key();
                if let Some(queue) = self.queues.get_mut(&key) {
                    queue.end_append();
                }
                match appended {
                    Ok(pending) => {
                        let queue_seconds = batch.info.arrived_at.elapsed().as_secs_f64();
                        self.plane.metrics.queue_seconds.observe(queue_seconds);
                        batch.info.trace.iter().for_each(|trace| trace.passed_now("queue", batch.info.arrived_at));
                        self.wait_for_commit(batch, pending);
                    }
                    Err(refusal) => {
                        let error = refusal.to_error(&self.plane, &batch.hosted, batch.info.stamp);
                        self.settle_refused(&batch, error)?;
                    }
                }
                self.start_next(key)
            }
            Step::Completed(batch, completed) => {
                match completed {
                    Ok(appended) => self.settle_appended(&batch, appended),
                    // Unlike other errors, a timeout does not make the producer's later batches fail, because this
                    // batch may still be committed.
                    Err(Refusal::OutOfTime) => {
                        let error = Refusal::OutOfTime.to_error(&self.plane, &batch.hosted, batch.info.stamp);
                        batch.info.trace.iter().for_each(|trace| trace.settled(Err(&error)));
                        self.settle(&batch, Some(refused(batch.info.correlation_id, error)));
                    }
                    Err(refusal) => {
                        let error = refusal.to_error(&self.plane, &batch.hosted, batch.info.stamp);
                        self.settle_refused(&batch, error)?;
                    }
                }
                self.emit(batch.key());
                Ok(())
            }
        }
    }

    fn wait_for_commit(&mut self, batch: PendingBatch, pending: Pending) {
        let commit_seconds = self.plane.metrics.commit_seconds.clone();
        let taken_at = Instant::now();
        let commit = async move {
            let completed = timeout_at(batch.info.deadline, pending).await;
            commit_seconds.observe(taken_at.elapsed().as_secs_f64());
            if let (Some(trace), Ok(Ok(_))) = (&batch.info.trace, &completed) {
                trace.passed_now("commit", taken_at);
            }
            Step::Completed(batch, completed.map_or(Err(Refusal::OutOfTime), |outcome| outcome.map_err(Refusal::Log)))
        };
        self.steps.push(commit.boxed());
    }

    fn settle_appended(&mut self, batch: &PendingBatch, outcome: AppendedBatch) {
        let info = &batch.info;
        self.failed.forget(&info.topic, info.partition, info.stamp);
        let (records, bytes) = info.size;
        if !outcome.is_duplicate {
            self.plane.metrics.batch_appended(bytes);
            batch.hosted.traffic().produced(records, bytes);
        }
        self.plane.metrics.produce_seconds.observe(info.arrived_at.elapsed().as_secs_f64());
        info.trace.iter().for_each(|trace| trace.settled(Ok(outcome)));

        let ack = match info.acks {
            Acks::None => None,
            // `Acks::Leader` is also answered only after the commit, a stronger guarantee than it asks for.
            Acks::Leader | Acks::All => Some(appended(&batch.hosted, info.correlation_id, outcome)),
        };
        self.settle(batch, ack);
    }

    fn settle_refused(&mut self, batch: &PendingBatch, error: v1::Error) -> Result<(), CallError> {
        self.note_failure(&batch.info)?;
        self.note_refusal(&batch.info, &error);
        self.settle(batch, Some(refused(batch.info.correlation_id, error)));
        Ok(())
    }

    /// Sets the acknowledgement of a batch. It is sent once all earlier batches of the partition have theirs.
    fn settle(&mut self, batch: &PendingBatch, ack: Option<v1::ProduceAck>) {
        if let Some(queue) = self.queues.get_mut(&batch.key()) {
            queue.settle(batch.ticket, ack);
        }
    }

    fn note_failure(&mut self, info: &BatchInfo) -> Result<(), CallError> {
        let noted = self.failed.note(&info.topic, info.partition, info.stamp);
        noted.map_err(|TooManyProducers| {
            let allowed = FailedProducers::PRODUCERS_MAX as u64;
            let limit = reply_error::limit("failed_producers_max", allowed, None, false);
            reply_error::passed_limit("the stream has failed batches of too many producers", limit)
        })
    }

    fn note_refusal(&self, info: &BatchInfo, error: &v1::Error) {
        self.plane.metrics.batch_refused(error);
        info.trace.iter().for_each(|trace| trace.settled(Err(error)));
    }

    /// Moves a partition's ready acknowledgements to the next response. Removes the partition's queue once all its
    /// batches are acknowledged.
    fn emit(&mut self, key: LogIdentity) {
        if let Some(queue) = self.queues.get_mut(&key) {
            self.ready.extend(queue.ready());
            if queue.is_done() {
                self.queues.remove(&key);
            }
        }
    }
}

/// Waits for the future, or forever if there is none.
async fn waiting<T>(future: &mut Option<BoxFuture<'static, T>>) -> T {
    match future {
        Some(future) => future.await,
        None => std::future::pending().await,
    }
}

fn refused(correlation_id: u64, error: v1::Error) -> v1::ProduceAck {
    v1::ProduceAck { correlation_id, result: Some(v1::produce_ack::Result::Error(Box::new(error))) }
}

fn appended(partition: &HostedPartition, correlation_id: u64, batch: AppendedBatch) -> v1::ProduceAck {
    let appended = v1::AppendedBatch {
        base_offset: batch.base_offset.get(),
        acks_reached: v1::Acks::All.into(),
        log_append_time_ms: log_append_time_ms(partition, batch),
        log_start_offset: partition.log().log_start_offset().get(),
        duplicate: batch.is_duplicate,
    };
    v1::ProduceAck { correlation_id, result: Some(v1::produce_ack::Result::Appended(appended)) }
}

/// Returns the timestamp that the leader assigned to a batch; `None` if its topic keeps the producer's timestamps.
pub(crate) fn log_append_time_ms(partition: &HostedPartition, appended: AppendedBatch) -> Option<i64> {
    if partition.settings().timestamp_type != TimestampType::LogAppendTime {
        return None;
    }
    let read = partition.log().reader().read(appended.base_offset, appended.base_offset.next(), 1).ok()?;
    let batch = read.batches.first()?;
    let header = batch.header();
    let is_stamped = header.attributes().timestamp_type() == TimestampType::LogAppendTime;
    is_stamped.then(|| header.max_timestamp())
}
