//! `Broker.Fetch`, `Broker.FetchRecords` and `Broker.ListOffsets`: read records and find offsets.
//!
//! - `state`: decides what a `Fetch` stream does next, without I/O
//! - `session`: executes these decisions: reads, waits and sends
//! - `read`: reads the batches of a partition
//! - `command`, `stream_error`: the client's commands, and errors that end the stream
//! - `locate`: resolves names and timestamps to offsets
//! - `list_offsets`: `ListOffsets`
//! - `plain_records`: `FetchRecords`, for clients that do not decode batches

mod command;
pub mod list_offsets;
pub(crate) mod locate;
mod plain_records;
pub(crate) mod read;
mod session;
#[cfg(test)]
mod session_tests;
mod state;
#[cfg(test)]
mod state_tests;
mod stream_error;

use std::sync::Arc;

use futures_util::Stream;
use tidelog_proto::api::v1;
use tonic::{Request, Status};

use crate::access::Access;
use crate::data_plane::DataPlane;
use session::FetchSession;

pub use plain_records::serve_records;
pub(crate) use plain_records::serve_records_for;

/// Serves one `Fetch` stream until the returned stream is dropped.
pub fn serve<R>(
    path: Arc<DataPlane>,
    request: Request<R>,
) -> impl Stream<Item = Result<v1::FetchResponse, Status>> + Send + use<R>
where
    R: Stream<Item = Result<v1::FetchRequest, Status>> + Send + Unpin + 'static,
{
    let access = Access::of(&path.gate, &request);
    FetchSession::new(path, access, request.into_inner()).responses()
}
