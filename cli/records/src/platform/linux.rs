//! Reads the state of processes from `/proc`.

use std::collections::BTreeSet;
use std::fs;
use std::net::{SocketAddr, TcpListener};
use std::num::NonZero;

use rustix::thread::set_current_timer_slack;

use super::ProcessStatus;

/// Whether [`groups_in_session`] can find the processes of a session.
pub const LISTS_SESSIONS: bool = true;

/// Returns the state of a process; `None` if it does not exist.
pub fn process_status(pid: i32) -> Option<ProcessStatus> {
    let text = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // Split at the last `)`: the process name before it may itself contain spaces and parentheses.
    let fields: Vec<&str> = text.rsplit_once(')')?.1.split_whitespace().collect();
    let state = fields.first()?;
    let has_threads = || fs::read_dir(format!("/proc/{pid}/task")).is_ok_and(|threads| threads.count() > 1);
    Some(ProcessStatus {
        // Clock ticks since boot.
        started: fields.get(19)?.parse().ok()?,
        is_paused: state.starts_with(['T', 't']),
        // A zombie keeps its ports until its last thread has ended.
        has_ended: state.starts_with(['Z', 'X']) && !has_threads(),
    })
}

/// Returns the process groups in a session.
pub fn groups_in_session(id: i32) -> BTreeSet<i32> {
    // A process may end at any time, so errors are ignored.
    let processes = fs::read_dir("/proc").into_iter().flatten().flatten();
    let processes = processes.filter(|entry| entry.file_name().as_encoded_bytes().iter().all(u8::is_ascii_digit));
    let ids = processes.filter_map(|entry| group_and_session(&fs::read(entry.path().join("stat")).ok()?));
    ids.filter(|(_, session)| *session == id).map(|(group, _)| group).collect()
}

/// Parses `/proc/PID/stat`: `PID (NAME) STATE PARENT GROUP SESSION ...`. The name may contain any bytes.
fn group_and_session(stat: &[u8]) -> Option<(i32, i32)> {
    let fields = str::from_utf8(stat.rsplit(|byte| *byte == b')').next()?).ok()?;
    let mut ids = fields.split_ascii_whitespace().skip(2).map(|id| id.parse().ok().filter(|id| *id > 0));
    ids.next()?.zip(ids.next()?)
}

/// Checks that this process does not ignore SIGHUP. Returns `false` if the system does not say.
pub(crate) fn heeds_hangups() -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| u128::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    // The lowest bit stands for signal 1, which is SIGHUP.
    ignored.is_some_and(|ignored| ignored & 1 == 0)
}

/// Checks whether an address is free to listen on.
pub fn is_port_free(address: SocketAddr) -> bool {
    TcpListener::bind(address).is_ok()
}

/// Asks the kernel not to delay the wake-ups of this thread, which it may do by 50 µs. A failure costs only that.
pub fn wake_punctually() {
    let _ = set_current_timer_slack(Some(NonZero::<u64>::MIN));
}
