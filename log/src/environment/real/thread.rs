//! Threads: one for each task, and one for each of several writes that overlap.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle, Thread};

use parking_lot::Mutex;

use crate::environment::{Step, Task, TaskHandle};

/// A running thread that steps one task.
#[derive(Debug)]
pub(super) struct TaskThread {
    /// Keeps a wake-up during a step from being lost. [`TaskHandle::wake`] sets the flag, and the thread clears it when
    /// the task waits.
    woken: Arc<AtomicBool>,
    thread: Thread,
    /// Taken by the first [`TaskHandle::join`]. Concurrent calls wait for the lock.
    join: Mutex<Option<JoinHandle<()>>>,
}

impl TaskThread {
    pub(super) fn spawn(name: &str, mut task: Box<dyn Task>) -> io::Result<Self> {
        let woken = Arc::new(AtomicBool::new(false));
        let woken_in_thread = Arc::clone(&woken);
        let join = thread::Builder::new()
            .name(name.to_owned())
            .spawn(move || step_until_done(task.as_mut(), &woken_in_thread))?;
        Ok(Self { woken, thread: join.thread().clone(), join: Mutex::new(Some(join)) })
    }
}

impl TaskHandle for TaskThread {
    fn wake(&self) {
        self.woken.store(true, Ordering::Release);
        self.thread.unpark();
    }

    fn join(&self) {
        let mut join = self.join.lock();
        if let Some(thread) = join.take() {
            // A task that panicked is done too. The panic hook has already reported it.
            let _ = thread.join();
        }
    }
}

fn step_until_done(task: &mut dyn Task, woken: &AtomicBool) {
    loop {
        match task.step() {
            Step::Again => {}
            Step::Wait => {
                while !woken.swap(false, Ordering::Acquire) {
                    thread::park();
                }
            }
            Step::Done => return,
        }
    }
}

/// Runs each call on a thread of its own. The calling thread runs the last, and any whose thread cannot be started.
pub(super) fn run_together(count: usize, work: &(dyn Fn(usize) + Sync)) {
    thread::scope(|scope| {
        for number in 0..count {
            let start =
                || thread::Builder::new().name("storage-io".to_owned()).spawn_scoped(scope, move || work(number));
            if number + 1 == count || start().is_err() {
                work(number);
            }
        }
    });
}
