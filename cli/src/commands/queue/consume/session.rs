//! Runs each command in a session of its own, and signals all processes in it. A process group is not enough, because
//! `timeout` and shells with job control create further groups.

use std::collections::BTreeSet;
use std::fs;
use std::process::Stdio;
use std::sync::LazyLock;

use rustix::process::{Pid, Signal, kill_process_group};
use tokio::process::Command;

/// Whether the program `setsid` works. Without it, starting a process in a new session would need unsafe code.
static HAS_SETSID: LazyLock<bool> = LazyLock::new(|| {
    let mut probe = std::process::Command::new("setsid");
    probe.args(["sh", "-c", ":"]).stdin(Stdio::null()).stderr(Stdio::null());
    probe.status().is_ok_and(|status| status.success())
});

/// Returns a command that runs `script` in a shell, which leads a new session; without `setsid`, only a new process
/// group. The shell first waits for a line of input, so that the script never runs before the guard knows its ID.
///
/// The process starts in the group `shelter`. In the group of tidelog, Ctrl-C could reach it. As the leader of a new
/// group, `setsid` would fork.
pub(super) fn shell(script: &str, shelter: Pid) -> Command {
    let mut command = Command::new(if *HAS_SETSID { "setsid" } else { "sh" });
    if *HAS_SETSID {
        command.arg("sh").process_group(shelter.as_raw_nonzero().get());
    } else {
        command.process_group(0);
    }
    command.args(["-c", r#"read -r _ && exec sh -c "$0""#, script]);
    command
}

/// Signals the process group of `leader`, and all other groups in its session. Returns `false` if there is none.
pub(super) fn signal(leader: Pid, signal: Signal) -> bool {
    // A process may end at any time, so errors are ignored.
    let processes = fs::read_dir("/proc").into_iter().flatten().flatten();
    let processes = processes.filter(|entry| entry.file_name().as_encoded_bytes().iter().all(u8::is_ascii_digit));
    let ids = processes.filter_map(|entry| group_and_session(&fs::read(entry.path().join("stat")).ok()?));
    let id = leader.as_raw_nonzero().get();
    let mut groups: BTreeSet<i32> = ids.filter(|(_, session)| *session == id).map(|(group, _)| group).collect();
    groups.insert(id);
    groups.into_iter().filter_map(Pid::from_raw).filter(|group| kill_process_group(*group, signal).is_ok()).count() > 0
}

/// Parses `/proc/PID/stat`: `PID (NAME) STATE PARENT GROUP SESSION ...`. The name may contain any bytes.
fn group_and_session(stat: &[u8]) -> Option<(i32, i32)> {
    let fields = str::from_utf8(stat.rsplit(|byte| *byte == b')').next()?).ok()?;
    let mut ids = fields.split_ascii_whitespace().skip(2).map(|id| id.parse().ok().filter(|id| *id > 0));
    ids.next()?.zip(ids.next()?)
}
