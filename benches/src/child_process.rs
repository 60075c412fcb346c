//! Runs a program that prints a line when it is ready, and exits cleanly on SIGTERM.

use std::error::Error;
use std::fs;
use std::io::{self, BufRead, BufReader, Read};
use std::os::unix::process::CommandExt;
use std::process::{Child, ChildStdout, Command, ExitStatus, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process, kill_process_group};

use crate::Outcome;
use crate::process_usage::{ProcessUsage, group_cpu_seconds};

/// How often to check whether a process has exited.
const CHECK_INTERVAL: Duration = Duration::from_millis(5);

/// How long `drop` waits for the process to exit before killing it.
const DROP_PATIENCE: Duration = Duration::from_secs(5);

/// A child process that does not outlive this value.
///
/// Dropping it sends SIGTERM, waits a few seconds and then kills the process. [`ChildProcess::stop`] also returns
/// errors.
#[derive(Debug)]
pub struct ChildProcess {
    child: Child,
    /// The exit status, once the process has been reaped. From then on its process id may be reused, so it must not be
    /// signalled.
    ended: Option<ExitStatus>,
}

impl ChildProcess {
    /// Starts a program, and returns the first line of its standard output. Later output is discarded.
    ///
    /// # Errors
    /// If it cannot be started, exits, or prints nothing within `patience`. No process is left running then.
    pub fn spawn(command: &mut Command, patience: Duration) -> Outcome<(Self, String)> {
        let mut process = Self::start(command.stdout(Stdio::piped()))?;
        let stdout = process.child.stdout.take().ok_or("the output of the process is missing")?;
        let (sender, first_line) = mpsc::sync_channel(1);
        // The reader thread needs no join: it ends when the child exits and closes its output.
        thread::spawn(move || read_lines(stdout, &sender));
        let line = first_line.recv_timeout(patience).map_err(|_| process.not_ready())??;
        if line.is_empty() {
            process.wait_until(Instant::now() + patience)?;
            return Err(process.not_ready());
        }
        Ok((process, line))
    }

    /// Starts a program, and waits until it or one of its children listens at `port`.
    ///
    /// # Errors
    /// If it cannot be started, exits, or does not listen within `patience`. No process is left running then.
    pub fn spawn_listening(command: &mut Command, port: u16, patience: Duration) -> Outcome<Self> {
        let (mut process, deadline) = (Self::start(command)?, Instant::now() + patience);
        while !is_listening(port)? {
            if process.ended()?.is_some() || Instant::now() > deadline {
                return Err(process.not_ready());
            }
            thread::park_timeout(CHECK_INTERVAL);
        }
        Ok(process)
    }

    fn start(command: &mut Command) -> Outcome<Self> {
        // Put the child in its own process group, so that Ctrl-C does not reach it. This program stops its children
        // itself.
        let child = command.stdin(Stdio::null()).process_group(0).spawn();
        let child = child.map_err(|error| format!("{} cannot be started: {error}", command.get_program().display()))?;
        Ok(Self { child, ended: None })
    }

    /// Returns the error that explains why the process did not become ready.
    fn not_ready(&mut self) -> Box<dyn Error + Send + Sync> {
        match self.ended() {
            Ok(Some(status)) => format!("the process exited before it was ready: {status}").into(),
            _ => "the process was not ready in time".into(),
        }
    }

    /// Returns the resources that the process has used.
    ///
    /// # Errors
    /// If the process has exited, or its usage cannot be read.
    pub fn usage(&self) -> io::Result<ProcessUsage> {
        ProcessUsage::of(self.child.id())
    }

    /// Returns the CPU seconds of the process and of its running children.
    ///
    /// # Errors
    /// If `/proc` cannot be read.
    pub fn group_cpu_seconds(&self) -> io::Result<f64> {
        group_cpu_seconds(self.child.id())
    }

    /// Returns the exit status if the process has exited.
    fn ended(&mut self) -> io::Result<Option<ExitStatus>> {
        if self.ended.is_none() {
            self.ended = self.child.try_wait()?;
        }
        Ok(self.ended)
    }

    /// Sends SIGTERM, and waits for the process to exit. Kills it after `patience`. Returns the elapsed time.
    ///
    /// # Errors
    /// If it had to be killed, or exited with an error.
    pub fn stop(mut self, patience: Duration) -> Outcome<Duration> {
        let start = Instant::now();
        self.signal(Signal::TERM)?;
        match self.wait_until(start + patience)? {
            Some(status) if status.success() => Ok(start.elapsed()),
            Some(status) => Err(format!("the process did not exit cleanly: {status}").into()),
            None => {
                self.kill_now()?;
                Err(format!("the process did not exit within {patience:?} and was killed").into())
            }
        }
    }

    /// Kills the process and its children with SIGKILL, and waits until it has ended.
    ///
    /// # Errors
    /// If the signal cannot be sent.
    pub fn kill(mut self) -> io::Result<()> {
        self.kill_now()
    }

    fn kill_now(&mut self) -> io::Result<()> {
        if self.ended()?.is_none() {
            kill_process_group(Pid::from_child(&self.child), Signal::KILL)?;
            self.ended = Some(self.child.wait()?);
        }
        Ok(())
    }

    /// Sends a signal to the process, but not to its children. Does nothing if the process has exited.
    fn signal(&mut self, signal: Signal) -> io::Result<()> {
        if self.ended()?.is_none() {
            kill_process(Pid::from_child(&self.child), signal)?;
        }
        Ok(())
    }

    fn wait_until(&mut self, deadline: Instant) -> io::Result<Option<ExitStatus>> {
        loop {
            if let Some(status) = self.ended()? {
                return Ok(Some(status));
            }
            if Instant::now() >= deadline {
                return Ok(None);
            }
            thread::park_timeout(CHECK_INTERVAL);
        }
    }
}

impl Drop for ChildProcess {
    fn drop(&mut self) {
        // `drop` cannot return errors, so kill the process if stopping it with SIGTERM fails or times out.
        let asked = self.signal(Signal::TERM).and_then(|()| self.wait_until(Instant::now() + DROP_PATIENCE));
        if !matches!(asked, Ok(Some(_))) {
            let _ = self.kill_now();
        }
    }
}

/// Checks whether a socket listens at a port. A connection attempt would be unreliable: without a listener, a loopback
/// socket may connect to itself.
fn is_listening(port: u16) -> io::Result<bool> {
    let sockets = fs::read_to_string("/proc/net/tcp")? + &fs::read_to_string("/proc/net/tcp6").unwrap_or_default();
    // Each line has the local address, the remote address and the state; state 0A means listening.
    let own = format!(":{port:04X} ");
    Ok(sockets.lines().any(|socket| socket.contains(&own) && socket.contains(":0000 0A ")))
}

/// Sends the first line, or an empty one if there is none. Then discards all output, so that the process never blocks
/// on a full pipe.
fn read_lines(stdout: ChildStdout, first_line: &mpsc::SyncSender<io::Result<String>>) {
    let mut stdout = BufReader::new(stdout);
    let mut line = String::new();
    let read = stdout.read_line(&mut line).map(|_| line);
    if first_line.send(read).is_ok() {
        // Discard the remaining output. A read error does not affect the child, so it is ignored.
        let _ = io::copy(&mut stdout.by_ref(), &mut io::sink());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PATIENCE: Duration = Duration::from_secs(30);

    fn shell(script: &str) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", script]);
        command
    }

    #[test]
    fn spawn_returns_the_first_line_and_stop_ends_the_process() {
        let script = "trap 'exit 0' TERM; echo ready; while :; do sleep 0.01; done";
        let (process, line) = ChildProcess::spawn(&mut shell(script), PATIENCE).unwrap();
        assert_eq!(line, "ready\n");
        assert!(process.usage().unwrap().resident_bytes > 0);
        process.stop(PATIENCE).unwrap();
    }

    #[test]
    fn an_early_exit_and_a_failed_exit_are_errors() {
        let early = ChildProcess::spawn(&mut shell("exit 3"), PATIENCE).unwrap_err();
        assert_eq!(early.to_string(), "the process exited before it was ready: exit status: 3");
        let script = "trap 'exit 4' TERM; echo ready; while :; do sleep 0.01; done";
        let (process, _) = ChildProcess::spawn(&mut shell(script), PATIENCE).unwrap();
        let late = process.stop(PATIENCE).unwrap_err();
        assert_eq!(late.to_string(), "the process did not exit cleanly: exit status: 4");
    }

    #[test]
    fn a_process_that_ignores_sigterm_is_killed() {
        // `exec` replaces the shell, so that there is only one process.
        let (process, _) =
            ChildProcess::spawn(&mut shell("trap '' TERM; echo ready; exec sleep 600"), PATIENCE).unwrap();
        let error = process.stop(Duration::from_millis(20)).unwrap_err();
        assert_eq!(error.to_string(), "the process did not exit within 20ms and was killed");
    }
}
