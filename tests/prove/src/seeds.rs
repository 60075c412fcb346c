//! Runs many simulated clusters in parallel.

use std::fs;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::process::Command;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

/// The exit status that `simulate` returns if no client noticed a fault.
const NOTHING_PROVEN: i32 = 2;

/// The result of several seeds.
#[derive(Debug, Default)]
pub struct Simulated {
    /// Number of seeds that prove nothing, because no client noticed a fault.
    pub idle: u64,
    /// The failed seeds with their output.
    pub failed: Vec<(u64, String)>,
}

/// Runs the binary `simulate` for each seed, with these options. Stores temporary files in `dir`.
///
/// # Errors
/// Fails if the binary cannot be started.
pub fn simulate_seeds(simulate: &Path, options: &[&str], dir: &Path, seeds: Range<u64>) -> io::Result<Simulated> {
    let (next, simulated) = (AtomicU64::new(seeds.start), Mutex::new(Simulated::default()));
    let run = || -> io::Result<()> {
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if !seeds.contains(&seed) {
                return Ok(());
            }
            let history = dir.join(format!("{seed}.history"));
            let mut command = Command::new(simulate);
            let output = command.arg(seed.to_string()).args(options).arg("--history").arg(&history).output()?;
            // A run that ended early may have written no history.
            fs::remove_file(&history).ok();
            let Ok(mut simulated) = simulated.lock() else { return Ok(()) };
            if output.status.code() == Some(NOTHING_PROVEN) {
                simulated.idle += 1;
            } else if !output.status.success() {
                let said = [&output.stdout, &output.stderr].map(|said| String::from_utf8_lossy(said));
                simulated.failed.push((seed, format!("{}\n{}", output.status, said.concat())));
            }
        }
    };
    thread::scope(|scope| {
        let threads = thread::available_parallelism().map_or(1, usize::from);
        let threads: Vec<_> = (0..threads).map(|_| scope.spawn(run)).collect();
        threads.into_iter().try_for_each(|thread| thread.join().unwrap_or_else(|_| Err(io::ErrorKind::Other.into())))
    })?;
    simulated.into_inner().map_err(|_| io::ErrorKind::Other.into())
}
