//! The span of a record, from `send` until its acknowledgement, in the trace of the application.

use opentelemetry::trace::{
    Span, SpanContext, SpanId, SpanKind, Status, TraceContextExt, TraceFlags, TraceId, TraceState, Tracer,
};
use opentelemetry::{Context, KeyValue, global};
use tidelog_proto::api::TraceContext;

use super::delivery::{Delivery, RecordMetadata};
use crate::{ProduceError, Record, SendError};

/// The tracing span of one record. If it is not ended explicitly, it ends when dropped.
#[derive(Debug)]
pub(super) struct SendSpan(global::BoxedSpan);

impl SendSpan {
    /// Starts a tracing span for a record, and returns the record with that span as its trace context. Returns no span
    /// if the trace is not sampled.
    ///
    /// The parent is the record's trace context, or the current span of the application.
    pub(super) fn start(mut record: Record) -> (Record, Option<Self>) {
        let parent = record.trace.map_or_else(Context::current, |context| {
            let (trace_id, span_id) = (TraceId::from_bytes(context.trace_id), SpanId::from_bytes(context.span_id));
            let flags = if context.is_sampled { TraceFlags::SAMPLED } else { TraceFlags::default() };
            let context = SpanContext::new(trace_id, span_id, flags, true, TraceState::default());
            Context::new().with_remote_span_context(context)
        });
        if !parent.span().span_context().is_sampled() {
            return (record, None);
        }
        let tracer = global::tracer("tidelog-client");
        let span = tracer.span_builder(format!("send {}", record.topic)).with_kind(SpanKind::Producer);
        let topic = KeyValue::new("messaging.destination.name", record.topic.clone());
        let system = KeyValue::new("messaging.system", "tidelog");
        let span = span.with_attributes([system, topic]).start_with_context(&tracer, &parent);
        let context = span.span_context();
        record.trace = Some(TraceContext {
            trace_id: context.trace_id().to_bytes(),
            span_id: context.span_id().to_bytes(),
            is_sampled: context.is_sampled(),
        });
        (record, Some(Self(span)))
    }

    /// Attaches the span to the delivery of its record. If the record was not accepted, ends the span with the error.
    pub(super) fn follow(span: Option<Self>, taken: Result<Delivery, SendError>) -> Result<Delivery, SendError> {
        match (span, taken) {
            (Some(mut span), Err(error)) => {
                span.0.set_status(Status::error(error.to_string()));
                Err(error)
            }
            (span, taken) => taken.map(|delivery| delivery.within(span)),
        }
    }

    /// Ends the span with the outcome of the record.
    pub(super) fn end(mut self, outcome: &Result<RecordMetadata, ProduceError>) {
        match outcome {
            Ok(stored) => {
                let partition = KeyValue::new("messaging.destination.partition.id", stored.partition.to_string());
                let offset = stored.offset.and_then(|offset| i64::try_from(offset.get()).ok());
                let offset = offset.map(|offset| KeyValue::new("tidelog.offset", offset));
                self.0.set_attributes([partition].into_iter().chain(offset));
            }
            Err(error) => self.0.set_status(Status::error(error.to_string())),
        }
    }
}
