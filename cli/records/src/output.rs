//! Writes records to the standard output in large pieces.

use std::io::{self, Write};
use std::thread;

use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::Errno;
use tidelog_client::ConsumedRecord;
use tokio::sync::oneshot;

use super::error::RunError;
use super::format::OutputRecord;

/// The buffer is flushed once it holds this many bytes.
const BUFFER_BYTES: usize = 64 * 1024;

/// The standard output, buffered. The caller flushes it when no further record is ready.
#[derive(Debug)]
pub struct RecordOutput {
    format: OutputRecord,
    buffer: Vec<u8>,
    is_closed: bool,
}

/// Waits until the reading process closes standard output. The close is detected even if nothing is being written.
///
/// The waiting thread runs until the process ends.
pub async fn closed() {
    let (tell, closed) = oneshot::channel();
    let wait = move || {
        let stdout = io::stdout();
        loop {
            // With no requested events, poll reports only errors and hang-ups.
            let mut polled = [PollFd::new(&stdout, PollFlags::empty())];
            match poll(&mut polled, None) {
                Ok(_) if polled[0].revents().intersects(PollFlags::ERR | PollFlags::HUP) => break,
                Ok(_) | Err(Errno::INTR) => {}
                Err(_) => return,
            }
        }
        // The receiver is gone if the command ended for another reason.
        let _ = tell.send(());
    };
    drop(thread::Builder::new().name("output-closed".to_owned()).spawn(wait));
    if closed.await.is_err() {
        // The watcher thread could not report a result, so wait forever. The next write still detects a closed output.
        std::future::pending::<()>().await;
    }
}

impl RecordOutput {
    /// Creates an empty buffer for records in this format.
    pub fn new(format: OutputRecord) -> Self {
        Self { format, buffer: Vec::with_capacity(BUFFER_BYTES), is_closed: false }
    }

    /// Returns whether the reader has closed the standard output.
    pub const fn is_closed(&self) -> bool {
        self.is_closed
    }

    /// Appends a record to the buffer, and flushes the buffer to standard output when it is full.
    ///
    /// # Errors
    /// The standard output cannot be written.
    pub fn write(&mut self, record: &ConsumedRecord) -> Result<(), RunError> {
        self.format.write(record, &mut self.buffer);
        if self.buffer.len() < BUFFER_BYTES { Ok(()) } else { self.flush() }
    }

    /// Writes the buffer to the standard output.
    ///
    /// # Errors
    /// The standard output cannot be written. A closed one is not an error.
    pub fn flush(&mut self) -> Result<(), RunError> {
        let mut stdout = io::stdout().lock();
        let written = stdout.write_all(&self.buffer).and_then(|()| stdout.flush());
        self.buffer.clear();
        match written {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {
                self.is_closed = true;
                Ok(())
            }
            written => written.map_err(RunError::Output),
        }
    }
}
