//! Reads the resource usage of a process from `/proc`.

use std::fs;
use std::io;

use rustix::param::clock_ticks_per_second;

/// Resources that a process has used so far.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ProcessUsage {
    /// User and system CPU time of all threads, including finished ones, in seconds. Its resolution is a tick, 10 ms on
    /// most machines.
    pub cpu_seconds: f64,
    /// Resident memory, including pages of mapped files.
    pub resident_bytes: u64,
    /// Resident memory that is not backed by a file.
    pub resident_anonymous_bytes: u64,
    /// Open files, sockets and other descriptors.
    pub open_descriptors: usize,
}

impl ProcessUsage {
    /// Reads the usage of a running process.
    ///
    /// # Errors
    /// If the process does not exist, or `/proc` lacks a value.
    pub fn of(process_id: u32) -> io::Result<Self> {
        let read = |file: &str| fs::read_to_string(format!("/proc/{process_id}/{file}"));
        let untold = |what: &str| io::Error::new(io::ErrorKind::InvalidData, format!("/proc does not contain {what}"));
        let ticks = cpu_ticks(&read("stat")?).ok_or_else(|| untold("processor times"))?;
        let status = read("status")?;
        let memory = |key: &str| status_bytes(&status, key).ok_or_else(|| untold(key));
        Ok(Self {
            cpu_seconds: ticks as f64 / clock_ticks_per_second() as f64,
            resident_bytes: memory("VmRSS")?,
            resident_anonymous_bytes: memory("RssAnon")?,
            open_descriptors: fs::read_dir(format!("/proc/{process_id}/fd"))?.count(),
        })
    }
}

/// Returns the CPU seconds that the running processes of another process group have used.
///
/// # Errors
/// If `/proc` cannot be read.
pub fn group_cpu_seconds(group_id: u32) -> io::Result<f64> {
    let ticks: u64 = group_members(&[group_id])?.iter().map(|(_, ticks)| ticks).sum();
    Ok(ticks as f64 / clock_ticks_per_second() as f64)
}

/// Returns the id and the CPU ticks of each process in these process groups.
pub(crate) fn group_members(groups: &[u32]) -> io::Result<Vec<(u32, u64)>> {
    let member = |entry: fs::DirEntry| {
        let id = entry.file_name().to_str()?.parse().ok()?;
        let stat = fs::read_to_string(entry.path().join("stat")).ok()?;
        let group: u32 = stat.rsplit_once(')')?.1.split_ascii_whitespace().nth(2)?.parse().ok()?;
        groups.contains(&group).then_some((id, cpu_ticks(&stat)?))
    };
    Ok(fs::read_dir("/proc")?.flatten().filter_map(member).collect())
}

/// Returns the sum of user and system time, which are fields 14 and 15 of `/proc/PID/stat`. Parsing starts after field
/// 2, the program name in parentheses, because that name may contain spaces.
pub(crate) fn cpu_ticks(stat: &str) -> Option<u64> {
    let (_, behind_name) = stat.rsplit_once(')')?;
    let mut times = behind_name.split_ascii_whitespace().skip(11).map(str::parse::<u64>);
    Some(times.next()?.ok()? + times.next()?.ok()?)
}

/// Returns the value of a line such as `VmRSS: 1234 kB`.
fn status_bytes(status: &str, key: &str) -> Option<u64> {
    let value = status.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix(':'))?;
    let kibibytes: u64 = value.trim().strip_suffix("kB")?.trim().parse().ok()?;
    Some(kibibytes * 1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_and_memory_are_found() {
        let stat = "42 (a) b) S 1 42 42 0 -1 4194304 1 2 3 4 150 25 0 0 20 0 9 0 100 1000 200";
        assert_eq!(cpu_ticks(stat), Some(175));
        assert_eq!(status_bytes("Name:\tx\nVmHWM:\t   8 kB\nVmRSS:\t   4 kB\n", "VmRSS"), Some(4096));
    }

    #[test]
    fn this_process_has_used_something() {
        let usage = ProcessUsage::of(std::process::id()).unwrap();
        assert!(usage.resident_bytes >= usage.resident_anonymous_bytes && usage.resident_anonymous_bytes > 0);
        assert!(usage.open_descriptors > 2);
    }
}
