//! Runs a shell command, and stops it together with its children.

use std::io::{self, Write as _};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use futures_util::future::maybe_done;
use rustix::process::{Pid, Signal};
use tidelog_proto::queue::RESULT_BYTES_MAX;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::Command;
use tokio::time::timeout;

use super::guard::Guard;
use super::session::signal;

/// The time between SIGTERM and SIGKILL.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// How long to keep reading a command's output after it exits. The limit is needed because a background process may
/// keep the pipes open.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// The buffer size for reading a pipe. This many bytes are also kept from the end of a command's standard error.
const READ_BYTES: usize = 4096;

/// The result of a command that exited without being stopped by tidelog.
#[derive(Debug)]
pub(super) struct Exit {
    pub(super) status: ExitStatus,
    /// The captured standard output, if any. It is truncated to `RESULT_BYTES_MAX + 1` bytes, which is enough to detect
    /// an oversized result.
    pub(super) stdout: Vec<u8>,
    /// The last non-blank line of standard error.
    pub(super) last_error: Option<String>,
}

/// Runs a [shell](super::session::shell) with `input` on its standard input, and forwards its standard error. If `stop`
/// completes first, terminates the command, waits for it to exit, and returns `None`.
pub(super) async fn run(
    guard: &Guard,
    mut command: Command,
    input: &[u8],
    stop: impl Future,
) -> io::Result<Option<Exit>> {
    let mut child = command.stdin(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let leader = child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?));
    let leader = leader.ok_or_else(|| io::Error::other("the process has no ID"))?;
    let watch = guard.watch(leader)?;
    let (stdin, stdout, stderr) = (child.stdin.take(), child.stdout.take(), child.stderr.take());
    let (mut result, mut errors) = (Vec::new(), Vec::new());
    let status = {
        let pipes = maybe_done(async {
            // Ignore write errors, because a command is allowed to exit without reading its input.
            let feed = async {
                let mut stdin = stdin?;
                stdin.write_all(b"\n").await.ok()?;
                stdin.write_all(input).await.ok()
            };
            let keep = |bytes: &[u8]| result.extend(bytes.iter().take(RESULT_BYTES_MAX + 1 - result.len()));
            let forward = |bytes: &[u8]| {
                drop(io::stderr().write_all(bytes));
                errors.extend_from_slice(bytes);
                errors.drain(..errors.len().saturating_sub(READ_BYTES));
            };
            tokio::join!(feed, read(stdout, keep), read(stderr, forward));
        });
        tokio::pin!(pipes);
        let status = tokio::select! {
            biased;
            status = child.wait() => Some(status),
            _ = stop => None,
            never = async { pipes.as_mut().await; std::future::pending().await } => never,
        };
        if let Some(status) = &status {
            _ = timeout(DRAIN_TIMEOUT, pipes).await;
            // The children of a failed command would run next to its retry.
            if !status.as_ref().is_ok_and(ExitStatus::success) {
                signal(leader, Signal::KILL);
            }
        } else {
            if !signal(leader, Signal::TERM) {
                // The process has not reached its session yet, so the script has not started.
                drop(child.start_kill());
            }
            // The shell may exit before its children do. The children keep the pipes open, so also wait for the
            // pipes to close.
            drop(
                timeout(STOP_TIMEOUT, async {
                    pipes.await;
                    child.wait().await
                })
                .await,
            );
            signal(leader, Signal::KILL);
            drop(child.wait().await);
        }
        status
    };
    drop(watch);
    let errors = String::from_utf8_lossy(&errors);
    let last_error = errors.rsplit(['\n', '\r']).map(str::trim).find(|line| !line.is_empty()).map(str::to_owned);
    Ok(status.transpose()?.map(|status| Exit { status, stdout: result, last_error }))
}

/// Reads a pipe to its end.
async fn read(pipe: Option<impl AsyncRead + Unpin>, mut take: impl FnMut(&[u8])) {
    let Some(mut pipe) = pipe else { return };
    let mut buffer = vec![0; READ_BYTES];
    while let Ok(length @ 1..) = pipe.read(&mut buffer).await {
        take(&buffer[..length]);
    }
}
