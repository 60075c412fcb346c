//! Runs each command in a session of its own, and signals all processes in it. A process group is not enough, because
//! `timeout` and shells with job control create further groups.

use std::process::Stdio;
use std::sync::LazyLock;

use rustix::process::{Pid, Signal, kill_process_group};
use tidelog_records::platform;
use tokio::process::Command;

/// Whether the program `setsid` works. Without it, starting a process in a new session would need unsafe code.
static HAS_SETSID: LazyLock<bool> = LazyLock::new(|| {
    let mut probe = std::process::Command::new("setsid");
    probe.args(["sh", "-c", ":"]).stdin(Stdio::null()).stderr(Stdio::null());
    platform::LISTS_SESSIONS && probe.status().is_ok_and(|status| status.success())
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
    let id = leader.as_raw_nonzero().get();
    let mut groups = platform::groups_in_session(id);
    groups.insert(id);
    groups.into_iter().filter_map(Pid::from_raw).filter(|group| kill_process_group(*group, signal).is_ok()).count() > 0
}
