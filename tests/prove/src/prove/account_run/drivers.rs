//! Clients in other languages, as processes. `drivers/driver.py` describes their commands and reports.

use std::fs::File;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::thread::{self, JoinHandle};

use tidelog_prove::Books;
use tidelog_testkit::{Process, succeed};

/// A running client. Dropping it kills the process.
pub(super) struct Driver {
    pub(super) name: &'static str,
    process: Process,
    /// Writes the reports to the history, until the process ends.
    reader: Option<JoinHandle<()>>,
}

/// Installs the drivers in a folder, and returns its absolute path.
pub(super) fn install(folder: &Path) -> io::Result<PathBuf> {
    succeed(Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/drivers/install")).arg(folder))?;
    folder.canonicalize()
}

impl Driver {
    /// Starts a driver, which logs its errors in `dir`.
    pub(super) fn start(
        name: &'static str,
        installed: &Path,
        bootstrap: &str,
        books: &Arc<Books>,
        dir: &Path,
    ) -> io::Result<Self> {
        let mut command;
        if name == "java" {
            command = Command::new("java");
            command.args(["-Xmx512m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-XX:-UsePerfData"]);
            command.args(["-cp", ".:lib/*", "Driver"]);
        } else {
            command = Command::new(installed.join("venv/bin/python"));
            command.args(["driver.py", name]);
        }
        command.arg(bootstrap).current_dir(installed).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = Process(command.stderr(File::create(dir.join(format!("{name}.log")))?).spawn()?);
        let lines = process.lines();
        let books = Arc::clone(books);
        let reader = thread::spawn(move || lines.for_each(|line| record(&books, &line)));
        Ok(Self { name, process, reader: Some(reader) })
    }

    pub(super) fn command(&self, line: &str) -> io::Result<()> {
        let mut input = self.process.0.stdin.as_ref().ok_or(io::ErrorKind::BrokenPipe)?;
        let written = input.write_all(format!("{line}\n").as_bytes());
        written.map_err(|error| io::Error::other(format!("the driver has ended, see {}.log: {error}", self.name)))
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        // The checker must not read the history while a report is being written.
        if self.process.0.kill().is_ok() {
            drop(self.reader.take().map(JoinHandle::join));
        }
    }
}

fn record(books: &Books, line: &str) {
    let words: Vec<&str> = line.split(' ').collect();
    // The checker reports an id that was never sent.
    let id = words.get(1).and_then(|id| id.parse().ok()).unwrap_or(u64::MAX);
    match words[..] {
        ["confirmed", _] => books.answer(id, true),
        ["failed", _] => books.answer(id, false),
        ["accepted", _] => books.accept(id),
        ["rejected", _] => books.reject(id),
        ["dead", _, cause] => {
            books.dead_letter(id, cause);
            books.accept(id);
        }
        _ => eprintln!("a driver has printed: {line}"),
    }
}
