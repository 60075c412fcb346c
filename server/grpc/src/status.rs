//! Converts the errors of calls to gRPC statuses.

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, TryStreamExt as _};
use http::HeaderMap;
use tidelog_broker::metrics::{Label, Metrics};
use tidelog_broker::reply_error::{CallError, CallStream};
use tidelog_proto::api::{decode_status_details, encode_status_details, v1};
use tonic::{Code, Response, Status};

/// Returns the status for an error.
pub fn status(error: impl Into<CallError>) -> Status {
    status_of(error.into())
}

/// Converts the result of a unary call.
pub fn respond<T>(result: Result<T, CallError>) -> Result<Response<T>, Status> {
    result.map(Response::new).map_err(status_of)
}

/// Returns a stream of requests in the form that the broker takes.
pub fn requests<T>(requests: impl Stream<Item = Result<T, Status>> + Send + 'static) -> CallStream<T> {
    requests.map_err(call_error).boxed()
}

/// Wraps a status, which [`status`] returns unchanged.
pub fn call_error(status: Status) -> CallError {
    CallError::Transport(Box::new(status))
}

fn status_of(error: CallError) -> Status {
    let with_details = |code: Code, error: &v1::Error| {
        Status::with_details(code, error.message.clone(), encode_status_details(code.into(), error))
    };
    match error {
        CallError::Refused(error) => with_details(Code::from_i32(error.grpc_status()), &error),
        // Generic clients know this code for oversized messages.
        CallError::TooLarge(error) => with_details(Code::ResourceExhausted, &error),
        CallError::Replaced => Status::aborted(error.to_string()),
        CallError::Internal(message) => Status::internal(message),
        CallError::Transport(error) => Status::from_error(error),
    }
}

/// Counts a failed call, if the headers report one. The label is its Tidelog error code, or else its gRPC status.
pub(crate) fn count_failure(metrics: &Metrics, headers: &HeaderMap) {
    let Some(status) = Status::from_header_map(headers).filter(|status| status.code() != Code::Ok) else { return };
    let error = decode_status_details(Bytes::copy_from_slice(status.details()));
    let known = error.and_then(|error| error.code_name());
    let code = known.map_or_else(|| format!("{:?}", status.code()), str::to_owned);
    metrics.calls_failed.get_or_create(&Label("code", code)).inc();
}
