//! `Broker.Fetch`, `Broker.FetchRecords` and `Broker.ListOffsets`: read records and find offsets.
//!
//! - `state`: decides what a `Fetch` stream does next, without I/O
//! - `session`: executes these decisions: reads, waits and sends
//! - `read`: reads the batches of a partition
//! - `cold_turns`: decides which partitions of a stream may download from the object store
//! - `command`, `stream_error`: the client's commands, and errors that end the stream
//! - `locate`: resolves names and timestamps to offsets
//! - `list_offsets`: `ListOffsets`
//! - `plain_records`: `FetchRecords`, for clients that do not decode batches

mod cold_turns;
mod command;
pub mod list_offsets;
pub mod locate;
pub mod plain_records;
pub mod read;
pub mod session;
mod state;
#[cfg(test)]
mod state_tests;
mod stream_error;
