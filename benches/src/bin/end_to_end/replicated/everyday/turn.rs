//! Measures one load on one cluster.

use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use tidelog_benches::disk_writes::DiskWrites;
use tidelog_benches::kernel_threads::KernelThreads;
use tidelog_benches::raw::{settle, wait_for_space};
use tidelog_benches::server_cost::ServerCost;
use tidelog_benches::stalls::BareSync;
use tidelog_benches::{Outcome, interrupt};

use super::cluster::Cluster;
use super::load::{Load, REPLICAS, Rate, VALUE_BYTES};
use super::route::Route;
use crate::peers::warm_memory;
use crate::scale::Scale;

pub(super) const COLUMNS: [&str; 9] = [
    "records/s",
    "p50, ms",
    "p99, ms",
    "CPU µs/record",
    "disk writes/s",
    "disk bytes/stored byte",
    "JVM JIT, % of CPU",
    "with kernel threads, CPU µs/record",
    "longest bare sync, ms",
];

/// The figures of one turn, in the order of [`COLUMNS`].
pub(super) type Turn = [f64; COLUMNS.len()];

/// The time that servers get to finish creating each partition or queue, after it has delivered a record.
const CREATION: Duration = Duration::from_millis(15);

/// Runs the load on a new route, and closes the route. Also returns the longest bare sync during the load.
pub(super) fn measure(
    mut route: Route<'_>,
    load: Load,
    cluster: &Cluster,
    dir: &Path,
    scale: &Scale,
) -> Outcome<(Turn, Duration)> {
    pause(CREATION * load.width)?;
    if load.rate == Rate::Highest {
        warm_memory(dir, 6 * scale.moved_bytes_min)?;
    }
    settle(dir)?;

    let bare_sync = BareSync::new(dir)?;
    let before = DiskWrites::of(dir);
    let kernel_before = KernelThreads::read()?;
    let run = || ServerCost::during(&cluster.process_groups(), || route.run(load));
    let ((pass, cost), watched) = bare_sync.watch(run)?;
    // The brokers' own late syncs take more requests than a `syncfs` of the same pages, so they come first.
    pause(Duration::from_secs(scale.late_write_seconds))?;
    settle(dir)?;
    let written = DiskWrites::of(dir).zip(before).map(|(now, before)| now.since(before).since(watched.written));
    let kernel_seconds = KernelThreads::read()?.seconds_since(&kernel_before);
    route.close()?;
    wait_for_space(dir)?;

    let seconds = pass.records / pass.records_per_second;
    let stored_bytes = pass.records * VALUE_BYTES as f64 * f64::from(REPLICAS);
    let [p50_ms, p99_ms] = pass.latency_ms;
    let turn = [
        pass.records_per_second,
        p50_ms,
        p99_ms,
        1e6 * cost.cpu_seconds / pass.records,
        written.map_or(f64::NAN, |written| written.requests as f64 / seconds),
        written.map_or(f64::NAN, |written| written.bytes as f64 / stored_bytes),
        100.0 * cost.compiler_seconds / cost.cpu_seconds,
        kernel_seconds.map_or(f64::NAN, |seconds| 1e6 * (cost.cpu_seconds + seconds) / pass.records),
        1e3 * watched.longest.as_secs_f64(),
    ];
    Ok((turn, watched.longest))
}

fn pause(duration: Duration) -> Outcome<()> {
    let start = Instant::now();
    while let Some(left) = duration.checked_sub(start.elapsed()) {
        interrupt::check()?;
        thread::park_timeout(left.min(Duration::from_secs(1)));
    }
    Ok(())
}
