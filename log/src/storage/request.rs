//! Requests to a storage thread.

use std::fmt;

use tidelog_proto::frame::Frame;

use crate::writer::{AppendError, Appended, LogWriter, WriteError};

/// Receives the outcome of a request, once. It runs on the storage thread, so it must neither block nor panic. It may
/// submit the next request.
pub type Completion<T, E> = Box<dyn FnOnce(Result<T, E>) + Send>;

/// A closure that runs on a thread of the housekeeper with exclusive access to a log's writer. No I/O of that log is in flight
/// while it runs.
pub type Exclusive = Box<dyn FnOnce(&mut LogWriter) + Send>;

/// What is guaranteed about an append once it has completed successfully.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// A sync that started after the write has completed: the append survives a power loss.
    Synced,
    /// The operating system has the bytes: the append survives the end of the process.
    Written,
}

/// A request to a log. The requests of one log take effect and complete in the order of their submission.
pub enum Request {
    /// Appends frames.
    Append(Append),
    /// Runs a closure with the log's writer, once all earlier requests have completed.
    Exclusive(Exclusive),
    /// Closes the log, once all earlier requests have completed.
    Close(Completion<(), WriteError>),
    /// Waits for all earlier requests, and then drops the log's writer without a clean shutdown. Use it for a log that
    /// is about to be deleted. If the log is opened again, it is recovered as after a crash.
    Abandon(Completion<(), WriteError>),
}

/// Frames to append to a log together. To sync earlier appends, submit no frames with [`Durability::Synced`].
pub struct Append {
    /// The frames, in order.
    pub frames: Vec<Frame>,
    /// How durable the append must be before its completion runs.
    pub durability: Durability,
    /// Called when the frames are written, before they are synced. It runs on a writing thread and delays that
    /// thread's work, so it should do no more than record the time.
    pub written: Option<Box<dyn FnOnce() + Send>>,
    /// Receives the outcome.
    pub completion: Completion<Appended, AppendError>,
}

impl Request {
    /// Returns the size of the frames that the request holds in memory.
    pub(super) fn frame_bytes(&self) -> u64 {
        match self {
            Self::Append(append) => append.frame_bytes(),
            Self::Exclusive(_) | Self::Close(_) | Self::Abandon(_) => 0,
        }
    }
}

impl Append {
    pub(super) fn frame_bytes(&self) -> u64 {
        self.frames.iter().map(|frame| frame.frame_bytes() as u64).sum()
    }
}

/// A rejected request. It is returned whole: its completion has not run and will not run.
#[derive(Debug, thiserror::Error)]
pub enum SubmitError {
    /// The queue is full.
    #[error("the queue of the storage thread is full")]
    Full(Request),
    /// A write or sync of the log has failed. The log must be closed and opened again.
    #[error("an earlier write or sync of this log failed; the log must be opened again")]
    Poisoned(Request),
    /// The log was closed, or the storage thread was shut down.
    #[error("the log was closed")]
    Closed(Request),
}

impl SubmitError {
    /// Returns whether the same request may be accepted later.
    #[must_use]
    pub fn retriable(&self) -> bool {
        match self {
            Self::Full(_) => true,
            Self::Poisoned(_) | Self::Closed(_) => false,
        }
    }

    /// Returns the rejected request.
    #[must_use]
    pub fn into_request(self) -> Request {
        match self {
            Self::Full(request) | Self::Poisoned(request) | Self::Closed(request) => request,
        }
    }
}

impl fmt::Debug for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Append(append) => append.fmt(f),
            Self::Exclusive(_) => f.write_str("Exclusive"),
            Self::Close(_) => f.write_str("Close"),
            Self::Abandon(_) => f.write_str("Abandon"),
        }
    }
}

impl fmt::Debug for Append {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Append")
            .field("frames", &self.frames.len())
            .field("durability", &self.durability)
            .finish_non_exhaustive()
    }
}
