//! Unary calls from a generated client to a generated server, without a network.

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use tonic::client::Grpc;
use tonic::{Code, Request, Response, Status};

use super::{Payload, call};
use crate::api::otlp::trace_service_client::{EXPORT, TraceServiceClient};
use crate::api::otlp::trace_service_server::{TraceService, TraceServiceServer};
use crate::api::otlp::{ExportTraceServiceRequest, ExportTraceServiceResponse, ResourceSpans};

/// Returns the headers of a request with its response, and refuses an empty request.
struct Echo;

impl TraceService for Echo {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        let (metadata, extensions, request) = request.into_parts();
        if request.resource_spans.is_empty() {
            return Err(Status::invalid_argument("empty"));
        }
        Ok(Response::from_parts(metadata, ExportTraceServiceResponse::default(), extensions))
    }
}

fn now<T>(future: impl Future<Output = T>) -> T {
    match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(value) => value,
        Poll::Pending => panic!("the call waits for nothing"),
    }
}

fn spans(count: usize) -> ExportTraceServiceRequest {
    ExportTraceServiceRequest { resource_spans: vec![ResourceSpans::default(); count] }
}

#[test]
fn a_call_carries_its_messages_and_headers() {
    let mut request = Request::new(spans(1));
    request.metadata_mut().insert("note", "kept".parse().unwrap());
    let response = now(TraceServiceClient::new(TraceServiceServer::new(Echo)).export(request)).unwrap();
    assert_eq!(response.metadata().get("note").unwrap(), "kept");
}

#[test]
fn each_failure_has_its_status() {
    let code = |path, request: Arc<dyn Payload>| {
        let mut grpc = Grpc::new(TraceServiceServer::new(Echo).max_decoding_message_size(100));
        now(call(&mut grpc, path, Request::new(request))).unwrap_err().code()
    };
    assert_eq!(code(EXPORT.path(), Arc::new(spans(0))), Code::InvalidArgument);
    assert_eq!(code(EXPORT.path(), Arc::new(spans(51))), Code::OutOfRange);
    // A number is encoded as field 1, which holds messages in the request.
    assert_eq!(code(EXPORT.path(), Arc::new(7_u32)), Code::Internal);
    assert_eq!(code("/no.Service/Method", Arc::new(spans(1))), Code::Unimplemented);
    assert_eq!(EXPORT.decode(vec![0xff].into()).unwrap_err().code(), Code::Internal);
}
