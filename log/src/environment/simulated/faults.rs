//! Planned faults.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;

use rustix::io::Errno;

/// When the power fails relative to an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CrashPoint {
    /// Before the operation.
    Before,
    /// During the operation: a write is partial, any other operation has no effect.
    Torn,
    /// After the operation, before its result is returned.
    After,
}

/// The requests that an injected fault affects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FaultTarget {
    /// Positioned reads of files. Reads through a mapping are not affected, because on a real machine they raise SIGBUS
    /// instead of returning an error.
    Read,
    /// Positioned writes. A failed write is partial.
    Write,
    /// `allocate` and `set_len`.
    Resize,
    /// Syncs of files, directories and the file system. A failed sync loses the unsynced data, even if a later sync
    /// succeeds.
    Sync,
    /// Creating, renaming and removing names.
    Name,
    /// Opening a file or a directory. It fails with `EMFILE` instead of `EIO`.
    Open,
    /// Mapping a file. It fails with `ENOMEM` instead of `EIO`.
    Map,
}

/// The fault, if any, to inject into a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Proceed,
    /// The request fails with EIO.
    Fail,
    /// The power fails during the request.
    Crash(CrashPoint),
}

/// Counts requests and selects the fault to inject into each.
#[derive(Debug, Default)]
pub(super) struct Faults {
    /// Number of operations in this run, which is also the number of the next operation.
    pub(super) operations: u64,
    /// Whether the power has failed. If so, every request fails.
    pub(super) down: bool,
    crash_at: Option<(u64, CrashPoint)>,
    /// How many requests of each kind have been made so far.
    seen: BTreeMap<FaultTarget, u64>,
    /// The requests that fail, by number. Each kind of request is numbered separately.
    failing: Vec<(FaultTarget, Range<u64>)>,
}

impl Faults {
    pub(super) fn crash_at(&mut self, operation: u64, point: CrashPoint) {
        assert!(operation >= self.operations, "operation {operation} is past: {} were done", self.operations);
        self.crash_at = Some((operation, point));
    }

    /// Fails each request of kind `target` whose number is in `which`. The next such request has number 0.
    pub(super) fn fail(&mut self, target: FaultTarget, which: &Range<u64>) {
        let seen = self.seen.get(&target).copied().unwrap_or_default();
        self.failing.push((target, seen.saturating_add(which.start)..seen.saturating_add(which.end)));
    }

    /// Cancels all planned faults.
    pub(super) fn clear(&mut self) {
        self.crash_at = None;
        self.failing.clear();
    }

    /// Counts an operation of kind `target` and returns the fault to inject into it, if any.
    ///
    /// # Errors
    /// The power has already failed.
    pub(super) fn admit(&mut self, target: FaultTarget) -> io::Result<Verdict> {
        self.check_power()?;
        let number = self.operations;
        self.operations += 1;
        let fails = self.fails(target);
        match self.crash_at {
            Some((crashing, point)) if crashing == number => {
                self.down = true;
                Ok(Verdict::Crash(point))
            }
            _ if fails => Ok(Verdict::Fail),
            _ => Ok(Verdict::Proceed),
        }
    }

    /// Returns the fault for a read. Reads do not change the disk, so they do not advance the operation counter.
    ///
    /// # Errors
    /// The power has already failed.
    pub(super) fn admit_read(&mut self) -> io::Result<Verdict> {
        self.check_power()?;
        Ok(if self.fails(FaultTarget::Read) { Verdict::Fail } else { Verdict::Proceed })
    }

    /// Counts a request for a descriptor or a mapping. Like a read, it does not advance the operation counter.
    ///
    /// # Errors
    /// `errno` if the request is planned to fail, or the power has failed.
    pub(super) fn acquire(&mut self, target: FaultTarget, errno: Errno) -> io::Result<()> {
        self.check_power()?;
        if self.fails(target) { Err(errno.into()) } else { Ok(()) }
    }

    /// # Errors
    /// The power has failed.
    pub(super) fn check_power(&self) -> io::Result<()> {
        if self.down { Err(machine_is_down()) } else { Ok(()) }
    }

    fn fails(&mut self, target: FaultTarget) -> bool {
        let seen = self.seen.entry(target).or_default();
        let number = *seen;
        *seen += 1;
        self.failing.iter().any(|(failing, which)| *failing == target && which.contains(&number))
    }
}

/// Returns the error with which every request fails after a power loss.
pub(super) fn machine_is_down() -> io::Error {
    io::Error::other("the simulated machine is down")
}
