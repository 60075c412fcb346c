//! Kills the running commands when tidelog ends, even if it is killed or crashes. Their locks are no longer renewed, so
//! they would run next to their own repetitions.
//!
//! The guard is a shell that reads the process IDs of the commands from a pipe. Only tidelog holds the other end, so
//! the input ends exactly when tidelog does. The shell then kills the commands that are still listed, with their
//! process groups and sessions.

use std::io::{self, Write as _};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};

use rustix::process::Pid;

/// Each line of input is the number of a slot, followed by the ID of a command, or by nothing if the slot is free.
/// The argument is the number of slots. In `/proc/PID/stat`, the group and the session are the third and fourth fields
/// after the name, which may contain line breaks.
const SCRIPT: &str = r#"trap '' HUP INT QUIT TERM
while read -r slot leader; do eval "leader_$slot=\$leader"; done
slot=0 leaders=
while [ $slot -lt $1 ]; do
    eval "leader=\$leader_$slot"
    [ -z "$leader" ] || { kill -s KILL -- "$leader" "-$leader"; leaders="$leaders $leader"; }
    slot=$((slot + 1))
done
[ -z "$leaders" ] || for stat in /proc/[0-9]*/stat; do
    last=
    while read -r line; do last=$line; done <"$stat"
    set -- ${last##*)}
    case "$leaders " in *" $4 "*) kill -s KILL -- "-$3" ;; esac
done"#;

/// The shell that kills the watched commands once this value is dropped, or the process ends.
#[derive(Debug)]
pub(super) struct Guard {
    shell: Child,
    free_slots: Mutex<Vec<usize>>,
}

/// Keeps a command listed with the guard until it is dropped.
#[derive(Debug)]
pub(super) struct Watch<'a> {
    guard: &'a Guard,
    slot: usize,
}

impl Guard {
    /// Starts a guard for at most `slots` commands at a time.
    pub(super) fn start(slots: usize) -> io::Result<Self> {
        let mut command = Command::new("sh");
        // An empty environment cannot fill a slot. A process group of its own keeps the guard alive when a terminal or
        // a supervisor signals the group of tidelog.
        command.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path))).process_group(0);
        command.args(["-c", SCRIPT, "guard", &slots.to_string()]);
        let shell = command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
        Ok(Self { shell, free_slots: Mutex::new((0..slots).collect()) })
    }

    /// Returns the process group of the guard, which receives no signals from a terminal.
    pub(super) fn group(&self) -> Pid {
        Pid::from_child(&self.shell)
    }

    /// Lists a command by the leader of its session. Fails if the guard has been killed.
    pub(super) fn watch(&self, leader: Pid) -> io::Result<Watch<'_>> {
        let slot = self.free_slots().pop().ok_or_else(|| io::Error::other("too many commands are running"))?;
        let watch = Watch { guard: self, slot };
        self.send(&format!("{slot} {}\n", leader.as_raw_nonzero())).map(|()| watch)
    }

    fn send(&self, line: &str) -> io::Result<()> {
        let sent = self.shell.stdin.as_ref().and_then(|mut pipe| pipe.write_all(line.as_bytes()).ok());
        sent.ok_or_else(|| io::Error::other("the shell that guards the commands has ended"))
    }

    fn free_slots(&self) -> MutexGuard<'_, Vec<usize>> {
        self.free_slots.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Watch<'_> {
    fn drop(&mut self) {
        // After a panic, the command may still run, so it stays listed. A guard that has ended needs no update.
        if !std::thread::panicking() {
            drop(self.guard.send(&format!("{}\n", self.slot)));
            self.guard.free_slots().push(self.slot);
        }
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        // Waiting closes the pipe first, so the shell ends at once.
        drop(self.shell.wait());
    }
}
