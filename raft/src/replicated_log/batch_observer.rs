//! Measures how long an individual batch takes to be written, synced and replicated. Only batches with an observer are
//! measured, and most have none.

use std::fmt;
use std::sync::{Arc, OnceLock};

use tidelog_proto::ids::BrokerId;
use tokio::time::Instant;

/// A timed step in the leader's handling of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// From the append until the batch is written to the file.
    Write,
    /// From the write until the batch is durable.
    Sync,
    /// From sending the batch to a follower until the follower acknowledges it. May end after the commit.
    Replicate(BrokerId),
}

/// Receives the start and end time of each stage that a batch goes through.
pub trait ObserveStages: fmt::Debug + Send + Sync {
    /// Reports a completed stage. Runs on tasks of the group and on the storage thread, and must not block.
    fn passed(&self, stage: Stage, began_at: Instant, ended_at: Instant);
}

/// Receives the timings of a batch. Two observers are equal only if one is a clone of the other.
#[derive(Clone, Debug)]
pub struct BatchObserver(Arc<dyn ObserveStages>);

impl BatchObserver {
    /// Creates an observer that reports to `observer`.
    #[must_use]
    pub fn new(observer: Arc<dyn ObserveStages>) -> Self {
        Self(observer)
    }
}

impl PartialEq for BatchObserver {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for BatchObserver {}

/// The observers of batches that are processed together.
#[derive(Debug)]
pub(crate) struct ObservedBatch {
    observers: Vec<BatchObserver>,
    began_at: Instant,
    /// When the batches were written to the file. The storage thread sets it once.
    written_at: OnceLock<Instant>,
}

impl ObservedBatch {
    /// Starts timing the batches. Returns `None` if there are no observers.
    pub(crate) fn begin(observers: Vec<BatchObserver>) -> Option<Self> {
        (!observers.is_empty()).then(|| Self { observers, began_at: Instant::now(), written_at: OnceLock::new() })
    }

    /// Records the time at which the batches were written. The observers are called later, so as not to delay the
    /// storage thread now.
    pub(crate) fn written(&self) {
        self.written_at.get_or_init(Instant::now);
    }

    /// Reports the write stage to the observers, and also the sync stage if `is_synced`.
    pub(crate) fn flushed(&self, is_synced: bool) {
        let synced_at = Instant::now();
        let written_at = self.written_at.get().copied().unwrap_or(synced_at);
        self.tell(Stage::Write, self.began_at, written_at);
        if is_synced {
            self.tell(Stage::Sync, written_at, synced_at);
        }
    }

    /// Reports that a follower has acknowledged the batches.
    pub(crate) fn replicated(&self, to: BrokerId) {
        self.tell(Stage::Replicate(to), self.began_at, Instant::now());
    }

    fn tell(&self, stage: Stage, began_at: Instant, ended_at: Instant) {
        self.observers.iter().for_each(|observer| observer.0.passed(stage, began_at, ended_at));
    }
}
