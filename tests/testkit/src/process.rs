//! Child processes that do not outlive their owner, and polling for conditions.

use std::io::{self, BufRead as _, BufReader, Read as _};
use std::os::unix::process::ExitStatusExt as _;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use rustix::io::ioctl_fionbio;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, kill_process_group, waitid};

/// The longest wait for a condition. It exceeds the time that a broker gives open streams to finish at shutdown.
pub const PATIENCE: Duration = Duration::from_secs(60);

/// A child process that is killed when it is dropped. If its standard error is piped, a failed test shows what it has not
/// read of it.
#[derive(Debug)]
pub struct Process(pub Child);

/// The lines that a process prints, as they arrive.
pub type Lines = Box<dyn Iterator<Item = String> + Send>;

impl Process {
    /// Starts a program, and returns the first line of its standard output. Later output is discarded.
    ///
    /// # Errors
    /// If it cannot be started, exits, or prints nothing in time. No process is left running then.
    pub fn start_until_ready(command: &mut Command) -> io::Result<(Self, String)> {
        Self(command.stdout(Stdio::piped()).spawn()?).await_first_line()
    }

    pub(crate) fn await_first_line(mut self) -> io::Result<(Self, String)> {
        let lines = self.lines();
        let (sender, first) = mpsc::sync_channel(1);
        // The thread reads until the process exits, so that the process never blocks on a full pipe.
        thread::spawn(move || lines.for_each(|line| drop(sender.try_send(line))));
        match first.recv_timeout(PATIENCE) {
            Ok(line) => Ok((self, line)),
            Err(_) => Err(io::Error::other(match self.exit_within(Duration::from_secs(5))? {
                Some(status) => format!("the process exited before it was ready: {status}"),
                None => "the process was not ready in time".to_owned(),
            })),
        }
    }

    /// Copies the standard error to the output of the calling test, as it arrives. The test harness shows that output
    /// only if the test fails. Does nothing unless the standard error is piped.
    pub(crate) fn forward_errors(&mut self) {
        let Some(errors) = self.0.stderr.take() else { return };
        // The harness captures `eprintln!` also in the threads that a test starts.
        thread::spawn(move || {
            for line in BufReader::new(errors).split(b'\n').map_while(Result::ok) {
                eprintln!("{}", String::from_utf8_lossy(&line));
            }
        });
    }

    /// Sends a signal. Does nothing if the process has exited, because its id may then belong to another.
    ///
    /// # Errors
    /// If the signal cannot be sent.
    pub fn send(&mut self, signal: Signal) -> io::Result<()> {
        if self.0.try_wait()?.is_none() {
            kill_process(Pid::from_child(&self.0), signal)?;
        }
        Ok(())
    }

    /// Sends SIGTERM, and waits for the process to exit. Returns the elapsed time.
    ///
    /// # Errors
    /// If it exits with an error, or is killed after `patience`.
    pub fn stop(mut self, patience: Duration) -> io::Result<Duration> {
        let start = Instant::now();
        self.send(Signal::TERM)?;
        match self.exit_within(patience)? {
            Some(status) if status.success() => Ok(start.elapsed()),
            Some(status) => Err(io::Error::other(format!("the process did not exit cleanly: {status}"))),
            None => Err(io::Error::other(format!("the process did not exit within {patience:?} and was killed"))),
        }
    }

    /// Sends SIGSTOP, and waits until all threads have stopped: on a busy machine, they can still answer requests for
    /// some time.
    pub(crate) fn pause(&self) -> io::Result<()> {
        let pid = Pid::from_child(&self.0);
        kill_process(pid, Signal::STOP)?;

        let options = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT | WaitIdOptions::NOHANG;
        let stopped = within(PATIENCE, || waitid(WaitId::Pid(pid), options).transpose()).transpose()?;
        stopped.map(drop).ok_or_else(|| io::Error::other("the process did not stop in time"))
    }

    pub(crate) fn exit_within(&mut self, patience: Duration) -> io::Result<Option<ExitStatus>> {
        within(patience, || self.0.try_wait().transpose()).transpose()
    }
}

#[expect(clippy::missing_panics_doc, reason = "these are for tests, which fail by panicking")]
impl Process {
    /// Starts a program.
    pub fn spawn(command: &mut Command) -> Self {
        Self(command.spawn().expect("the program starts"))
    }

    /// Sends a signal to a process that has not been waited for. After `STOP`, waits until all its threads have stopped.
    pub fn signal(&self, signal: Signal) {
        if signal == Signal::STOP {
            self.pause().expect("the process stops");
        } else {
            kill_process(Pid::from_child(&self.0), signal).expect("the process exists");
        }
    }

    /// Waits for the process to exit, and returns its exit code. If a signal killed it, returns 128 plus the signal
    /// number, as shells do.
    pub fn wait(&mut self) -> i32 {
        let status = poll("the process ends", || self.0.try_wait().expect("it is a child"));
        status.code().unwrap_or_else(|| 128 + status.signal().expect("a signal has ended it"))
    }

    /// Reads the standard output.
    pub fn lines(&mut self) -> Lines {
        Box::new(BufReader::new(self.0.stdout.take().expect("it is piped")).lines().map_while(Result::ok))
    }

    /// Reads the standard error until its end.
    pub fn errors(&mut self) -> String {
        let mut text = String::new();
        self.0.stderr.take().expect("it is piped").read_to_string(&mut text).expect("it is text");
        text
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if matches!(self.0.try_wait(), Ok(None)) {
            // If the process leads a group, its children end with it.
            kill_process_group(Pid::from_child(&self.0), Signal::KILL).ok();
            self.0.kill().and_then(|()| self.0.wait()).ok();
        }
        // A child of the process may keep the pipe open, so the read must not wait for its end.
        if let Some(mut errors) = self.0.stderr.take().filter(|errors| ioctl_fionbio(errors, true).is_ok()) {
            let mut unread = Vec::new();
            errors.read_to_end(&mut unread).ok();
            eprint!("{}", String::from_utf8_lossy(&unread));
        }
    }
}

/// Runs a command until it ends.
///
/// # Errors
/// If it fails. The error has its output.
pub fn succeed(command: &mut Command) -> io::Result<()> {
    let output = command.output()?;
    if output.status.success() {
        return Ok(());
    }
    let printed = [output.stdout, output.stderr].concat();
    Err(io::Error::other(format!("{command:?}: {}: {}", output.status, String::from_utf8_lossy(&printed))))
}

/// Calls `ask` until it returns a value.
///
/// # Panics
/// After [`PATIENCE`], with `what` as the name of the awaited condition.
#[track_caller]
pub fn poll<T>(what: &str, ask: impl FnMut() -> Option<T>) -> T {
    let Some(answer) = within(PATIENCE, ask) else { panic!("timed out waiting until {what}") };
    answer
}

/// Calls `ask` until it returns a value, or `patience` has passed.
pub fn within<T>(patience: Duration, mut ask: impl FnMut() -> Option<T>) -> Option<T> {
    let start = Instant::now();
    loop {
        let answer = ask();
        if answer.is_some() || start.elapsed() >= patience {
            return answer;
        }
        // Many conditions start a program to ask. The longer the wait, the less often they do.
        thread::park_timeout((start.elapsed() / 20).clamp(Duration::from_millis(5), Duration::from_millis(100)));
    }
}

/// Sleeps. Use it only where a test has no condition to wait for.
#[expect(clippy::disallowed_methods, reason = "there is no condition to wait for")]
pub fn pass(time: Duration) {
    thread::sleep(time);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shell(script: &str) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", script]);
        command
    }

    #[test]
    fn start_returns_the_first_line_and_stop_ends_the_process() {
        let script = "trap 'exit 0' TERM; echo ready; while :; do sleep 0.01; done";
        let (process, line) = Process::start_until_ready(&mut shell(script)).unwrap();
        assert_eq!(line, "ready");
        process.stop(PATIENCE).unwrap();
    }

    #[test]
    fn an_early_exit_and_a_failed_exit_are_errors() {
        let early = Process::start_until_ready(&mut shell("exit 3")).unwrap_err();
        assert_eq!(early.to_string(), "the process exited before it was ready: exit status: 3");
        let script = "trap 'exit 4' TERM; echo ready; while :; do sleep 0.01; done";
        let (process, _) = Process::start_until_ready(&mut shell(script)).unwrap();
        let late = process.stop(PATIENCE).unwrap_err();
        assert_eq!(late.to_string(), "the process did not exit cleanly: exit status: 4");
    }

    #[test]
    fn a_process_that_ignores_sigterm_is_killed() {
        // `exec` replaces the shell, so that there is only one process.
        let (process, _) = Process::start_until_ready(&mut shell("trap '' TERM; echo ready; exec sleep 600")).unwrap();
        let error = process.stop(Duration::from_millis(20)).unwrap_err();
        assert_eq!(error.to_string(), "the process did not exit within 20ms and was killed");
    }
}
