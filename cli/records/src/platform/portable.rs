//! Reads the state of processes without `/proc`, from `ps` and `sh`.

use std::collections::BTreeSet;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::process::{Command, Stdio};
use std::time::Duration;

use rustix::process::Signal;

use super::ProcessStatus;

/// Whether [`groups_in_session`] can find the processes of a session. The `ps` of macOS prints no session IDs.
pub const LISTS_SESSIONS: bool = false;

/// How long a listener on this machine may take to accept a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(200);

/// Returns the state of a process; `None` if it does not exist.
pub fn process_status(pid: i32) -> Option<ProcessStatus> {
    let mut ps = Command::new("/bin/ps");
    // The start time must read the same in every language and time zone.
    ps.env_clear().env("TZ", "UTC0").args(["-o", "stat=", "-o", "lstart=", "-p", &pid.to_string()]);
    // `ps` must survive Ctrl-C at the terminal, or a running process would count as gone.
    let output = ps.process_group(0).output().ok()?;
    let (state, started) = str::from_utf8(&output.stdout).ok()?.trim().split_once(' ')?;
    Some(ProcessStatus {
        started: crc32fast::hash(started.trim().as_bytes()).into(),
        is_paused: state.starts_with(['T', 't']),
        // The flag `l` marks a zombie whose other threads still hold its ports.
        has_ended: state.starts_with(['Z', 'X']) && !state.contains('l'),
    })
}

/// Returns no group: see [`LISTS_SESSIONS`].
pub fn groups_in_session(_id: i32) -> BTreeSet<i32> {
    BTreeSet::new()
}

/// Checks that this process does not ignore SIGHUP. Returns `false` if the system does not say.
pub(crate) fn heeds_hangups() -> bool {
    // A child inherits an ignored signal, and then survives it.
    let status = Command::new("/bin/sh").args(["-c", "kill -s HUP $$"]).stdin(Stdio::null()).status();
    status.is_ok_and(|status| status.signal() == Some(Signal::HUP.as_raw()))
}

/// Checks whether an address is free to listen on. macOS lets a socket bind 127.0.0.1 although another listens on all
/// interfaces, as the port of a container does, so a connection must fail too.
pub fn is_port_free(address: SocketAddr) -> bool {
    let can_bind = TcpListener::bind(address).is_ok();
    can_bind && TcpStream::connect_timeout(&address, CONNECT_TIMEOUT).is_err()
}

/// Leaves the delay of wake-ups to the system.
pub fn wake_punctually() {}
