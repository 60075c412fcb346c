//! Describes the machine and the command of a benchmark run.

use std::env;
use std::fmt;
use std::fs;
use std::path::Path;
use std::thread;

use jiff::Timestamp;
use serde::Serialize;

use crate::processors::Ticks;

/// The machine, the date and the command of a run.
#[derive(Clone, Debug, Serialize)]
pub struct Machine {
    cores: usize,
    processor: String,
    memory: String,
    kernel: String,
    file_system: String,
    date: String,
    command: String,
    optimised: bool,
    load_average_at_start: String,
    load_average_at_end: String,
    #[serde(skip)]
    ticks: Option<Ticks>,
    /// The percentage of CPU time that the hypervisor withheld from this virtual machine during the run (steal time).
    stolen_percent: Option<f64>,
    /// The versions of the other systems that were measured.
    pub peers: Vec<String>,
}

impl Machine {
    /// Describes this machine, the file system of `dir`, and the command line of `program`. Unknown values are empty.
    #[must_use]
    pub fn describe(program: &str, dir: &Path) -> Self {
        let arguments: Vec<String> = env::args().skip(1).collect();
        Self {
            cores: thread::available_parallelism().map_or(0, Into::into),
            processor: field("/proc/cpuinfo", "model name"),
            memory: field("/proc/meminfo", "MemTotal"),
            kernel: text("/proc/sys/kernel/osrelease"),
            file_system: file_system(dir),
            date: Timestamp::now().strftime("%F").to_string(),
            command: [program].into_iter().chain(arguments.iter().map(String::as_str)).collect::<Vec<_>>().join(" "),
            optimised: !cfg!(debug_assertions),
            load_average_at_start: text("/proc/loadavg"),
            load_average_at_end: String::new(),
            ticks: Ticks::now().ok(),
            stolen_percent: None,
            peers: Vec::new(),
        }
    }

    /// Records the machine's state when the run ends.
    pub fn note_end(&mut self) {
        self.load_average_at_end = text("/proc/loadavg");
        self.stolen_percent = self.ticks.zip(Ticks::now().ok()).map(|(then, now)| now.stolen_percent_since(then));
    }

    /// Returns the load at the end of the run and the stolen CPU time, in one line.
    #[must_use]
    pub fn end(&self) -> String {
        let load = format!("load average at the end: {}", self.load_average_at_end);
        let stolen = self
            .stolen_percent
            .map(|percent| format!("; {percent:.1} % of the processors' time was stolen by the host"));
        load + &stolen.unwrap_or_default()
    }
}

impl fmt::Display for Machine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}, {} cores ({}), {}", self.date, self.cores, self.processor, self.memory)?;
        writeln!(f, "Linux {}, {}, load average {}", self.kernel, self.file_system, self.load_average_at_start)?;
        write!(f, "command: {}; figures are medians [smallest, largest]", self.command)?;
        if !self.optimised {
            write!(f, "\nThis is a debug build: its figures mean nothing.")?;
        }
        self.peers.iter().try_for_each(|peer| write!(f, "\npeer: {peer}"))
    }
}

fn text(path: &str) -> String {
    fs::read_to_string(path).unwrap_or_default().trim().to_owned()
}

/// Reads a file of `key : value` lines, and returns the first value for `key`.
fn field(path: &str, key: &str) -> String {
    let text = text(path);
    let values = text.lines().filter_map(|line| line.split_once(':')).filter(|(found, _)| found.trim() == key);
    values.map(|(_, value)| value.trim().to_owned()).next().unwrap_or_default()
}

/// Returns the type and the options of the file system that holds `dir`.
fn file_system(dir: &Path) -> String {
    let mounts = text("/proc/mounts");
    let fields = mounts.lines().map(|line| line.split(' ').collect::<Vec<_>>());
    let above = fields.filter(|mount| mount.len() > 3 && dir.starts_with(mount[1]));
    above.max_by_key(|mount| mount[1].len()).map_or_else(String::new, |mount| format!("{} ({})", mount[2], mount[3]))
}
