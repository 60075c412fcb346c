//! One broker, which keeps its ID, its address and its data while its processes come and go.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::{io, mem};

use rustix::process::{Pid, Signal, kill_process};

use crate::process::{PATIENCE, Process, succeed};
use crate::serve::{BrokerProcess, serve};

/// A `tidelog` executable, and the way to run it.
#[derive(Clone, Debug)]
pub struct Program {
    /// The executable.
    pub path: PathBuf,
    /// Returns a command without arguments for the executable, such as [`crate::tidelog`] does.
    pub command: fn(&Path) -> Command,
}

/// A broker that can be paused, killed and restarted. Dropping it kills its process.
///
/// A change of its settings takes effect at its next start.
#[derive(Debug)]
pub struct Broker {
    id: u32,
    data_dir: PathBuf,
    address: String,
    /// The address after [`Broker::change_address`].
    spare_address: Option<String>,
    /// The file to which the standard error is appended. With `None`, the broker shares that of this process.
    log: Option<PathBuf>,
    options: Options,
    process: Option<Process>,
}

/// The settings that a broker passes on to its successor or its copy.
#[derive(Clone, Debug)]
struct Options {
    program: Program,
    configs: String,
    config_file: Option<PathBuf>,
    variables: BTreeMap<&'static str, OsString>,
    join: String,
}

impl Broker {
    /// Prepares a broker, which logs to the file `DATA_DIR.log`. If `address` has the port 0, the broker keeps the port
    /// of its first [`Broker::start`].
    #[must_use]
    pub fn new(program: &Program, id: u32, data_dir: &Path, address: &str) -> Self {
        let options = Options {
            program: program.clone(),
            configs: String::new(),
            config_file: None,
            variables: BTreeMap::new(),
            join: String::new(),
        };
        Self {
            id,
            data_dir: data_dir.to_owned(),
            address: address.to_owned(),
            spare_address: None,
            log: Some(data_dir.with_extension("log")),
            options,
            process: None,
        }
    }

    /// Prepares a broker with the settings of this one, at its spare address. It logs to the file `log_name` beside the
    /// log of this one.
    #[must_use]
    pub fn twin(&self, id: u32, data_dir: &Path, log_name: &str) -> Self {
        let mut twin = Self {
            id,
            data_dir: data_dir.to_owned(),
            address: self.address.clone(),
            spare_address: self.spare_address.clone(),
            log: self.log.as_ref().map(|log| log.with_file_name(log_name)),
            options: self.options.clone(),
            process: None,
        };
        twin.change_address();
        twin
    }

    /// Returns the broker's ID.
    #[must_use]
    pub fn id(&self) -> u32 {
        self.id
    }

    /// Returns the data directory, which exists only after the first start.
    #[must_use]
    pub fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    /// Returns the address for clients.
    #[must_use]
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Returns the address for clients, and the spare address if there is one.
    pub fn addresses(&self) -> impl Iterator<Item = &str> {
        [self.address()].into_iter().chain(self.spare_address.as_deref())
    }

    /// Returns what the broker's processes have logged so far.
    #[must_use]
    pub fn log(&self) -> String {
        let bytes = self.log.as_ref().and_then(|log| fs::read(log).ok()).unwrap_or_default();
        String::from_utf8_lossy(&bytes).into_owned()
    }

    /// Returns a command without arguments for the broker's program.
    #[must_use]
    pub fn command(&self) -> Command {
        let Program { path, command } = &self.options.program;
        command(path)
    }

    /// Sets the executable, as an upgrade does.
    pub fn set_program(&mut self, path: &Path) {
        path.clone_into(&mut self.options.program.path);
    }

    /// Sets the address for clients.
    pub fn set_address(&mut self, address: &str) {
        address.clone_into(&mut self.address);
    }

    /// Sets the address for [`Broker::change_address`] and [`Broker::twin`].
    pub fn set_spare_address(&mut self, address: &str) {
        self.spare_address = Some(address.to_owned());
    }

    /// Swaps the address and the spare address, if there is one.
    pub fn change_address(&mut self) {
        if let Some(spare) = &mut self.spare_address {
            mem::swap(&mut self.address, spare);
        }
    }

    /// Sets the log file. With `None`, the broker logs to the standard error of this process.
    pub fn set_log(&mut self, log: Option<PathBuf>) {
        self.log = log;
    }

    /// Replaces the configs by a list as in [`crate::configure`].
    pub fn set_configs(&mut self, configs: &str) {
        configs.clone_into(&mut self.options.configs);
    }

    /// Sets the file for `--config`.
    pub fn set_config_file(&mut self, file: Option<PathBuf>) {
        self.options.config_file = file;
    }

    /// Sets an environment variable. It overrides the configs, and its value may contain spaces.
    pub fn set_variable(&mut self, name: &'static str, value: impl Into<OsString>) {
        self.options.variables.insert(name, value.into());
    }

    /// Sets the comma-separated addresses for `--join`. Without any, a new broker forms its own cluster.
    pub fn set_join(&mut self, addresses: &str) {
        addresses.clone_into(&mut self.options.join);
    }

    /// Kills the process if it runs, starts a new one, and waits until it is ready.
    ///
    /// # Errors
    /// If the broker exits, or is not ready in time.
    pub fn start(&mut self) -> io::Result<()> {
        self.kill();
        let started = BrokerProcess::start(&mut self.serve()?);
        let started = started.map_err(|error| io::Error::other(format!("broker {}: {error}", self.id)))?;
        self.address = started.address;
        self.process = Some(started.process);
        Ok(())
    }

    /// Like [`Broker::start`], but does not wait, because a broker becomes ready only with a majority.
    ///
    /// # Errors
    /// If the program cannot be run.
    pub fn spawn(&mut self) -> io::Result<()> {
        self.kill();
        self.process = Some(Process(self.serve()?.stdout(Stdio::null()).spawn()?));
        Ok(())
    }

    /// Kills the process (SIGKILL) if it runs, and waits for it to exit.
    pub fn kill(&mut self) {
        self.process = None;
    }

    /// Shuts the broker down cleanly (SIGTERM).
    ///
    /// # Errors
    /// If it does not run, exits with an error, or does not exit in time.
    pub fn stop(&mut self) -> io::Result<()> {
        let process = self.process.take().ok_or_else(|| self.not_running())?;
        process.stop(PATIENCE).map(drop)
    }

    /// Waits for the process to exit.
    ///
    /// # Errors
    /// If the broker was not started, or does not exit in time.
    pub fn wait(&mut self) -> io::Result<ExitStatus> {
        let mut process = self.process.take().ok_or_else(|| self.not_running())?;
        let status = process.exit_within(PATIENCE)?;
        status.ok_or_else(|| io::Error::other(format!("broker {} did not exit in time", self.id)))
    }

    /// Checks whether the process has exited by itself or by [`Broker::signal`].
    pub fn has_exited(&mut self) -> bool {
        self.process.as_mut().is_some_and(|process| !matches!(process.0.try_wait(), Ok(None)))
    }

    /// Pauses the process (SIGSTOP), and waits until all its threads have stopped.
    ///
    /// # Errors
    /// If the broker does not run.
    pub fn pause(&self) -> io::Result<()> {
        self.running()?.pause()
    }

    /// Resumes the paused process (SIGCONT).
    ///
    /// # Errors
    /// If the broker does not run.
    pub fn resume(&self) -> io::Result<()> {
        self.signal(Signal::CONT)
    }

    /// Sends a signal, without waiting for its effect.
    ///
    /// # Errors
    /// If the broker does not run.
    pub fn signal(&self, signal: Signal) -> io::Result<()> {
        Ok(kill_process(self.pid()?, signal)?)
    }

    /// Returns the ID of the process.
    ///
    /// # Errors
    /// If the broker does not run.
    pub fn pid(&self) -> io::Result<Pid> {
        Ok(Pid::from_child(&self.running()?.0))
    }

    /// Copies the data directory of the running broker as of one moment, like a snapshot of its volume.
    ///
    /// # Errors
    /// If the broker does not run, or the copy fails.
    pub fn copy_data(&self, to: &Path) -> io::Result<()> {
        self.pause()?;
        let copied = succeed(Command::new("cp").arg("-a").arg(&self.data_dir).arg(to));
        self.resume().and(copied)
    }

    /// Kills the process, and deletes the data directory.
    ///
    /// # Errors
    /// If the directory cannot be deleted.
    pub fn lose_data(&mut self) -> io::Result<()> {
        self.kill();
        fs::remove_dir_all(&self.data_dir)
    }

    fn serve(&self) -> io::Result<Command> {
        let Options { configs, config_file, variables, join, .. } = &self.options;
        let mut command = serve(self.command(), &self.data_dir, configs);
        command.args(["--node-id", &self.id.to_string(), "--listen", &self.address]).envs(variables);
        if !join.is_empty() {
            command.args(["--join", join]);
        }
        if let Some(file) = config_file {
            command.arg("--config").arg(file);
        }
        if let Some(log) = &self.log {
            command.stderr(File::options().create(true).append(true).open(log)?);
        }
        Ok(command)
    }

    fn running(&self) -> io::Result<&Process> {
        self.process.as_ref().ok_or_else(|| self.not_running())
    }

    fn not_running(&self) -> io::Error {
        io::Error::new(io::ErrorKind::NotFound, format!("broker {} does not run", self.id))
    }
}
