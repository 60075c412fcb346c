//! A reader's terminal: one shell in an empty folder, beside a broker.

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::symlink;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use tempfile::TempDir;
use tidelog_testkit::{BrokerProcess, Process, poll, serve, tidelog};

/// Stands in for Cargo, because the workspace has built the programs. The shell defines `PROGRAM` and `TESTS`.
const CARGO: &str = r#"cargo() {
    case $1 in
        build) ;;
        run) "$PROGRAM" 2>>errors.txt ;;
        test) "$TESTS" --quiet receipts:: 2>>errors.txt ;;
        *) return 1 ;;
    esac
}"#;

/// A shell that keeps its variables and background jobs between commands. Dropping it kills them all.
pub(crate) struct Terminal {
    shell: Process,
    broker: BrokerProcess,
    folder: TempDir,
}

/// Returns the path of a program that the workspace has built.
pub(crate) fn built(name: &str) -> PathBuf {
    let program = Path::new(env!("CARGO_BIN_EXE_billing")).with_file_name(name);
    assert!(program.exists(), "{} is not built; run `cargo test --workspace`", program.display());
    program
}

impl Terminal {
    pub(crate) fn open() -> Self {
        let folder = TempDir::new().unwrap();
        let home = folder.path();
        fs::create_dir_all(home.join("target/debug")).unwrap();
        fs::create_dir(home.join("bin")).unwrap();
        symlink(built("tidelog"), home.join("bin/tidelog")).unwrap();

        let mut command = serve(tidelog(built("tidelog")), &home.join("data"), "log=warn");
        let broker = BrokerProcess::start(command.stderr(fs::File::create(home.join("broker.txt")).unwrap())).unwrap();

        let mut command = Command::new("bash");
        command.current_dir(home).env_clear().process_group(0).stdin(Stdio::piped());
        command.env("PATH", format!("{}/bin:{}", home.display(), std::env::var("PATH").unwrap()));
        command.env("HOME", home).env("TIDELOG_BOOTSTRAP", &broker.address);
        command.env("TESTS", std::env::current_exe().unwrap());
        let mut terminal = Self { shell: Process::spawn(&mut command), broker, folder };
        terminal.run(CARGO).unwrap();
        terminal
    }

    pub(crate) fn folder(&self) -> &Path {
        self.folder.path()
    }

    pub(crate) fn bootstrap(&self) -> &str {
        &self.broker.address
    }

    /// Makes a program available as `cargo build` would, and lets `cargo run` start it. Its log goes to a file, because
    /// a busy machine adds lines to the log.
    pub(crate) fn install(&mut self, name: &str) {
        let script = format!("#!/bin/sh\nexec \"{}\" 2>>errors.txt\n", built(name).display());
        // The shell writes the file: a child of this process could inherit it while it is open, and keep it busy.
        let path = format!("target/debug/{name}");
        self.run(&format!("printf %s '{script}' >{path} && chmod +x {path} && PROGRAM={path}")).unwrap();
    }

    /// Runs a command, and returns all that it has printed, as an error if its exit code is not 0.
    pub(crate) fn run(&mut self, command: &str) -> Result<String, String> {
        let input = self.shell.0.stdin.as_mut().unwrap();
        writeln!(input, "{{ {command}\n}} </dev/null >output.txt 2>&1; echo $? >status.txt").unwrap();

        let status_file = self.folder().join("status.txt");
        let status = poll(&format!("`{command}` ends"), || {
            fs::read_to_string(&status_file).ok().filter(|status| status.ends_with('\n'))
        });
        fs::remove_file(status_file).unwrap();
        let output = fs::read_to_string(self.folder().join("output.txt")).unwrap();
        if status == "0\n" { Ok(output) } else { Err(format!("{output}exit code {status}")) }
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for log in ["errors.txt", "broker.txt"] {
                eprintln!("{log}:\n{}", fs::read_to_string(self.folder().join(log)).unwrap_or_default());
            }
        }
    }
}
