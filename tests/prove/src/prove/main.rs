//! `prove`: injects faults into broker processes and their file systems, while clients record what they observe.
//!
//! | File | What it does |
//! |---|---|
//! | `nemesis` | the faults, and how they are injected |
//! | `process` | the program, the ports and the configs of the brokers |
//! | `disk` | file systems that can lose power |
//! | `injection` | failures and delays of system calls |
//! | `audit` | checks that answers wait for their syncs |
//! | `healing` | checks that the cluster recovers from failed system calls by itself, and that its health is true |
//! | `account_run` | a run in which rules remove records, with clients of all protocols; also an upgrade |
//! | `queue_run` | a run with members of queues |
//! | `transaction_run` | a run with transactions |
//! | `accounts`, `clients`, `member`, `queues`, `transactions`, `recorder` | the library: clients, and the history that they record |

#![forbid(unsafe_code)]

mod account_run;
mod audit;
mod disk;
mod healing;
mod injection;
mod nemesis;
mod process;
mod queue_run;
mod transaction_run;

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::fs::File;
use std::io::BufReader;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use clap::{Parser, ValueEnum};
use tidelog_checker::{Status, check};
use tidelog_client::{Client, LeaderEpoch};
use tidelog_prove::{Clients, Recorder, TOPIC, connect};
use tokio::sync::watch;
use tokio::task::{JoinError, JoinHandle};
use tokio::time::{Instant, sleep, timeout};

use crate::account_run::AccountRun;
use crate::disk::Disk;
use crate::healing::Healing;
use crate::injection::Injection;
use crate::nemesis::{Fault, Nemesis};
use crate::process::Launch;
use crate::queue_run::QueueRun;
use crate::transaction_run::TransactionRun;

/// Injects faults into a cluster under load, and checks what its clients observed.
///
/// Exit status: 0 if all guarantees hold, 1 if one is violated, 2 if the run was too short to judge, 3 if this machine
/// supports none of the requested faults.
#[derive(Parser)]
#[command(name = "prove")]
struct Arguments {
    /// Number of brokers.
    #[arg(long, default_value_t = 3)]
    brokers: u32,
    /// Number of faults to inject. They are divided evenly among the kinds.
    #[arg(long, default_value_t = 20)]
    faults: u32,
    /// Faults to choose from [default: all; with --queues: kills, pauses and cuts; with --transactions: also moves].
    #[arg(long = "fault", value_delimiter = ',')]
    kinds: Vec<Fault>,
    /// Makes faults and the pauses between them five times shorter. Use it for kills and disk faults; it leaves no time
    /// for leader elections.
    #[arg(long)]
    hurry: bool,
    /// Seed that chooses the faults and their times. The brokers run in real time, so a seed does not repeat a run
    /// exactly.
    #[arg(long)]
    seed: Option<u64>,
    /// Delays every sync instead of injecting faults. Checks that acknowledgements, commits and votes wait for their
    /// sync.
    #[arg(long)]
    audit: bool,
    #[command(flatten)]
    queue_run: QueueRun,
    #[command(flatten)]
    transaction_run: TransactionRun,
    #[command(flatten)]
    healing: Healing,
    #[command(flatten)]
    account_run: AccountRun,
    /// The first of the ports on which brokers listen; each takes two [default: random ports from 20000 to 31999].
    #[arg(long, value_name = "PORT")]
    first_port: Option<u16>,
    /// The broker program [default: `tidelog` in the directory of this program].
    #[arg(long)]
    tidelog: Option<PathBuf>,
    /// Directory for the history and the broker logs. These files are kept even if all guarantees hold; with --heal,
    /// only those of failed clusters.
    #[arg(long)]
    keep: Option<PathBuf>,
}

/// File name of the history.
const HISTORY: &str = "history.jsonl";

/// Length of the fault-free periods at the start and the end of a run. Operations must succeed during them.
const CALM: Duration = Duration::from_secs(7);

/// A run's timeout is `PATIENCE` + `PATIENCE_PER_FAULT` x the number of faults. Both values allow for a busy machine.
const PATIENCE: Duration = Duration::from_secs(300);
const PATIENCE_PER_FAULT: Duration = Duration::from_secs(30);

#[tokio::main]
async fn main() -> ExitCode {
    let mut arguments = Arguments::parse();
    if arguments.queue_run.queues.is_some() && arguments.kinds.is_empty() {
        arguments.kinds = queue_run::FAULTS.to_vec();
    }
    if arguments.transaction_run.transactions && arguments.kinds.is_empty() {
        arguments.kinds = transaction_run::FAULTS.to_vec();
    }
    match prove(&arguments).await {
        Ok(Some(Status::Valid)) => ExitCode::SUCCESS,
        Ok(Some(Status::Invalid)) => ExitCode::FAILURE,
        Ok(Some(Status::Unknown)) => ExitCode::from(2),
        Ok(None) => ExitCode::from(3),
        Err(error) => {
            eprintln!("prove: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Runs the faults and returns the verdict; `None` if no fault can be injected here.
async fn prove(arguments: &Arguments) -> Result<Option<Status>, Box<dyn Error>> {
    let QueueRun { queues, transfers, restarts } = arguments.queue_run;
    if let Some(fault) = arguments.kinds.iter().find(|kind| queues.is_some() && kind.needs_groups()) {
        return Err(format!("the fault {} is not available with --queues", fault.name()).into());
    }
    for fault in [Fault::KillCoordinator, Fault::LostMajority] {
        if arguments.transaction_run.transactions && arguments.kinds.contains(&fault) {
            return Err(format!("the fault {} is not available with --transactions", fault.name()).into());
        }
    }
    let temporary = tempfile::tempdir()?;
    let dir = arguments.keep.as_deref().unwrap_or(temporary.path());
    std::fs::create_dir_all(dir)?;
    if arguments.audit {
        return audit(arguments, dir).await;
    }
    let seed = arguments.seed.unwrap_or_else(|| fastrand::u64(..));
    fastrand::seed(seed);
    println!("seed {seed}");
    if arguments.account_run.accounts {
        let launch = launch(arguments)?;
        let verdict = arguments.account_run.run(&launch, dir, arguments.brokers, arguments.faults, seed).await;
        if !matches!(verdict, Ok(Status::Valid)) && arguments.keep.is_none() {
            println!("history: {}", temporary.keep().join(HISTORY).display());
        }
        return verdict.map(Some);
    }
    if arguments.healing.heal.is_some() {
        let verdict = arguments.healing.run(&launch(arguments)?, dir, seed).await?;
        if verdict == Some(Status::Invalid) && arguments.keep.is_none() {
            println!("failed clusters: {}", temporary.keep().display());
        }
        return Ok(verdict);
    }
    let needs_disks = arguments.kinds.is_empty() || arguments.kinds.iter().any(|kind| kind.needs_disk());
    let (disks, no_disks) = if needs_disks { disks(dir, arguments.brokers) } else { (Vec::new(), None) };
    let kinds = possible_kinds(arguments, no_disks).await;
    if kinds.is_empty() {
        return Ok(None);
    }
    let patience = PATIENCE
        + PATIENCE_PER_FAULT * (arguments.faults + transfers + restarts)
        + arguments.transaction_run.duration();
    let verdict = timeout(patience, run(arguments, dir, disks, &kinds)).await;
    let verdict =
        verdict.unwrap_or_else(|_| Err(format!("the run did not end within {} s", patience.as_secs()).into()));
    if !matches!(verdict, Ok(Status::Valid)) && arguments.keep.is_none() {
        println!("history: {}", temporary.keep().join(HISTORY).display());
    }
    verdict.map(Some)
}

/// Checks that brokers respond only after they have synced. Returns `None` if this machine cannot delay syncs.
async fn audit(arguments: &Arguments, dir: &Path) -> Result<Option<Status>, Box<dyn Error>> {
    if let Some(reason) = Injection::obstacle().await {
        println!("NOT RUN: {reason}");
        return Ok(None);
    }
    let audited = async {
        let (brokers, client) = launch(arguments)?.start(arguments.brokers, dir, &[]).await?;
        audit::run(&brokers, &client).await
    };
    let is_kept = timeout(PATIENCE, audited).await??;
    Ok(Some(if is_kept { Status::Valid } else { Status::Invalid }))
}

/// Returns how to start brokers.
fn launch(arguments: &Arguments) -> std::io::Result<Launch> {
    let beside = std::env::current_exe()?.with_file_name("tidelog");
    Ok(Launch { program: arguments.tidelog.clone().unwrap_or(beside), first_port: arguments.first_port })
}

/// Starts brokers and clients, injects faults, and checks the history.
async fn run(arguments: &Arguments, dir: &Path, disks: Vec<Disk>, kinds: &[Fault]) -> Result<Status, Box<dyn Error>> {
    let (brokers, client) = launch(arguments)?.start(arguments.brokers, dir, &disks).await?;
    let speedup = if arguments.hurry { 5 } else { 1 };
    let next_id = arguments.brokers + 1;
    let mut nemesis = Nemesis {
        brokers,
        disks,
        client: client.clone(),
        speedup,
        extra_silence: Duration::ZERO,
        next_id,
        other_topic: None,
    };

    let (path, begun) = (dir.join(HISTORY), Instant::now());
    let recorder = Arc::new(Recorder::create(&path, move || begun.elapsed())?);
    let (over, pause) = (watch::Sender::new(false), Duration::from_millis(10));
    let client_of_all = client.clone();
    let clients = Clients {
        recorder: Arc::clone(&recorder),
        client: client_of_all,
        connect: Some(connect),
        pause,
        over: over.subscribe(),
    };
    let finished = watch::Sender::new(false);
    let leaders = tokio::spawn(count_leaders(client, finished.subscribe()));
    let mut faults = plan(kinds, arguments.faults);
    match arguments.queue_run.queues {
        Some(workers) => arguments.queue_run.run(workers, &mut nemesis, (clients, over), &faults).await?,
        None if arguments.transaction_run.transactions => {
            arguments.transaction_run.run(&mut nemesis, (clients, over), &mut faults, kinds).await?;
        }
        None => run_groups(&mut nemesis, (clients, over), &faults).await?,
    }
    finished.send_replace(true);
    recorder.finish()?;

    let verdict = check(BufReader::new(File::open(&path)?))?;
    let mut done: BTreeMap<Fault, u32> = BTreeMap::new();
    for fault in faults {
        *done.entry(fault).or_default() += 1;
    }
    let done: String = done.into_iter().map(|(fault, count)| format!(", {count} {}", fault.name())).collect();
    println!("{} brokers, {} s, {} leader changes{done}", arguments.brokers, begun.elapsed().as_secs(), leaders.await?);
    print!("{verdict}");
    Ok(verdict.status())
}

/// Returns `count` faults in random order, divided evenly among `kinds`, so that even a short run has every kind.
fn plan(kinds: &[Fault], count: u32) -> Vec<Fault> {
    let mut kinds = kinds.to_vec();
    fastrand::shuffle(&mut kinds);
    let mut faults: Vec<Fault> = kinds.into_iter().cycle().take(count as usize).collect();
    fastrand::shuffle(&mut faults);
    faults
}

/// Runs producers, consumers and consumer groups while faults are injected, and then reads all partitions.
async fn run_groups(
    nemesis: &mut Nemesis,
    (mut clients, mut over): (Clients, watch::Sender<bool>),
    faults: &[Fault],
) -> Result<(), Box<dyn Error>> {
    // Enable compaction so that the leader drops Raft entries that a lagging broker may still need. No record is
    // removed, because each has its own key.
    let configs = [("segment_ms", "1000"), ("cleanup_policy", "compact"), ("min_cleanable_dirty_ratio", "0")];
    let mut tasks = clients.start(u32::try_from(nemesis.brokers.len().min(3))?, &configs).await;
    sleep(CALM).await;
    for &fault in faults {
        if fault.needs_stopped_clients() {
            end(&over, &mut tasks).await?;
        }
        nemesis.inject(fault, fastrand::usize(..nemesis.brokers.len()), &clients.recorder).await?;
        if fault.needs_stopped_clients() {
            over = watch::Sender::new(false);
            clients.over = over.subscribe();
            tasks = clients.resume();
        }
    }
    sleep(CALM).await;
    end(&over, &mut tasks).await?;
    clients.drain().await;
    // The small file systems of disk faults may stay short of space.
    if nemesis.disks.is_empty() {
        nemesis.wait_until_healthy().await?;
    }
    Ok(())
}

/// Stops all clients and waits for them.
async fn end(over: &watch::Sender<bool>, tasks: &mut Vec<JoinHandle<()>>) -> Result<(), JoinError> {
    over.send_replace(true);
    for task in tasks.drain(..) {
        task.await?;
    }
    Ok(())
}

/// Lists the requested faults that this machine supports. For each unsupported fault, prints the reason.
async fn possible_kinds(arguments: &Arguments, no_disks: Option<String>) -> Vec<Fault> {
    let mut kinds = arguments.kinds.clone();
    if kinds.is_empty() {
        kinds = Fault::value_variants().to_vec();
    }
    kinds.retain(|kind| arguments.brokers >= kind.brokers_min());
    let no_tracer =
        if kinds.iter().any(|kind| kind.injection().is_some()) { Injection::obstacle().await } else { None };
    let missing = [
        (no_disks, "power cuts and full disks", Fault::needs_disk as fn(Fault) -> bool),
        (no_tracer, "slow disks, failed syncs and resets", |kind| kind.injection().is_some()),
    ];
    for (reason, what, needs_it) in missing {
        if let Some(reason) = reason.filter(|_| kinds.iter().any(|kind| needs_it(*kind))) {
            println!("NOT RUN: {what}: {reason}");
            kinds.retain(|kind| !needs_it(*kind));
        }
    }
    kinds
}

/// Creates a file system for each broker, or returns why that failed.
fn disks(dir: &Path, count: u32) -> (Vec<Disk>, Option<String>) {
    let disks: Result<Vec<Disk>, _> = (1..=count).map(|id| Disk::create(dir, &format!("disk-{id}"))).collect();
    match disks {
        Ok(disks) => (disks, None),
        Err(error) => (Vec::new(), Some(error.to_string())),
    }
}

/// Counts the leader changes of all partitions.
async fn count_leaders(client: Client, over: watch::Receiver<bool>) -> usize {
    let mut seen: BTreeSet<(u32, LeaderEpoch)> = BTreeSet::new();
    let mut partitions = 0;
    while !*over.borrow() {
        if let Ok(topic) = client.admin().describe_topic(TOPIC).await {
            partitions = topic.partitions.len();
            let led = topic.partitions.iter().filter(|partition| partition.leader.is_some());
            seen.extend(led.map(|partition| (partition.partition.get(), partition.leader_epoch)));
        }
        sleep(Duration::from_millis(200)).await;
    }
    seen.len().saturating_sub(partitions)
}
