//! `simulate`: runs a cluster with its disks, network and clients in one thread. A seed determines the whole run.
//!
//! The clients record a history, which is checked at the end. The same seed produces the same history and the same
//! trace, byte for byte.
//!
//! | File | What it does |
//! |---|---|
//! | `cluster` | brokers on simulated machines, and the faults that can affect them |
//! | `faults` | chooses and schedules the faults |
//! | `site` | a cluster with its faults, and the clients' view of it |
//! | `clock` | the wall clocks of machines |
//! | `disk` | runs simulated disks in simulated time |
//! | `network` | connects brokers and clients through the simulated network |
//! | `queues` | a short run with members of queues |
//! | `transactions` | a short run with transactions |
//! | `accounts` | a run in which rules remove records, with wrong clocks and configs |
//! | `amqp` | a run with AMQP publishers and consumers |
//! | `mirror` | a run with a second cluster, which mirrors the first |
//! | `long_links` | a run without faults, which counts the round trips of an acknowledgement |
//! | `store` | an object store with faults |
//! | `tiering` | compares the state of tiered partitions with the store |
//! | `replicas` | compares the replicas on all disks at the end |

#![forbid(unsafe_code)]

mod accounts;
mod amqp;
mod clock;
mod cluster;
mod disk;
mod faults;
mod long_links;
mod mirror;
mod network;
mod queues;
mod replicas;
mod site;
mod store;
mod tiering;
mod transactions;

use std::fs::File;
use std::io::{BufReader, BufWriter, Write as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use clap::Parser;
use futures_util::future::try_join_all;
use mad_turmoil::time::SimClocksGuard;
use rand::SeedableRng;
use rand::rngs::StdRng;
use tempfile::TempDir;
use tidelog_checker::{Status, check, check_accounts};
use tidelog_prove::{Clients, Recorder, Simulated, simulate_seeds};
use tokio::sync::watch;
use turmoil::Sim;

use crate::cluster::{AnyError, Cluster, ClusterName, FOUNDERS, Setup};
use crate::faults::Faults;
use crate::network::CLIENTS;
use crate::site::{Connected, Schedule, Site};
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
    /// Checks that AMQP consumers receive each confirmed message, and no other duplicates than AMQP allows.
    #[arg(long, conflicts_with_all = ["queues", "transactions", "accounts", "tiered", "long_links"])]
    amqp: bool,
    /// Mirrors a topic to a second cluster, and checks that the copy has each record once, at its offset.
    #[arg(long, conflicts_with_all = ["queues", "transactions", "accounts", "amqp", "tiered", "long_links"])]
    mirror: bool,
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

impl Arguments {
    /// Checks whether this is the default run, whose faults start at a fixed time.
    const fn tests_groups(&self) -> bool {
        !(self.queues || self.transactions || self.accounts || self.amqp || self.mirror)
    }

    /// Returns the faults of a run whose clients name the first victim.
    const fn schedule(&self) -> Schedule {
        if self.queues || self.transactions {
            Faults::short
        } else if self.accounts {
            Faults::paired
        } else {
            Faults::full
        }
    }
}

/// Length of the fault-free periods at the start and the end of a run. Operations must succeed during them.
const CALM: Duration = Duration::from_secs(7);

/// In all runs but that of groups, how long the producers keep sending after the last fault.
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
    // Create the directory before the random numbers are seeded, or two runs of one seed would draw the same name.
    let sources_dir = arguments.mirror.then(|| mirror::create_sources_dir().expect("a temporary file can be written"));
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
        Some(history) => simulate(&arguments, history, sources_dir.as_ref().map(TempDir::path)),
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
        (arguments.amqp, "--amqp"),
        (arguments.mirror, "--mirror"),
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

fn simulate(arguments: &Arguments, history: &Path, sources_dir: Option<&Path>) -> Result<Status, AnyError> {
    let mut of_faults = fastrand::Rng::with_seed(fastrand::u64(..));
    let network_seed = fastrand::u64(..);
    // The tick is the simulation's time step, and so the minimum latency of a message. Shorter ticks cost more CPU
    // time.
    let tick = Duration::from_millis(fastrand::u64(if arguments.tests_groups() { 1..=10 } else { 4..=10 }));
    let latency = Duration::from_millis(fastrand::u64(1..20));
    let mut sim = turmoil::Builder::new()
        .rng_seed(network_seed)
        .simulation_duration(PATIENCE)
        .tick_duration(tick)
        .max_message_latency(latency)
        .tcp_capacity(4096)
        .enable_random_order()
        .build();
    let clusters = start_clusters(&mut sim, arguments, sources_dir)?;
    let mut sites: Vec<Site> = clusters.into_iter().map(|cluster| Site::new(cluster, of_faults.fork())).collect();
    let tiering = sites[0].cluster.tiering.clone();

    let now = Arc::new(AtomicU64::new(0));
    let clock = Arc::clone(&now);
    let clock = move || turmoil::sim_elapsed().unwrap_or(Duration::from_micros(clock.load(Ordering::Relaxed)));
    let recorder = Arc::new(Recorder::create(history, clock)?);
    let over = watch::Sender::new(false);
    let connecting = sites.iter().map(|site| site.connect(Arc::clone(&recorder), over.subscribe())).collect();
    sim.client(CLIENTS, run_clients(arguments.clone(), connecting, tick + latency, tiering.clone()));

    let calm = if arguments.tests_groups() { CALM } else { SHORT_CALM };
    if arguments.tests_groups() {
        sites[0].schedule_at(CALM);
    }
    let mut trace = arguments.trace.as_ref().map(File::create).transpose()?.map(BufWriter::new);
    loop {
        let is_finished = sim.step()?;
        now.store(u64::try_from(sim.elapsed().as_micros())?, Ordering::Relaxed);
        if let Some(trace) = &mut trace {
            let mut lines = sites.iter().flat_map(|site| site.cluster.take_trace());
            lines.try_for_each(|line| writeln!(trace, "{} {line}", sim.elapsed().as_millis()))?;
        }
        if is_finished {
            break;
        }
        for site in &mut sites {
            site.act(&mut sim, arguments.schedule(), &recorder);
        }
        if sites.iter().all(|site| site.over_since().is_some_and(|since| sim.elapsed() >= since + calm)) {
            over.send_replace(true);
        }
    }

    recorder.finish()?;
    let status = judge(arguments, history, &sites, sim.elapsed())?;
    Ok(tiering.map_or(status, |tiering| tiering.judge(status)))
}

/// Starts the main cluster, and with `sources_dir` also the target of a mirror.
fn start_clusters(
    sim: &mut Sim<'_>,
    arguments: &Arguments,
    sources_dir: Option<&Path>,
) -> Result<Vec<Cluster>, AnyError> {
    // A fourth broker allows moves, but makes a run longer.
    let has_three = arguments.queues || arguments.mirror || arguments.transactions && fastrand::bool();
    let brokers = if has_three { FOUNDERS } else { fastrand::u32(3..=4) };
    // The clients of queues compare the times of brokers with their own system time. AMQP has one in each broker.
    let epoch = if arguments.queues || arguments.amqp { Duration::ZERO } else { clock::EPOCH };
    let is_traced = arguments.trace.is_some();
    let tiering = arguments.tiered.then(|| Rc::new(Tiering::new(arguments.seed)));
    let mut main = Cluster::start(sim, Setup { brokers, epoch, is_traced, tiering, ..Setup::default() })?;
    let Some(dir) = sources_dir else { return Ok(vec![main]) };

    let mirror_sources_dir = Some(dir.to_owned());
    let setup = Setup { name: ClusterName::TARGET, is_traced, mirror_sources_dir, ..Setup::default() };
    let mut target = Cluster::start(sim, setup)?;
    main.link(&mut target);
    Ok(vec![main, target])
}

/// Runs the clients that `arguments` select, and then the last checks of the store.
///
/// `hop` is the longest time that a message takes.
async fn run_clients(
    arguments: Arguments,
    connecting: Vec<impl Future<Output = Result<Connected, AnyError>>>,
    hop: Duration,
    tiering: Option<Rc<Tiering>>,
) -> Result<(), AnyError> {
    if let Some(tiering) = &tiering {
        tiering.wait_for_brokers(FOUNDERS).await;
    }
    let mut sites = try_join_all(connecting).await?.into_iter();
    let main = sites.next().expect("every run has the main cluster");
    let client = main.clients.client.clone();
    let addresses = main.addresses.join(",");
    let brokers = u32::try_from(main.addresses.len())?;

    if let Some(target) = sites.next() {
        mirror::run(main, target).await?;
    } else if arguments.amqp {
        amqp::run(main).await?;
    } else if arguments.queues {
        queues::run(main.clients, addresses, hop, main.victim).await?;
    } else if arguments.accounts {
        accounts::run(main.clients, brokers, main.victim).await?;
    } else if arguments.transactions {
        transactions::run(main.clients, addresses, brokers, main.victim).await?;
    } else {
        use_cluster(main.clients).await?;
    }

    if let Some(tiering) = &tiering {
        tiering.settle(&client).await?;
    }
    Ok(())
}

/// Compares the replicas, checks the history, and prints the verdict.
fn judge(arguments: &Arguments, history: &Path, sites: &[Site], elapsed: Duration) -> Result<Status, AnyError> {
    for site in sites {
        if replicas::compare(&site.cluster.end_all())? == 0 {
            return Err("no entry is on two replicas".into());
        }
    }
    let history = BufReader::new(File::open(history)?);
    print!("seed {}, {:.1} s: ", arguments.seed, elapsed.as_secs_f64());
    if arguments.accounts || arguments.amqp || arguments.mirror {
        let statement = check_accounts(history)?;
        print!("{statement}");
        return Ok(statement.status());
    }
    let verdict = check(history)?;
    print!("{verdict}");
    Ok(verdict.status())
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
