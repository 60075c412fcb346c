//! Runs brokers for a long time, both loaded and idle. Checks records, memory, CPU time and consumer groups.
//!
//! The program fails if a target is missed.

#![forbid(unsafe_code)]

mod groups;
mod load;

use std::process::ExitCode;

use clap::{Parser, ValueEnum};
use tidelog_benches::program::{self, Options};

/// Runs brokers under a steady load, then idle, and fails if they miss a target.
#[derive(Parser)]
#[command(name = "soak")]
struct Arguments {
    #[command(flatten)]
    options: Options,
    /// Seconds of load after the warm-up.
    #[arg(long, default_value_t = 120, value_parser = clap::value_parser!(u64).range(4..=86_400))]
    seconds: u64,
    /// Benchmarks to run [default: all].
    #[arg(long, value_delimiter = ',')]
    only: Vec<Part>,
}

/// A benchmark.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Part {
    /// Resource use of a broker under load, and while it is idle afterwards.
    Load,
    /// A broker with many unused partitions.
    Idle,
    /// Many consumer groups that commit offsets to a cluster of three brokers.
    Groups,
    /// A mostly idle consumer group that receives occasional records from a cluster of three brokers.
    Members,
}

fn main() -> ExitCode {
    let Arguments { options, seconds, only } = Arguments::parse();
    let is_quick = options.quick;
    program::run("soak", &options, |dir, report| {
        report.is_strict = !is_quick;
        for part in program::parts(&only) {
            report.add(match part {
                Part::Load => load::under_load(&dir.join("load"), seconds, is_quick)?,
                Part::Idle => load::unused_partitions(&dir.join("idle"), is_quick)?,
                Part::Groups => groups::committing(&dir.join("groups"), is_quick)?,
                Part::Members => groups::idle(&dir.join("members"), is_quick)?,
            });
        }
        Ok(())
    })
}
