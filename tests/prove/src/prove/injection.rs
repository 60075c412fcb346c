//! Uses `strace` to inject failures and delays into a broker's system calls.

use std::fs;
use std::io;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tempfile::NamedTempFile;
use tokio::time::{Instant, sleep};

use crate::process::Broker;

/// How long to wait for `strace` to inject its first failure or delay. A broker under load makes the affected system
/// calls often.
const PATIENCE: Duration = Duration::from_secs(20);

/// All system calls that make data durable. A broker uses `syncfs` when it has many dirty files.
pub(crate) const SYNCS: &str = "fdatasync,fsync,syncfs";

/// The markers that `strace` prints after injecting a failure or a delay into a system call.
const ACTED: [&str; 2] = ["(INJECTED)", "(DELAYED)"];

/// A running `strace` process. Dropping this value detaches `strace` from the broker.
#[derive(Debug)]
pub(crate) struct Injection {
    tracer: Child,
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
        let mut injection = Self { tracer: command.stdout(Stdio::null()).stderr(Stdio::null()).spawn()? };
        // Wait until `strace` has attached to the `sleep` process, or has exited for lack of permission.
        let mut attached = false;
        while !attached && injection.tracer.try_wait()?.is_none() {
            attached = !fs::read_to_string(format!("/proc/{sleeper_id}/status"))?.contains("TracerPid:\t0\n");
            sleep(Duration::from_millis(5)).await;
        }
        drop(injection);
        sleeper.kill().await?;
        Ok(attached)
    }

    /// Attaches `strace` to a broker, and waits for the first injected failure or delay. `call` names the system calls,
    /// and `how` is the effect in the syntax of `strace`.
    pub(crate) async fn begin(broker: &Broker, call: &str, how: &str) -> io::Result<Self> {
        let traced = NamedTempFile::new()?;
        let mut command = Command::new("strace");
        command.args(["-f", "-qq", "-p", &broker.pid()?.as_raw_nonzero().to_string()]);
        command.args(["-e", &format!("trace={call}"), "-e", &format!("inject={call}:{how}")]);
        let tracer = command.arg("-o").arg(traced.path()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
        let (injection, begun) = (Self { tracer }, Instant::now());
        while !ACTED.iter().any(|mark| fs::read_to_string(traced.path()).is_ok_and(|said| said.contains(mark))) {
            if begun.elapsed() > PATIENCE {
                return Err(io::Error::other(format!("{call} was never called")));
            }
            sleep(Duration::from_millis(20)).await;
        }
        Ok(injection)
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
