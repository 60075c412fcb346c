//! Async requests to the storage thread of a log.

use std::error::Error;
use std::io;
use std::time::Duration;

use tidelog_log::storage::{Completion, LogHandle, Request, SubmitError};
use tidelog_log::{LogWriter, WriteError};
use tokio::sync::oneshot;

use crate::tasks::{TaskKind, spawn};

/// How long to wait before retrying when the storage queue is full. The queue drains at the speed of the disk.
const QUEUE_RETRY: Duration = Duration::from_millis(1);

/// Sends a request to the storage thread. Waits while the thread's queue is full, which is the group's back-pressure.
///
/// The thread is woken after the other tasks that are ready have run. So the partitions of one request share a sync.
pub(crate) async fn submit(handle: &LogHandle, mut request: Request) -> io::Result<()> {
    loop {
        match handle.submit_plugged(request) {
            Ok(None) => return Ok(()),
            Ok(Some(plug)) => {
                spawn(TaskKind::Detached, "unplug", async move {
                    tokio::task::yield_now().await;
                    drop(plug);
                });
                return Ok(());
            }
            Err(SubmitError::Full(refused)) => request = refused,
            Err(error) => return Err(io::Error::other(error.to_string())),
        }
        tokio::time::sleep(QUEUE_RETRY).await;
    }
}

/// Closes or abandons a log, depending on the request that `end` builds. The request runs after all earlier requests.
pub(crate) async fn end_log(handle: &LogHandle, end: fn(Completion<(), WriteError>) -> Request) -> io::Result<()> {
    let (sender, ended) = oneshot::channel();
    submit(handle, end(Box::new(move |outcome| drop(sender.send(outcome))))).await?;
    ended.await.map_err(|_| io::Error::from(io::ErrorKind::BrokenPipe))?.map_err(io::Error::other)
}

/// Runs `work` with the log writer, after all earlier requests, and waits for the result.
pub(crate) async fn with_writer<E: Into<Box<dyn Error + Send + Sync>> + Send + 'static>(
    handle: &LogHandle,
    work: impl FnOnce(&mut LogWriter) -> Result<(), E> + Send + 'static,
) -> io::Result<()> {
    ask_writer(handle, work).await?.map_err(io::Error::other)
}

/// Like [`with_writer`], but returns the result of `work` unchanged, even if it is an error.
pub(crate) async fn ask_writer<T: Send + 'static>(
    handle: &LogHandle,
    work: impl FnOnce(&mut LogWriter) -> T + Send + 'static,
) -> io::Result<T> {
    let (sender, done) = oneshot::channel();
    // The send fails only if the caller has stopped waiting, so its result is ignored.
    let exclusive = Box::new(move |writer: &mut LogWriter| drop(sender.send(work(writer))));
    submit(handle, Request::Exclusive(exclusive)).await?;
    done.await.map_err(|_| io::ErrorKind::BrokenPipe.into())
}
