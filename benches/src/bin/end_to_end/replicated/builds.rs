//! Measures a build of Tidelog, optionally in turns with another build, the baseline.

use std::path::Path;

use tidelog_benches::raw::settle;
use tidelog_benches::report::{Bound, Report, Target};
use tidelog_benches::{Outcome, broker_process};

use super::figures::{BULK, CPU_PER_GB, Column, Figures, P50, Pass, SINGLE, WAKE_UPS, ratio, row, spread, table};
use super::own_client::OwnClient;
use crate::peers::warm_memory;
use crate::queues::loads;
use crate::scale::Scale;

/// A row of a table. Each broker has a replica of each partition.
struct Load {
    name: &'static str,
    brokers: u32,
    partitions: u32,
    work: Work,
    target: Option<(Column, Bound)>,
}

#[derive(Clone, Copy, PartialEq)]
enum Work {
    /// Produces this many records per second.
    Rate(u32),
    Synced,
    Unsynced,
    CatchUp,
    /// Accepts one record of a queue at a time.
    Settle,
    /// Produces to a queue with waiting workers.
    ToHandler,
}

#[rustfmt::skip]
const SINGLE_LOADS: [Load; 5] = [
    Load { name: "3 replicas, 1 partition, 200/s", brokers: 3, partitions: 1, work: Work::Rate(200),
        target: Some((WAKE_UPS, Bound::AtMost(10.0))) },
    Load { name: "3 replicas, 6 partitions, 2,000/s", brokers: 3, partitions: 6, work: Work::Rate(2000),
        target: Some((P50, Bound::Below(2.0))) },
    Load { name: "1 replica, 6 partitions, 2,000/s", brokers: 1, partitions: 6, work: Work::Rate(2000), target: None },
    Load { name: "3 replicas, queue, one settled record", brokers: 3, partitions: 1, work: Work::Settle, target: None },
    Load { name: "3 replicas, queue, produce to handler", brokers: 3, partitions: 1, work: Work::ToHandler,
        target: None },
];

#[rustfmt::skip]
const BULK_LOADS: [Load; 4] = [
    Load { name: "3 replicas, synced", brokers: 3, partitions: 6, work: Work::Synced,
        target: Some((CPU_PER_GB, Bound::AtMost(5.0))) },
    Load { name: "1 replica, synced", brokers: 1, partitions: 6, work: Work::Synced, target: None },
    Load { name: "1 replica, not synced", brokers: 1, partitions: 6, work: Work::Unsynced, target: None },
    Load { name: "1 replica, catch-up reads", brokers: 1, partitions: 6, work: Work::CatchUp, target: None },
];

/// Measures all loads. With a baseline, each load has two more rows: the baseline's figures, and the ratios to them.
pub(crate) fn measure(dir: &Path, scale: &Scale, baseline: Option<&Path>, report: &mut Report) -> Outcome<()> {
    let program = broker_process::program()?;
    for (title, columns, loads) in [
        ("Single records, synced, linger 0: latency, and the cost to all brokers", &SINGLE, &SINGLE_LOADS[..]),
        ("Bulk, 1 KiB, 6 partitions: throughput, and the cost to all brokers", &BULK, &BULK_LOADS[..]),
    ] {
        let (mut rows, mut targets) = (Vec::new(), Vec::new());
        for load @ Load { name, target, .. } in loads {
            let turn = |program: &Path| {
                load.turn(program, dir, scale).map_err(|error| format!("{}, {name}: {error}", program.display()))
            };
            let (mut ours, mut theirs) = (Vec::new(), Vec::new());
            for _ in 0..scale.rounds {
                ours.push(turn(&program)?);
                theirs.extend(baseline.map(turn).transpose()?);
            }
            rows.push(row(*name, columns, |column| spread(&ours, column)));
            if baseline.is_some() {
                rows.push(row(format!("{name}: baseline"), columns, |column| spread(&theirs, column)));
                rows.push(row(format!("{name}: ratio"), columns, |column| ratio(&ours, &theirs, column)));
            }
            if let Some((column, bound)) = *target {
                targets.push(Target::new(format!("{name}, {}", column.0), bound, spread(&ours, column).median));
            }
        }
        report.add(table(title, columns, rows, targets));
    }
    Ok(())
}

impl Load {
    /// Measures the load once on new brokers, which are then killed.
    fn turn(&self, program: &Path, dir: &Path, scale: &Scale) -> Outcome<Figures> {
        let data_dir = tempfile::tempdir_in(dir)?;
        let mut cluster = broker_process::prepare_cluster(program, data_dir.path(), self.brokers.try_into()?);
        cluster.form()?;
        let own = OwnClient::connect(program, cluster.bootstrap(), self.partitions)?;
        if !matches!(self.work, Work::Settle | Work::ToHandler) {
            own.create_topic(self.brokers, if self.work == Work::Unsynced { "interval" } else { "commit" })?;
        }
        match self.work {
            Work::Synced | Work::Unsynced => warm_memory(dir, 6 * scale.moved_bytes_min)?,
            Work::CatchUp => own.produce(None, 1).map(drop)?,
            Work::Rate(_) | Work::Settle | Work::ToHandler => {}
        }
        settle(dir)?;
        let mut passes = 0;
        Figures::measure(&broker_process::process_ids(&cluster), scale.peer_seconds, |seconds| {
            passes += 1;
            self.pass(&own, &format!("queue-{passes}"), seconds)
        })
    }

    fn pass(&self, own: &OwnClient, queue: &str, seconds: u32) -> Outcome<Pass> {
        let OwnClient { runtime, client, bootstrap, .. } = own;
        let create_queue = || runtime.block_on(loads::create_queue(client, queue, self.brokers));
        let (records, latency_ms) = match self.work {
            Work::Rate(rate) => return own.produce(Some(rate), seconds),
            Work::Synced | Work::Unsynced => return own.produce(None, seconds),
            Work::CatchUp => return own.consume(seconds),
            Work::Settle => {
                let records = u64::from(seconds) * loads::SINGLE_ACKS_PER_SECOND;
                (records, runtime.block_on(loads::single_acks_on(client, create_queue()?, records))?)
            }
            Work::ToHandler => {
                let records = u64::from(seconds) * loads::RATE;
                let latency_ms = loads::fixed_rate_on(runtime, client, bootstrap, &create_queue()?, records)?;
                (loads::WARM_UP_RECORDS + records, latency_ms)
            }
        };
        Ok(Pass { records: records as f64, records_per_second: f64::NAN, latency_ms })
    }
}
