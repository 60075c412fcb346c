//! `Broker.Produce` and `Broker.ProduceRecords`: accept records and acknowledge them.
//!
//! - `session`: one `Produce` stream; reads requests, appends their batches, and sends acknowledgements
//! - `partition_queue`: the batches of one partition within a stream, in order
//! - `ack_order`, `failed_producers`: the rules for their order, without I/O
//! - `in_flight`: the limits of unacknowledged bytes
//! - `admission`: validates and appends a batch
//! - `plain_records`: `ProduceRecords`, for clients that do not encode batches

mod ack_order;
pub(crate) mod admission;
mod failed_producers;
pub(crate) mod in_flight;
mod partition_queue;
pub mod plain_records;
pub(crate) mod session;
#[cfg(test)]
mod session_tests;

use std::sync::Arc;

use futures_util::Stream;
use tidelog_proto::api::v1;
use tonic::{Request, Status};

use crate::access::Access;
use crate::data_plane::DataPlane;
use crate::transport::listener::Caller;
use admission::Encoder;
use session::ProduceSession;
pub(crate) use session::log_append_time_ms;

/// Serves one `Produce` stream until the returned stream is dropped.
pub fn serve<R>(
    path: Arc<DataPlane>,
    request: Request<R>,
) -> impl Stream<Item = Result<v1::ProduceResponse, Status>> + Send + use<R>
where
    R: Stream<Item = Result<v1::ProduceRequest, Status>> + Send + Unpin + 'static,
{
    let budget =
        request.extensions().get::<Caller>().map_or_else(|| path.in_flight_budget(), |caller| caller.budget.clone());
    let encoder = Encoder::of(request.metadata());
    let access = Access::of(&path.gate, &request);
    ProduceSession::new(path, access, budget, encoder, request.into_inner()).responses()
}
