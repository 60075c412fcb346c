//! The figures of one load, and their tables.

use tidelog_benches::Outcome;
use tidelog_benches::report::{Row, Section, Target};
use tidelog_benches::server_cost::{ServerCost, system_calls};
use tidelog_benches::spread::Spread;

/// The size of a record's value, except in queues.
pub(super) const VALUE_BYTES: f64 = 1024.0;

/// The result of running a load once.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pass {
    /// All records that the brokers handled, including those of a warm-up.
    pub(super) records: f64,
    pub(super) records_per_second: f64,
    /// The median and the 99th percentile.
    pub(super) latency_ms: [f64; 2],
}

/// The result of one turn.
#[derive(Clone, Copy, Debug)]
pub(super) struct Figures {
    pass: Pass,
    cost: ServerCost,
    /// NaN if system calls were not counted.
    calls_per_record: f64,
}

/// A heading, and the figure below it.
pub(super) type Column = (&'static str, fn(&Figures) -> f64);

pub(super) const P50: Column = ("p50, ms", |it| it.pass.latency_ms[0]);
const P99: Column = ("p99, ms", |it| it.pass.latency_ms[1]);
pub(super) const THROUGHPUT: Column = ("MB/s", |it| it.pass.records_per_second * VALUE_BYTES / 1e6);
pub(super) const CPU_PER_GB: Column = ("CPU s/GB", |it| 1e9 * it.cost.cpu_seconds / (it.pass.records * VALUE_BYTES));
pub(super) const CPU: Column = ("CPU µs/record", |it| 1e6 * it.cost.cpu_seconds / it.pass.records);
pub(super) const WAKE_UPS: Column = ("wake-ups/record", |it| it.cost.wake_ups as f64 / it.pass.records);
const CALLS: Column = ("system calls/record", |it| it.calls_per_record);
pub(super) const COMPILERS: Column = ("JVM JIT, % of CPU", |it| 100.0 * it.cost.compiler_seconds / it.cost.cpu_seconds);

/// The columns for single records.
pub(super) const SINGLE: [Column; 5] = [P50, P99, CPU, WAKE_UPS, CALLS];

/// The columns for bulk loads, in which hundreds of records share a wake-up.
pub(super) const BULK: [Column; 5] = [
    THROUGHPUT,
    CPU_PER_GB,
    CPU,
    ("wake-ups/1,000 records", |it| 1e3 * WAKE_UPS.1(it)),
    ("system calls/1,000 records", |it| 1e3 * it.calls_per_record),
];

impl Figures {
    /// Runs `load` for `seconds` against the servers in the process groups `groups`. It then runs for another second,
    /// in which only system calls are counted.
    pub(super) fn measure(groups: &[u32], seconds: u32, mut load: impl FnMut(u32) -> Outcome<Pass>) -> Outcome<Self> {
        let (pass, cost) = ServerCost::during(groups, || load(seconds))?;
        let (traced, calls) = system_calls(groups, || load(1))?;
        Ok(Self { pass, cost, calls_per_record: calls.map_or(f64::NAN, |calls| calls as f64 / traced.records) })
    }
}

/// Summarises one figure of all turns.
pub(super) fn spread(turns: &[Figures], (_, of): Column) -> Spread {
    Spread::of(turns.iter().map(of))
}

/// Summarises the ratios of one figure within each round.
pub(super) fn ratio(ours: &[Figures], theirs: &[Figures], (_, of): Column) -> Spread {
    Spread::of(ours.iter().zip(theirs).map(|(ours, theirs)| of(ours) / of(theirs)))
}

pub(super) fn row(name: impl Into<String>, columns: &[Column], cell: impl Fn(Column) -> Spread) -> Row {
    Row { name: name.into(), cells: columns.iter().copied().map(cell).collect() }
}

pub(super) fn table(title: &'static str, columns: &[Column], rows: Vec<Row>, targets: Vec<Target>) -> Section {
    Section { title, columns: columns.iter().map(|(name, _)| *name).collect(), charted: 0, rows, targets }
}
