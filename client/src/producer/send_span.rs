//! The tracing span that covers a record from `send` to its acknowledgement. It is part of the application's trace.

use std::fmt::Display;

use opentelemetry::trace::{
    Span, SpanContext, SpanId, SpanKind, Status, TraceContextExt, TraceFlags, TraceId, TraceState, Tracer,
};
use opentelemetry::{Context, KeyValue, global};
use tidelog_proto::api::TraceContext;

use super::delivery::RecordMetadata;
use crate::ProduceError;

/// The tracing span of one `send` or `send_all`. If it is not ended explicitly, it ends when dropped.
#[derive(Debug)]
pub(super) struct SendSpan(global::BoxedSpan);

impl SendSpan {
    /// Starts a tracing span for records of `topic`, and returns the trace context to send with them. If the trace is
    /// not sampled, returns `parent_context` and no span.
    ///
    /// The span's parent is `parent_context` if given, and otherwise the application's current span.
    pub(super) fn start(topic: &str, parent_context: Option<TraceContext>) -> (Option<TraceContext>, Option<Self>) {
        let parent = parent_context.map_or_else(Context::current, |context| {
            let trace_id = TraceId::from_bytes(context.trace_id);
            let span_id = SpanId::from_bytes(context.span_id);
            let flags = if context.is_sampled { TraceFlags::SAMPLED } else { TraceFlags::default() };
            let context = SpanContext::new(trace_id, span_id, flags, true, TraceState::default());
            Context::new().with_remote_span_context(context)
        });
        if !parent.span().span_context().is_sampled() {
            return (parent_context, None);
        }
        let tracer = global::tracer("tidelog-client");
        let span = tracer.span_builder(format!("send {topic}")).with_kind(SpanKind::Producer);
        let topic = KeyValue::new("messaging.destination.name", topic.to_owned());
        let system = KeyValue::new("messaging.system", "tidelog");
        let span = span.with_attributes([system, topic]).start_with_context(&tracer, &parent);
        let context = span.span_context();
        let trace = Some(TraceContext {
            trace_id: context.trace_id().to_bytes(),
            span_id: context.span_id().to_bytes(),
            is_sampled: context.is_sampled(),
        });
        (trace, Some(Self(span)))
    }

    /// If `taken` is a delivery, calls `attach` to attach the span to it. If `taken` is an error, ends the span with
    /// that error.
    pub(super) fn follow<D, E: Display>(
        span: Option<Self>,
        taken: Result<D, E>,
        attach: impl FnOnce(D, Option<Self>) -> D,
    ) -> Result<D, E> {
        match (span, taken) {
            (Some(span), Err(error)) => {
                span.fail(&error);
                Err(error)
            }
            (span, taken) => taken.map(|delivery| attach(delivery, span)),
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
            Err(error) => self.fail(error),
        }
    }

    /// Ends the span with an error.
    pub(super) fn fail(mut self, error: &impl Display) {
        self.0.set_status(Status::error(error.to_string()));
    }
}
