//! Runs a release build of the broker (`tidelog serve`) as a child process, and runs other `tidelog` commands against
//! that broker.

use std::env;
use std::io;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use serde_json::Value;

use crate::child_process::ChildProcess;
use crate::process_usage::ProcessUsage;
use crate::{Outcome, interrupt};

/// How long to wait for a broker to become ready or to exit. This is longer than the time that a broker gives open
/// streams to finish at shutdown.
const PATIENCE: Duration = Duration::from_secs(60);

/// The command that builds the executables needed by the benchmarks.
const BUILD_COMMAND: &str = "cargo build --release -p tidelog -p tidelog-benches";

/// A running broker on loopback ports that the system has chosen.
///
/// Dropping it also stops the broker, but only [`BrokerProcess::stop`] returns errors.
#[derive(Debug)]
pub struct BrokerProcess {
    process: ChildProcess,
    address: String,
}

/// Returns a `Command` for the `tidelog` executable, which Cargo puts next to this program. The command does not
/// inherit `TIDELOG_*` environment variables or `RUST_LOG`.
///
/// # Errors
/// If there is no release build of `tidelog`. The error says how to build it.
pub fn command() -> Outcome<Command> {
    let path = env::current_exe()?.with_file_name("tidelog");
    if cfg!(debug_assertions) || !path.is_file() {
        return Err(format!("there is no release build at {}; build it: {BUILD_COMMAND}", path.display()).into());
    }
    let mut command = Command::new(path);
    for (name, _) in env::vars_os() {
        let is_ours = name.to_str().is_some_and(|name| name.starts_with("TIDELOG_") || name == "RUST_LOG");
        if is_ours {
            command.env_remove(name);
        }
    }
    command.args(["--output", "json", "--quiet"]);
    Ok(command)
}

/// Runs `tidelog` with the space-separated `arguments`, and returns the last JSON object that it prints. Most
/// benchmarks use this to generate their load with `tidelog bench`.
///
/// # Errors
/// If the command fails.
pub fn run(bootstrap: &str, arguments: &str) -> Outcome<Value> {
    let output = command()?.args(arguments.split_whitespace()).env("TIDELOG_BOOTSTRAP", bootstrap).output()?;
    interrupt::check()?;
    if !output.status.success() {
        return Err(format!("tidelog {arguments}: {}", String::from_utf8_lossy(&output.stderr)).into());
    }
    let last = output.stdout.trim_ascii_end().rsplit(|byte| *byte == b'\n').next();
    Ok(serde_json::from_slice(last.unwrap_or_default())?)
}

impl BrokerProcess {
    /// Starts a broker with a new or existing data directory, and waits until it is ready. `configs` lists the configs
    /// that differ from their defaults.
    ///
    /// # Errors
    /// If there is no release build of the broker, or it does not become ready in time.
    pub fn start(data_dir: &Path, configs: &[(&str, &str)]) -> Outcome<Self> {
        let mut command = command()?;
        command.args(["serve", "--data-dir"]).arg(data_dir).env("TIDELOG_LOG", "warn");
        let loopback = [("listen", "127.0.0.1:0"), ("http_listen", "127.0.0.1:0")];
        for (key, value) in loopback.iter().chain(configs) {
            command.env(format!("TIDELOG_{}", key.to_uppercase()), value);
        }
        let (process, line) = ChildProcess::spawn(&mut command, PATIENCE)?;
        let ready: Value = serde_json::from_str(&line).unwrap_or_default();
        let address = ready["address"].as_str().ok_or_else(|| format!("the broker printed no address, but {line}"))?;
        Ok(Self { process, address: address.to_owned() })
    }

    /// Returns the address of the gRPC port.
    #[must_use]
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Returns the resources that the broker has used since its start.
    ///
    /// # Errors
    /// If the broker has exited, or its usage cannot be read.
    pub fn usage(&self) -> io::Result<ProcessUsage> {
        self.process.usage()
    }

    /// Shuts the broker down cleanly. Returns the elapsed time.
    ///
    /// # Errors
    /// If it exits with an error, or has to be killed after a timeout.
    pub fn stop(self) -> Outcome<Duration> {
        self.process.stop(PATIENCE)
    }

    /// Kills the broker.
    ///
    /// # Errors
    /// If the signal cannot be sent.
    pub fn kill(self) -> io::Result<()> {
        self.process.kill()
    }
}
