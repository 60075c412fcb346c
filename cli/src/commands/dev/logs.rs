//! `tidelog dev logs`: prints the logs of the brokers, merged by time.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, Seek as _, SeekFrom};
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use jiff::Timestamp;
use serde_json::json;
use tidelog_command::error::{CommandError, DevError};
use tidelog_command::session::dev_cluster::DevState;
use tidelog_command::session::dev_cluster::process::log_path;
use tidelog_command::session::state_file;
use tidelog_command::terminal::Output;
use tokio::time::sleep;

/// Interval between two checks for new lines.
const FOLLOW_INTERVAL: Duration = Duration::from_millis(100);

/// The search for the last lines reads a log backwards in blocks of this size.
const BLOCK_BYTES: u64 = 64 * 1024;

#[derive(Clone, Debug, Args)]
pub(crate) struct Logs {
    /// IDs of the brokers [default: all].
    #[arg(value_name = "N")]
    nodes: Vec<u32>,
    /// Keep printing new lines, also after restarts, until Ctrl-C.
    #[arg(short, long)]
    follow: bool,
    /// Start with the last LINES lines of each broker [default: all].
    #[arg(short = 'n', long, value_name = "LINES")]
    tail: Option<u64>,
    /// Print the lines without the name of their broker.
    #[arg(long)]
    no_log_prefix: bool,
}

impl Logs {
    pub(super) async fn run(&self, mut state: DevState, output: &mut Output) -> Result<(), CommandError> {
        let known = all_ids(&state);
        if let Some(&id) = self.nodes.iter().find(|id| !known.contains(id)) {
            return Err(DevError::UnknownNode { id, known }.into());
        }
        let mut readers = BTreeMap::new();
        let mut tail = self.tail;
        loop {
            self.open_logs(&state, tail.take(), &mut readers)?;
            self.print_merged(&mut readers, output)?;
            output.flush()?;
            if !self.follow || output.is_closed() {
                return Ok(());
            }
            sleep(FOLLOW_INTERVAL).await;
            // The cluster may have gained a broker, or have been purged.
            let Some(now) = DevState::load_from(&state.data_dir)? else { return Ok(()) };
            state = now;
        }
    }

    /// Opens the selected logs that are not open yet, or that were emptied since.
    fn open_logs(
        &self,
        state: &DevState,
        tail: Option<u64>,
        readers: &mut BTreeMap<u32, LogReader>,
    ) -> Result<(), CommandError> {
        readers.retain(|_, reader| !reader.is_truncated());
        for id in all_ids(state) {
            if readers.contains_key(&id) || !(self.nodes.is_empty() || self.nodes.contains(&id)) {
                continue;
            }
            let path = log_path(&state.data_dir, id);
            let opened = state_file::if_exists(LogReader::open(path.clone(), tail));
            readers.extend(opened.map_err(CommandError::at(&path))?.map(|reader| (id, reader)));
        }
        Ok(())
    }

    /// Prints all complete lines that the logs have now, oldest first.
    fn print_merged(&self, readers: &mut BTreeMap<u32, LogReader>, output: &mut Output) -> Result<(), CommandError> {
        let mut next_lines = BTreeMap::new();
        for (id, reader) in readers.iter_mut() {
            next_lines.extend(reader.next_line()?.map(|line| ((reader.time, *id), line)));
        }
        while let Some(((_, id), line)) = next_lines.pop_first().filter(|_| !output.is_closed()) {
            let prefix = if self.no_log_prefix { String::new() } else { format!("broker-{id} | ") };
            output.line(format_args!("{prefix}{line}"), || json!({ "type": "log", "node": id, "line": line }))?;
            if let Some(reader) = readers.get_mut(&id) {
                next_lines.extend(reader.next_line()?.map(|line| ((reader.time, id), line)));
            }
        }
        Ok(())
    }
}

fn all_ids(state: &DevState) -> Vec<u32> {
    state.nodes.iter().map(|node| node.id).chain(state.removed.iter().copied()).collect()
}

/// Reads the log of one broker while it grows.
#[derive(Debug)]
struct LogReader {
    path: PathBuf,
    file: BufReader<File>,
    /// The start of a line that the broker is still writing.
    partial: Vec<u8>,
    /// The time of the last line that had one. Lines without a time, such as a final error, stay behind that line.
    time: Timestamp,
}

impl LogReader {
    /// Opens a log at its start, or at its last `tail` lines.
    fn open(path: PathBuf, tail: Option<u64>) -> io::Result<Self> {
        let mut file = File::open(&path)?;
        if let Some(lines) = tail {
            let start = start_of_last_lines(&file, lines)?;
            file.seek(SeekFrom::Start(start))?;
        }
        Ok(Self { path, file: BufReader::new(file), partial: Vec::new(), time: Timestamp::MIN })
    }

    /// Returns the next complete line; `None` if there is none yet.
    fn next_line(&mut self) -> Result<Option<String>, CommandError> {
        self.file.read_until(b'\n', &mut self.partial).map_err(CommandError::at(&self.path))?;
        let Some(line) = self.partial.strip_suffix(b"\n") else { return Ok(None) };
        let line = String::from_utf8_lossy(line).into_owned();
        self.partial.clear();
        self.time = time_of(&line).unwrap_or(self.time);
        Ok(Some(line))
    }

    /// Checks whether the file at the log's path is gone, or shorter than what was read.
    fn is_truncated(&mut self) -> bool {
        let position = self.file.stream_position().unwrap_or(0);
        !fs::metadata(&self.path).is_ok_and(|now| now.len() >= position)
    }
}

/// Returns the time at the start of a line in the text or the JSON format.
fn time_of(line: &str) -> Option<Timestamp> {
    let line = line.strip_prefix(r#"{"timestamp":""#).unwrap_or(line);
    line.split([' ', '"']).next()?.parse().ok()
}

/// Returns the position at which the last `lines` complete lines of a file begin.
fn start_of_last_lines(file: &File, lines: u64) -> io::Result<u64> {
    let mut end = file.metadata()?.len();
    let mut newlines = 0;
    while end > 0 {
        let start = end.saturating_sub(BLOCK_BYTES);
        let mut block = vec![0; usize::try_from(end - start).map_err(io::Error::other)?];
        file.read_exact_at(&mut block, start)?;
        for place in memchr::memrchr_iter(b'\n', &block) {
            if newlines == lines {
                return Ok(start + place as u64 + 1);
            }
            newlines += 1;
        }
        end = start;
    }
    Ok(0)
}
