//! The handle through which callers submit requests to one log.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use tidelog_proto::frame::Frame;
use tidelog_proto::ids::{Offset, RaftIndex};

use super::request::{Append, Durability, Request, SubmitError};
use super::shared::Shared;
use super::work::LogKey;
use crate::identity::LogIdentity;
use crate::writer::{AppendError, Appended, LogWriter, WriteError};

/// A larger append wakes a storage thread at once, which then writes while the caller prepares the next one.
const PLUGGED_BYTES_MAX: u64 = 32 * 1024;

/// Submits requests to one log of a [`Storage`](super::Storage). Clones refer to the same log.
///
/// No method blocks: each either queues the request or hands it back in an error. The requests of one log take effect
/// and complete in the order of their submission. Completions run on the storage thread and must neither block nor
/// panic. A completion is dropped without running only if the storage thread itself ends.
#[derive(Clone)]
pub struct LogHandle {
    shared: Arc<Shared>,
    key: LogKey,
    identity: LogIdentity,
}

/// Lets sleeping storage threads sleep until it is dropped, so that more appends join their next group commit.
#[must_use = "the storage threads are woken when it is dropped"]
pub struct Plug(Arc<Shared>);

impl LogHandle {
    pub(super) fn new(shared: Arc<Shared>, key: LogKey, identity: LogIdentity) -> Self {
        Self { shared, key, identity }
    }

    /// Returns the partition of the log.
    #[must_use]
    pub fn identity(&self) -> LogIdentity {
        self.identity
    }

    /// Returns how long ago the storage finished the oldest of many rolls or similar jobs, of any log; `None` if it never
    /// had many. A request may wait for seconds behind those on a healthy disk.
    #[must_use]
    pub fn since_housekeeping_progress(&self) -> Option<Duration> {
        self.shared.since_wave_progress()
    }

    /// Submits a request.
    ///
    /// # Errors
    /// If the request is rejected. The error holds the unchanged request and the reason.
    pub fn submit(&self, request: Request) -> Result<(), SubmitError> {
        let mut state = self.shared.lock();
        state.queues.submit(self.key, request)?;
        self.shared.announce(state);
        Ok(())
    }

    /// Submits a request like [`LogHandle::submit`], but leaves it to a [`Plug`] to wake the storage threads. Returns no
    /// plug if one exists or a thread is writing. A large request starts at once, and so does one to the only busy log.
    ///
    /// # Errors
    /// See [`LogHandle::submit`].
    pub fn submit_plugged(&self, request: Request) -> Result<Option<Plug>, SubmitError> {
        if request.frame_bytes() > PLUGGED_BYTES_MAX {
            return self.submit(request).map(|()| None);
        }
        let mut state = self.shared.lock();
        state.queues.submit(self.key, request)?;
        state.streak.note(self.identity);
        if state.is_plugged || state.commit.is_none() {
            return Ok(None);
        }
        if state.streak.is_alone() {
            self.shared.announce(state);
            return Ok(None);
        }
        state.is_plugged = true;
        Ok(Some(Plug(Arc::clone(&self.shared))))
    }

    /// Appends frames, see [`LogWriter::append`].
    ///
    /// # Errors
    /// See [`LogHandle::submit`].
    pub fn append(
        &self,
        frames: Vec<Frame>,
        durability: Durability,
        completion: impl FnOnce(Result<Appended, AppendError>) + Send + 'static,
    ) -> Result<(), SubmitError> {
        self.submit(Request::Append(Append { frames, durability, written: None, completion: Box::new(completion) }))
    }

    /// Removes entry `from` and all later entries, see [`LogWriter::truncate_suffix`].
    ///
    /// # Errors
    /// See [`LogHandle::submit`].
    pub fn truncate_suffix(
        &self,
        from: RaftIndex,
        completion: impl FnOnce(Result<(), WriteError>) + Send + 'static,
    ) -> Result<(), SubmitError> {
        self.with_writer(move |writer| completion(writer.truncate_suffix(from)))
    }

    /// Advances the log start, see [`LogWriter::advance_start`].
    ///
    /// # Errors
    /// See [`LogHandle::submit`].
    pub fn advance_start(
        &self,
        log_start_offset: Offset,
        raft_start: RaftIndex,
        completion: impl FnOnce(Result<(), WriteError>) + Send + 'static,
    ) -> Result<(), SubmitError> {
        self.with_writer(move |writer| completion(writer.advance_start(log_start_offset, raft_start)))
    }

    /// Seals the active segment, see [`LogWriter::roll`].
    ///
    /// # Errors
    /// See [`LogHandle::submit`].
    pub fn roll(&self, completion: impl FnOnce(Result<(), WriteError>) + Send + 'static) -> Result<(), SubmitError> {
        self.with_writer(move |writer| completion(writer.roll()))
    }

    /// Syncs all earlier appends and writes the durable end to the checkpoint, see [`LogWriter::write_checkpoint`].
    ///
    /// # Errors
    /// See [`LogHandle::submit`].
    pub fn write_checkpoint(
        &self,
        completion: impl FnOnce(Result<(), WriteError>) + Send + 'static,
    ) -> Result<(), SubmitError> {
        self.with_writer(move |writer| completion(writer.sync().and_then(|()| writer.write_checkpoint())))
    }

    /// Runs a closure with exclusive access to the writer: all earlier requests have completed, and nothing is in
    /// flight. The closures of different logs may run at the same time.
    ///
    /// # Errors
    /// See [`LogHandle::submit`].
    pub fn with_writer(&self, work: impl FnOnce(&mut LogWriter) + Send + 'static) -> Result<(), SubmitError> {
        self.submit(Request::Exclusive(Box::new(work)))
    }

    /// Closes the log, see [`LogWriter::close`]. Earlier requests are completed first, later ones are rejected.
    /// Accepted even if the queue is full.
    ///
    /// # Errors
    /// See [`LogHandle::submit`].
    pub fn close(&self, completion: impl FnOnce(Result<(), WriteError>) + Send + 'static) -> Result<(), SubmitError> {
        self.submit(Request::Close(Box::new(completion)))
    }
}

impl fmt::Debug for LogHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LogHandle").field("identity", &self.identity).finish_non_exhaustive()
    }
}

impl Drop for Plug {
    fn drop(&mut self) {
        let mut state = self.0.lock();
        state.is_plugged = false;
        if state.has_input() {
            self.0.announce(state);
        }
    }
}

impl fmt::Debug for Plug {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Plug").finish_non_exhaustive()
    }
}
