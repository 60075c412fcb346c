//! Relates aborted transactions to their input.
//!
//! A transaction learns of its consumer or job only at its end, in `send_offsets` or `accept`. If it fails earlier, only
//! the order of events shows which records were its input: those that the application held during the abort.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::fmt::Display;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::task;

/// How many of its aborts a producer remembers.
const ABORTS_MAX: usize = 1024;

/// The number of aborts in this process. It only orders events, which a paused or coarse clock cannot do.
static ABORT_COUNT: AtomicU64 = AtomicU64::new(0);

thread_local! {
    /// The last abort on this thread. `?` drops a job right after its transaction has failed, so on the same thread.
    static LAST_ABORT: RefCell<Option<TaskAbort>> = const { RefCell::new(None) };
}

/// A logical time that advances with each abort.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct AbortTime(u64);

/// The times of a producer's latest aborts, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Aborts(VecDeque<AbortTime>);

/// An abort, with the task that ran the transaction.
pub(crate) struct TaskAbort {
    /// `None` in `block_on`.
    task: Option<task::Id>,
    time: AbortTime,
    reason: String,
}

impl AbortTime {
    pub(crate) fn now() -> Self {
        Self(ABORT_COUNT.load(Ordering::Relaxed))
    }

    fn advance() -> Self {
        Self(ABORT_COUNT.fetch_add(1, Ordering::Relaxed) + 1)
    }
}

impl Aborts {
    /// Adds an abort that happens now.
    pub(crate) fn push(&mut self) {
        if self.0.len() == ABORTS_MAX {
            self.0.pop_front();
        }
        self.0.push_back(AbortTime::advance());
    }

    /// Checks whether an abort has happened between two readings of [`AbortTime::now`].
    pub(crate) fn any_between(&self, first: AbortTime, last: AbortTime) -> bool {
        self.0.get(self.0.partition_point(|abort| *abort <= first)).is_some_and(|abort| *abort <= last)
    }
}

impl TaskAbort {
    /// Notes that the transaction of the current task cannot commit.
    pub(crate) fn note(reason: &dyn Display) {
        Self::store(Some(Self { task: task::try_id(), time: AbortTime::advance(), reason: reason.to_string() }));
    }

    pub(crate) fn forget() {
        Self::store(None);
    }

    /// Returns why a transaction of the current task was aborted after `time`; `None` if none was.
    pub(crate) fn reason_since(time: AbortTime) -> Option<String> {
        let is_own = |abort: &&Self| abort.task == task::try_id() && abort.time > time;
        LAST_ABORT.try_with(|last| last.borrow().as_ref().filter(is_own).map(|abort| abort.reason.clone())).ok()?
    }

    fn store(abort: Option<Self>) {
        // This fails only while the thread ends.
        drop(LAST_ABORT.try_with(|last| last.replace(abort)));
    }
}
