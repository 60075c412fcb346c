//! Latency at a fixed rate: a disk sync alone, an acknowledgement, and delivery to a consumer.

use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use tidelog_benches::raw::{RawFile, settle};
use tidelog_benches::report::{Bound, Section, Target};
use tidelog_benches::rounds::rows;
use tidelog_benches::spread::percentiles;
use tidelog_benches::{Outcome, broker_process, interrupt};

use crate::bare_client::{BareServer, MessageSize};
use crate::bare_store::BareStore;
use crate::scale::Scale;
use crate::tidelog::Tidelog;

/// Size of each write to the file, as large as a record's value.
const RECORD_BYTES: usize = 1024;

/// Time between two writes, which corresponds to 2,000 records/s.
const INTERVAL: Duration = Duration::from_micros(500);

/// Target for the p99 latency of acknowledgements: `SYNCS_WANTED` times the p99 latency of syncs, plus `MILLIS_WANTED`.
const SYNCS_WANTED: f64 = 2.0;
const MILLIS_WANTED: f64 = 0.5;

/// A workload whose latency is measured. Each is one row of the latency table.
enum Load {
    /// Writes and syncs without Tidelog.
    Syncs,
    /// A server that only receives, writes, syncs and acknowledges.
    Bare,
    /// `tidelog bench` with these arguments.
    Bench(&'static str),
    /// `tidelog bench` with these arguments, while another topic receives 100 MB/s without syncs.
    Beside(&'static str),
}

const LOADS: [(&str, Load); 7] = [
    ("pwrite + fdatasync, the calls", Load::Syncs),
    ("gRPC and group commit in a bare server, acked", Load::Bare),
    ("Tidelog, default linger, acked", Load::Bench("produce --rate 2000")),
    ("Tidelog, default linger, consumed", Load::Bench("e2e --rate 2000")),
    ("Tidelog, linger 0, acked", Load::Bench("produce --rate 2000 --linger 0")),
    ("Tidelog, linger 0, consumed", Load::Bench("e2e --rate 2000 --linger 0")),
    ("Tidelog, linger 0, acked beside 100 MB/s without a sync", Load::Beside("produce --rate 2000 --linger 0")),
];

/// The produce rates at which latency is measured: the row name, and the arguments for `tidelog bench`.
const RATES: [(&str, &str); 5] = [
    ("500 records/s", "produce --rate 500"),
    ("2000 records/s", "produce --rate 2000"),
    ("8000 records/s", "produce --rate 8000"),
    ("20000 records/s", "produce --rate 20000"),
    ("50000 records/s", "produce --rate 50000"),
];

/// Compares the latency of acknowledgements and of deliveries to a consumer with the latency of a plain disk sync.
pub(crate) fn measure(dir: &Path, tidelog: &Tidelog, scale: &Scale) -> Outcome<Section> {
    let (address, time) = (tidelog.address(), scale.latency_time);
    let rows = rows(scale.rounds, &LOADS, |load| {
        settle(dir)?;
        match load {
            Load::Syncs => syncs(dir, scale.syncs),
            Load::Bare => bare(dir, tidelog, scale.syncs),
            Load::Bench(load) => latencies(address, load, time),
            Load::Beside(load) => {
                let topic = tidelog.create_topic(1, &[("flush_mode", "interval")])?;
                let neighbour = format!("bench produce --topic {topic} --rate 6250 --size 16000 {time}");
                let found = thread::scope(|scope| {
                    let neighbour = scope.spawn(|| broker_process::run(address, &neighbour));
                    let found = latencies(address, load, time);
                    neighbour.join().unwrap_or_else(|_| Err("the thread of the load panicked".into())).and(found)
                })?;
                tidelog.delete_topic(&topic)?;
                Ok(found)
            }
        }
    })?;
    let p99 = |row: usize| rows[row].cells[1].median;
    let target = |row: usize| {
        let name = format!("p99, {}, to {SYNCS_WANTED} x fdatasync p99 + {MILLIS_WANTED} ms", rows[row].name);
        Target::new(name, Bound::AtMost(1.0), p99(row) / (SYNCS_WANTED * p99(0) + MILLIS_WANTED))
    };
    Ok(Section {
        title: "Latency at 2,000 records/s of 1 KiB, 6 partitions, acks all, ms",
        charted: 2,
        columns: vec!["p50", "p99", "p99.9", "largest"],
        targets: vec![target(2), target(4)],
        rows,
    })
}

/// Measures the latency of acknowledgements at several produce rates.
pub(crate) fn by_rate(tidelog: &Tidelog, scale: &Scale) -> Outcome<Section> {
    let rows = rows(scale.rounds, &RATES, |load| latencies(tidelog.address(), load, scale.rate_time))?;
    let columns = vec!["acked p50", "acked p99", "acked p99.9", "largest"];
    Ok(Section { title: "Latency by load, ms", charted: 2, columns, rows, targets: Vec::new() })
}

/// Runs `tidelog bench` with these arguments. Returns the latencies in milliseconds, in the order of the columns.
fn latencies(address: &str, load: &str, time: &str) -> Outcome<[f64; 4]> {
    let report = broker_process::run(address, &format!("bench {load} {time}"))?;
    Ok(["p50", "p99", "p99.9", "max"].map(|share| report["latency_ms"][share].as_f64().unwrap_or(f64::NAN)))
}

/// Measures the latency of a server without checks, indexes and consensus, which stores all records in one file.
fn bare(dir: &Path, tidelog: &Tidelog, count: u32) -> Outcome<[f64; 4]> {
    let store = BareStore { dir: dir.to_owned(), files: 1, file_bytes: u64::from(count) * RECORD_BYTES as u64 };
    let size = MessageSize { batch_bytes: RECORD_BYTES, batches_per_message: 1 };
    let server = BareServer::start(&tidelog.runtime, size, Some(&store))?;
    let nanos = server.latencies(&tidelog.runtime, count, INTERVAL)?;
    server.stop()?;
    Ok(columns(nanos))
}

/// Returns the columns of the table, in milliseconds.
fn columns(nanos: Vec<u64>) -> [f64; 4] {
    percentiles(nanos, [500, 990, 999, 1000]).map(|nanos| nanos as f64 / 1e6)
}

/// Measures the disk's latency as a baseline: writes and syncs one record-sized block every `INTERVAL`, sequentially
/// into a preallocated file.
pub(crate) fn syncs(dir: &Path, count: u32) -> Outcome<[f64; 4]> {
    let file = RawFile::allocated(&dir.join("raw"), u64::from(count) * RECORD_BYTES as u64)?;
    settle(dir)?;
    let (mut nanos, start) = (Vec::new(), Instant::now());
    for number in 0..count {
        interrupt::check()?;
        thread::park_timeout((start + INTERVAL * number).saturating_duration_since(Instant::now()));
        let called = Instant::now();
        file.write_and_sync(&[b'x'; RECORD_BYTES], u64::from(number) * RECORD_BYTES as u64)?;
        nanos.push(u64::try_from(called.elapsed().as_nanos())?);
    }
    Ok(columns(nanos))
}
