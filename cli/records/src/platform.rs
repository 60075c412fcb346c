//! What the commands ask of Linux, and the fallbacks for other systems, such as macOS. `--cfg tidelog_portable` selects
//! the fallbacks on Linux too, so that `tests/portable/run` can test them.

#[cfg(all(target_os = "linux", not(tidelog_portable)))]
mod linux;
#[cfg(any(not(target_os = "linux"), tidelog_portable))]
mod portable;

#[cfg(all(target_os = "linux", not(tidelog_portable)))]
pub use linux::*;
#[cfg(any(not(target_os = "linux"), tidelog_portable))]
pub use portable::*;

/// The state of a process.
#[derive(Clone, Copy, Debug)]
pub struct ProcessStatus {
    /// Depends on the start time, and so tells apart two processes that had the same ID.
    pub started: u64,
    pub is_paused: bool,
    /// Whether it is a zombie that holds no files or ports any more.
    pub has_ended: bool,
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::process::Command;

    use rustix::process::{Pid, Signal};
    use tidelog_testkit::{Process, poll};

    use super::*;

    #[test]
    fn a_process_is_followed_from_its_start_to_its_end() {
        let mut child = Process::spawn(Command::new("sleep").arg("600"));
        let pid = Pid::from_child(&child.0).as_raw_nonzero().get();
        let first = process_status(pid).unwrap();
        assert!(!first.is_paused && !first.has_ended, "{first:?}");

        child.signal(Signal::STOP);
        let paused = poll("it is paused", || process_status(pid).filter(|status| status.is_paused));
        assert_eq!(paused.started, first.started);

        child.signal(Signal::KILL);
        poll("it is a zombie", || process_status(pid).filter(|status| status.has_ended));
        child.wait();
        assert!(process_status(pid).is_none());
    }

    #[test]
    fn a_port_with_a_listener_is_not_free() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        assert!(!is_port_free(listener.local_addr().unwrap()));
    }
}
