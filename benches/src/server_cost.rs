//! Counts what a load costs the servers: CPU time, wake-ups and system calls.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::Path;
use std::process::{Command, Stdio};

use rustix::param::clock_ticks_per_second;
use tidelog_testkit::Process;

use crate::Outcome;
use crate::process_usage::{cpu_ticks, group_cpu_seconds, group_members};

/// The tracepoint that every system call passes.
const SYSTEM_CALL: &str = "raw_syscalls:sys_enter";

/// What the servers used during a load.
#[derive(Clone, Copy, Debug)]
pub struct ServerCost {
    /// User and system CPU time.
    pub cpu_seconds: f64,
    /// The part of the CPU time that the JIT compilers of JVMs used. It is small once they are warm.
    pub compiler_seconds: f64,
    /// Voluntary context switches of all threads that still exist at the end of the load.
    pub wake_ups: u64,
}

impl ServerCost {
    /// Runs `load`, and returns its result and its cost to the process groups `groups`.
    ///
    /// # Errors
    /// If the load fails, or `/proc` cannot be read.
    pub fn during<T>(groups: &[u32], load: impl FnOnce() -> Outcome<T>) -> Outcome<(T, Self)> {
        let cpu_seconds = || groups.iter().copied().map(group_cpu_seconds).sum::<io::Result<f64>>();
        let (before, cpu_before) = (threads(groups)?, cpu_seconds()?);
        let result = load()?;
        let mut cost = Self { cpu_seconds: cpu_seconds()? - cpu_before, compiler_seconds: 0.0, wake_ups: 0 };
        for (id, now) in threads(groups)? {
            let then = before.get(&id).copied().unwrap_or_default();
            cost.wake_ups += now.wake_ups.saturating_sub(then.wake_ups);
            let ticks = now.compiler_ticks.saturating_sub(then.compiler_ticks);
            cost.compiler_seconds += ticks as f64 / clock_ticks_per_second() as f64;
        }
        Ok((result, cost))
    }
}

/// Runs `load`, and returns its result and the system calls of the process groups `groups`. The count is `None` if
/// `perf` is missing or may not use tracepoints. Counting slows every call down, so the load must not be timed.
///
/// # Errors
/// If the load fails, or `/proc` cannot be read.
pub fn system_calls<T>(groups: &[u32], load: impl FnOnce() -> Outcome<T>) -> Outcome<(T, Option<u64>)> {
    let ids: Vec<String> = group_members(groups)?.iter().map(|(id, _)| id.to_string()).collect();
    let mut command = Command::new("perf");
    // The shell starts when the counters run, and ends the count when its input is closed.
    command.args(["stat", "-x,", "-e", SYSTEM_CALL, "-p", &ids.join(","), "--", "sh", "-c", "echo; exec cat"]);
    let perf = Process::start_until_ready(command.stdin(Stdio::piped()).stderr(Stdio::piped()));
    let result = load()?;
    let count = perf.ok().and_then(|(mut perf, _)| {
        drop(perf.0.stdin.take());
        counted(&perf.errors())
    });
    Ok((result, count))
}

/// Returns the count in the output of `perf stat`.
fn counted(printed: &str) -> Option<u64> {
    printed.lines().find(|line| line.contains(SYSTEM_CALL))?.split(',').next()?.parse().ok()
}

/// The counters of a thread since its start.
#[derive(Clone, Copy, Default)]
struct ThreadUsage {
    wake_ups: u64,
    compiler_ticks: u64,
}

/// Returns the counters of each thread, by its id.
fn threads(groups: &[u32]) -> io::Result<BTreeMap<u32, ThreadUsage>> {
    let folders = group_members(groups)?.into_iter().flat_map(|(id, _)| fs::read_dir(format!("/proc/{id}/task")));
    Ok(folders.flatten().filter_map(|entry| thread(&entry.ok()?.path())).collect())
}

/// Reads the id and the counters of a thread, unless it has ended.
fn thread(dir: &Path) -> Option<(u32, ThreadUsage)> {
    let status = fs::read_to_string(dir.join("status")).ok()?;
    let field = |key: &str| status.lines().find_map(|line| line.strip_prefix(key)).map(str::trim);
    let is_compiler = field("Name:")?.ends_with("CompilerThre");
    let compiler_ticks = if is_compiler { cpu_ticks(&fs::read_to_string(dir.join("stat")).ok()?)? } else { 0 };
    let wake_ups = field("voluntary_ctxt_switches:")?.parse().ok()?;
    Some((field("Pid:")?.parse().ok()?, ThreadUsage { wake_ups, compiler_ticks }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_count_is_not_zero() {
        assert_eq!(counted("1234,,raw_syscalls:sys_enter,5678,100.00,,\n"), Some(1234));
        assert_eq!(counted("<not counted>,,raw_syscalls:sys_enter,0,100.00,,\n"), None);
        assert_eq!(counted("event syntax error: 'raw_syscalls:sys_enter'\n"), None);
    }
}
