//! Effects of more partitions, larger records and more brokers on throughput.

use std::path::Path;

use serde_json::Value;
use tidelog_benches::raw::{settle, wait_for_space};
use tidelog_benches::report::{Bound, Section, Target};
use tidelog_benches::rounds::{Column, Rounds, rows};
use tidelog_benches::{Outcome, broker_process};

use crate::scale::Scale;
use crate::tidelog::Tidelog;

/// Partitions and record sizes, each with its arguments for `tidelog bench`.
const SHAPES: [(&str, (u32, &str)); 7] = [
    ("1 KiB, 1 partition, none", (1, "1024")),
    ("1 KiB, 6 partitions, none", (6, "1024")),
    ("1 KiB, 100 partitions, none", (100, "1024")),
    ("1 KiB, 1,000 partitions, none", (1000, "1024")),
    ("100 B, 6 partitions, none", (6, "100")),
    ("10 KiB, 6 partitions, none", (6, "10240")),
    ("100 KiB, 6 partitions, none", (6, "102400")),
];

/// Target for the throughput of three brokers on one machine, as a fraction of a single broker's throughput.
const SHARE_OF_ONE: f64 = 0.33;

/// Produces to new topics, and reads them back.
pub(crate) fn throughput(dir: &Path, tidelog: &Tidelog, scale: &Scale) -> Outcome<Section> {
    let rows = rows(scale.rounds, &SHAPES, |(partitions, size)| {
        let topic = tidelog.create_topic(*partitions, &[])?;
        settle(dir)?;
        let bench =
            |load| broker_process::run(tidelog.address(), &format!("bench {load} --topic {topic} {}", scale.load_time));
        let figures =
            [bench(format!("produce --size {size}"))?, bench("consume".to_owned())?].map(|report| megabytes(&report));
        tidelog.delete_topic(&topic)?;
        Ok(figures)
    })?;
    let (title, columns) = ("Throughput by partitions and record sizes, MB/s of values", vec!["produced", "consumed"]);
    Ok(Section { title, charted: columns.len(), columns, rows, targets: Vec::new() })
}

/// Compares a single broker with a cluster of three brokers that all lead partitions.
pub(crate) fn three_brokers(dir: &Path, tidelog: &Tidelog, scale: &Scale) -> Outcome<Section> {
    let cluster = broker_process::start_cluster(&dir.join("cluster"))?;
    let produce = |bootstrap: &str| -> Outcome<Vec<f64>> {
        settle(dir)?;
        let report = broker_process::run(bootstrap, &format!("bench produce {}", scale.load_time))?;
        wait_for_space(dir)?;
        Ok(vec![megabytes(&report)])
    };
    let by_three = cluster.bootstrap();
    let rounds = Rounds::run(scale.rounds, &mut [&mut || produce(tidelog.address()), &mut || produce(&by_three)])?;
    cluster.stop()?;
    let columns: [Column; 3] = [
        ("one broker", |round| round[0]),
        ("three brokers", |round| round[1]),
        ("three / one", |round| round[1] / round[0]),
    ];
    let row = rounds.row("1 KiB, 6 partitions", &columns);
    let targets = vec![Target::new("three brokers, to one", Bound::AtLeast(SHARE_OF_ONE), row.cells[2].median)];
    let title = "Produce to one broker and to three on this machine, acks all, MB/s of values";
    Ok(Section::new(title, 2, &columns, vec![row], targets))
}

fn megabytes(report: &Value) -> f64 {
    report["bytes_per_second"].as_f64().unwrap_or(f64::NAN) / 1e6
}
