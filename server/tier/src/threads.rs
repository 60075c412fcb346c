//! Runs file calls that may never return.

use std::sync::Arc;
use std::{io, thread};

use tokio::sync::{Semaphore, oneshot};

use crate::progress::Progress;

/// A bounded number of threads. They are not tokio's, whose runtime would wait for a hanging mount at shutdown.
#[derive(Debug)]
pub(crate) struct Threads {
    /// A thread keeps its permit after its caller has given up.
    permits: Arc<Semaphore>,
}

impl Threads {
    pub(crate) fn new(threads_max: usize) -> Self {
        Self { permits: Arc::new(Semaphore::new(threads_max)) }
    }

    /// Runs `work` on a thread. Fails with `TimedOut` if it gets none in time, or stops reporting progress.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Progress) -> T + Send + 'static,
    ) -> io::Result<T> {
        let progress = Progress::default();
        let running = async {
            let permit = Arc::clone(&self.permits).acquire_owned().await.map_err(io::Error::other)?;
            let (sender, receiver) = oneshot::channel();
            let progress = progress.clone();
            thread::Builder::new().name("tier-files".to_owned()).spawn(move || {
                let _permit = permit;
                drop(sender.send(work(&progress)));
            })?;
            receiver.await.map_err(|_| io::Error::other("the thread panicked"))
        };
        progress.watch(running).await.ok_or(io::ErrorKind::TimedOut)?
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn hanging_call_keeps_its_place_until_it_returns() {
        let threads = Threads::new(1);
        let (release, hanging) = mpsc::sync_channel::<()>(1);
        assert_eq!(threads.run(move |_| hanging.recv()).await.unwrap_err().kind(), io::ErrorKind::TimedOut);

        let (started, has_started) = mpsc::sync_channel(1);
        assert_eq!(threads.run(move |_| started.send(())).await.unwrap_err().kind(), io::ErrorKind::TimedOut);
        assert!(has_started.recv().is_err());

        tokio::time::resume();
        drop(release);
        assert_eq!(threads.run(|_| 7).await.unwrap(), 7);
    }
}
