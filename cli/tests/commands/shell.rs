//! Runs the `tidelog` binary the way a user would.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tidelog_testkit::{Process, Program, configure, tidelog};

/// Returns the program under test: that of this build, unless `TESTED_TIDELOG` names another, such as a release.
pub(crate) fn program() -> std::path::PathBuf {
    std::env::var_os("TESTED_TIDELOG").unwrap_or_else(|| env!("CARGO_BIN_EXE_tidelog").into()).into()
}

/// Returns the program under test for the brokers of the test kit, which runs it as [`Shell::command`] does.
pub(crate) fn broker_program() -> Program {
    Program { path: program(), command: isolated }
}

/// Returns a command that finds neither the settings nor the files of the user who runs the tests.
fn isolated(program: &Path) -> Command {
    let mut command = tidelog(program);
    command.env_remove("HOME").env_remove("XDG_CONFIG_HOME").env_remove("XDG_STATE_HOME");
    command
}

/// Starts the warning of a debug build, which a [`Run`] leaves out.
pub(crate) const UNOPTIMISED: &str = "warning: this build is unoptimised";

/// A command that waits for a missing record would otherwise hold up all tests, without naming its own.
const COMMAND_TIME_MAX: Duration = Duration::from_secs(300);

/// The result of a run.
#[derive(Debug)]
pub(crate) struct Run {
    pub(crate) code: i32,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

impl Run {
    /// Runs a command until it ends.
    pub(crate) fn of(command: &mut Command) -> Self {
        command.output().unwrap().into()
    }

    /// Parses each line of standard output as a JSON object.
    pub(crate) fn objects(&self) -> Vec<Value> {
        self.stdout.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }

    /// Returns the JSON objects in the output whose `type` is `kind`.
    pub(crate) fn objects_of(&self, kind: &str) -> Vec<Value> {
        self.objects().into_iter().filter(|object| object["type"] == kind).collect()
    }

    /// Checks that the command failed with this message, and printed nothing else.
    #[track_caller]
    pub(crate) fn is_refused(&self, message: &str) {
        let is_refused = self.code == 1 && self.stdout.is_empty() && self.stderr.contains(message);
        assert!(is_refused, "expected {message:?}, found {self:?}");
    }
}

impl From<Output> for Run {
    fn from(output: Output) -> Self {
        let [stdout, stderr] = [output.stdout, output.stderr].map(|text| String::from_utf8(text).unwrap());
        let [stdout, stderr] = [stdout, stderr]
            .map(|text| text.split_inclusive('\n').filter(|line| !line.starts_with(UNOPTIMISED)).collect());
        Self { code: output.status.code().unwrap(), stdout, stderr }
    }
}

/// Runs `tidelog` commands with a given bootstrap address and environment variables.
#[derive(Clone, Debug, Default)]
pub(crate) struct Shell {
    bootstrap: Option<String>,
    settings: String,
    home: Option<PathBuf>,
}

impl Shell {
    /// Sets the environment variable `TIDELOG_KEY=value` for each space-separated `key=value` in `settings`.
    pub(crate) fn with(settings: &str) -> Self {
        Self { settings: settings.to_owned(), ..Self::default() }
    }

    /// Returns a shell whose commands connect to `address`.
    pub(crate) fn at(address: &str) -> Self {
        Self { bootstrap: Some(address.to_owned()), ..Self::default() }
    }

    /// Sets the home directory, where commands store contexts and the local cluster.
    pub(crate) fn in_home(mut self, home: &Path) -> Self {
        self.home = Some(home.to_owned());
        self
    }

    /// Builds a `tidelog` command from `line`, without inheriting the test's own Tidelog settings. In `line`, put
    /// single quotes around an argument with spaces.
    pub(crate) fn command(&self, line: &str) -> Command {
        let mut command = isolated(&program());
        for (number, part) in line.split('\'').enumerate() {
            match number % 2 {
                0 => command.args(part.split_whitespace()),
                _ => command.arg(part),
            };
        }
        command.args(self.bootstrap.iter().flat_map(|address| ["--bootstrap", address.as_str()]));
        // A child would otherwise write its warnings between the results of the tests.
        command.stderr(Stdio::piped());
        configure(command.envs(self.home.iter().map(|home| ("HOME", home))), &self.settings);
        command
    }

    pub(crate) fn run(&self, line: &str) -> Run {
        let mut command = self.command(line);
        let child = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        finish(line, child)
    }

    /// Runs a command, and returns its standard output. It must succeed and print nothing to standard error.
    #[track_caller]
    pub(crate) fn done(&self, line: &str) -> String {
        silent(line, self.run(line)).stdout
    }

    /// Runs a command that must succeed, and returns the JSON objects in its output whose `type` is `kind`.
    #[track_caller]
    pub(crate) fn json(&self, line: &str, kind: &str) -> Vec<Value> {
        let line = format!("{line} --output json");
        silent(&line, self.run(&line)).objects_of(kind)
    }

    /// Runs a command that must fail with this message.
    #[track_caller]
    pub(crate) fn refuses(&self, line: &str, message: &str) {
        self.run(line).is_refused(message);
    }

    /// Runs a recovery, which must succeed and note nothing but its candidates. Returns its output.
    #[track_caller]
    pub(crate) fn recover(&self, partitions: &str) -> String {
        let run = self.run(&format!("cluster recover {partitions} --accept-loss"));
        let is_candidate = |line: &str| line.ends_with(" chosen") || line.ends_with(" would be lost");
        assert!(run.code == 0 && run.stderr.lines().all(is_candidate), "{run:?}");
        run.stdout
    }

    /// Starts a command. Its output is piped.
    pub(crate) fn spawn(&self, line: &str) -> Process {
        Process::spawn(self.command(line).stdout(Stdio::piped()).stderr(Stdio::piped()))
    }

    /// Runs a command with `input` on its standard input.
    pub(crate) fn run_with_input(&self, line: &str, input: impl AsRef<[u8]>) -> Run {
        let mut command = self.command(line);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let (mut stdin, input) = (child.stdin.take().unwrap(), input.as_ref());
        std::thread::scope(|scope| {
            // The command may end before it has read all of its input.
            scope.spawn(move || drop(stdin.write_all(input)));
            finish(line, child)
        })
    }

    /// Runs `tidelog produce` with `input` on standard input. It must succeed and print nothing to standard error.
    #[track_caller]
    pub(crate) fn produce(&self, arguments: &str, input: impl AsRef<[u8]>) -> String {
        let line = format!("produce {arguments}");
        silent(&line, self.run_with_input(&line, input)).stdout
    }
}

/// Waits for a command. Kills it, and fails, if it takes too long.
fn finish(line: &str, child: Child) -> Run {
    let pid = Pid::from_child(&child);
    let (running, ended) = mpsc::sync_channel::<()>(0);
    std::thread::spawn(move || {
        if ended.recv_timeout(COMMAND_TIME_MAX) == Err(RecvTimeoutError::Timeout) {
            kill_process(pid, Signal::KILL).ok();
        }
    });
    let output = child.wait_with_output().unwrap();
    drop(running);
    assert!(output.status.code().is_some(), "`{line}` did not end by itself: {output:?}");
    output.into()
}

#[track_caller]
fn silent(line: &str, run: Run) -> Run {
    assert_eq!((run.code, run.stderr.as_str()), (0, ""), "{line}: {}", run.stdout);
    run
}

/// Runs a command without a cluster.
pub(crate) fn run(line: &str) -> Run {
    Shell::default().run(line)
}
