//! Runs a release build of the broker (`tidelog serve`) as a child process, and runs other `tidelog` commands against
//! that broker.

use std::env;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;

use serde_json::Value;
use tidelog_testkit::{BrokerProcess, serve, tidelog};

use crate::{Outcome, interrupt};

/// The command that builds the executables needed by the benchmarks.
const BUILD_COMMAND: &str = "cargo build --release -p tidelog -p tidelog-benches";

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
    let mut command = tidelog(path);
    command.arg("--quiet");
    Ok(command)
}

/// Runs `tidelog` with the space-separated `arguments`, and returns the last JSON object that it prints. Most
/// benchmarks use this to generate their load with `tidelog bench`.
///
/// # Errors
/// If the command fails.
pub fn run(bootstrap: &str, arguments: &str) -> Outcome<Value> {
    let output = command()?
        .args(["--output", "json"])
        .args(arguments.split_whitespace())
        .env("TIDELOG_BOOTSTRAP", bootstrap)
        .output()?;
    interrupt::check()?;
    if !output.status.success() {
        return Err(format!("tidelog {arguments}: {}", String::from_utf8_lossy(&output.stderr)).into());
    }
    let last = output.stdout.trim_ascii_end().rsplit(|byte| *byte == b'\n').next();
    Ok(serde_json::from_slice(last.unwrap_or_default())?)
}

/// Starts a broker with a new or existing data directory, and waits until it is ready. `configs` lists the configs that
/// differ from their defaults.
///
/// # Errors
/// If there is no release build of the broker, or it does not become ready in time.
pub fn start(data_dir: &Path, configs: &[(&str, &str)]) -> Outcome<BrokerProcess> {
    let mut command = serve(command()?, data_dir, "log=warn");
    command.envs(configs.iter().map(|(key, value)| (format!("TIDELOG_{}", key.to_uppercase()), value)));
    // In a process group of its own, Ctrl-C does not reach the broker. This program stops its children itself.
    Ok(BrokerProcess::start(command.process_group(0))?)
}
