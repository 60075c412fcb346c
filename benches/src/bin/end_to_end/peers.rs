//! Measures Tidelog and other systems that store records, each by its own load tool. `peers.toml` describes them.

use std::collections::BTreeMap;
use std::env;
use std::fs::{self, File};
use std::io::{self, Read};
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use tidelog_benches::child_process::ChildProcess;
use tidelog_benches::raw::settle;
use tidelog_benches::report::{Bound, Report, Row, Section, Target};
use tidelog_benches::rounds::Rounds;
use tidelog_benches::{Outcome, interrupt};

use crate::scale::Scale;

/// Timeout for a server to accept connections. Some servers start a language runtime such as the JVM first.
const PATIENCE: Duration = Duration::from_secs(120);

/// Total size of the record values in a system's first, trial measurement. Later measurements are sized by the measured
/// speed, up to `MEGABYTES_MAX`.
const TRIAL_MEGABYTES: f64 = 8.0;
const MEGABYTES_MAX: f64 = 1000.0;

/// For each table: the durability mode, the load tool from `peers.toml`, and the title.
const TABLES: [(&str, &str, &str); 7] = [
    ("synced", "produce", "Produce, synced before the ack, MB/s of values"),
    ("synced", "acked", "Latency at 2,000 records/s until the ack, synced before it, ms"),
    ("synced", "received", "Latency at 2,000 records/s until a consumer has a record, synced before it, ms"),
    ("unsynced", "produce", "Produce, acks without a sync, MB/s of values"),
    ("unsynced", "consume", "Catch-up consume, MB/s of values"),
    ("unsynced", "acked", "Latency at 2,000 records/s until the ack, without a sync, ms"),
    ("unsynced", "received", "Latency at 2,000 records/s until a consumer has a record, without a sync, ms"),
];

/// The workloads of the throughput tables, one per row. The numbers are the value size in bytes, the partition count,
/// and the batch size in bytes. The latency tables use the second workload.
static WORKS: [(&str, [u32; 3]); 5] = [
    ("1 KiB, 1 partition", [1024, 1, 256 * 1024]),
    ("1 KiB, 6 partitions", [1024, 6, 256 * 1024]),
    ("1 KiB, 6 partitions, small batches", [1024, 6, 16 * 1024]),
    ("100 B, 1 partition", [100, 1, 256 * 1024]),
    ("10 KiB, 1 partition", [10 * 1024, 1, 256 * 1024]),
];

/// A system in the comparison, such as Kafka or Tidelog itself.
pub(crate) struct Peer {
    pub(crate) name: &'static str,
    /// The system's entries in `peers.toml`, most of which are shell commands.
    pub(crate) texts: BTreeMap<&'static str, &'static str>,
    /// The environment variables that are passed to the system's commands.
    variables: BTreeMap<&'static str, String>,
}

/// The results of one measurement, keyed by load tool. A throughput tool yields MB/s for each row of [`WORKS`]. A
/// latency tool yields the median and the 99th percentile.
type Figures = BTreeMap<&'static str, Vec<f64>>;

/// Measures Tidelog and the selected systems that are installed.
pub(crate) fn measure(dir: &Path, scale: &Scale, selected: &[String], report: &mut Report) -> Outcome<()> {
    let mut peers = installed(dir, "produce", selected, report)?;
    for durability in ["synced", "unsynced"] {
        let mut rounds: Vec<Vec<Figures>> = Vec::new();
        for _ in 0..scale.peer_warm_ups + scale.rounds {
            let turn = |(number, peer): (usize, &mut Peer)| {
                let figures =
                    peer.turn(&dir.join("peer"), durability, rounds.last().map(|round| &round[number]), scale);
                figures.map_err(|error| format!("{}, {durability}: {error}", peer.name).into())
            };
            let round = peers.iter_mut().enumerate().map(turn).collect::<Outcome<_>>()?;
            rounds.push(round);
        }
        for about in TABLES.into_iter().filter(|table| table.0 == durability) {
            report.add(table(about, &peers, &rounds[scale.peer_warm_ups..]));
        }
    }
    Ok(())
}

/// Returns the installed systems for which `peers.toml` defines the command `tool`, and prints how to install the
/// missing ones. If `selected` is not empty, considers only the peers that it names.
pub(crate) fn installed(dir: &Path, tool: &str, selected: &[String], report: &mut Report) -> Outcome<Vec<Peer>> {
    let mut peers = Vec::new();
    for (name, texts) in toml::from_str::<BTreeMap<_, BTreeMap<_, _>>>(include_str!("peers.toml"))? {
        let peer = Peer { name, texts, variables: BTreeMap::new() };
        let is_selected = selected.is_empty() || name == "Tidelog" || selected.contains(&name.to_lowercase());
        if !is_selected || !peer.texts.contains_key(tool) {
            continue;
        }
        let version = peer.command("version", dir)?.output()?;
        if version.status.success() {
            let version = format!("{name} {}", String::from_utf8_lossy(&version.stdout).trim());
            println!("peer: {version}");
            if !report.machine.peers.contains(&version) {
                report.machine.peers.push(version);
            }
            peers.push(peer);
        } else {
            println!("NOT MEASURED: {name} is not installed; to install it: {}", peer.texts["get"]);
        }
    }
    Ok(peers)
}

/// Touches `bytes` of memory by writing a file into the page cache. In a virtual machine, the first use of a page is
/// slow, which would penalise the system that is measured first.
pub(crate) fn warm_memory(dir: &Path, bytes: u64) -> io::Result<()> {
    let warm = dir.join("warm");
    io::copy(&mut io::repeat(0).take(bytes), &mut File::create(&warm)?)?;
    fs::remove_file(warm)
}

impl Peer {
    fn set(&mut self, variable: &'static str, value: impl ToString) {
        self.variables.insert(variable, value.to_string());
    }

    /// Builds the command that `peers.toml` defines under `name` for this system. Its `PATH` includes the programs of
    /// all installed systems.
    pub(crate) fn command(&self, name: &str, dir: &Path) -> Outcome<Command> {
        let program = env::current_exe()?;
        let programs = program.parent().ok_or("this program has no folder")?.display();
        let (peers, path) = (format!("{programs}/../peers"), env::var("PATH")?);
        let mut command = Command::new("bash");
        command.args(["-o", "pipefail", "-c", &format!("{}\n{}", self.texts["setup"], self.texts[name])]);
        command.env("PATH", format!("{programs}:{peers}:{peers}/conda/bin:/usr/sbin:{path}")).env("PEERS", peers);
        command.current_dir(dir).envs(&self.variables);
        Ok(command)
    }

    /// Starts the server on unused ports, with its files in `dir`.
    pub(crate) fn start_server(&mut self, dir: &Path, durability: &str) -> Outcome<ChildProcess> {
        let free_port = || Outcome::Ok(TcpListener::bind("127.0.0.1:0")?.local_addr()?.port());
        let port = free_port()?;
        self.set("PORT", port);
        self.set("PORT2", free_port()?);
        self.set("PORT3", free_port()?);
        self.set("FLUSH", self.texts[durability]);
        let log = File::create(dir.join("server.log"))?;
        let mut server = self.command("server", dir)?;
        let server = server.stdout(log.try_clone()?).stderr(log);
        let server = ChildProcess::spawn_listening(server, port, PATIENCE)
            .map_err(|error| format!("{error}\n{}", fs::read_to_string(dir.join("server.log")).unwrap_or_default()))?;
        Ok(server)
    }

    /// Measures the system once: starts it in a new folder, runs its load tools, and kills it. The throughput in
    /// `previous`, the last measurement, determines how many records are sent.
    fn turn(&mut self, dir: &Path, durability: &str, previous: Option<&Figures>, scale: &Scale) -> Outcome<Figures> {
        fs::create_dir(dir)?;
        warm_memory(dir, 8 * scale.moved_bytes_min)?;
        settle(dir)?;
        self.set("DURATION", scale.peer_seconds);
        let server = self.start_server(dir, durability)?;
        let mut figures = Figures::new();
        let tools = TABLES.into_iter().filter(|(at, tool, _)| *at == durability && self.texts.contains_key(tool));
        for (_, tool, _) in tools.collect::<Vec<_>>() {
            let works = if is_latency(tool) { &WORKS[1..2] } else { &WORKS[..scale.peer_works] };
            for (number, (_, [value_bytes, partitions, batch_bytes])) in works.iter().enumerate() {
                let value_megabytes = f64::from(*value_bytes) / 1e6;
                let megabytes = previous
                    .map_or(TRIAL_MEGABYTES, |figures| figures["produce"][number] * f64::from(scale.peer_seconds));
                self.set("RECORDS", (megabytes.min(MEGABYTES_MAX) / value_megabytes).round());
                self.set("TOPIC", format!("{}{number}", if is_latency(tool) { tool } else { "bench" }));
                self.set("SIZE", value_bytes);
                self.set("PARTITIONS", partitions);
                self.set("BATCH", batch_bytes);
                let unit = if is_latency(tool) { 1.0 } else { value_megabytes };
                let found = self.run(tool, dir)?.into_iter().map(|figure| figure * unit);
                figures.entry(tool).or_default().extend(found);
            }
        }
        server.kill()?;
        fs::remove_dir_all(dir)?;
        Ok(figures)
    }

    /// Runs a tool, and returns the numbers that it prints.
    fn run(&self, tool: &str, dir: &Path) -> Outcome<Vec<f64>> {
        interrupt::check()?;
        let output = self.command(tool, dir)?.output()?;
        let printed = String::from_utf8_lossy(&output.stdout);
        let figures = printed.split_whitespace().map(str::parse).collect::<Result<Vec<f64>, _>>();
        let figures = figures.ok().filter(|figures| !figures.is_empty() && output.status.success());
        figures.ok_or_else(|| format!("{tool}: {printed}{}", String::from_utf8_lossy(&output.stderr)).into())
    }
}

fn is_latency(tool: &str) -> bool {
    matches!(tool, "acked" | "received")
}

/// Returns a table with a column for each system that has the tool, and the targets for Tidelog.
fn table((durability, tool, title): (&str, &str, &'static str), peers: &[Peer], rounds: &[Vec<Figures>]) -> Section {
    let has_tool = |(_, peer): &(usize, &Peer)| peer.texts.contains_key(tool);
    let measured: Vec<(usize, &Peer)> = peers.iter().enumerate().filter(has_tool).collect();
    let own = measured.iter().position(|(_, peer)| peer.name == "Tidelog").unwrap_or(0);
    let names = if is_latency(tool) { vec!["p50", "p99"] } else { WORKS.map(|(name, _)| name).to_vec() };
    let (mut rows, mut targets) = (Vec::new(), Vec::new());
    for (number, name) in names.into_iter().enumerate().take(rounds[0][measured[own].0][tool].len()) {
        let of_round = |round: &Vec<Figures>| measured.iter().map(|(peer, _)| round[*peer][tool][number]).collect();
        let figures = Rounds::of(rounds.iter().map(of_round).collect());
        for (column, (_, peer)) in measured.iter().enumerate().filter(|(column, _)| *column != own) {
            let bound = match (durability, number) {
                _ if is_latency(tool) => Bound::AtMost(1.0),
                ("synced", 0 | 1) => Bound::AtLeast(peer.texts["wanted"].parse().unwrap_or(1.0)),
                _ => Bound::AtLeast(1.0),
            };
            let found = figures.spread(|round| round[own] / round[column]).median;
            targets.push(Target::new(format!("{name}, to {}", peer.name), bound, found));
        }
        let cells = (0..measured.len()).map(|column| figures.spread(|round| round[column])).collect();
        rows.push(Row { name: name.to_owned(), cells });
    }
    if tool == "received" {
        let bound = Bound::AtMost(if durability == "synced" { 0.7 } else { 0.3 });
        targets.push(Target::new("p50, ms", bound, rows[0].cells[own].median));
    }
    let columns: Vec<&'static str> = measured.iter().map(|(_, peer)| peer.name).collect();
    Section { title, charted: if is_latency(tool) { 0 } else { columns.len() }, columns, rows, targets }
}
