//! `simulate`: runs a cluster with its disks, network and clients in one thread, determined by a seed.
//!
//! The clients record a history, which is checked at the end. The same seed produces the same history and the same
//! trace, byte for byte.
//!
//! | File | What it does |
//! |---|---|
//! | `cluster` | brokers on simulated machines, and the faults that can affect them |
//! | `faults` | chooses and schedules the faults |
//! | `disk` | runs simulated disks in simulated time |
//! | `network` | connects brokers and clients through the simulated network |
//! | `replicas` | compares the replicas on all disks at the end |

#![forbid(unsafe_code)]

mod cluster;
mod disk;
mod faults;
mod network;
mod replicas;

use std::fs::File;
use std::io::{BufReader, BufWriter, Write as _};
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use clap::Parser;
use mad_turmoil::time::SimClocksGuard;
use rand::SeedableRng;
use rand::rngs::StdRng;
use tidelog_checker::{Status, check};
use tidelog_client::{BrokerId, Client};
use tidelog_prove::{Clients, Recorder};
use tokio::sync::watch;
use tokio::time::sleep;

use crate::cluster::{AnyError, Cluster, address};
use crate::faults::{CLIENTS, Faults, Replacements};

/// Simulates a cluster under faults, and checks what its clients observed.
///
/// Exit status: 0 if all guarantees hold, 1 if one is violated, 2 if the run had too little activity for a verdict.
#[derive(Parser)]
#[command(name = "simulate")]
struct Arguments {
    /// Seed that determines the whole run.
    seed: u64,
    /// Output file for the history of the clients.
    #[arg(long)]
    history: PathBuf,
    /// Output file for all disk operations.
    #[arg(long)]
    trace: Option<PathBuf>,
    /// Prints log lines, filtered by RUST_LOG.
    #[arg(long)]
    log: bool,
}

/// Time without faults at the start and at the end. Operations have to succeed then.
const CALM: Duration = Duration::from_secs(7);

/// Timeout of the whole run, in simulated time.
const PATIENCE: Duration = Duration::from_secs(300);

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if arguments.log {
        // Sets up logging on a separate thread and before the simulation starts, so that a seed behaves the same with
        // and without log lines.
        let filter = || tracing_subscriber::EnvFilter::from_default_env();
        std::thread::spawn(move || tracing_subscriber::fmt().with_env_filter(filter()).init()).join().ok();
    }
    mad_turmoil::rand::set_rng(StdRng::seed_from_u64(arguments.seed));
    fastrand::seed(arguments.seed);
    let _clocks = SimClocksGuard::init();
    // A panic in any task ends the process. Otherwise the run would continue without the task.
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        print(panic);
        #[expect(clippy::disallowed_methods, reason = "the simulation would continue without the task")]
        std::process::exit(101);
    }));
    match simulate(&arguments) {
        Ok(Status::Valid) => ExitCode::SUCCESS,
        Ok(Status::Invalid) => ExitCode::FAILURE,
        Ok(Status::Unknown) => ExitCode::from(2),
        Err(error) => {
            eprintln!("simulate: seed {}: {error}", arguments.seed);
            ExitCode::FAILURE
        }
    }
}

fn simulate(arguments: &Arguments) -> Result<Status, AnyError> {
    let mut sim = turmoil::Builder::new()
        .rng_seed(fastrand::u64(..))
        .simulation_duration(PATIENCE)
        // Messages arrive at the next tick at the earliest.
        .tick_duration(Duration::from_millis(fastrand::u64(1..=10)))
        .max_message_latency(Duration::from_millis(fastrand::u64(1..20)))
        .tcp_capacity(4096)
        .enable_random_order()
        .build();
    let cluster = Cluster::start(&mut sim, fastrand::u32(3..=4))?;
    let now = Arc::new(AtomicU64::new(0));
    let clock = Arc::clone(&now);
    let clock = move || turmoil::sim_elapsed().unwrap_or(Duration::from_micros(clock.load(Ordering::Relaxed)));
    let recorder = Arc::new(Recorder::create(&arguments.history, clock)?);
    let over = watch::Sender::new(false);
    let (of_clients, until) = (Arc::clone(&recorder), over.subscribe());
    let addresses: Vec<String> = cluster.brokers().map(address).collect();
    let replacements = Replacements::default();
    sim.client(CLIENTS, use_cluster(of_clients, addresses.join(","), replacements.clone(), until));

    let mut trace = arguments.trace.as_ref().map(File::create).transpose()?.map(BufWriter::new);
    let mut faults = Faults::new(CALM, &cluster, replacements);
    loop {
        let is_finished = sim.step()?;
        now.store(u64::try_from(sim.elapsed().as_micros())?, Ordering::Relaxed);
        let lines = cluster.take_trace();
        if let Some(trace) = &mut trace {
            lines.iter().try_for_each(|line| writeln!(trace, "{} {line}", sim.elapsed().as_millis()))?;
        }
        if is_finished {
            break;
        }
        faults.act(&mut sim, &cluster, &recorder);
        if faults.over_since().is_some_and(|since| sim.elapsed() >= since + CALM) {
            over.send_replace(true);
        }
    }
    recorder.finish()?;
    let compared = replicas::compare(&cluster.end_all())?;
    if compared == 0 {
        return Err("no entry is on two replicas".into());
    }
    let verdict = check(BufReader::new(File::open(&arguments.history)?))?;
    print!("seed {}, {:.1} s: {verdict}", arguments.seed, sim.elapsed().as_secs_f64());
    Ok(verdict.status())
}

/// Registers brokers that restart with empty disks as replaced.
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

/// Runs the clients until the faults are over, then reads all partitions.
async fn use_cluster(
    recorder: Arc<Recorder>,
    addresses: String,
    replacements: Replacements,
    over: watch::Receiver<bool>,
) -> Result<(), AnyError> {
    let client = Client::builder(addresses).connect_by(network::connect).connect().await?;
    let pause = Duration::from_millis(fastrand::u64(20..400));
    let clients = Clients { recorder, client, connect: None, pause, over };
    tokio::spawn(replace(clients.client.clone(), replacements));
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
