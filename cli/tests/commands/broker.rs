//! Runs a broker as a child process, and kills it when the test ends.

use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::process::Signal;
use tempfile::TempDir;
use tidelog_testkit::{BrokerProcess, Process, memory_dir};

use crate::shell::Shell;

/// A running broker. Its temporary directory holds its data and any files that the test creates. Its methods run
/// commands against this broker.
pub(crate) struct Broker {
    process: Process,
    shell: Shell,
    pub(crate) address: String,
    pub(crate) http_address: String,
    pub(crate) dir: TempDir,
}

impl Deref for Broker {
    type Target = Shell;

    fn deref(&self) -> &Shell {
        &self.shell
    }
}

/// Builds a `tidelog serve` command. `configs` is a space-separated list of `key=value` pairs.
pub(crate) fn serve(data_dir: &Path, configs: &str) -> Command {
    tidelog_testkit::serve(Shell::default().command(""), data_dir, &format!("log=warn {configs}"))
}

impl Broker {
    pub(crate) fn start() -> Self {
        Self::with("")
    }

    /// Starts a broker. `configs` is a space-separated list of `key=value` pairs.
    pub(crate) fn with(configs: &str) -> Self {
        let dir = memory_dir();
        let command = serve(&dir.path().join("data"), configs);
        Self::start_by(command, dir)
    }

    /// Restarts a broker on its existing directory.
    pub(crate) fn again(dir: TempDir) -> Self {
        Self::start_by(serve(&dir.path().join("data"), ""), dir)
    }

    pub(crate) fn start_by(mut command: Command, dir: TempDir) -> Self {
        let BrokerProcess { process, address, http_address } = BrokerProcess::start(&mut command).unwrap();
        Self { process, shell: Shell::at(&address), address, http_address, dir }
    }

    /// Returns a shell for this broker whose home is the test's directory. `settings` is as in [`Shell::with`].
    pub(crate) fn shell(&self, settings: &str) -> Shell {
        Shell::with(&format!("bootstrap={} {settings}", self.address)).in_home(self.dir.path())
    }

    pub(crate) fn data_dir(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    /// Returns the path for a file called `name` in this test's temporary directory.
    pub(crate) fn path(&self, name: &str) -> String {
        self.dir.path().join(name).display().to_string()
    }

    /// Writes a file into this test's temporary directory, and returns its path.
    pub(crate) fn file(&self, name: &str, text: impl AsRef<[u8]>) -> String {
        std::fs::write(self.path(name), text).unwrap();
        self.path(name)
    }

    pub(crate) fn pid(&self) -> u32 {
        self.process.0.id()
    }

    pub(crate) fn signal(&self, signal: Signal) {
        self.process.signal(signal);
    }

    /// Ends the broker with a signal, and returns its exit code and its directory.
    pub(crate) fn end(mut self, signal: Signal) -> (i32, TempDir) {
        self.signal(signal);
        (self.process.wait(), self.dir)
    }
}

/// Only Linux changes the limits of another process.
#[cfg(target_os = "linux")]
impl Broker {
    /// Limits how many files the broker may have open.
    pub(crate) fn limit_open_files(&self, limit: u64) {
        use rustix::process::{Pid, Resource, Rlimit, getrlimit, prlimit};

        let limit = Rlimit { current: Some(limit), ..getrlimit(Resource::Nofile) };
        prlimit(Some(Pid::from_child(&self.process.0)), Resource::Nofile, limit).unwrap();
    }

    /// Sets the limit of open files so that the broker can open exactly `count` more.
    pub(crate) fn leave_descriptors_free(&self, count: usize) {
        let is_free = |number: &u64| std::fs::read_link(format!("/proc/{}/fd/{number}", self.process.0.id())).is_err();
        self.limit_open_files((0..).filter(is_free).nth(count).unwrap());
    }
}
