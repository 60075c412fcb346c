//! `campaign`: searches for violated guarantees with all test methods, and records the work in a ledger.
//!
//! | File | What it does |
//! |---|---|
//! | `layer` | the test methods and the size of their rounds |
//! | `ledger` | `target/campaign/ledger.md`, the record of this checkout's campaigns |

#![forbid(unsafe_code)]

mod layer;
mod ledger;

use std::error::Error;
use std::process::{Command, ExitCode};
use std::time::{Duration, Instant};

use clap::{Parser, ValueEnum};

use crate::layer::Layer;
use crate::ledger::{Entry, Ledger};

/// Searches for violated guarantees with each test method, and adds the results to target/campaign/ledger.md.
///
/// Run it from the top of the source tree. Exit status: 0 if all guarantees hold, 1 if one was violated. For each
/// violation, the ledger lists a command that reproduces it.
#[derive(Parser)]
#[command(name = "campaign")]
struct Arguments {
    /// Total run time in minutes. Each test method gets an equal share, but may exceed it to finish its current round
    /// of tests.
    #[arg(long, default_value_t = 60)]
    minutes: u64,
    /// Test methods to run [default: all].
    #[arg(long = "layer", value_delimiter = ',')]
    layers: Vec<Layer>,
}

fn main() -> ExitCode {
    match run(&Arguments::parse()) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("campaign: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Returns whether all guarantees held.
fn run(arguments: &Arguments) -> Result<bool, Box<dyn Error>> {
    let layers = if arguments.layers.is_empty() { Layer::value_variants() } else { &arguments.layers };
    let each = Duration::from_secs(arguments.minutes * 60) / u32::try_from(layers.len())?;
    let mut ledger = Ledger::read()?;
    let mut is_kept = true;
    'layers: for layer in layers {
        let (begun, mut entry) = (Instant::now(), Entry::new(today()?, commit()?, &layer.name()));
        // Stop this test method at its first violation, which should be investigated before it runs again.
        while begun.elapsed() < each && entry.found.is_empty() {
            let time_left = each.saturating_sub(begun.elapsed());
            let round = layer.round(ledger.total(&layer.name(), "seeds") + entry.count("seeds"), time_left)?;
            if let Some(obstacle) = round.obstacle {
                println!("NOT RUN: {}: {obstacle}", layer.name());
                continue 'layers;
            }
            entry.add(round);
        }
        entry.minutes = (begun.elapsed().as_secs() + 30) / 60;
        is_kept &= entry.found.is_empty();
        println!("{entry}");
        ledger.append(entry)?;
    }
    print!("\nTotals of all campaigns:\n{}", ledger.totals());
    Ok(is_kept)
}

/// Returns the current date in UTC.
fn today() -> Result<String, Box<dyn Error>> {
    said(Command::new("date").args(["-u", "+%F"]))
}

/// Returns the tested commit, with a `+` if there are uncommitted changes.
fn commit() -> Result<String, Box<dyn Error>> {
    let commit = said(Command::new("git").args(["rev-parse", "--short", "HEAD"]))?;
    let changed = said(Command::new("git").args(["status", "--porcelain"]))?;
    Ok(if changed.is_empty() { commit } else { commit + "+" })
}

fn said(command: &mut Command) -> Result<String, Box<dyn Error>> {
    let output = command.output()?;
    if output.status.success() {
        Ok(String::from_utf8(output.stdout)?.trim().to_owned())
    } else {
        Err(format!("{command:?}: {}", output.status).into())
    }
}
