//! Records a permitted change in the audit log once its outcome is known.

use std::fmt::{self, Write as _};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use serde_json::Value;

use super::audit::Event;
use super::gate::Gate;
use super::identity::Identity;

/// The approximate maximum length of a request or a result in the audit log, in bytes.
const TEXT_BYTES: usize = 1000;

/// How a change has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Done,
    Failed,
    /// The response has a result for each item of the request.
    Answered,
    /// The call has timed out or was abandoned, so the change may have taken effect.
    Unknown,
}

/// What the audit log adds to the event of a change.
#[derive(Debug)]
pub(super) struct Conclusion<'a> {
    pub(super) outcome: Outcome,
    /// The error, or the response.
    pub(super) result: &'a str,
    pub(super) change: Option<&'a Value>,
}

/// A change whose permit is granted. If it is dropped without an outcome, it is recorded as [`Outcome::Unknown`].
pub(super) struct PermittedChange {
    gate: Arc<Gate>,
    pub(super) caller: Identity,
    event: Event,
    /// The fields of the next change that is concluded, in parts that each fit an event.
    pub(super) parts: Mutex<Vec<Value>>,
    is_recorded: AtomicBool,
}

impl Outcome {
    pub(super) const fn as_str(self) -> &'static str {
        match self {
            Self::Done => "done",
            Self::Failed => "failed",
            Self::Answered => "answered",
            Self::Unknown => "unknown",
        }
    }
}

impl PermittedChange {
    pub(super) fn new(gate: &Arc<Gate>, caller: Identity, event: Event) -> Arc<Self> {
        Arc::new(Self {
            gate: Arc::clone(gate),
            caller,
            event,
            parts: Mutex::default(),
            is_recorded: AtomicBool::new(false),
        })
    }

    pub(super) fn is_recorded(&self) -> bool {
        self.is_recorded.load(Ordering::Relaxed)
    }

    /// Records an outcome. One permit may cover several changes, each with its own outcome.
    pub(super) fn record(&self, outcome: Outcome, result: &str) {
        self.is_recorded.store(true, Ordering::Relaxed);
        let (parts, is_stored) = (std::mem::take(&mut *self.parts.lock()), self.gate.is_stored(&self.event));
        for part in 0..parts.len().max(1) {
            let conclusion = Conclusion { outcome, result, change: parts.get(part) };
            self.gate.audit.write(&self.event, Some(&conclusion), 1, is_stored);
        }
    }
}

impl Drop for PermittedChange {
    fn drop(&mut self) {
        if !self.is_recorded() || !self.parts.get_mut().is_empty() {
            self.record(Outcome::Unknown, "");
        }
    }
}

impl fmt::Debug for PermittedChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.event.fmt(f)
    }
}

/// Returns the beginning of a text, and marks it if the rest is left out.
pub(super) fn beginning(text: fmt::Arguments<'_>) -> String {
    let mut buffer = Beginning(String::new());
    let is_cut = buffer.write_fmt(text).is_err();
    buffer.0 + if is_cut { " (cut)" } else { "" }
}

/// A buffer that keeps only the beginning of a text: writes fail once it holds about `TEXT_BYTES`.
struct Beginning(String);

impl fmt::Write for Beginning {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        self.0.extend(text.chars().take(TEXT_BYTES));
        if self.0.len() < TEXT_BYTES { Ok(()) } else { Err(fmt::Error) }
    }
}
