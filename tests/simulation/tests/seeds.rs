//! Simulates a cluster for each seed. `TIDELOG_CLUSTER_SEEDS` sets the number of seeds, `TIDELOG_CLUSTER_SEED_FROM` the
//! first seed.
#![forbid(unsafe_code)]
#![allow(clippy::unwrap_used, reason = "tests")]

use std::env;
use std::fs;
use std::path::Path;
use std::process::Command;

use tidelog_prove::{Simulated, simulate_seeds};

/// Number of seeds by default, after those that run twice. `just simulate` runs more.
const SEEDS: u64 = 2;

/// Number of seeds that run twice and must produce the same output.
const REPEATED: u64 = 1;

const MODES: [&[&str]; 6] =
    [&[], &["--queues"], &["--transactions"], &["--accounts", "--tiered"], &["--amqp"], &["--mirror"]];

/// How many seeds in a row may hold too little to judge. Which ones do changes with the code.
const IDLE_MAX: u64 = 4;

/// Checks that a seed violates no guarantee. Returns `false` if its history holds too little to judge.
fn simulate(seed: u64, options: &[&str], dir: &Path, name: &str) -> bool {
    let file = |kind: &str| dir.join(format!("{seed}-{name}.{kind}"));
    let output = Command::new(env!("CARGO_BIN_EXE_simulate"))
        .arg(seed.to_string())
        .args(options)
        .arg("--history")
        .arg(file("history"))
        .arg("--trace")
        .arg(file("trace"))
        .output()
        .unwrap();
    let said = [&output.stdout, &output.stderr].map(|said| String::from_utf8_lossy(said)).concat();
    assert!(matches!(output.status.code(), Some(0 | 2)), "seed {seed} {options:?}: {said}");
    output.status.success()
}

/// Simulates the seeds from `from` on until one can be judged, and returns that one.
fn first_judged_seed(from: u64, options: &[&str], dir: &Path) -> u64 {
    let judged = (from..=from + IDLE_MAX).find(|seed| simulate(*seed, options, dir, "first"));
    judged.unwrap_or_else(|| panic!("{options:?}: no seed from {from} on proves anything"))
}

/// Checks that a second run of a seed writes the same history and trace.
fn repeat(from: u64, options: &[&str]) {
    let dir = tempfile::tempdir().unwrap();
    let seed = first_judged_seed(from, options, dir.path());
    simulate(seed, options, dir.path(), "second");
    for kind in ["history", "trace"] {
        let [first, second] =
            ["first", "second"].map(|name| fs::read(dir.path().join(format!("{seed}-{name}.{kind}"))).unwrap());
        assert!(!first.is_empty(), "seed {seed} {options:?}: the {kind} is empty");
        assert!(first == second, "seed {seed} {options:?}: the {kind} differs between two runs");
    }
}

/// Checks that none of the first seeds violates a guarantee, and that at least one can be judged.
fn simulate_first(count: u64, options: &[&str]) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_simulate"));
    let output = command.args(["0", "--seeds"]).arg(count.to_string()).args(options).output().unwrap();
    let said = [&output.stdout, &output.stderr].map(|said| String::from_utf8_lossy(said)).concat();
    assert!(output.status.success(), "{said}reproduce each with simulate SEED {} --history FILE", options.join(" "));
}

fn number(variable: &str) -> Option<u64> {
    env::var(variable).ok().map(|text| text.parse().unwrap_or_else(|_| panic!("{variable}={text} is not a number")))
}

#[test]
#[ignore = "slow; `just slow` runs it"]
fn simulated_clusters_keep_all_guarantees_under_faults() {
    let dir = tempfile::tempdir().unwrap();
    let first = number("TIDELOG_CLUSTER_SEED_FROM").unwrap_or(REPEATED);
    let count = number("TIDELOG_CLUSTER_SEEDS").unwrap_or(SEEDS);
    let simulate = Path::new(env!("CARGO_BIN_EXE_simulate"));
    let Simulated { idle, failed } = simulate_seeds(simulate, &[], dir.path(), first..first + count).unwrap();
    for (seed, said) in &failed {
        eprintln!("seed {seed}: {said}");
    }
    eprintln!("{count} seeds, {idle} of them without an effect on clients");
    assert!(idle <= count.div_ceil(8), "too few seeds prove anything");
    let failed: Vec<u64> = failed.into_iter().map(|(seed, _)| seed).collect();
    assert!(
        failed.is_empty(),
        "reproduce each with cargo run -p tidelog-simulation -- SEED --history FILE: {failed:?}"
    );
}

#[test]
#[ignore = "slow; `just slow` runs it"]
fn one_seed_of_queues_keeps_all_guarantees() {
    first_judged_seed(0, &["--queues"], tempfile::tempdir().unwrap().path());
}

#[test]
#[ignore = "slow; `just slow` runs it"]
fn one_seed_of_transactions_keeps_all_guarantees() {
    first_judged_seed(0, &["--transactions"], tempfile::tempdir().unwrap().path());
}

#[test]
#[ignore = "slow; `just slow` runs it"]
fn one_seed_of_accounts_with_a_store_keeps_all_guarantees() {
    first_judged_seed(0, &["--accounts", "--tiered"], tempfile::tempdir().unwrap().path());
}

#[test]
#[ignore = "slow; `just slow` runs it"]
fn one_seed_of_amqp_clients_keeps_all_guarantees() {
    first_judged_seed(0, &["--amqp"], tempfile::tempdir().unwrap().path());
}

#[test]
#[ignore = "slow; `just slow` runs it"]
fn one_seed_of_a_mirror_keeps_all_guarantees() {
    first_judged_seed(0, &["--mirror"], tempfile::tempdir().unwrap().path());
}

#[test]
#[ignore = "takes long; `just long` runs it"]
fn amqp_and_mirrors_keep_all_guarantees_with_more_seeds() {
    simulate_first(10, &["--amqp"]);
    simulate_first(5, &["--mirror"]);
}

#[test]
#[ignore = "takes long; `just long` runs it"]
fn simulated_queues_keep_all_guarantees_under_faults() {
    simulate_first(3, &["--queues"]);
}

#[test]
#[ignore = "takes long; `just long` runs it"]
fn tiered_accounts_survive_a_failing_store() {
    simulate_first(2, &["--accounts", "--tiered"]);
}

#[test]
#[ignore = "takes long; `just long` runs it"]
fn tiered_transactions_survive_a_failing_store() {
    simulate_first(8, &["--transactions", "--tiered"]);
}

#[test]
#[ignore = "slow; `just slow` runs it"]
fn one_seed_of_groups_keeps_all_guarantees_and_repeats_exactly() {
    repeat(0, &[]);
}

#[test]
#[ignore = "takes long; `just long` runs it"]
fn a_seed_of_each_mode_repeats_exactly() {
    for seed in 0..number("TIDELOG_CLUSTER_REPEATED").unwrap_or(REPEATED) {
        MODES.iter().for_each(|options| repeat(seed, options));
    }
}

#[test]
#[ignore = "slow; `just slow` runs it"]
fn an_acknowledgement_takes_one_round_trip_between_distant_brokers() {
    let output = Command::new(env!("CARGO_BIN_EXE_simulate")).args(["0", "--long-links"]).output().unwrap();
    let said = [&output.stdout, &output.stderr].map(|said| String::from_utf8_lossy(said)).concat();
    assert!(output.status.success(), "{said}");
}
