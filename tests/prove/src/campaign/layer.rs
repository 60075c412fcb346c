//! The test methods of a campaign (a long run of randomized tests). Methods that take seeds continue after the last
//! seed that they used.

use std::error::Error;
use std::process::{Command, Output};
use std::time::Duration;

use clap::ValueEnum;
use tidelog_prove::simulate_seeds;

use crate::ledger::Round;

/// A test method.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Layer {
    /// Runs the tests that `cargo test` ignores, and the tests of the log with all their seeds.
    LongTests,
    /// Kills a single broker again and again.
    Kills,
    /// Kills one or all of three brokers.
    ClusterKills,
    /// Cuts the power of a single broker, whose file system then loses unsynced data.
    PowerCuts,
    /// Cuts the power of one or all of three brokers.
    ClusterPowerCuts,
    /// Injects every kind of fault into three brokers, with enough time between faults for leader elections.
    Mixture,
    /// Cuts links between three brokers, while consumers read from former leaders.
    Cuts,
    /// Adds, replaces and removes brokers, and changes their addresses. Also reassigns and recovers partitions.
    Membership,
    /// Simulates clusters, one per seed.
    ClusterSeeds,
    /// Transfers leaderships. Also kills, pauses and isolates leaders. Meanwhile queue members fail, hang and crash.
    Queues,
    /// Simulates clusters with queues, one per seed.
    QueueSeeds,
    /// Kills, pauses and isolates brokers, and moves partitions. Meanwhile transactions commit, abort and time out.
    Transactions,
    /// Simulates clusters with transactions, one per seed.
    TransactionSeeds,
    /// Injects pairs of faults, such as wrong clocks and configs, and accounts for the records of five clients.
    Accounts,
    /// Simulates clusters with accounts, one per seed.
    AccountSeeds,
    /// Simulates clusters with AMQP publishers and consumers, one per seed.
    AmqpSeeds,
    /// Simulates pairs of clusters with a mirror, one per seed.
    MirrorSeeds,
    /// Crashes a single log on a simulated disk, with one run per seed.
    StorageSeeds,
    /// Runs coverage-guided fuzzing on all code that parses untrusted bytes.
    Fuzz,
    /// Fuzzes the fastest targets without AddressSanitizer and with less coverage data, to try more inputs in the same
    /// time.
    FastFuzz,
}

/// Simulated clusters per round.
const CLUSTER_SEEDS: u64 = 100;
const STORAGE_SEEDS: u64 = 10_000;

/// The script that runs the long tests.
const LONG: &str = "tests/prove/long";

/// The script that runs the fuzz targets.
const FUZZ: &str = "tests/fuzz/run";

/// Run time of a fuzz target per round.
const FUZZ_TIME: Duration = Duration::from_secs(60);

/// Faults that simulate the actions of operators.
const MEMBERSHIP: &str = "replace,exchange,reassign,new-addresses,lost-majority";

/// The exit status that `prove` returns if this machine cannot inject any fault.
const NOTHING_TO_BREAK: i32 = 3;

impl Layer {
    /// Returns the name of the method, in the ledger and on the command line.
    pub(crate) fn name(self) -> String {
        self.to_possible_value().map_or_else(String::new, |value| value.get_name().to_owned())
    }

    /// Runs one round, which takes one to a few minutes.
    pub(crate) fn round(self, seeds_done: u64, time_left: Duration) -> Result<Round, Box<dyn Error>> {
        match self {
            Self::LongTests => long_tests(),
            Self::Kills => prove(&["--brokers", "1", "--faults", "50", "--fault", "kill", "--hurry"]),
            Self::ClusterKills => prove(&["--faults", "50", "--fault", "kill,kill-all", "--hurry"]),
            Self::PowerCuts => prove(&["--brokers", "1", "--faults", "50", "--fault", "power-cut", "--hurry"]),
            Self::ClusterPowerCuts => prove(&["--faults", "50", "--fault", "power-cut,power-cut-all", "--hurry"]),
            Self::Mixture => prove(&["--faults", "50"]),
            Self::Cuts => prove(&["--faults", "50", "--fault", "cut,one-way-cut"]),
            Self::Membership => prove(&["--faults", "20", "--fault", MEMBERSHIP]),
            Self::ClusterSeeds => cluster_seeds(&[], seeds_done),
            Self::Queues => prove(&["--queues", "erratic", "--transfers", "20", "--restarts", "3", "--faults", "20"]),
            Self::QueueSeeds => cluster_seeds(&["--queues"], seeds_done),
            Self::Transactions => prove(&["--transactions", "--faults", "30"]),
            Self::TransactionSeeds => cluster_seeds(&["--transactions"], seeds_done),
            Self::Accounts => prove(&["--accounts", "--faults", "30"]),
            Self::AccountSeeds => cluster_seeds(&["--accounts"], seeds_done),
            Self::AmqpSeeds => cluster_seeds(&["--amqp"], seeds_done),
            Self::MirrorSeeds => cluster_seeds(&["--mirror"], seeds_done),
            Self::StorageSeeds => storage_seeds(seeds_done),
            Self::Fuzz => {
                let targets = said(&Command::new(FUZZ).arg("targets").output()?);
                fuzz(&[], &targets.split_whitespace().collect::<Vec<_>>(), time_left)
            }
            Self::FastFuzz => fuzz(&["fast"], &["messages", "frame_scan"], time_left),
        }
    }
}

/// Runs the tests that the quick suite leaves out.
fn long_tests() -> Result<Round, Box<dyn Error>> {
    let output = Command::new(LONG).output()?;
    Ok(Round { done: vec![("runs".to_owned(), 1)], found: found(&output, LONG, &said(&output)), obstacle: None })
}

/// Runs `prove` with some arguments.
fn prove(arguments: &[&str]) -> Result<Round, Box<dyn Error>> {
    let mut command = Command::new(std::env::current_exe()?.with_file_name("prove"));
    let output = command.args(arguments).output()?;
    let said = said(&output);
    // Parse the summary line, such as "3 brokers, 62 s, 12 leader changes, 3 kill, 4 pause".
    let line = said.lines().find(|line| line.contains(" brokers, ")).unwrap_or_default();
    let done = line.split(", ").skip(2).filter_map(|part| part.split_once(' '));
    let done = done.filter_map(|(count, what)| Some((what.to_owned(), count.parse().ok()?)));
    let done = done.collect();
    if output.status.code() == Some(NOTHING_TO_BREAK) {
        return Ok(Round { obstacle: Some(said.trim().to_owned()), ..Round::default() });
    }
    Ok(Round { done, found: found(&output, &format!("prove {}", arguments.join(" ")), &said), obstacle: None })
}

/// Simulates clusters, starting with the seed `first`.
fn cluster_seeds(options: &[&str], first: u64) -> Result<Round, Box<dyn Error>> {
    let (simulate, dir) = (std::env::current_exe()?.with_file_name("simulate"), tempfile::tempdir()?);
    let simulated = simulate_seeds(&simulate, options, dir.path(), first..first + CLUSTER_SEEDS)?;
    let mut round = Round::default();
    for (seed, said) in simulated.failed {
        eprintln!("simulate {seed}: {said}");
        round.found.get_or_insert([&["simulate", &seed.to_string()], options, &["--history FILE"]].concat().join(" "));
    }
    // Count the seeds as done only if the round passed, so that the next campaign repeats the seeds of a failed round.
    if round.found.is_none() {
        round.done = vec![("seeds".to_owned(), CLUSTER_SEEDS), ("without an effect".to_owned(), simulated.idle)];
    }
    Ok(round)
}

/// Runs crash tests of the log, starting with the seed `first`.
fn storage_seeds(first: u64) -> Result<Round, Box<dyn Error>> {
    let range = format!("{first}..{}", first + STORAGE_SEEDS);
    let arguments = ["test", "--locked", "-p", "tidelog-log-tests", "crash_seeds"];
    let output = Command::new("cargo").args(arguments).env("TIDELOG_SEED", &range).output()?;
    let command = format!("TIDELOG_SEED={range} cargo {}", arguments.join(" "));
    let found = found(&output, &command, &said(&output));
    let done = if found.is_none() { vec![("seeds".to_owned(), STORAGE_SEEDS)] } else { Vec::new() };
    Ok(Round { done, found, obstacle: None })
}

/// Runs each target for up to `FUZZ_TIME`.
fn fuzz(how: &[&str], targets: &[&str], time_left: Duration) -> Result<Round, Box<dyn Error>> {
    if Command::new("c++").arg("--version").output().is_err() {
        return Ok(Round { obstacle: Some("no C++ compiler".to_owned()), ..Round::default() });
    }
    let mut round = Round::default();
    for target in targets {
        let seconds = (time_left / u32::try_from(targets.len())?).min(FUZZ_TIME).as_secs().max(1);
        let output = Command::new(FUZZ).args(how).arg(target).args([&seconds.to_string(), "-j", "2"]).output()?;
        let said = said(&output);
        let executed = said.lines().filter_map(|line| line.strip_prefix("stat::number_of_executed_units:"));
        let executed = executed.filter_map(|count| count.trim().parse::<u64>().ok()).sum();
        round.done.push(("executions".to_owned(), executed));
        round.found = round.found.or(found(&output, &[&[FUZZ], how, &[target]].concat().join(" "), &said));
    }
    Ok(round)
}

fn said(output: &Output) -> String {
    [&output.stdout, &output.stderr].map(|said| String::from_utf8_lossy(said)).concat()
}

/// If a command failed, prints its output and returns the command line to record in the ledger.
fn found(output: &Output, command: &str, said: &str) -> Option<String> {
    (!output.status.success()).then(|| {
        eprintln!("{command}: {}\n{said}", output.status);
        command.to_owned()
    })
}
