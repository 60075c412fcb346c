//! Measures the time to open a log after a clean shutdown, and after its process was killed.
//!
//! After a kill, the last segment is scanned.

use std::path::Path;
use std::time::Instant;

use tidelog_benches::spread::Spread;

use super::sample_log::{self, SampleLog};
use super::scale::Scale;
use tidelog_benches::Outcome;
use tidelog_benches::report::{Bound, Row, Section, Target};

/// Targets for opening the large log, in seconds.
const CLEAN_SECONDS_WANTED: f64 = 1.0;
const KILLED_SECONDS_WANTED: f64 = 5.0;

/// Batch size, typical for a producer with a short linger.
const BATCH_BYTES: usize = 16 * 1024;

/// Maximum number of measurements of each kind.
const ROUNDS_MAX: usize = 5;

pub(crate) fn measure(dir: &Path, scale: &Scale) -> Outcome<Section> {
    let mut rows = Vec::new();
    for log_bytes in [scale.small_log_bytes, scale.large_log_bytes] {
        let log = &sample_log::write(&dir.join(format!("open-{log_bytes}")), log_bytes, BATCH_BYTES)?;
        let name = format!("{:.1} GiB", log.log_bytes as f64 / f64::from(1 << 30));
        rows.push(Row { name, cells: vec![open(log, true, scale)?, open(log, false, scale)?] });
    }
    let target = |after: &str, seconds, cell: usize| {
        Target::new(format!("{} after a {after}", rows[1].name), Bound::Below(seconds), rows[1].cells[cell].median)
    };
    Ok(Section {
        title: "Open a log, s",
        charted: 0,
        columns: vec!["after a clean stop", "after a kill"],
        targets: vec![target("clean stop", CLEAN_SECONDS_WANTED, 0), target("kill", KILLED_SECONDS_WANTED, 1)],
        rows,
    })
}

/// Measures the time to open a log after a clean shutdown, or after a crash.
///
/// A writer that is dropped without closing leaves the same files as a killed process.
fn open(log: &SampleLog, is_clean: bool, scale: &Scale) -> Outcome<Spread> {
    if !is_clean {
        // Simulate a crash: open the log, and drop its writer without closing it.
        sample_log::open(&log.dir, 0)?.writer.append(&[])?;
    }
    let mut seconds = Vec::new();
    for _ in 0..scale.rounds.min(ROUNDS_MAX) {
        let start = Instant::now();
        let opened = sample_log::open(&log.dir, 0)?;
        seconds.push(start.elapsed().as_secs_f64());
        if opened.report.clean != is_clean {
            return Err(format!("the log was clean: {}, expected {is_clean}", opened.report.clean).into());
        }
        if is_clean {
            opened.writer.close()?;
        }
    }
    Ok(Spread::of(seconds))
}
