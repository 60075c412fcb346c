//! The producer's background task, which does the I/O that the state machines request.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use tidelog_proto::api::v1::broker_client;
use tidelog_proto::api::{self, Acks, FieldError, v1};
use tidelog_proto::error_code::{ErrorCode, ExtendedErrorCode};
use tidelog_proto::ids::{ProducerEpoch, ProducerId, TopicName};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::{sleep_until, timeout};

use super::batch::{Appended, BatchNumber, Completion};
use super::delivery::BatchDeliveries;
use super::dispatch::{Dispatcher, Round, SendSettings};
use super::encoding::encode;
use super::produce_stream::{ProduceStreams, StreamEvent};
use super::shared::ProducerShared;
use crate::cluster::{Cluster, Target};
use crate::connection::broker_streams::StreamId;
use crate::events::{self, OUTAGE_MIN, Reminder};
use crate::metadata::Metadata;
use crate::{BrokerError, CallError, ProduceError};

/// The capacity of the event queue that all streams share. While it is full, streams stop reading from their brokers.
const EVENTS_MAX: usize = 64;

/// How long the task sleeps if nothing is due.
const IDLE: Duration = Duration::from_secs(3600);

/// The interval between metadata requests while a leader is unknown.
const UNROUTED_RETRY: Duration = Duration::from_millis(200);

/// The interval at which a producer with unfinished records checks how long they have waited.
const DELAY_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// A request from a handle of the producer.
#[derive(Debug)]
pub(super) struct Command {
    pub(super) action: Action,
    /// Notified when every record accepted before the call is acknowledged or has failed.
    pub(super) reply: oneshot::Sender<()>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Action {
    Flush,
    /// Flushes, and accepts no more records.
    Close,
    /// Fails the remaining records of a transaction that is aborted.
    Discard,
    /// Discards, and sends the next records with this transactional id, producer id and epoch.
    Begin(String, ProducerId, ProducerEpoch),
}

/// The result of requesting a producer id.
type Identity = Result<(ProducerId, ProducerEpoch), CallError>;

/// The sender task, with the state that it does not share with the producer's handles.
pub(super) struct SenderTask {
    cluster: Arc<Cluster>,
    shared: Arc<ProducerShared>,
    dispatcher: Dispatcher<BatchDeliveries>,
    streams: ProduceStreams,
    events: mpsc::Receiver<StreamEvent>,
    commands: mpsc::Receiver<Command>,
    changes: watch::Receiver<Arc<Metadata>>,
    /// The metadata that the last step used. A change shows that topics may have been deleted.
    metadata: Arc<Metadata>,
    /// The pending request for a producer id, if any.
    identity: Option<JoinHandle<Identity>>,
    /// The pending flushes, in order. Each completes when all batches numbered below its `BatchNumber` are done.
    flushes: VecDeque<(BatchNumber, oneshot::Sender<()>)>,
    /// The pending calls of `close`.
    closes: Vec<oneshot::Sender<()>>,
    /// The topics for which the current step found no leader of a partition, or a silent one.
    unrouted: BTreeSet<TopicName>,
    /// When the task next checks how long records have waited.
    delay_check_at: Duration,
    delay_reminder: Reminder,
    settings: SendSettings,
    is_closing: bool,
    /// Whether the producer still has handles that may send commands.
    has_handles: bool,
}

impl SenderTask {
    pub(super) fn new(
        cluster: Arc<Cluster>,
        shared: Arc<ProducerShared>,
        commands: mpsc::Receiver<Command>,
        settings: SendSettings,
    ) -> Self {
        let (sender, events) = mpsc::channel(EVENTS_MAX);
        let streams = ProduceStreams::new(Arc::clone(&cluster.connections), Arc::clone(&shared), sender);
        Self {
            changes: cluster.metadata.changes(),
            metadata: cluster.metadata.current(),
            cluster,
            shared,
            dispatcher: Dispatcher::new(settings),
            streams,
            events,
            commands,
            identity: None,
            flushes: VecDeque::new(),
            closes: Vec::new(),
            unrouted: BTreeSet::new(),
            delay_check_at: OUTAGE_MIN,
            delay_reminder: Reminder::default(),
            settings,
            is_closing: false,
            has_handles: true,
        }
    }

    pub(super) async fn run(mut self) {
        loop {
            let due = self.step().await;
            if self.is_closing && self.is_done() {
                return self.finish().await;
            }

            let wakes_at = self.shared.started + due.unwrap_or_else(|| self.shared.now() + IDLE);
            let identity = async {
                match &mut self.identity {
                    Some(answer) => answer.await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                () = self.shared.wake.notified() => {}
                Some(event) = self.events.recv() => self.take_event(event),
                command = self.commands.recv(), if self.has_handles => self.take_command(command),
                answer = identity => self.handle_producer_id(answer.unwrap_or(Err(CallError::Closed))),
                Ok(()) = self.changes.changed() => {}
                () = sleep_until(wakes_at) => {}
            }
            while let Ok(event) = self.events.try_recv() {
                self.take_event(event);
            }
        }
    }

    /// Ends the streams, and answers the calls of `close`.
    async fn finish(mut self) {
        // With `Acks::None`, a record counts as sent as soon as its request is queued in the client. Wait for the
        // streams to end, to be sure that the queued requests have reached the brokers.
        if self.settings.acks == Acks::None {
            self.streams.open.close_requests();
            let ended = async {
                while !self.streams.open.is_empty() {
                    if let Some(StreamEvent::Lost(stream, _)) = self.events.recv().await {
                        self.streams.open.remove(stream);
                    }
                }
            };
            // If a broker hangs, give up after the timeout. Its records are lost, which `Acks::None` allows.
            let _ = timeout(self.cluster.request_timeout, ended).await;
        }
        for reply in self.closes.drain(..) {
            // The caller may have stopped waiting.
            let _ = reply.send(());
        }
    }

    fn is_done(&self) -> bool {
        self.dispatcher.oldest(&self.shared.state.lock().accumulator).is_none()
    }

    /// Does all work that is due. Returns the time of the next step.
    async fn step(&mut self) -> Option<Duration> {
        let metadata = Arc::clone(&self.changes.borrow_and_update());
        if !Arc::ptr_eq(&metadata, &self.metadata) {
            self.metadata = Arc::clone(&metadata);
            self.forget_deleted();
        }
        if let Some(error) = metadata.replacement() {
            self.refuse_waiting(error);
            self.give_up_sent(error);
        }
        if self.shared.transaction_failure.as_ref().is_some_and(|failure| failure.lock().is_some()) {
            self.discard();
        }

        // Read the clock once for both `expire` and `wakes_at`. With a later time, `wakes_at` would miss work that
        // became due while batches were being sent.
        let now = self.shared.now();
        let expired = self.dispatcher.expire(&mut self.shared.state.lock().accumulator, now);
        self.complete(expired);

        let mut may_be_more = self.round(now, &metadata).await;
        // Repeat until nothing more can be sent. `Acks::None` has no in-flight limit, so the loop might never end and
        // would starve other events. That mode therefore runs only one round per step.
        while may_be_more && self.settings.acks != Acks::None {
            may_be_more = self.round(self.shared.now(), &metadata).await;
        }

        let state = self.shared.state.lock();
        let due = self.dispatcher.wakes_at(&state.accumulator, now);
        let oldest = self.dispatcher.oldest(&state.accumulator);
        drop(state);
        let due = if oldest.is_some() && self.shared.warns {
            self.warn_of_delay(now);
            Some(due.map_or(self.delay_check_at, |due| due.min(self.delay_check_at)))
        } else {
            due
        };
        let due = if self.unrouted.is_empty() {
            due
        } else {
            self.cluster.metadata.refresh_soon(std::mem::take(&mut self.unrouted).into_iter().collect());
            let again = now + UNROUTED_RETRY;
            Some(due.map_or(again, |due| due.min(again)))
        };

        while self.flushes.front().is_some_and(|(below, _)| oldest.is_none_or(|oldest| oldest >= *below)) {
            if let Some((_, reply)) = self.flushes.pop_front() {
                // The caller may have stopped waiting.
                let _ = reply.send(());
            }
        }
        if may_be_more { Some(now) } else { due }
    }

    /// Warns if a record has waited for longer than a change of leaders takes.
    fn warn_of_delay(&mut self, now: Duration) {
        if now < self.delay_check_at {
            return;
        }
        let is_late = now > self.delay_check_at + DELAY_CHECK_INTERVAL;
        self.delay_check_at = now + DELAY_CHECK_INTERVAL;
        // A late check means that the application has blocked this task. The delay is then not the fault of the
        // cluster.
        if is_late {
            return;
        }

        let longest = self.dispatcher.longest_wait(&self.shared.state.lock().accumulator);
        let Some((created_at, obstacle)) = longest else { return };
        let waited = now.saturating_sub(created_at);
        if waited >= OUTAGE_MIN && self.delay_reminder.is_due() {
            events::writes_delayed(waited, &obstacle);
        }
    }

    /// Fails the records that were sent, after another cluster has replaced the one that they were sent to.
    fn give_up_sent(&mut self, replaced: &CallError) {
        if self.is_done() {
            return;
        }
        let error = BrokerError::of_code(ErrorCode::InvalidRequest, replaced.to_string());
        let refused =
            |topic, partition| ProduceError::Refused { topic, partition, error: error.clone(), may_be_stored: true };
        let done = self.dispatcher.discard(&mut self.shared.state.lock().accumulator, refused);
        self.dispatcher.forget_producer_id();
        self.complete(done);
    }

    fn forget_deleted(&mut self) {
        let mut state = self.shared.state.lock();
        for topic in self.dispatcher.forget_deleted(&mut state.accumulator, &self.metadata) {
            state.partitioner.iter_mut().for_each(|partitioner| partitioner.forget(&topic));
        }
    }

    /// Sends at most one request on each stream. Returns whether there may be more to send.
    async fn round(&mut self, now: Duration, metadata: &Metadata) -> bool {
        let mut round = Round::new(now, metadata);
        let drained = self.dispatcher.drain(&mut self.shared.state.lock().accumulator, &mut round);
        let encoded = encode(drained, self.settings.encoded_at_once).await;
        self.dispatcher.send(encoded, &mut round, |route| self.streams.with_room(route));
        self.complete(round.completions);

        // Another round is also needed after a stuck stream is dropped, because its batches may have to be resent at
        // once.
        let may_be_more = !round.requests.is_empty() || !round.stuck.is_empty();
        for (stream, batches) in round.requests {
            let request = v1::ProduceRequest {
                acks: v1::Acks::from(self.settings.acks).into(),
                timeout_ms: Some(u32::try_from(self.cluster.request_timeout.as_millis()).unwrap_or(u32::MAX)),
                batches,
            };
            if !self.streams.open.send(stream, request) {
                let address = self.streams.open.address(stream);
                let error = CallError::Unreachable { address, reason: "the stream is gone".to_owned() };
                self.stream_lost(stream, &error);
            }
        }
        for stream in round.stuck {
            let address = self.streams.open.address(stream);
            let error = CallError::TimedOut { address, after: self.cluster.request_timeout };
            self.stream_lost(stream, &error);
        }

        self.unrouted.extend(round.unrouted);
        if round.needs_producer_id {
            self.request_producer_id();
        }
        may_be_more
    }

    fn take_event(&mut self, event: StreamEvent) {
        match event {
            StreamEvent::Acks(acks) => {
                for ack in acks {
                    self.take_ack(ack);
                }
            }
            StreamEvent::Lost(stream, error) => self.stream_lost(stream, &error),
        }
    }

    fn take_ack(&mut self, ack: v1::ProduceAck) {
        let result = read_ack(ack.result);
        let refusal = result.as_ref().err().cloned();
        let (partition, done) = self.dispatcher.acked(ack.correlation_id, result, self.shared.moment());
        self.complete(done);

        let Some(error) = refusal else { return };
        let Some((topic, partition)) = partition else {
            // With `Acks::None`, batches are not tracked after sending, so the partition of this error is unknown. If
            // the error indicates stale metadata, refresh all topics.
            if self.settings.acks == Acks::None && error.is_stale_metadata() {
                self.cluster.metadata.refresh_soon(self.dispatcher.topics());
            }
            return;
        };
        if error.is_retriable() {
            events::partition_retried(&topic, partition.get(), &error);
        }
        if let Some(leader) = error.leader() {
            self.cluster.metadata.take_hint(&topic, partition, leader);
        }
        if error.is_stale_metadata() {
            self.cluster.metadata.refresh_soon(vec![topic]);
        }
    }

    fn stream_lost(&mut self, stream: StreamId, error: &CallError) {
        self.streams.open.remove(stream);
        let (topics, done) = self.dispatcher.stream_lost(stream, error, self.shared.moment());
        self.complete(done);
        if !topics.is_empty() {
            events::stream_lost("producer", error);
            self.cluster.metadata.refresh_soon(topics.into_iter().collect());
        }
    }

    fn take_command(&mut self, command: Option<Command>) {
        self.has_handles = command.is_some();
        self.is_closing |= command.as_ref().is_none_or(|command| command.action == Action::Close);
        let mut state = self.shared.state.lock();
        state.is_closed |= self.is_closing;
        let below = state.accumulator.close_batches();
        drop(state);

        let Some(Command { action, reply }) = command else { return };
        match action {
            Action::Close => return self.closes.push(reply),
            Action::Flush => {}
            Action::Discard => self.discard(),
            Action::Begin(transactional_id, id, epoch) => {
                self.discard();
                self.shared.transaction_failure.iter().for_each(|failure| *failure.lock() = None);
                self.dispatcher.begin(transactional_id, id, epoch);
            }
        }
        self.flushes.push_back((below, reply));
    }

    /// Fails the remaining records of a transaction that cannot commit.
    fn discard(&mut self) {
        let aborted = |topic, partition| {
            let error = v1::Error::extended(ExtendedErrorCode::TransactionAbortable, "the transaction is aborted");
            ProduceError::Refused { topic, partition, error: error.into(), may_be_stored: false }
        };
        let done = self.dispatcher.discard(&mut self.shared.state.lock().accumulator, aborted);
        self.complete(done);
    }

    /// Requests a producer id, unless a request is pending.
    fn request_producer_id(&mut self) {
        let cluster = &self.cluster;
        self.identity.get_or_insert_with(|| tokio::spawn(init_producer_id(Arc::clone(cluster))));
    }

    /// Handles the response to the request for a producer id. After a retriable error, the next step repeats the
    /// request. Retries end when the records time out.
    fn handle_producer_id(&mut self, answer: Identity) {
        self.identity = None;
        match answer {
            Ok((id, epoch)) => self.dispatcher.set_producer_id(id, epoch),
            Err(error) if error.is_retriable() => {}
            Err(error) => self.refuse_waiting(&error),
        }
    }

    /// Fails all records that were never sent.
    fn refuse_waiting(&self, error: &CallError) {
        let waiting = self.shared.state.lock().accumulator.take_created_until(Duration::MAX);
        let refused = |topic, partition| ProduceError::Call { topic, partition, error: error.clone() };
        self.complete(waiting.into_iter().map(|batch| batch.failed(refused)).collect());
    }

    /// Resolves the deliveries of finished batches, and frees their buffer space.
    fn complete(&self, done: Vec<Completion<BatchDeliveries>>) {
        let mut bytes = 0;
        for completion in done {
            bytes += completion.buffered_bytes;
            if let (Err(error), Some(failure)) = (&completion.result, &self.shared.transaction_failure) {
                failure.lock().get_or_insert_with(|| error.clone());
                // The next step discards the other records.
                self.shared.wake.notify_one();
            }
            completion.tokens.resolve(completion.result, &self.shared.unreported);
        }
        if bytes > 0 {
            self.shared.state.lock().accumulator.release(bytes);
            self.shared.room.add_permits(bytes);
        }
    }
}

impl Drop for SenderTask {
    /// Counts the records that are left when the runtime shuts down. Those of a transaction were never committed.
    fn drop(&mut self) {
        if !self.shared.warns || self.shared.transaction_failure.is_some() {
            return;
        }
        let left = self.dispatcher.discard(&mut self.shared.state.lock().accumulator, |_, _| ProduceError::Abandoned);
        let count = left.iter().map(|batch| u64::from(batch.tokens.unresolved())).sum();
        if count > 0 {
            events::records_abandoned(count);
        }
    }
}

/// Parses the result of an ack.
fn read_ack(result: Option<v1::produce_ack::Result>) -> Result<Appended, BrokerError> {
    match result {
        Some(v1::produce_ack::Result::Appended(appended)) => {
            // The batch is stored even if its base offset is out of range and cannot be reported.
            let base_offset = api::offset("base_offset", appended.base_offset).ok();
            Ok(Appended { base_offset, log_append_time_ms: appended.log_append_time_ms })
        }
        Some(v1::produce_ack::Result::Error(error)) => Err((*error).into()),
        None => {
            let error = FieldError::Missing { field: "acks.result" }.into_error("");
            Err(error.into())
        }
    }
}

/// Requests a producer id from any broker.
async fn init_producer_id(cluster: Arc<Cluster>) -> Identity {
    let cluster = &cluster;
    let address = || cluster.bootstrap_text();
    let requested = cluster.retried(Target::Any, |tries| async move {
        let response = cluster
            .call_once(Target::Any, tries, broker_client::INIT_PRODUCER_ID, v1::InitProducerIdRequest {})
            .await?;
        match response.result {
            Some(v1::init_producer_id_response::Result::Producer(identity)) => {
                api::producer(&identity).map_err(|error| CallError::Malformed { address: address(), error })
            }
            Some(v1::init_producer_id_response::Result::Error(error)) => {
                Err(CallError::Refused { address: address(), error: (*error).into() })
            }
            None => Err(CallError::Malformed { address: address(), error: FieldError::Missing { field: "result" } }),
        }
    });
    requested.await
}
