//! The trace of one batch.

use std::collections::hash_map::RandomState;
use std::hash::BuildHasher;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use tidelog_proto::api::otlp::any_value::Value;
use tidelog_proto::api::otlp::{AnyValue, KeyValue, Span, SpanKind, Status, StatusCode};
use tidelog_proto::api::{TraceContext, v1};
use tidelog_proto::batch::ProducerStamp;
use tidelog_proto::ids::{PartitionId, Sequence};
use tidelog_raft::{AppendedBatch, ObserveStages, Stage};
use tokio::time::Instant;

use super::SpanQueue;

/// The name by which `TIDELOG_LOG` selects the log lines of traced batches.
const LOG_TARGET: &str = "tidelog_server::trace::traced_batch";

/// Identifies a batch in logs and spans.
#[derive(Debug)]
pub struct BatchLabels {
    /// The topic's name, or its ID if the name is unknown.
    pub(crate) topic: String,
    pub(crate) partition: PartitionId,
    pub(crate) stamp: Option<ProducerStamp>,
    pub(crate) records: u32,
}

/// Traces a batch on the broker that received it. The request's span is a child of the producer's span, and has one
/// child for each stage. All spans are logged as well.
#[derive(Debug)]
pub struct TracedBatch {
    context: TraceContext,
    labels: BatchLabels,
    /// The queue of spans to export; `None` if no collector is configured.
    spans: Option<SpanQueue>,
    /// The `tracing` span under which the batch's stages are logged. Disabled if the log filter excludes them.
    log: tracing::Span,
    arrived_at: Instant,
    /// The wall clock time of `arrived_at`, since the Unix epoch. Span timestamps add monotonic durations to this
    /// value, so a jump of the wall clock cannot reorder them.
    arrived: Duration,
    span_id: u64,
    /// The ID of the next span. It counts up from a random number, so that IDs are unique within the trace.
    next_span_id: AtomicU64,
    /// Whether the span of the whole request was exported.
    is_ended: AtomicBool,
}

/// A traced batch whose producer is waiting for the result. If it is dropped before the result is recorded, its span is
/// marked as cancelled.
#[derive(Debug)]
pub struct AwaitedBatch(Arc<TracedBatch>);

impl AwaitedBatch {
    /// Returns a handle that lets other components trace their stages of the batch.
    pub(crate) fn share(&self) -> Arc<TracedBatch> {
        Arc::clone(&self.0)
    }
}

impl Deref for AwaitedBatch {
    type Target = TracedBatch;

    fn deref(&self) -> &TracedBatch {
        &self.0
    }
}

impl Drop for AwaitedBatch {
    fn drop(&mut self) {
        self.end(text("error.type", "cancelled"), Some("the call ended before the batch was acknowledged"));
    }
}

impl TracedBatch {
    /// Starts to trace a batch that has just arrived. Returns `None` if the producer did not request tracing, or if
    /// spans are neither exported nor logged.
    pub(crate) fn begin(context: TraceContext, spans: Option<&SpanQueue>, labels: BatchLabels) -> Option<AwaitedBatch> {
        if !context.is_sampled {
            return None;
        }
        let (trace_id, stamp) = (u128::from_be_bytes(context.trace_id), labels.stamp);
        let log = tracing::debug_span!(
            "batch",
            trace_id = format_args!("{trace_id:032x}"),
            topic = labels.topic,
            partition = labels.partition.get(),
            producer_id = stamp.map(|stamp| stamp.id.get()),
            producer_epoch = stamp.map(|stamp| stamp.epoch.get()),
            base_sequence = stamp.and_then(|stamp| stamp.base_sequence).map(Sequence::get),
        );
        if spans.is_none() && log.is_disabled() {
            return None;
        }
        tracing::debug!(target: LOG_TARGET, parent: &log, "arrived");
        // `RandomState` has random keys, which makes the hash a random number.
        let span_id = RandomState::new().hash_one(context.span_id);
        Some(AwaitedBatch(Arc::new(Self {
            context,
            labels,
            spans: spans.cloned(),
            log,
            arrived_at: Instant::now(),
            arrived: SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default(),
            span_id,
            next_span_id: AtomicU64::new(span_id.wrapping_add(1)),
            is_ended: AtomicBool::new(false),
        })))
    }

    /// Records a stage that ends now.
    pub(crate) fn passed_now(&self, stage: &'static str, began_at: Instant) {
        self.note_stage(stage, began_at, Instant::now(), Vec::new());
    }

    /// Records the result of the batch.
    pub(crate) fn settled(&self, outcome: Result<AppendedBatch, &v1::Error>) {
        let took_us = micros(self.arrived_at.elapsed());
        match outcome {
            Ok(AppendedBatch { base_offset, is_duplicate }) => {
                tracing::debug!(target: LOG_TARGET, parent: &self.log, took_us, %base_offset, is_duplicate, "committed");
                self.end(number("tidelog.base_offset", base_offset.get()), None);
            }
            Err(error) => {
                tracing::debug!(target: LOG_TARGET, parent: &self.log, took_us, error = error.message, "refused");
                let code = error.code_name().map_or_else(|| error.code.to_string(), str::to_owned);
                self.end(text("error.type", code), Some(&error.message));
            }
        }
    }

    /// Ends the span that covers the whole request. Only the first call has an effect.
    fn end(&self, outcome: KeyValue, error: Option<&str>) {
        let Some(spans) = self.spans.as_ref().filter(|_| !self.is_ended.swap(true, Ordering::Relaxed)) else { return };
        let BatchLabels { topic, partition, stamp, records } = &self.labels;
        let mut attributes = vec![
            text("messaging.system", "tidelog"),
            text("messaging.destination.name", topic),
            text("messaging.destination.partition.id", partition.to_string()),
            number("messaging.batch.message_count", (*records).into()),
        ];
        if let Some(stamp) = stamp {
            attributes.push(number("tidelog.producer_id", stamp.id.get()));
            attributes.push(number("tidelog.producer_epoch", stamp.epoch.get().into()));
            let sequence = stamp.base_sequence.map(|sequence| number("tidelog.base_sequence", sequence.get().into()));
            attributes.extend(sequence);
        }
        attributes.push(outcome);
        let status = error.map(|message| Status { message: message.to_owned(), code: StatusCode::Error.into() });
        let whole = self.span(self.span_id, format!("produce {topic}"), self.arrived_at, Instant::now());
        let parent_span_id = Bytes::copy_from_slice(&self.context.span_id);
        spans.put(Span { parent_span_id, kind: SpanKind::Server.into(), attributes, status, ..whole });
    }

    fn note_stage(&self, stage: &'static str, began_at: Instant, ended_at: Instant, attributes: Vec<KeyValue>) {
        let took_us = micros(ended_at.saturating_duration_since(began_at));
        tracing::debug!(target: LOG_TARGET, parent: &self.log, took_us, "{stage}");
        if let Some(spans) = &self.spans {
            let id = self.next_span_id.fetch_add(1, Ordering::Relaxed);
            spans.put(Span { attributes, ..self.span(id, stage.to_owned(), began_at, ended_at) });
        }
    }

    /// Creates a child of the request's span.
    fn span(&self, id: u64, name: String, began_at: Instant, ended_at: Instant) -> Span {
        let time = |at: Instant| {
            let since_1970 = self.arrived + at.saturating_duration_since(self.arrived_at);
            u64::try_from(since_1970.as_nanos()).unwrap_or(u64::MAX)
        };
        Span {
            trace_id: Bytes::copy_from_slice(&self.context.trace_id),
            span_id: Bytes::copy_from_slice(&id.to_be_bytes()),
            parent_span_id: Bytes::copy_from_slice(&self.span_id.to_be_bytes()),
            name,
            kind: SpanKind::Internal.into(),
            start_time_unix_nano: time(began_at),
            end_time_unix_nano: time(ended_at),
            attributes: Vec::new(),
            status: None,
        }
    }
}

impl ObserveStages for TracedBatch {
    fn passed(&self, stage: Stage, began_at: Instant, ended_at: Instant) {
        let (name, attributes) = match stage {
            Stage::Write => ("write", Vec::new()),
            Stage::Sync => ("sync", Vec::new()),
            Stage::Replicate(to) => ("replicate", vec![number("tidelog.broker_id", to.get().into())]),
        };
        self.note_stage(name, began_at, ended_at, attributes);
    }
}

fn micros(took: Duration) -> u64 {
    u64::try_from(took.as_micros()).unwrap_or(u64::MAX)
}

pub fn text(key: &str, value: impl Into<String>) -> KeyValue {
    KeyValue { key: key.to_owned(), value: Some(AnyValue { value: Some(Value::StringValue(value.into())) }) }
}

/// Encodes a number; values above the protocol's maximum are capped.
fn number(key: &str, value: u64) -> KeyValue {
    let value = Value::IntValue(i64::try_from(value).unwrap_or(i64::MAX));
    KeyValue { key: key.to_owned(), value: Some(AnyValue { value: Some(value) }) }
}
