//! Measures Tidelog and other systems that store records, each by its own load tool. `peers.toml` describes them.

mod limits;
mod tables;

use std::collections::BTreeMap;
use std::env;
use std::fs::{self, File};
use std::io::{self, Read};
use std::net::TcpListener;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use tidelog_benches::process_usage::group_cpu_seconds;
use tidelog_benches::raw::settle;
use tidelog_benches::report::Report;
use tidelog_benches::stalls::{BareSync, repeat_stalled};
use tidelog_benches::{Outcome, broker_process, interrupt};
use tidelog_testkit::{Process, within};

use crate::scale::Scale;

/// Timeout for a server to accept connections. Some servers start a language runtime such as the JVM first.
const PATIENCE: Duration = Duration::from_secs(120);

/// A tool that sends a fixed number of records first sends this many. Its rate then determines the number.
const TRIAL_RECORDS: f64 = 3000.0;

/// The limit for the values that such a tool sends, in bytes.
const BYTES_MAX: f64 = 1e9;

/// The size of batches, for tools that have the setting.
const BATCH_BYTES: u32 = 256 * 1024;

/// The ports of the clusters start here, below the range from which Linux picks the ports of clients.
pub(crate) const FIRST_CLUSTER_PORT: u16 = 26000;

/// The number of consecutive ports that a cluster may use.
pub(crate) const CLUSTER_PORTS: u16 = 10;

/// A workload, which is one row of each table.
#[derive(Clone, Copy)]
struct Work {
    name: &'static str,
    value_bytes: u32,
    partitions: u32,
}

static WORKS: [Work; 4] = [
    Work { name: "1 KiB, 1 partition", value_bytes: 1024, partitions: 1 },
    Work { name: "100 B, 6 partitions", value_bytes: 100, partitions: 6 },
    Work { name: "1 KiB, 6 partitions", value_bytes: 1024, partitions: 6 },
    Work { name: "100 B, 1 partition", value_bytes: 100, partitions: 1 },
];

/// The load tools of `peers.toml` that run at each durability, in this order. `consume` reads what `produce` wrote.
const TOOLS: [(&str, &[&str]); 2] = [("synced", &["produce", "acked"]), ("unsynced", &["produce", "consume"])];

/// A system in the comparison, such as Kafka or Tidelog itself.
#[derive(Clone)]
pub(crate) struct Peer {
    pub(crate) name: &'static str,
    /// The system's entries in `peers.toml`, most of which are shell commands.
    pub(crate) texts: BTreeMap<&'static str, &'static str>,
    /// The environment variables that are passed to the system's commands.
    variables: BTreeMap<&'static str, String>,
}

/// The results of one turn, by load tool and workload. They are MB/s of values and the server's CPU seconds per GB, or,
/// for `acked`, the median and the 99th percentile of the latency in milliseconds.
type Figures = BTreeMap<(&'static str, &'static str), [f64; 2]>;

/// Measures Tidelog, the selected systems that are installed, and the limits of the machine.
pub(crate) fn measure(dir: &Path, scale: &Scale, selected: &[String], report: &mut Report) -> Outcome<()> {
    let mut peers = installed(dir, "produce", selected, report)?;
    peers.sort_by_key(|peer| peer.name != "Tidelog");
    let works = &WORKS[..scale.peer_works];
    for (durability, tools) in TOOLS {
        let mut rounds: Vec<Vec<Figures>> = vec![Vec::new(); scale.rounds];
        for round in &mut rounds {
            for peer in &mut peers {
                let figures = peer.turn(&dir.join("peer"), (durability, tools), works, scale);
                round.push(figures.map_err(|error| format!("{}, {durability}: {error}", peer.name))?);
            }
            round.push(limits::measure(dir, durability == "synced", works, scale)?);
        }
        let names: Vec<&str> = peers.iter().map(|peer| peer.name).collect();
        tables::of(durability, &names, works, &rounds).into_iter().for_each(|table| report.add(table));
    }
    Ok(())
}

/// Returns the installed systems for which `peers.toml` defines the command `tool`, and prints how to install the
/// missing ones. If `selected` is not empty, considers only the peers that it names.
pub(crate) fn installed(dir: &Path, tool: &str, selected: &[String], report: &mut Report) -> Outcome<Vec<Peer>> {
    let mut peers = Vec::new();
    for (name, texts) in toml::from_str::<BTreeMap<_, BTreeMap<_, _>>>(include_str!("peers.toml"))? {
        let peer = Peer { name, texts, variables: BTreeMap::from([("NEEDED", tool.to_owned())]) };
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
    /// Sets an environment variable of the system's commands.
    pub(crate) fn set(&mut self, variable: &'static str, value: impl ToString) {
        self.variables.insert(variable, value.to_string());
    }

    /// Builds the command that `peers.toml` defines under `name` for this system. Its `PATH` includes the programs of
    /// all installed systems.
    pub(crate) fn command(&self, name: &str, dir: &Path) -> Outcome<Command> {
        self.shell(self.texts[name], dir)
    }

    /// Builds a command that runs `script` in the environment of this system's commands.
    pub(crate) fn shell(&self, script: &str, dir: &Path) -> Outcome<Command> {
        let program = env::current_exe()?;
        let programs = program.parent().ok_or("this program has no folder")?.display();
        let (peers, path) = (format!("{programs}/../peers"), env::var("PATH")?);
        let mut command = Command::new("bash");
        command.args(["-o", "pipefail", "-c", &format!("{}\n{script}", self.texts["setup"])]);
        command.env("PATH", format!("{peers}:{peers}/conda/bin:/usr/sbin:{path}")).env("PEERS", peers);
        command.current_dir(dir).env("PROGRAM", broker_process::program()?).envs(&self.variables);
        Ok(command)
    }

    /// Starts the server on unused ports, with its files in `dir`.
    pub(crate) fn start_server(&mut self, dir: &Path, durability: &str) -> Outcome<Process> {
        let free_port = || Outcome::Ok(TcpListener::bind("127.0.0.1:0")?.local_addr()?.port());
        let port = free_port()?;
        self.set("PORT", port);
        for variable in ["PORT2", "PORT3", "PORT4"] {
            self.set(variable, free_port()?);
        }
        self.set("FLUSH", self.texts[durability]);
        self.start("server", dir, &[port])
    }

    /// Starts three servers in one process group. They accept clients at `first_port` and the next two ports.
    pub(crate) fn start_cluster(&mut self, dir: &Path, first_port: u16) -> Outcome<Process> {
        for port in first_port..first_port + CLUSTER_PORTS {
            TcpListener::bind(("127.0.0.1", port))
                .map_err(|error| format!("{} needs port {port}: {error}", self.name))?;
        }
        self.set("PORT", first_port);
        self.start("cluster", dir, &[first_port, first_port + 1, first_port + 2])
    }

    fn start(&self, command: &str, dir: &Path, ports: &[u16]) -> Outcome<Process> {
        let log = File::create(dir.join("server.log"))?;
        let mut server = self.command(command, dir)?;
        let server = server.stdout(log.try_clone()?).stderr(log);
        let server = start_listening(server, ports)
            .map_err(|error| format!("{error}\n{}", fs::read_to_string(dir.join("server.log")).unwrap_or_default()))?;
        Ok(server)
    }

    /// Measures the system once: starts it in a new folder, runs its load tools, and kills it.
    fn turn(
        &mut self,
        dir: &Path,
        (durability, tools): (&str, &[&'static str]),
        works: &[Work],
        scale: &Scale,
    ) -> Outcome<Figures> {
        fs::create_dir(dir)?;
        self.set("DURATION", scale.peer_seconds);
        self.set("BATCH", BATCH_BYTES);
        let server = self.start_server(dir, durability)?;
        let mut figures = Figures::new();
        for (number, work) in works.iter().enumerate() {
            self.set("SIZE", work.value_bytes);
            self.set("PARTITIONS", work.partitions);
            let value_bytes = f64::from(work.value_bytes);
            let mut records = TRIAL_RECORDS;
            if self.texts["length"] == "records" {
                self.set("RECORDS", records);
                self.set("TOPIC", format!("trial{number}"));
                let rate = self.run("produce", dir)?[0];
                records = (rate * f64::from(scale.peer_seconds)).clamp(records, BYTES_MAX / value_bytes).round();
            }
            warm_memory(dir, 6 * scale.moved_bytes_min)?;
            for &tool in tools {
                let is_latency = tool == "acked";
                self.set("RECORDS", if is_latency { f64::from(2000 * scale.peer_seconds) } else { records });
                self.set("TOPIC", format!("bench{number}"));
                settle(dir)?;
                let before = group_cpu_seconds(server.0.id())?;
                let found = if is_latency { self.run_unstalled(tool, number, dir)? } else { self.run(tool, dir)? };
                let cpu_seconds = group_cpu_seconds(server.0.id())? - before;
                let pair = match found[..] {
                    [median, tail] if is_latency => [median, tail],
                    [rate] | [rate, _] if !is_latency => {
                        records = found.get(1).copied().unwrap_or(records);
                        [rate * value_bytes / 1e6, cpu_seconds / (records * value_bytes / 1e9)]
                    }
                    _ => return Err(format!("{tool} printed {found:?}").into()),
                };
                figures.insert((tool, work.name), pair);
            }
        }
        drop(server);
        fs::remove_dir_all(dir)?;
        Ok(figures)
    }

    /// Runs a tool for the workload `number` until the machine does not stall meanwhile, each time on a new topic.
    fn run_unstalled(&mut self, tool: &str, number: usize, dir: &Path) -> Outcome<Vec<f64>> {
        let bare_sync = BareSync::new(dir)?;
        let mut attempts = 0;
        repeat_stalled(|| {
            attempts += 1;
            self.set("TOPIC", format!("{tool}{number}x{attempts}"));
            let (found, watched) = bare_sync.watch(|| self.run(tool, dir))?;
            Ok((found, watched.longest))
        })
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

/// Starts a server in a process group of its own, and waits until it or its children listen at all `ports`.
fn start_listening(command: &mut Command, ports: &[u16]) -> Outcome<Process> {
    let mut process = Process(command.stdin(Stdio::null()).process_group(0).spawn()?);
    // A connection attempt would be unreliable: without a listener, a loopback socket may connect to itself. Each line
    // of these tables has the local address, the remote address and the state; state 0A means listening.
    let is_listening = |port: &u16| {
        let sockets =
            ["/proc/net/tcp", "/proc/net/tcp6"].map(|table| fs::read_to_string(table).unwrap_or_default()).concat();
        sockets.lines().any(|socket| socket.contains(&format!(":{port:04X} ")) && socket.contains(":0000 0A "))
    };
    let outcome = within(PATIENCE, || match process.0.try_wait() {
        Ok(None) => ports.iter().all(is_listening).then_some(Ok(())),
        ended => Some(Err(format!("the server exited before it was ready: {ended:?}"))),
    });
    outcome.ok_or("the server was not ready in time")??;
    Ok(process)
}
