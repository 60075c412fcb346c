//! Test helpers: child processes that are killed when the test ends, and polling for conditions.

use std::io::{BufRead as _, BufReader, Read as _};
use std::os::unix::process::ExitStatusExt as _;
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

/// The longest time that a test waits for a condition.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);

/// A child process that is killed when it is dropped.
pub(crate) struct Process(pub(crate) Child);

/// The lines that a process prints, as they arrive.
pub(crate) type Lines = Box<dyn Iterator<Item = String> + Send>;

impl Process {
    pub(crate) fn spawn(command: &mut Command) -> Self {
        Self(command.spawn().unwrap())
    }

    pub(crate) fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.0), signal).unwrap();
    }

    /// Waits for the process to exit, and returns its exit code. If a signal killed it, returns 128 plus the signal
    /// number, as shells do.
    pub(crate) fn wait(&mut self) -> i32 {
        let status = poll("the process ends", || self.0.try_wait().unwrap());
        status.code().unwrap_or_else(|| 128 + status.signal().unwrap())
    }

    /// Reads the standard output.
    pub(crate) fn lines(&mut self) -> Lines {
        Box::new(BufReader::new(self.0.stdout.take().unwrap()).lines().map_while(Result::ok))
    }

    /// Reads the standard error until its end.
    pub(crate) fn errors(&mut self) -> String {
        let mut text = String::new();
        self.0.stderr.take().unwrap().read_to_string(&mut text).unwrap();
        text
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // The process may have ended already.
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

/// Calls `ask` until it returns a value. `what` names the awaited condition in the panic message after a timeout.
#[track_caller]
pub(crate) fn poll<T>(what: &str, mut ask: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + PATIENCE;
    loop {
        if let Some(answer) = ask() {
            return answer;
        }
        assert!(Instant::now() < deadline, "timed out waiting until {what}");
        std::thread::park_timeout(Duration::from_millis(5));
    }
}

/// Sleeps. Use it only where a test has no condition to wait for.
#[expect(clippy::disallowed_methods, reason = "there is no condition to wait for")]
pub(crate) fn pass(time: Duration) {
    std::thread::sleep(time);
}
