//! Runs release builds of the broker (`tidelog serve`) as child processes, and runs other `tidelog` commands against
//! those brokers.

use std::env;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use serde_json::Value;
use tidelog_testkit::{BrokerProcess, Cluster, Program, serve, tidelog};

use crate::{Outcome, interrupt};

/// The command that builds the executables needed by the benchmarks.
const BUILD_COMMAND: &str = "cargo build --release -p tidelog -p tidelog-benches";

/// The configs of all brokers.
const CONFIGS: &str = "log=warn";

/// The executable under test, if the command line names one.
static CHOSEN: OnceLock<PathBuf> = OnceLock::new();

/// Makes `program` the `tidelog` executable under test. Only the first call has an effect.
pub fn choose(program: &Path) {
    CHOSEN.get_or_init(|| program.to_owned());
}

/// Returns the `tidelog` executable under test: the chosen one, or the one that Cargo puts next to this program.
///
/// # Errors
/// If there is no release build of `tidelog`. The error says how to build it.
pub fn program() -> Outcome<PathBuf> {
    if let Some(chosen) = CHOSEN.get() {
        return Ok(chosen.clone());
    }
    let path = env::current_exe()?.with_file_name("tidelog");
    if cfg!(debug_assertions) || !path.is_file() {
        return Err(format!("there is no release build at {}; build it: {BUILD_COMMAND}", path.display()).into());
    }
    Ok(path)
}

/// Returns a command that inherits neither `TIDELOG_*` environment variables nor `RUST_LOG`.
#[must_use]
pub fn command(program: &Path) -> Command {
    let mut command = tidelog(program);
    command.arg("--quiet");
    command
}

/// Runs `tidelog` with the space-separated `arguments`, and returns the last JSON object that it prints. Most
/// benchmarks use this to generate their load with `tidelog bench`.
///
/// # Errors
/// If the command fails.
pub fn run(bootstrap: &str, arguments: &str) -> Outcome<Value> {
    run_program(&program()?, bootstrap, arguments)
}

/// Does the same as [`run`] with the executable `program`.
///
/// # Errors
/// If the command fails.
pub fn run_program(program: &Path, bootstrap: &str, arguments: &str) -> Outcome<Value> {
    let output = command(program)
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
    let mut command = serve(broker_command(&program()?), data_dir, CONFIGS);
    command.envs(configs.iter().map(|(key, value)| (format!("TIDELOG_{}", key.to_uppercase()), value)));
    Ok(BrokerProcess::start(&mut command)?)
}

/// Starts three brokers of the executable under test, each with its own folder in `dir`.
///
/// # Errors
/// If there is no release build of the broker, or a broker does not become ready in time.
pub fn start_cluster(dir: &Path) -> Outcome<Cluster> {
    let mut cluster = prepare_cluster(&program()?, dir, 3);
    cluster.form()?;
    Ok(cluster)
}

/// Prepares `count` brokers of the executable `program` on free ports. [`Cluster::form`] starts them.
#[must_use]
pub fn prepare_cluster(program: &Path, dir: &Path, count: usize) -> Cluster {
    let program = Program { path: program.to_owned(), command: broker_command };
    let mut cluster = Cluster::new(&program, dir, &vec!["127.0.0.1:0"; count]);
    cluster.set_configs(CONFIGS);
    // Warnings belong beside the figures that they may explain.
    cluster.iter_mut().for_each(|broker| broker.set_log(None));
    cluster
}

/// Returns the process ID of each running broker, which is also the ID of its process group.
#[must_use]
pub fn process_ids(cluster: &Cluster) -> Vec<u32> {
    cluster.iter().filter_map(|broker| broker.pid().ok()).map(|pid| pid.as_raw_pid().cast_unsigned()).collect()
}

fn broker_command(program: &Path) -> Command {
    let mut command = command(program);
    // In a process group of its own, Ctrl-C does not reach the broker. This program stops its children itself.
    command.process_group(0);
    command
}
