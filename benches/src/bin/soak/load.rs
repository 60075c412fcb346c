//! Measures a single broker in three situations: under load from many clients, idle after that load, and idle with many
//! unused partitions.
//!
//! **load**: 200 partitions, and 10,000 records/s of 256 bytes from 50 producers, so that most batches have one record.
//! `tidelog bench e2e` counts a gap or a repeat as a failed record, which ends the program. Memory may grow by 5 % plus
//! 8 MiB, and an idle broker may use 3 % of a core.
//!
//! **idle**: 1,000 partitions may need 10 s to start, and 200 MiB.

use std::path::Path;
use std::time::Instant;

use tidelog_benches::Outcome;
use tidelog_benches::broker_process;
use tidelog_benches::report::{Bound, Row, Section, Target};
use tidelog_benches::samples::{COLUMNS, Samples};
use tidelog_benches::spread::Spread;
use tidelog_testkit::PATIENCE;

/// Number of producing clients, and of consuming clients.
const CLIENTS: u32 = 50;

/// Warm-up time: long enough for every Raft group to fill its ring buffers once, which raises memory use.
const WARM_UP_SECONDS: u64 = 150;

/// Duration of an idle measurement, in seconds. The benchmark first waits `SETTLE_SECONDS` for start-up work to finish.
const IDLE_SECONDS: u64 = 20;
const SETTLE_SECONDS: u64 = 5;

/// Memory use may grow by this fraction from the first half of the load to the second. A further `GROWTH_MIB` is
/// allowed for allocator fluctuations.
const GROWTH_SHARE: f64 = 0.05;
const GROWTH_MIB: f64 = 8.0;

/// Target for the CPU time of an idle broker, in percent of a core.
const IDLE_PERCENT: f64 = 3.0;

/// Measures a broker's resource use during and after a long load. The load comes from `tidelog bench e2e`, which also
/// checks that each record arrives once and in order.
pub(crate) fn under_load(dir: &Path, seconds: u64, is_quick: bool) -> Outcome<Section> {
    let broker = broker_process::start(dir, &[])?;
    let (warm_up, half, idle) = if is_quick { (1, 2, 2) } else { (WARM_UP_SECONDS, seconds / 2, IDLE_SECONDS) };
    let bench = format!("bench e2e --topic load --partitions 200 --keep --size 256 --clients {CLIENTS}");
    let load = format!("{bench} --rate 10000 --warm-up {warm_up} --duration {}", 2 * half);
    let (report, [warming, first, second]) = Samples::during(&broker, &load, [warm_up, half, half])?;
    // The consumers are almost idle: they receive one record per second.
    let waiting = format!("{bench} --rate 1 --warm-up 0 --duration {}", SETTLE_SECONDS + idle);
    let (_, [_, waiting]) = Samples::during(&broker, &waiting, [SETTLE_SECONDS, idle])?;
    let alone = Samples::take(&broker, idle)?;
    let stopped = broker.process.stop(PATIENCE)?.as_secs_f64();
    println!("{} records, all received once and in order; the broker ended in {stopped:.1} s", report["records"]);

    let rows = vec![
        warming.row("warm-up"),
        first.row("first half"),
        second.row("second half"),
        waiting.row("idle, with consumers"),
        alone.row("idle, without clients"),
    ];
    let anonymous = |row: &Row| row.cells[1].median;
    let most = anonymous(&rows[1]) * (1.0 + GROWTH_SHARE) + GROWTH_MIB;
    let idle =
        |row: &Row| Target::new(format!("% of a core, {}", row.name), Bound::Below(IDLE_PERCENT), row.cells[0].median);
    Ok(Section {
        title: "A broker under load, and after it",
        charted: 0,
        columns: COLUMNS.to_vec(),
        targets: vec![
            // Allow one missing record per client: a record that is due just as the load ends may never be sent.
            Target::new(
                "records not received",
                Bound::AtMost(CLIENTS.into()),
                report["unsent"].as_f64().unwrap_or(f64::NAN),
            ),
            Target::new("anonymous MiB in the second half", Bound::AtMost(most), anonymous(&rows[2])),
            idle(&rows[3]),
            idle(&rows[4]),
        ],
        rows,
    })
}

/// Measures how long a broker with many unused partitions takes to start, and what resources it uses while idle.
pub(crate) fn unused_partitions(dir: &Path, is_quick: bool) -> Outcome<Section> {
    let (partitions, idle) = if is_quick { (50, 2) } else { (1000, IDLE_SECONDS) };
    let broker = broker_process::start(dir, &[])?;
    let creating = Instant::now();
    broker_process::run(&broker.address, &format!("topic create idle --partitions {partitions}"))?;
    let created = creating.elapsed().as_secs_f64();
    broker.process.stop(PATIENCE)?;

    let starting = Instant::now();
    let broker = broker_process::start(dir, &[])?;
    let started = starting.elapsed().as_secs_f64();
    Samples::take(&broker, SETTLE_SECONDS)?;
    let mut row = Samples::take(&broker, idle)?.row(&format!("{partitions} partitions"));
    let stopped = broker.process.stop(PATIENCE)?.as_secs_f64();
    let targets = vec![
        Target::new("start, s", Bound::Below(10.0), started),
        Target::new("% of a core", Bound::Below(5.0), row.cells[0].median),
        Target::new("resident MiB", Bound::AtMost(200.0), row.cells[2].median),
    ];
    row.cells.extend([created, started, stopped].map(|seconds| Spread::of([seconds])));
    let columns = [&COLUMNS[..], &["create, s", "start, s", "stop, s"]].concat();
    Ok(Section { title: "Idle partitions", charted: 0, columns, rows: vec![row], targets })
}
