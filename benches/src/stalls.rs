//! Tells the pauses of the machine from those of the measured system.
//!
//! The disk of a virtual machine can stall for a tenth of a second, for example while the host takes back free memory.
//! One such pause sets the p99 of a turn. So a bare loop of syncs runs beside a turn, and stalls with the machine.

use std::io;
use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use crate::Outcome;
use crate::disk_writes::DiskWrites;
use crate::raw::RawFile;

/// The pause between two bare syncs. It is short enough to meet every stall, and adds little load.
const INTERVAL: Duration = Duration::from_millis(20);

/// A bare sync that takes this long has stalled.
const STALL: Duration = Duration::from_millis(40);

/// The last attempt counts in any case, because a system that stalls the disk itself must not be excused.
const ATTEMPTS_MAX: u32 = 3;

const PAGE: [u8; 4096] = [1; 4096];

/// The syncs by which [`BareSync::new`] counts the disk's requests for one sync.
const CALIBRATION_SYNCS: u64 = 20;

/// A file that is overwritten and synced.
#[derive(Debug)]
pub struct BareSync {
    file: RawFile,
    requests_per_sync: u64,
}

/// What the loop has seen during a turn.
#[derive(Clone, Copy, Debug)]
pub struct Watched {
    /// The time of the slowest sync.
    pub longest: Duration,
    /// What the loop itself has written, and the measured system has not.
    pub written: DiskWrites,
}

impl BareSync {
    /// Creates the file in `dir`. The disk must be idle.
    ///
    /// # Errors
    /// If the file system returns an error.
    pub fn new(dir: &Path) -> io::Result<Self> {
        let file = RawFile::create(&dir.join("bare-sync"))?;
        file.write_and_sync(&PAGE, 0)?;
        let before = DiskWrites::of(dir);
        for _ in 0..CALIBRATION_SYNCS {
            file.write_and_sync(&PAGE, 0)?;
        }
        let requests = DiskWrites::of(dir).zip(before).map_or(0, |(now, before)| now.since(before).requests);
        Ok(Self { file, requests_per_sync: requests / CALIBRATION_SYNCS })
    }

    /// Syncs again and again while `turn` runs.
    ///
    /// # Errors
    /// If the turn or a sync fails.
    pub fn watch<T>(&self, turn: impl FnOnce() -> Outcome<T>) -> Outcome<(T, Watched)> {
        thread::scope(|scope| {
            let (running, ended) = mpsc::sync_channel::<()>(0);
            let syncing = scope.spawn(move || {
                let mut watched = Watched { longest: Duration::ZERO, written: DiskWrites { requests: 0, bytes: 0 } };
                while ended.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                    let start = Instant::now();
                    self.file.write_and_sync(&PAGE, 0)?;
                    watched.longest = watched.longest.max(start.elapsed());
                    watched.written.requests += self.requests_per_sync;
                    watched.written.bytes += PAGE.len() as u64;
                }
                io::Result::Ok(watched)
            });
            let result = turn();
            drop(running);
            let watched = syncing.join().map_err(|_| "the thread of the bare syncs panicked")??;
            Ok((result?, watched))
        })
    }
}

/// Repeats an `attempt` that returns the longest bare sync with its result, until that sync has not stalled.
///
/// # Errors
/// If an attempt fails.
pub fn repeat_stalled<T>(mut attempt: impl FnMut() -> Outcome<(T, Duration)>) -> Outcome<T> {
    let mut attempts = 0;
    loop {
        let (result, longest) = attempt()?;
        attempts += 1;
        if longest < STALL {
            return Ok(result);
        }
        if attempts == ATTEMPTS_MAX {
            println!("STALLED: a bare sync took {} ms, and the turn counts with that pause", longest.as_millis());
            return Ok(result);
        }
        eprintln!("a bare sync took {} ms, so the turn is repeated", longest.as_millis());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the number of the attempt that counts, if the attempts have these longest syncs.
    fn counted(longest_ms: &[u64]) -> usize {
        let mut attempts = longest_ms.iter().enumerate();
        repeat_stalled(|| Ok(attempts.next().map(|(number, ms)| (number, Duration::from_millis(*ms))).unwrap()))
            .unwrap()
    }

    #[test]
    fn a_stalled_turn_is_repeated_at_most_twice() {
        assert_eq!(counted(&[39]), 0);
        assert_eq!(counted(&[40, 1]), 1);
        assert_eq!(counted(&[200, 200, 200]), 2);
    }
}
