//! `simulate`: runs a cluster with its disks, network and clients in one thread. A seed determines the whole run.
//!
//! The clients record a history, which is checked at the end. The same seed produces the same history and the same
//! trace, byte for byte.
//!
//! | File | What it does |
//! |---|---|
//! | `cluster` | brokers on simulated machines, and the faults that can affect them |
//! | `faults` | chooses and schedules the faults |
//! | `clock` | the wall clocks of machines |
//! | `disk` | runs simulated disks in simulated time |
//! | `network` | connects brokers and clients through the simulated network |
//! | `queues` | a short run with members of queues |
//! | `transactions` | a short run with transactions |
//! | `accounts` | a run in which rules remove records, with wrong clocks and configs |
//! | `long_links` | a run without faults, which counts the round trips of an acknowledgement |
//! | `store` | an object store with faults |
//! | `tiering` | compares the state of tiered partitions with the store |
//! | `replicas` | compares the replicas on all disks at the end |

#![forbid(unsafe_code)]

mod accounts;
mod clock;
mod cluster;
mod disk;
mod faults;
mod long_links;
mod network;
mod queues;
mod replicas;
mod store;
mod tiering;
mod transactions;

use std::cell::Cell;
use std::fs::File;
use std::io::{BufReader, BufWriter, Write as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use clap::Parser;
use mad_turmoil::time::SimClocksGuard;
use rand::SeedableRng;
use rand::rngs::StdRng;
use tidelog_checker::{Status, check, check_accounts};
use tidelog_client::{BrokerId, Client};
use tidelog_prove::{Clients, Recorder, Simulated, simulate_seeds};
use tokio::sync::watch;
use tokio::time::sleep;

use crate::cluster::{AnyError, Cluster, FOUNDERS, address};
use crate::faults::{CLIENTS, Faults, Replacements};
use crate::tiering::Tiering;

/// Simulates a cluster under faults, and checks what its clients observed.
///
/// Exit status: 0 if all guarantees hold, 1 if one is violated, 2 if the run had too little activity for a verdict.
#[derive(Clone, Parser)]
#[command(name = "simulate")]
struct Arguments {
    /// Seed that determines the whole run.
    seed: u64,
    /// Output file for the history of the clients.
    #[arg(long, required_unless_present_any = ["seeds", "long_links"])]
    history: Option<PathBuf>,
    /// Tests queues instead of consumer groups, in a shorter run.
    #[arg(long)]
    queues: bool,
    /// Tests transactions instead of consumer groups, in a shorter run.
    #[arg(long, conflicts_with = "queues")]
    transactions: bool,
    /// Checks that each confirmed record is readable, settled, or removed by a rule that was due.
    #[arg(long, conflicts_with_all = ["queues", "transactions"])]
    accounts: bool,
    /// Tiers all topics, with little or no tail, on a store that fails.
    #[arg(long)]
    tiered: bool,
    /// Injects no faults, and checks that an acknowledgement takes one round trip between distant brokers.
    #[arg(long, conflicts_with_all = ["history", "queues", "transactions", "accounts", "tiered", "seeds", "trace"])]
    long_links: bool,
    /// Runs COUNT consecutive seeds, starting at SEED, in parallel on all cores. Prints the seeds that fail.
    #[arg(long, value_name = "COUNT", conflicts_with_all = ["history", "trace", "log"])]
    seeds: Option<u64>,
    /// Output file for all disk operations.
    #[arg(long)]
    trace: Option<PathBuf>,
    /// Prints log lines, filtered by RUST_LOG.
    #[arg(long)]
    log: bool,
}

/// Length of the fault-free periods at the start and the end of a run. Operations must succeed during them.
const CALM: Duration = Duration::from_secs(7);

/// In a short run, how long the producers keep sending after the last fault.
const SHORT_CALM: Duration = Duration::from_millis(300);

/// Timeout of the whole run, in simulated time.
const PATIENCE: Duration = Duration::from_secs(300);

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if arguments.log {
        // Set up logging on a separate thread before the simulation starts, so that a seed behaves the same with and
        // without logging.
        let filter = || tracing_subscriber::EnvFilter::from_default_env();
        std::thread::spawn(move || tracing_subscriber::fmt().with_env_filter(filter()).init()).join().ok();
    }
    mad_turmoil::rand::set_rng(StdRng::seed_from_u64(arguments.seed));
    fastrand::seed(arguments.seed);
    let _clocks = SimClocksGuard::init();
    // Make a panic in any task end the process. Otherwise the run would continue without that task.
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        print(panic);
        #[expect(clippy::disallowed_methods, reason = "the simulation would continue without the task")]
        std::process::exit(101);
    }));
    let status = match &arguments.history {
        Some(history) => simulate(&arguments, history),
        None if arguments.long_links => long_links::run(arguments.seed),
        None => simulate_range(&arguments),
    };
    match status {
        Ok(Status::Valid) => ExitCode::SUCCESS,
        Ok(Status::Invalid) => ExitCode::FAILURE,
        Ok(Status::Unknown) => ExitCode::from(2),
        Err(error) => {
            eprintln!("simulate: seed {}: {error}", arguments.seed);
            ExitCode::FAILURE
        }
    }
}

/// Runs each seed in a separate process, because the simulated clock and the random number generator are global to a
/// process.
fn simulate_range(arguments: &Arguments) -> Result<Status, AnyError> {
    let (count, dir) = (arguments.seeds.unwrap_or(1), tempfile::tempdir()?);
    let modes = [
        (arguments.queues, "--queues"),
        (arguments.transactions, "--transactions"),
        (arguments.accounts, "--accounts"),
        (arguments.tiered, "--tiered"),
    ];
    let options: Vec<&str> = modes.into_iter().filter_map(|(is_chosen, option)| is_chosen.then_some(option)).collect();
    let seeds = arguments.seed..arguments.seed.saturating_add(count);
    let Simulated { idle, failed } = simulate_seeds(&std::env::current_exe()?, &options, dir.path(), seeds)?;
    for (seed, output) in &failed {
        println!("seed {seed} failed: {output}");
    }
    println!("{count} seeds: {} failed, {idle} held too little to judge", failed.len());
    Ok(match (failed.is_empty(), idle < count) {
        (false, _) => Status::Invalid,
        (true, false) => Status::Unknown,
        (true, true) => Status::Valid,
    })
}

fn simulate(arguments: &Arguments, history: &Path) -> Result<Status, AnyError> {
    let is_short = arguments.queues || arguments.transactions;
    let mut of_faults = fastrand::Rng::with_seed(fastrand::u64(..));
    let network_seed = fastrand::u64(..);
    // The tick is the simulation's time step, and so the minimum latency of a message. Shorter ticks cost more CPU
    // time.
    let tick = Duration::from_millis(fastrand::u64(if is_short || arguments.accounts { 4..=10 } else { 1..=10 }));
    let latency = Duration::from_millis(fastrand::u64(1..20));
    let mut sim = turmoil::Builder::new()
        .rng_seed(network_seed)
        .simulation_duration(PATIENCE)
        .tick_duration(tick)
        .max_message_latency(latency)
        .tcp_capacity(4096)
        .enable_random_order()
        .build();
    // A fourth broker allows moves, but makes a run longer.
    let has_three = arguments.queues || arguments.transactions && fastrand::bool();
    let brokers = if has_three { FOUNDERS } else { fastrand::u32(3..=4) };
    // The clients of queues compare the times of brokers with their own system time.
    let epoch = if arguments.queues { Duration::ZERO } else { clock::EPOCH };
    let tiering = arguments.tiered.then(|| Rc::new(Tiering::new(arguments.seed)));
    let cluster = Cluster::start(&mut sim, brokers, epoch, arguments.trace.is_some(), tiering.clone())?;
    let now = Arc::new(AtomicU64::new(0));
    let clock = Arc::clone(&now);
    let clock = move || turmoil::sim_elapsed().unwrap_or(Duration::from_micros(clock.load(Ordering::Relaxed)));
    let recorder = Arc::new(Recorder::create(history, clock)?);
    let over = watch::Sender::new(false);
    let (of_clients, until) = (Arc::clone(&recorder), over.subscribe());
    let addresses = cluster.brokers().map(address).collect::<Vec<_>>().join(",");
    let replacements = Replacements::default();
    let clients = connect(of_clients, addresses.clone(), replacements.clone(), until);
    let victim = Rc::new(Cell::new(None));
    let load = Load { addresses, brokers, hop: tick + latency, victim: Rc::clone(&victim), tiering };
    sim.client(CLIENTS, load.run(arguments.clone(), clients));
    let (mut faults, calm) = if is_short || arguments.accounts {
        (None, SHORT_CALM)
    } else {
        (Some(Faults::new(CALM, &cluster, replacements.clone(), of_faults.fork())), CALM)
    };

    let mut trace = arguments.trace.as_ref().map(File::create).transpose()?.map(BufWriter::new);
    loop {
        let is_finished = sim.step()?;
        now.store(u64::try_from(sim.elapsed().as_micros())?, Ordering::Relaxed);
        if let Some(trace) = &mut trace {
            let lines = cluster.take_trace();
            lines.iter().try_for_each(|line| writeln!(trace, "{} {line}", sim.elapsed().as_millis()))?;
        }
        if is_finished {
            break;
        }
        if let Some(leader) = victim.take() {
            let schedule = if is_short { Faults::short } else { Faults::paired };
            faults = Some(schedule(leader, &cluster, replacements.clone(), of_faults.fork()));
        }
        let Some(faults) = &mut faults else { continue };
        faults.act(&mut sim, &cluster, &recorder);
        if faults.over_since().is_some_and(|since| sim.elapsed() >= since + calm) {
            over.send_replace(true);
        }
    }
    recorder.finish()?;
    let status = judge(arguments, history, &cluster, sim.elapsed())?;
    Ok(cluster.tiering.as_ref().map_or(status, |tiering| tiering.judge(status)))
}

/// What the clients know of a run.
struct Load {
    addresses: String,
    brokers: u32,
    /// The longest time that a message takes.
    hop: Duration,
    /// The leader with which the faults start, once the clients have named it.
    victim: Rc<Cell<Option<u32>>>,
    tiering: Option<Rc<Tiering>>,
}

impl Load {
    /// Runs the clients that `arguments` select, and then the last checks of the store.
    async fn run(
        self,
        arguments: Arguments,
        connecting: impl Future<Output = Result<Clients, AnyError>>,
    ) -> Result<(), AnyError> {
        let Self { addresses, brokers, hop, victim, tiering } = self;
        if let Some(tiering) = &tiering {
            tiering.wait_for_brokers(FOUNDERS).await;
        }
        let clients = connecting.await?;
        let client = clients.client.clone();
        if arguments.queues {
            queues::run(clients, addresses, hop, victim).await?;
        } else if arguments.accounts {
            accounts::run(clients, brokers, victim).await?;
        } else if arguments.transactions {
            transactions::run(clients, addresses, brokers, victim).await?;
        } else {
            use_cluster(clients).await?;
        }
        if let Some(tiering) = &tiering {
            tiering.settle(&client).await?;
        }
        Ok(())
    }
}

/// Compares the replicas, checks the history, and prints the verdict.
fn judge(arguments: &Arguments, history: &Path, cluster: &Cluster, elapsed: Duration) -> Result<Status, AnyError> {
    if replicas::compare(&cluster.end_all())? == 0 {
        return Err("no entry is on two replicas".into());
    }
    let history = BufReader::new(File::open(history)?);
    print!("seed {}, {:.1} s: ", arguments.seed, elapsed.as_secs_f64());
    if arguments.accounts {
        let statement = check_accounts(history)?;
        print!("{statement}");
        return Ok(statement.status());
    }
    let verdict = check(history)?;
    print!("{verdict}");
    Ok(verdict.status())
}

/// Asks the cluster to replace each broker that has lost its disk, so that the broker may rejoin with an empty one.
async fn replace(client: Client, replacements: Replacements) {
    loop {
        if let Some(id) = replacements.next()
            && client.admin().replace_broker(BrokerId::new(id)).await.is_ok()
        {
            replacements.note_done(id);
        }
        sleep(Duration::from_millis(100)).await;
    }
}

/// Connects to the cluster, and starts to replace brokers that lose their disks.
async fn connect(
    recorder: Arc<Recorder>,
    addresses: String,
    replacements: Replacements,
    over: watch::Receiver<bool>,
) -> Result<Clients, AnyError> {
    let client = Client::builder(addresses).connect_by(network::connect).connect().await?;
    let pause = Duration::from_millis(fastrand::u64(20..400));
    let clients = Clients { recorder, client, connect: None, pause, over };
    tokio::spawn(replace(clients.client.clone(), replacements));
    Ok(clients)
}

/// Runs the clients until the faults are over, then reads all partitions.
async fn use_cluster(clients: Clients) -> Result<(), AnyError> {
    let compacted: &[_] = &[("segment_ms", "500"), ("cleanup_policy", "compact"), ("min_cleanable_dirty_ratio", "0")];
    let configs = if fastrand::bool() { compacted } else { &[("segment_ms", "2000")] };
    let tasks = clients.start(3, configs).await;
    clients.administer().await;
    for task in tasks {
        task.await?;
    }
    clients.drain().await;
    Ok(())
}
