//! Handles SIGINT and SIGTERM, so that a program stops its processes and removes its folders before it exits.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use tokio::signal::unix::{SignalKind, signal};

/// Whether SIGINT or SIGTERM has arrived. Relaxed ordering is enough, because the flag guards no other data.
static IS_ASKED: AtomicBool = AtomicBool::new(false);

/// This program was interrupted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this program was interrupted")]
pub struct Interrupted;

/// Catches SIGINT and SIGTERM from now on. They no longer end the program, but make [`check`] fail.
///
/// # Errors
/// If the signal handlers cannot be installed.
pub fn listen() -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let entered = runtime.enter();
    let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    drop(entered);
    let wait = move || {
        runtime.block_on(async {
            tokio::select! {
                _ = interrupt.recv() => {}
                _ = terminate.recv() => {}
            }
        });
        IS_ASKED.store(true, Ordering::Relaxed);
    };
    thread::Builder::new().name("interrupt".to_owned()).spawn(wait)?;
    Ok(())
}

/// Checks for an interruption. Long operations should call it every few seconds.
///
/// # Errors
/// If a signal has arrived.
pub fn check() -> Result<(), Interrupted> {
    if IS_ASKED.load(Ordering::Relaxed) { Err(Interrupted) } else { Ok(()) }
}
