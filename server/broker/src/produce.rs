//! `Broker.Produce` and `Broker.ProduceRecords`: accept records and acknowledge them.
//!
//! - `session`: one `Produce` stream; reads requests, appends their batches, and sends acknowledgements
//! - `partition_queue`: the batches of one partition within a stream, in order
//! - `ack_order`, `failed_producers`, `retry_delay`: the rules for their order, without I/O
//! - `admission`: validates and appends a batch
//! - `once`: appends the batch of an idempotent write, unless the partition has it
//! - `reserve`: which batches a full disk still takes
//! - `plain_records`: `ProduceRecords`, for clients that do not encode batches

mod ack_order;
pub mod admission;
mod failed_producers;
mod once;
mod partition_queue;
pub mod plain_records;
pub(crate) mod reserve;
mod retry_delay;
pub mod session;

pub(crate) use session::log_append_time_ms;
