//! Queues deliver the records of a topic one by one. A consumer settles each record separately: it accepts, retries,
//! releases or rejects it.
//!
//! - `builder`, `binding`, `definition`, `description`: create, route, change and describe queues
//! - `consumer`, `job`, `worker`: receive and settle records; `member` is their background task
//! - `proxy`: the member that a broker runs for a consumer of another protocol
//! - `task`: submits records and waits for their results; `deadlines` rejects those that could never be delivered
//! - `records`: lists and changes records without acquiring their locks, including dead letters
//! - `schedule`: submits tasks at fixed times; `saved`: the delivery state, for backups

mod binding;
mod builder;
mod consumer;
mod deadlines;
mod definition;
mod description;
mod details;
mod error;
mod job;
mod member;
pub(crate) mod proxy;
mod records;
mod saved;
mod schedule;
mod status;
mod task;
mod worker;

pub use builder::{OpenedQueue, QueueBuilder, QueueStart};
pub use consumer::{QueueConsumer, QueueConsumerBuilder};
pub use definition::{Queue, QueueListing, QueueOwner};
pub(crate) use definition::{list_pages, list_queues};
pub use description::{QueueDescription, QueueMember, QueuePartition, QueueReading};
pub use details::QueueDetails;
pub(crate) use details::list_queue_details;
pub use error::{QueueError, SettleError};
pub use job::Job;
pub use job::batch::JobBatch;
pub use job::context::{Interruption, JobContext};
pub use job::outcome::{Failure, TaskResult};
pub use records::change::{ChangeSummary, ChangedRecords, RecordAction};
pub use records::dead_letter::{DeadLetter, DeadLetterSource, FailedAttempt};
pub use records::list::{QueueRecord, RecordPages, RecordSelection};
pub use records::pace::Pace;
pub use records::redrive::DeadLetters;
pub use saved::{DeliveryState, SavedRecord};
pub use schedule::{Schedule, ScheduleListing};
pub use status::{RecordState, RecordStatus, TaskId, TaskIdError, TaskStatus};
pub use task::Task;
pub use worker::Worker;
