//! Measures the limits of this machine, and how close Tidelog gets to them, in the same run.
//!
//! Batches are uncompressed and made before the clock starts; only their bytes count.

#![forbid(unsafe_code)]

mod append;
mod durable;
mod lookup;
mod open;
mod read;
mod sample_log;
mod scale;

use std::path::Path;
use std::process::ExitCode;

use clap::{Parser, ValueEnum};

use scale::Scale;
use tidelog_benches::Outcome;
use tidelog_benches::program::{self, Options};
use tidelog_benches::report::Report;

/// Measures the limits of this machine, and how close Tidelog gets to them.
#[derive(Parser)]
#[command(name = "limits")]
struct Arguments {
    #[command(flatten)]
    options: Options,
    /// Number of times to measure each system.
    #[arg(long, default_value_t = 7)]
    rounds: usize,
    /// Benchmarks to run [default: all].
    #[arg(long, value_delimiter = ',')]
    only: Vec<Part>,
}

/// A benchmark.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Part {
    /// Append without sync.
    Append,
    /// Durable append by group commit.
    Durable,
    /// Sequential read.
    Read,
    /// Lookup by offset and by time.
    Lookup,
    /// Opening a log after a clean shutdown and after a kill.
    Open,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    program::run("limits", &arguments.options, |dir, report| arguments.measure(dir, report))
}

impl Arguments {
    /// Runs the requested benchmarks, or all of them.
    fn measure(&self, dir: &Path, report: &mut Report) -> Outcome<()> {
        let scale = &if self.options.quick { Scale::quick() } else { Scale::full(self.rounds) };
        for part in program::parts(&self.only) {
            report.add(match part {
                Part::Append => append::measure(dir, scale)?,
                Part::Durable => durable::measure(dir, scale)?,
                Part::Read => read::measure(dir, scale)?,
                Part::Lookup => lookup::measure(dir, scale)?,
                Part::Open => open::measure(dir, scale)?,
            });
        }
        Ok(())
    }
}
