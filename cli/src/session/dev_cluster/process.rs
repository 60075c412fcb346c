//! A broker process, which outlives the command that started it.

use std::fs::{self, File};
use std::io;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use serde::{Deserialize, Serialize};

use super::{DevNode, store};
use crate::console::ProcessState;
use crate::error::CommandError;
use crate::records::RunError;

/// A process that `tidelog dev` started. Its start time identifies it, since the system reuses process IDs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct ServerProcess {
    pub(crate) pid: i32,
    /// The start time of the process, in clock ticks since boot.
    pub(crate) started: u64,
}

impl ServerProcess {
    fn of(pid: u32) -> Option<Self> {
        let pid = i32::try_from(pid).ok()?;
        Some(Self { pid, started: stat(pid)?.1 })
    }

    pub(crate) fn state(self) -> ProcessState {
        match stat(self.pid) {
            None => ProcessState::Down,
            Some((_, started)) if started != self.started => ProcessState::Down,
            // A zombie keeps its ports until its last thread has ended.
            Some(('Z' | 'X', _)) if !has_threads(self.pid) => ProcessState::Down,
            Some(('T' | 't', _)) => ProcessState::Paused,
            Some(_) => ProcessState::Running,
        }
    }

    pub(crate) fn is_alive(self) -> bool {
        self.state() != ProcessState::Down
    }

    /// Sends a signal, unless the process has ended.
    pub(crate) fn signal(self, signal: Signal) {
        if let Some(pid) = Pid::from_raw(self.pid).filter(|_| self.is_alive()) {
            // Ignore the error: the process may have exited since the check.
            let _ = kill_process(pid, signal);
        }
    }
}

/// Checks whether a process has more than one thread.
fn has_threads(pid: i32) -> bool {
    fs::read_dir(format!("/proc/{pid}/task")).is_ok_and(|threads| threads.count() > 1)
}

/// Reads the state and the start time of a process; `None` if it does not exist.
fn stat(pid: i32) -> Option<(char, u64)> {
    let text = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // Split at the last `)`: the process name before it may itself contain spaces and parentheses.
    let fields: Vec<&str> = text.rsplit_once(')')?.1.split_whitespace().collect();
    Some((fields.first()?.chars().next()?, fields.get(19)?.parse().ok()?))
}

/// Returns the path of a broker's log file.
pub(crate) fn log_path(data_dir: &Path, id: u32) -> PathBuf {
    data_dir.join(format!("broker-{id}.log"))
}

/// Returns the path of a broker's data directory.
pub(crate) fn data_dir(data_dir: &Path, id: u32) -> PathBuf {
    data_dir.join(format!("broker-{id}"))
}

/// Starts a broker process. If its data directory is new, it joins the cluster through the broker at `join`.
pub(crate) fn start(
    data_dir: &Path,
    node: &DevNode,
    join: Option<&DevNode>,
) -> Result<(Child, ServerProcess), CommandError> {
    let log = log_path(data_dir, node.id);
    let log_file = File::options().create(true).append(true).open(&log).map_err(CommandError::at(&log))?;
    let program = std::env::current_exe().map_err(RunError::Runtime)?;
    let mut command = Command::new(&program);
    command.arg("serve").arg("--data-dir").arg(self::data_dir(data_dir, node.id));
    command.args(["--node-id", &node.id.to_string(), "--listen", &node.address.to_string()]);
    command.args(["--http", &node.http_address.to_string()]);
    if let Some(join) = join {
        command.args(["--join", &join.address.to_string()]);
    }
    // Settings that are convenient for development, but not for production.
    let easy = ["TIDELOG_AUTO_CREATE_TOPICS", "TIDELOG_ALLOW_LINK_CUTS", "TIDELOG_CONSOLE_CHANGES"];
    command.envs(easy.map(|config| (config, "true")));
    store::provide(data_dir, &mut command)?;
    command.stdin(Stdio::null()).stderr(log_file.try_clone().map_err(CommandError::at(&log))?).stdout(log_file);
    // Use a separate process group, so that Ctrl-C at the terminal does not stop the broker.
    command.process_group(0);
    let child = command.spawn().map_err(CommandError::at(&program))?;
    let gone = || RunError::Runtime(io::Error::other("the broker ended right after its start"));
    let process = ServerProcess::of(child.id()).ok_or_else(gone)?;
    Ok((child, process))
}
