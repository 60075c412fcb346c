//! Uses `strace` to inject failures and delays into a broker's system calls.

use std::fs;
use std::io;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tempfile::NamedTempFile;
use tidelog_testkit::Broker;
use tokio::time::{Instant, sleep};

/// How long to wait for `strace` to inject its first failure or delay. A broker under load makes the affected system
/// calls often.
const PATIENCE: Duration = Duration::from_secs(20);

/// All system calls that make data durable. A broker uses `syncfs` when it has many dirty files.
pub(crate) const SYNCS: &str = "fdatasync,fsync,syncfs";

/// The markers that `strace` prints after injecting a failure or a delay into a system call.
const ACTED: [&str; 2] = ["(INJECTED)", "(DELAYED)"];

/// The line in the status of a thread that no process traces.
const UNTRACED: &str = "TracerPid:\t0\n";

/// What `strace` does to some system calls.
#[derive(Clone, Debug)]
pub(crate) struct Rule {
    /// The comma-separated names of the calls.
    pub(crate) calls: &'static str,
    /// The failure or delay, in the syntax of `strace`.
    pub(crate) how: String,
}

/// The threads of a broker that an injection affects.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Threads {
    All,
    /// Not the threads that start during the injection.
    Existing,
}

/// A running `strace` process. Dropping this value detaches `strace` from the broker.
#[derive(Debug)]
pub(crate) struct Injection {
    tracer: Child,
    /// The output of `strace`.
    traced: NamedTempFile,
    /// The calls of the first rule.
    counted: &'static str,
}

impl Injection {
    /// Returns why `strace` cannot be used on this machine; `None` if it can.
    pub(crate) async fn obstacle() -> Option<String> {
        match Self::try_to_attach().await {
            Ok(true) => None,
            Ok(false) => Some("strace may not attach to another process".to_owned()),
            Err(error) => Some(format!("strace: {error}")),
        }
    }

    async fn try_to_attach() -> io::Result<bool> {
        let mut sleeper = tokio::process::Command::new("sleep").arg("60").kill_on_drop(true).spawn()?;
        let sleeper_id = sleeper.id().ok_or(io::ErrorKind::NotFound)?.to_string();
        let mut command = Command::new("strace");
        command.args(["-qq", "-e", "trace=none", "-p", &sleeper_id]);
        let (traced, tracer) = (NamedTempFile::new()?, command.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?);
        let mut injection = Self { tracer, traced, counted: "" };
        // Wait until `strace` has attached to the `sleep` process, or has exited for lack of permission.
        let mut attached = false;
        while !attached && injection.tracer.try_wait()?.is_none() {
            attached = !fs::read_to_string(format!("/proc/{sleeper_id}/status"))?.contains(UNTRACED);
            sleep(Duration::from_millis(5)).await;
        }
        drop(injection);
        sleeper.kill().await?;
        Ok(attached)
    }

    /// Attaches `strace` to a broker, and waits for the first injected failure or delay. `calls` and `how` are those of
    /// a [`Rule`].
    pub(crate) async fn begin(broker: &Broker, calls: &'static str, how: &str) -> io::Result<Self> {
        let injection = Self::attach(broker, &[Rule { calls, how: how.to_owned() }], Threads::All).await?;
        let begun = Instant::now();
        while injection.count() == 0 {
            if begun.elapsed() > PATIENCE {
                return Err(io::Error::other(format!("{calls} was never called")));
            }
            sleep(Duration::from_millis(20)).await;
        }
        Ok(injection)
    }

    /// Attaches `strace` to a broker, and waits until it traces the broker's threads.
    pub(crate) async fn attach(broker: &Broker, rules: &[Rule], threads: Threads) -> io::Result<Self> {
        let (pid, traced) = (broker.pid()?.as_raw_nonzero().to_string(), NamedTempFile::new()?);
        let tasks = fs::read_dir(format!("/proc/{pid}/task"))?;
        let tasks: Vec<PathBuf> = tasks.map(|task| Ok(task?.path())).collect::<io::Result<_>>()?;
        let mut command = Command::new("strace");
        match threads {
            Threads::All => command.args(["-f", "-p", &pid]),
            Threads::Existing => {
                command.args(tasks.iter().filter_map(|task| task.file_name()).flat_map(|id| ["-p".as_ref(), id]))
            }
        };
        let calls: Vec<&str> = rules.iter().map(|rule| rule.calls).collect();
        command.args(["-qq", "-s", "0", "-e", &format!("trace={}", calls.join(","))]);
        command.args(rules.iter().map(|rule| format!("--inject={}:{}", rule.calls, rule.how)));
        let tracer = command.arg("-o").arg(traced.path()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
        let mut injection = Self { tracer, traced, counted: calls.first().copied().unwrap_or_default() };
        // A thread that has ended has no status.
        let is_free = |task: &PathBuf| fs::read_to_string(task.join("status")).is_ok_and(|it| it.contains(UNTRACED));
        let begun = Instant::now();
        while tasks.iter().any(is_free) {
            if injection.tracer.try_wait()?.is_some() || begun.elapsed() > PATIENCE {
                return Err(io::Error::other(format!("strace did not attach to broker {}", broker.id())));
            }
            sleep(Duration::from_millis(5)).await;
        }
        Ok(injection)
    }

    /// Returns how many calls of the first rule have failed or were delayed.
    pub(crate) fn count(&self) -> usize {
        let is_counted = |line: &str| {
            // A line names its call as `name(`, or as `<... name resumed>` if another thread interrupted it.
            let mut words =
                line.split([' ', '(']).filter(|word| word.starts_with(|first: char| first.is_ascii_lowercase()));
            words.next().is_some_and(|call| self.counted.split(',').any(|name| name.trim_start_matches('?') == call))
        };
        let traced = fs::read_to_string(self.traced.path()).unwrap_or_default();
        traced.lines().filter(|line| ACTED.iter().any(|mark| line.contains(mark)) && is_counted(line)).count()
    }
}

impl Drop for Injection {
    fn drop(&mut self) {
        if let Some(pid) = Pid::from_raw(self.tracer.id().cast_signed()) {
            // Stop `strace` with SIGTERM: SIGKILL would leave the traced broker stopped.
            kill_process(pid, Signal::TERM).ok();
        }
        self.tracer.wait().ok();
    }
}
