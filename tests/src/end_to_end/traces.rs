//! Traces that follow a batch through the brokers and are exported to OTLP collectors.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use opentelemetry::trace::{FutureExt as _, Span as _, TraceContextExt as _, Tracer as _};
use opentelemetry::{Context, global};
use opentelemetry_proto::tonic::collector::trace::v1::trace_service_server::{TraceService, TraceServiceServer};
use opentelemetry_proto::tonic::collector::trace::v1::{ExportTraceServiceRequest, ExportTraceServiceResponse};
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::common::v1::{AnyValue, KeyValue};
use opentelemetry_proto::tonic::trace::v1::Span;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::trace::{SdkTracerProvider, SpanData, SpanExporter};
use tidelog_client::{Client, NewTopic, Record, RecordRef, TraceContext};
use tidelog_testkit::memory_dir;
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;
use tonic::{Request, Response, Status};

use crate::brokers::start_cluster_in;
use crate::running::{PATIENCE, Running, create, send};

const CONTEXT: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

/// Collects every span.
struct Collector {
    address: String,
    spans: mpsc::UnboundedReceiver<Span>,
}

struct Taking(mpsc::UnboundedSender<Span>);

#[tonic::async_trait]
impl TraceService for Taking {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        for of_broker in request.into_inner().resource_spans {
            let resource = of_broker.resource.expect("a broker names itself as the resource");
            assert_eq!(text(&resource.attributes, "service.name"), "tidelog");
            let spans = of_broker.scope_spans.into_iter().flat_map(|scope| scope.spans);
            // Ignore send errors: the test may have received all spans that it needs.
            spans.for_each(|span| drop(self.0.send(span)));
        }
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

impl Collector {
    fn start() -> Self {
        let incoming = TcpIncoming::bind("127.0.0.1:0".parse().expect("an address")).expect("a port");
        let address = incoming.local_addr().expect("a bound port").to_string();
        let (sender, spans) = mpsc::unbounded_channel();
        let service = TraceServiceServer::new(Taking(sender));
        tokio::spawn(Server::builder().add_service(service).serve_with_incoming(incoming));
        Self { address, spans }
    }

    /// Waits for `count` spans, and returns them by name.
    async fn take(&mut self, count: usize) -> BTreeMap<String, Vec<Span>> {
        let mut by_name: BTreeMap<String, Vec<Span>> = BTreeMap::new();
        for _ in 0..count {
            let span = timeout(PATIENCE, self.spans.recv()).await;
            let span = span.unwrap_or_else(|_| panic!("no more than {by_name:?}")).expect("the collector runs");
            by_name.entry(span.name.clone()).or_default().push(span);
        }
        by_name
    }
}

/// Collects the spans of the application.
#[derive(Clone, Debug, Default)]
struct OwnSpans(Arc<Mutex<Vec<SpanData>>>);

impl SpanExporter for OwnSpans {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        self.0.lock().expect("no thread has panicked").extend(batch);
        Ok(())
    }
}

fn value<'a>(attributes: &'a [KeyValue], key: &str) -> &'a Value {
    let found = attributes.iter().find(|attribute| attribute.key == key);
    match found.and_then(|attribute| attribute.value.as_ref()) {
        Some(AnyValue { value: Some(value) }) => value,
        _ => panic!("there is no {key} in {attributes:?}"),
    }
}

fn text<'a>(attributes: &'a [KeyValue], key: &str) -> &'a str {
    match value(attributes, key) {
        Value::StringValue(text) => text,
        other => panic!("{key} is {other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_trace_follows_a_record_from_the_producer_to_the_commit() {
    let mut collector = Collector::start();
    let dir = memory_dir();
    let cluster = start_cluster_in(dir.path(), 3, &[("otlp_endpoint", &collector.address)]).await;
    let client = Client::connect(&cluster.bootstrap()).await.expect("the broker responds");
    client.admin().create_topic(NewTopic::new("t").partitions(1)).await.expect("it is new");
    let producer = client.producer().build().await.expect("valid settings");
    let send = async |record: Record| {
        let delivery = producer.send(record).await.expect("the buffer has room");
        delivery.await.expect("the record is stored").offset.expect("an offset").get()
    };
    // Neither of the next two records creates spans: the first has no trace context, and the second is not sampled.
    send(Record::to("t").value("without a trace")).await;
    let unsampled = TraceContext { is_sampled: false, ..TraceContext::parse(CONTEXT).expect("a valid context") };
    send(Record::to("t").value("unsampled").trace(unsampled)).await;
    let context = TraceContext::parse(CONTEXT).expect("a valid context");
    let offset = send(Record::to("t").value("traced").trace(context)).await;

    let mut spans = collector.take(7).await;
    let names: Vec<(&str, usize)> = spans.iter().map(|(name, spans)| (name.as_str(), spans.len())).collect();
    assert_eq!(names, [("commit", 1), ("produce t", 1), ("queue", 1), ("replicate", 2), ("sync", 1), ("write", 1)]);
    assert!(spans.values().flatten().all(|span| span.trace_id == context.trace_id), "{spans:?}");
    let whole = spans.remove("produce t").expect("it is there").remove(0);
    assert_eq!(whole.parent_span_id, context.span_id, "the sender's span");
    assert_eq!(value(&whole.attributes, "tidelog.base_offset"), &Value::IntValue(offset.cast_signed()));
    assert_eq!(text(&whole.attributes, "messaging.destination.name"), "t");
    assert!(spans.values().flatten().all(|span| span.parent_span_id == whole.span_id), "{spans:?}");

    let one = |name: &str| &spans[name][0];
    let (queue, write, sync, commit) = (one("queue"), one("write"), one("sync"), one("commit"));
    let starts = [&whole, queue, write, sync].map(|span| span.start_time_unix_nano);
    assert!(starts.is_sorted(), "{starts:?}");
    assert_eq!(write.end_time_unix_nano, sync.start_time_unix_nano);
    let first_replicated = spans["replicate"].iter().map(|span| span.end_time_unix_nano).min();
    let ends = [queue.end_time_unix_nano, first_replicated.expect("there are two"), commit.end_time_unix_nano];
    assert!(ends.is_sorted() && commit.end_time_unix_nano <= whole.end_time_unix_nano, "{ends:?}");

    // If the application collects spans, a record joins the span that is active when the record is sent.
    let own = OwnSpans::default();
    // The provider is process-wide, so only this test may check client spans.
    global::set_tracer_provider(SdkTracerProvider::builder().with_simple_exporter(own.clone()).build());
    let order = global::tracer("shop").start("order");
    let context = order.span_context().clone();
    let offset = send(Record::to("t").value("v")).with_context(Context::current_with_span(order)).await;
    let spans = collector.take(7).await;
    let whole = &spans["produce t"][0];
    assert_eq!(whole.trace_id, context.trace_id().to_bytes());
    let exported = own.0.lock().expect("no thread has panicked").clone();
    let sent = exported.iter().find(|span| span.name == "send t" && span.span_context.trace_id() == context.trace_id());
    let sent = sent.expect("the span ends with the acknowledgement");
    assert_eq!(sent.parent_span_id, context.span_id());
    assert_eq!(whole.parent_span_id, sent.span_context.span_id().to_bytes());
    let told = sent.attributes.iter().find(|attribute| attribute.key.as_str() == "tidelog.offset");
    assert_eq!(told.map(|told| told.value.as_str().into_owned()), Some(offset.to_string()));

    // The records of one `send_all` share a span.
    let import = global::tracer("shop").start("import");
    let trace_id = import.span_context().trace_id();
    let records = [RecordRef::new(); 3];
    let sent = producer.send_all("t", &records).with_context(Context::current_with_span(import)).await;
    sent.expect("the buffer has room").await.expect("the records are stored");
    assert_eq!(collector.take(7).await["produce t"][0].trace_id, trace_id.to_bytes());
    let exported = own.0.lock().expect("no thread has panicked").clone();
    assert_eq!(
        exported.iter().filter(|span| span.name == "send t" && span.span_context.trace_id() == trace_id).count(),
        1
    );
    cluster.stop().await.expect("a clean shutdown");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unresponsive_collector_blocks_neither_records_nor_the_shutdown() {
    // This collector accepts connections, but never responds.
    let silent = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = silent.local_addr().expect("a bound port").to_string();
    let running = Running::start(&[("otlp_endpoint", &address)]).await;
    let client = running.client().await;
    create(&client, "t", 1).await;
    let record = || Record::to("t").value("v").trace(TraceContext::parse(CONTEXT).expect("a valid context"));
    // A broker that waited for the collector would take 5 s for each of these.
    let one_by_one = async {
        for _ in 0..100 {
            send(&client, std::iter::once(record())).await;
        }
        drop(client);
        running.stop().await;
    };
    tokio::time::timeout(tidelog_testkit::PATIENCE, one_by_one).await.expect("no record waits for the collector");
}
