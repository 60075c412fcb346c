//! Start time and memory of a broker.

use std::fs;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use tidelog_benches::Outcome;
use tidelog_benches::process_usage::ProcessUsage;
use tidelog_benches::raw::settle;
use tidelog_benches::report::{Bound, Row, Section, Target};
use tidelog_benches::rounds::rows;
use tidelog_benches::samples::Samples;
use tidelog_benches::spread::Spread;

use crate::scale::Scale;
use crate::tidelog::Tidelog;

/// The name of the first topic.
const TOPIC: &str = "topic-1";

/// The name of each measurement and its target, an upper limit in milliseconds or mebibytes.
const FIGURES: [(&str, f64); 5] = [
    ("from nothing to the first ack, ms", 150.0),
    ("idle, resident, MiB", 30.0),
    ("produce to 6 partitions, anonymous at most, MiB", 150.0),
    ("started again after a stop, to the first ack, ms", 500.0),
    ("started again after a kill, to the first ack, ms", 3000.0),
];

pub(crate) fn measure(dir: &Path, scale: &Scale) -> Outcome<Section> {
    let figures = rows(scale.rounds, &[("", ())], |()| turn(&dir.join("life"), scale))?.remove(0).cells;
    let with_limits = || FIGURES.iter().zip(&figures);
    let row = |((name, _), figure): (&(&str, f64), &Spread)| Row { name: (*name).to_owned(), cells: vec![*figure] };
    let target =
        |((name, most), figure): (&(&str, f64), &Spread)| Target::new(*name, Bound::AtMost(*most), figure.median);
    Ok(Section {
        title: "A broker's life; restarts with what one fill of the log leaves",
        columns: vec!["figure"],
        charted: 0,
        rows: with_limits().map(row).collect(),
        targets: with_limits().map(target).collect(),
    })
}

/// Runs a broker from its first start to its last stop. Returns the values in the order of [`FIGURES`].
fn turn(dir: &Path, scale: &Scale) -> Outcome<[f64; FIGURES.len()]> {
    fs::create_dir(dir)?;
    let (tidelog, first_ack) = start(dir, true)?;
    thread::park_timeout(Duration::from_secs(1));
    let idle = ProcessUsage::of(tidelog.broker.process.0.id())?.resident_bytes as f64 / f64::from(1 << 20);
    let (load, seconds) = scale.kept;
    let (_, [loaded]) = Samples::during(&tidelog.broker, &format!("bench produce --topic {TOPIC} {load}"), [seconds])?;
    tidelog.stop()?;
    let (tidelog, after_stop) = start(dir, false)?;
    drop(tidelog.broker);
    let (tidelog, after_kill) = start(dir, false)?;
    tidelog.stop()?;
    fs::remove_dir_all(dir)?;
    Ok([first_ack, idle, loaded.row("").cells[1].max, after_stop, after_kill])
}

/// Starts a broker. Returns the time until it has acknowledged a record, in milliseconds.
fn start(dir: &Path, is_new: bool) -> Outcome<(Tidelog, f64)> {
    settle(dir)?;
    let begun = Instant::now();
    let tidelog = Tidelog::start(dir)?;
    if is_new {
        tidelog.create_topic(6, &[])?;
    }
    tidelog.warm_producer(TOPIC, |producer| producer)?;
    Ok((tidelog, begun.elapsed().as_secs_f64() * 1e3))
}
