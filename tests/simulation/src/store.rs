//! An object store that fails, stalls, loses answers and completes writes late. It has a generator of its own.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use fastrand::Rng;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use tidelog_prove::Recorder;
use tidelog_raft::tier::Manifest;
use tidelog_tier::{Listing, Memory, Store, StoreError};
use tokio::time::sleep;

/// The name of an outage in the history.
const FAULT: &str = "failing-store";

/// How long an outage lasts, and the pause after it.
const PERIOD_MS: Range<u64> = 300..4000;

/// The shares of the requests that an outage can affect.
const PERCENTAGES: [u8; 4] = [10, 25, 50, 100];

/// How long a request or its answer travels without a fault.
const LATENCY_MS: Range<u64> = 0..4;

/// How long after its failure a late write takes effect: often under the next leader.
const LATE_MS: Range<u64> = 0..6000;

/// The store of all brokers. After each write, it checks that the newest manifest names no missing object.
#[derive(Debug)]
pub(crate) struct FailingStore {
    memory: Memory,
    state: Mutex<State>,
}

/// What has happened in a run.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Counts {
    pub(crate) uploads: u64,
    pub(crate) cold_reads: u64,
    pub(crate) disturbed: u64,
}

#[derive(Debug)]
struct State {
    random: Rng,
    now: Duration,
    /// The share of the requests that the current outage affects; 0 without one.
    percentage: u8,
    /// When the outage or the pause ends.
    changes_at: Duration,
    late: Vec<LateWrite>,
    counts: Counts,
}

#[derive(Debug)]
enum Write {
    Put(Bytes),
    Create(Bytes),
    Delete,
}

#[derive(Debug)]
struct LateWrite {
    at: Duration,
    key: String,
    write: Write,
}

/// What becomes of a request.
struct Fate {
    request_delay: Duration,
    answer_delay: Duration,
    failure: Option<Failure>,
}

#[derive(Clone, Copy)]
enum Failure {
    Refused,
    AnswerLost,
    /// A write takes effect at this time, even if its broker has stopped.
    Late(Duration),
}

impl FailingStore {
    pub(crate) fn new(random: Rng) -> Self {
        let state = State {
            random,
            now: Duration::ZERO,
            percentage: 0,
            changes_at: Duration::ZERO,
            late: Vec::new(),
            counts: Counts::default(),
        };
        Self { memory: Memory::default(), state: Mutex::new(state) }
    }

    /// Completes the late writes that are due, and starts or ends an outage. One starts only if `may_fail`.
    pub(crate) fn act(&self, now: Duration, may_fail: bool, recorder: &Recorder) {
        let mut state = self.state();
        state.now = now;
        for late in state.late.extract_if(.., |late| late.at <= now) {
            self.apply(&late.key, late.write);
        }
        if now < state.changes_at {
            return;
        }
        if state.percentage > 0 {
            state.percentage = 0;
            recorder.fault(FAULT, "healed");
        } else if may_fail {
            state.percentage = PERCENTAGES[state.random.usize(..PERCENTAGES.len())];
            recorder.fault(FAULT, "begun");
            recorder.fault(FAULT, "acted");
        } else {
            return;
        }
        state.changes_at = now + state.draw(PERIOD_MS);
    }

    pub(crate) fn is_failing(&self) -> bool {
        self.state().percentage > 0
    }

    pub(crate) fn has_late_writes(&self) -> bool {
        !self.state().late.is_empty()
    }

    pub(crate) fn counts(&self) -> Counts {
        self.state().counts
    }

    /// Returns the names of the objects in a folder.
    pub(crate) fn names(&self, folder: &str) -> BTreeSet<String> {
        at_once(self.memory.list(folder)).objects.into_iter().map(|object| object.name).collect()
    }

    pub(crate) fn newest_manifest(&self, folder: &str) -> Option<Manifest> {
        let key = format!("{folder}/{}", self.names(folder).pop_last()?);
        Some(Manifest::decode(&at_once(self.memory.get(&key, 0..u64::MAX))).expect("a manifest is intact"))
    }

    /// Adds an empty object that no broker has written.
    pub(crate) fn plant(&self, key: &str) {
        self.apply(key, Write::Put(Bytes::new()));
    }

    fn apply(&self, key: &str, write: Write) {
        at_once(match write {
            Write::Put(body) => self.memory.put(key, body),
            Write::Create(body) => self.memory.create(key, body),
            Write::Delete => self.memory.delete(key),
        });
        let Some((partition, _)) = key.split_once("/data/").or_else(|| key.split_once("/manifest/")) else { return };
        let Some(manifest) = self.newest_manifest(&format!("{partition}/manifest")) else { return };
        let stored = self.names(&format!("{partition}/data"));
        for name in manifest.state.rows.iter().map(|row| row.name.to_string()) {
            assert!(
                stored.contains(&name),
                "the newest manifest names the deleted object {name}, after a change of {key}"
            );
        }
    }

    async fn write(&self, key: &str, write: Write) -> Result<(), StoreError> {
        let fate = self.state().fate();
        sleep(fate.request_delay).await;
        match fate.failure {
            None | Some(Failure::AnswerLost) => self.apply(key, write),
            Some(Failure::Late(at)) => self.state().late.push(LateWrite { at, key: key.to_owned(), write }),
            Some(Failure::Refused) => {}
        }
        fate.answer().await
    }

    async fn read<T>(&self, request: BoxFuture<'_, Result<T, StoreError>>) -> Result<T, StoreError> {
        let fate = self.state().fate();
        sleep(fate.request_delay).await;
        let found = request.await;
        fate.answer().await.and(found)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Store for FailingStore {
    fn put<'a>(&'a self, key: &'a str, body: Bytes) -> BoxFuture<'a, Result<(), StoreError>> {
        Box::pin(async move {
            self.write(key, Write::Put(body)).await?;
            self.state().counts.uploads += u64::from(key.contains("/data/"));
            Ok(())
        })
    }

    fn create<'a>(&'a self, key: &'a str, body: Bytes) -> BoxFuture<'a, Result<(), StoreError>> {
        self.write(key, Write::Create(body)).boxed()
    }

    fn get<'a>(&'a self, key: &'a str, range: Range<u64>) -> BoxFuture<'a, Result<Bytes, StoreError>> {
        // An upload is read back from its start. Only a reader of records asks for the footer.
        let is_cold_read = key.contains("/data/") && range.start > 0;
        Box::pin(async move {
            let bytes = self.read(self.memory.get(key, range)).await?;
            self.state().counts.cold_reads += u64::from(is_cold_read);
            Ok(bytes)
        })
    }

    fn delete<'a>(&'a self, key: &'a str) -> BoxFuture<'a, Result<(), StoreError>> {
        self.write(key, Write::Delete).boxed()
    }

    fn list<'a>(&'a self, folder: &'a str) -> BoxFuture<'a, Result<Listing, StoreError>> {
        self.read(self.memory.list(folder)).boxed()
    }
}

impl State {
    fn fate(&mut self) -> Fate {
        let mut fate =
            Fate { request_delay: self.draw(LATENCY_MS), answer_delay: self.draw(LATENCY_MS), failure: None };
        if self.random.u8(..100) < self.percentage {
            self.counts.disturbed += 1;
            let rest_of_outage = self.changes_at.saturating_sub(self.now);
            match self.random.u8(..5) {
                0 => fate.request_delay = rest_of_outage,
                1 => fate.answer_delay = rest_of_outage,
                2 => fate.failure = Some(Failure::Refused),
                3 => fate.failure = Some(Failure::AnswerLost),
                _ => fate.failure = Some(Failure::Late(self.now + self.draw(LATE_MS))),
            }
        }
        fate
    }

    fn draw(&mut self, range_ms: Range<u64>) -> Duration {
        Duration::from_millis(self.random.u64(range_ms))
    }
}

impl Fate {
    async fn answer(self) -> Result<(), StoreError> {
        sleep(self.answer_delay).await;
        match self.failure {
            None => Ok(()),
            Some(Failure::Refused) => Err(StoreError::Throttled),
            Some(Failure::AnswerLost | Failure::Late(_)) => Err(StoreError::TimedOut { place: "the store".to_owned() }),
        }
    }
}

fn at_once<T>(request: BoxFuture<'_, Result<T, StoreError>>) -> T {
    request.now_or_never().expect("memory does not wait").expect("the key is valid")
}
