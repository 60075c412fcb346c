//! Measures what applications do every day: a modest rate, spread over many partitions, with a default producer and a
//! consumer at the end of the log.

use std::path::Path;
use std::time::Instant;

use tidelog_benches::cluster_process::ClusterProcess;
use tidelog_benches::disk_writes::DiskWrites;
use tidelog_benches::raw::settle;
use tidelog_benches::report::{Row, Section};
use tidelog_benches::server_cost::ServerCost;
use tidelog_benches::spread::Spread;
use tidelog_benches::{Outcome, broker_process};

use super::figures::VALUE_BYTES;
use super::own_client::OwnClient;
use crate::scale::Scale;

const BROKERS: u32 = 3;
const RATE: u32 = 2000;

const COLUMNS: [&str; 5] = ["p50, ms", "p99, ms", "CPU µs/record", "disk writes/s", "disk bytes/stored byte"];

/// The figures of one turn, in the order of [`COLUMNS`].
type Turn = [f64; COLUMNS.len()];

/// Measures each number of partitions. With a baseline, each has two more rows: its figures, and the ratios to them.
pub(crate) fn measure(dir: &Path, scale: &Scale, baseline: Option<&Path>) -> Outcome<Section> {
    let program = broker_process::program()?;
    let mut rows = Vec::new();
    for &partitions in scale.everyday_partitions {
        let name = format!("partitions: {partitions}");
        let mut ours = Vec::new();
        let mut theirs = Vec::new();
        for _ in 0..scale.rounds {
            ours.push(turn(&program, dir, partitions, scale)?);
            theirs.extend(baseline.map(|baseline| turn(baseline, dir, partitions, scale)).transpose()?);
        }
        rows.push(row(name.clone(), &ours));
        if baseline.is_some() {
            let ratio = |(ours, theirs): (&Turn, &Turn)| std::array::from_fn(|column| ours[column] / theirs[column]);
            let ratios: Vec<Turn> = ours.iter().zip(&theirs).map(ratio).collect();
            rows.push(row(format!("{name}: baseline"), &theirs));
            rows.push(row(format!("{name}: ratio"), &ratios));
        }
    }
    let title =
        "Everyday load, 3 replicas, 2,000 records/s of 1 KiB: producer to consumer, and the cost to all brokers";
    Ok(Section { title, columns: COLUMNS.to_vec(), charted: 0, rows, targets: Vec::new() })
}

/// Measures the load once on new brokers, which are then killed.
fn turn(program: &Path, dir: &Path, partitions: u32, scale: &Scale) -> Outcome<Turn> {
    let data_dir = tempfile::tempdir_in(dir)?;
    let cluster = ClusterProcess::start_program(program, data_dir.path(), BROKERS.try_into()?)?;
    let own = OwnClient::connect(program, cluster.bootstrap(), partitions)?;
    own.create_topic(BROKERS, "commit")?;
    settle(dir)?;

    let before = DiskWrites::of(dir);
    let started = Instant::now();
    let load = || own.produce_and_consume(RATE, scale.everyday_seconds);
    let (pass, cost) = ServerCost::during(&cluster.process_groups(), load)?;
    let seconds = started.elapsed().as_secs_f64();
    // Count the writes that the brokers have put off, too.
    settle(dir)?;
    let written = DiskWrites::of(dir).zip(before).map(|(now, before)| now.since(before));

    let stored_bytes = pass.records * VALUE_BYTES * f64::from(BROKERS);
    let [p50_ms, p99_ms] = pass.latency_ms;
    Ok([
        p50_ms,
        p99_ms,
        1e6 * cost.cpu_seconds / pass.records,
        written.map_or(f64::NAN, |written| written.requests as f64 / seconds),
        written.map_or(f64::NAN, |written| written.bytes as f64 / stored_bytes),
    ])
}

fn row(name: String, turns: &[Turn]) -> Row {
    let cell = |column| Spread::of(turns.iter().map(|turn: &Turn| turn[column]));
    Row { name, cells: (0..COLUMNS.len()).map(cell).collect() }
}
