//! Records the operations of clients as a history for `check-history`.

use std::fmt;
use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use serde_json::{Value, json};

/// The only writer of a history.
pub struct Recorder {
    /// Returns the time since the start of the history.
    clock: Box<dyn Fn() -> Duration + Send + Sync>,
    file: Mutex<BufWriter<File>>,
    /// The next unique number to hand out as a process ID or a record value.
    next: AtomicU64,
}

impl Recorder {
    /// Creates the file of a history.
    ///
    /// # Errors
    /// Fails if the file cannot be created.
    pub fn create(path: &Path, clock: impl Fn() -> Duration + Send + Sync + 'static) -> io::Result<Self> {
        let file = Mutex::new(BufWriter::new(File::create(path)?));
        Ok(Self { clock: Box::new(clock), file, next: AtomicU64::new(1) })
    }

    /// Returns a number that no other call returns.
    pub fn next(&self) -> u64 {
        self.next.fetch_add(1, Ordering::Relaxed)
    }

    /// Records the start of an operation.
    pub fn invoke(&self, process: u64, action: &Value) {
        self.write(process, "invoke", action);
    }

    /// Records an instantaneous event.
    pub fn note(&self, process: u64, action: &Value) {
        self.write(process, "ok", action);
    }

    /// Records the state of a fault: `begun`, `acted` once its effect was observed, and `healed`.
    pub fn fault(&self, name: &str, state: &str) {
        self.note(0, &json!({ "action": "fault", "name": name, "state": state }));
    }

    /// Records an event of this kind: `ok`, `fail`, or `info` if the outcome is unknown.
    ///
    /// # Panics
    /// Panics if `action` is not an object or the file cannot be written.
    pub fn write(&self, process: u64, kind: &str, action: &Value) {
        // The clock is read under the lock, so that time never decreases between lines.
        let mut file = self.file.lock().unwrap_or_else(PoisonError::into_inner);
        let time = u64::try_from((self.clock)().as_nanos()).unwrap_or(u64::MAX);
        let mut event = json!({ "time": time, "process": process, "kind": kind });
        let action = action.as_object().expect("an action is an object");
        event
            .as_object_mut()
            .expect("an event is an object")
            .extend(action.iter().map(|(name, value)| (name.clone(), value.clone())));
        writeln!(file, "{event}").expect("a history can be written");
    }

    /// Flushes the file.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub fn finish(&self) -> io::Result<()> {
        self.file.lock().unwrap_or_else(PoisonError::into_inner).flush()
    }
}

impl fmt::Debug for Recorder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Recorder").finish_non_exhaustive()
    }
}
