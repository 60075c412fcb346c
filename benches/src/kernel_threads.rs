//! Counts the CPU time of the kernel's threads. They write pages for `syncfs` and for programs that never sync, so the
//! time of a server's own processes lacks that work.

use std::collections::BTreeMap;
use std::fs;
use std::io;

use rustix::param::clock_ticks_per_second;

use crate::process_usage::cpu_ticks;

/// `PF_KTHREAD` among the flags of a process.
const KERNEL_THREAD: u64 = 0x0020_0000;

/// The CPU ticks that each kernel thread has used so far, by its ID.
#[derive(Debug)]
pub struct KernelThreads(BTreeMap<u32, u64>);

impl KernelThreads {
    /// Reads the times.
    ///
    /// # Errors
    /// If `/proc` cannot be read.
    pub fn read() -> io::Result<Self> {
        let processes = fs::read_dir("/proc")?.flatten();
        let stats = processes.filter_map(|entry| fs::read_to_string(entry.path().join("stat")).ok());
        Ok(Self(stats.filter_map(|stat| kernel_thread(&stat)).collect()))
    }

    /// Returns the CPU seconds since `before`, without threads that have ended. Returns `None` if the threads are
    /// hidden, as in a container.
    #[must_use]
    pub fn seconds_since(&self, before: &Self) -> Option<f64> {
        let ticks = self.0.iter().map(|(id, ticks)| ticks.saturating_sub(before.0.get(id).copied().unwrap_or(0)));
        (!self.0.is_empty()).then(|| ticks.sum::<u64>() as f64 / clock_ticks_per_second() as f64)
    }
}

/// Returns the ID and the CPU ticks in `/proc/PID/stat`, if its flags in field 9 are those of a kernel thread.
fn kernel_thread(stat: &str) -> Option<(u32, u64)> {
    let id = stat.split_once(' ')?.0.parse().ok()?;
    let flags: u64 = stat.rsplit_once(')')?.1.split_ascii_whitespace().nth(6)?.parse().ok()?;
    (flags & KERNEL_THREAD != 0).then_some((id, cpu_ticks(stat)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_kernel_threads_count() {
        assert_eq!(kernel_thread("9 (kworker/0:1) I 2 0 0 0 -1 69238880 0 0 0 0 0 25 0 0"), Some((9, 25)));
        assert_eq!(kernel_thread("1 (init) S 0 0 0 0 -1 4194560 1 2 3 4 150 25 0 0"), None);
    }

    #[test]
    fn threads_may_start_and_end() {
        let second = clock_ticks_per_second();
        let before = KernelThreads([(1, second), (2, 50 * second)].into());
        let after = KernelThreads([(1, 3 * second), (3, second)].into());
        assert_eq!(after.seconds_since(&before), Some(3.0));
        assert_eq!(KernelThreads(BTreeMap::new()).seconds_since(&before), None);
    }
}
