//! A broker process, which outlives the command that started it.

use std::fs::File;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use std::{env, io};

use rustix::process::{Pid, Signal, kill_process};
use serde::{Deserialize, Serialize};
use tidelog_records::RunError;
use tidelog_records::platform::process_status;

use super::settings::DevSettings;
use super::{DevNode, DevState, secrets, store, variables};
use crate::error::CommandError;
use crate::session::state_file;

/// The state of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProcessState {
    /// Started, and not stopped.
    Running,
    /// Stopped by SIGSTOP.
    Paused,
    /// Ended, or never started.
    Down,
}

impl ProcessState {
    /// Returns the word that tables show for this state.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Running => "up",
            Self::Paused => "paused",
            Self::Down => "down",
        }
    }
}

/// Interval between two checks of a broker's state.
pub const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A process that `tidelog dev` started. Its start time identifies it, since the system reuses process IDs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct ServerProcess {
    pub pid: i32,
    /// Stands for the start time of the process.
    pub started: u64,
}

impl ServerProcess {
    fn of(pid: u32) -> Option<Self> {
        let pid = i32::try_from(pid).ok()?;
        Some(Self { pid, started: process_status(pid)?.started })
    }

    pub fn state(self) -> ProcessState {
        match process_status(self.pid) {
            None => ProcessState::Down,
            Some(status) if status.started != self.started || status.has_ended => ProcessState::Down,
            Some(status) if status.is_paused => ProcessState::Paused,
            Some(_) => ProcessState::Running,
        }
    }

    pub fn is_alive(self) -> bool {
        self.state() != ProcessState::Down
    }

    /// Sends a signal, unless the process has ended.
    pub fn signal(self, signal: Signal) {
        if let Some(pid) = Pid::from_raw(self.pid).filter(|_| self.is_alive()) {
            // Ignore the error: the process may have exited since the check.
            let _ = kill_process(pid, signal);
        }
    }
}

/// Returns the path of a broker's log file.
pub fn log_path(data_dir: &Path, id: u32) -> PathBuf {
    data_dir.join(format!("broker-{id}.log"))
}

/// Returns the path of a broker's data directory.
pub fn data_dir(data_dir: &Path, id: u32) -> PathBuf {
    data_dir.join(format!("broker-{id}"))
}

/// Checks whether a broker has a data directory that belongs to a cluster.
pub fn has_data(data_dir: &Path, id: u32) -> bool {
    self::data_dir(data_dir, id).join("identity").exists()
}

/// Starts a broker process. If its data directory is new, it joins the cluster through the broker at `join`.
pub fn start(
    state: &DevState,
    settings: &DevSettings,
    node: &DevNode,
    join: Option<&DevNode>,
) -> Result<(Child, ServerProcess), CommandError> {
    let data_dir = &state.data_dir;
    let setup = settings.setup(data_dir)?;
    store::claim(data_dir, &setup.variables)?;
    secrets::provide(state, node.id, &setup.config)?;

    let program = env::current_exe().map_err(RunError::Runtime)?;
    let mut command = Command::new(&program);
    let address = node.address.to_string();
    command.arg("serve").arg("--data-dir").arg(self::data_dir(data_dir, node.id));
    command.args(["--node-id", &node.id.to_string(), "--listen", &address, "--advertise", &address]);
    command.args(["--http", &node.http_address.to_string()]);
    if let Some(join) = join {
        command.args(["--join", &join.address.to_string()]);
    }
    if let Some(file) = &settings.config_file {
        let copy = data_dir.join(super::CONFIG_COPY);
        state_file::write_private(&copy, &file.bytes()?)?;
        command.arg("--config").arg(copy);
    }

    for (name, _) in env::vars_os().filter(|(name, _)| variables::is_read_by_brokers(&name.to_string_lossy())) {
        command.env_remove(name);
    }
    command.envs(&setup.variables);
    if let Some(filter) = setup.variables.get("RUST_LOG") {
        // An application's filter, such as `shop=debug`, would otherwise turn the broker's log off.
        command.env("RUST_LOG", format!("info,{filter}"));
    }
    command.current_dir(settings.working_dir.as_ref().filter(|dir| dir.is_dir()).unwrap_or(data_dir));

    let log = log_path(data_dir, node.id);
    let log_file = File::options().create(true).append(true).open(&log).map_err(CommandError::at(&log))?;
    command.stdin(Stdio::null()).stderr(log_file.try_clone().map_err(CommandError::at(&log))?).stdout(log_file);
    // Use a separate process group, so that Ctrl-C at the terminal does not stop the broker.
    command.process_group(0);
    let child = command.spawn().map_err(CommandError::at(&program))?;
    let gone = || RunError::Runtime(io::Error::other("the broker ended right after its start"));
    let process = ServerProcess::of(child.id()).ok_or_else(gone)?;
    Ok((child, process))
}
