//! Tells slow work from work that hangs.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;

/// How long a call may make no progress.
pub(crate) const PATIENCE: Duration = Duration::from_secs(30);

/// Connects one piece of work, on any task or thread, with the caller that waits for it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Progress(Arc<Notify>);

impl Progress {
    pub(crate) fn report(&self) {
        self.0.notify_one();
    }

    /// Awaits `work`. Returns `None` once it has reported nothing for [`PATIENCE`].
    pub(crate) async fn watch<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let mut work = pin!(work);
        loop {
            tokio::select! {
                biased;
                output = &mut work => return Some(output),
                () = self.0.notified() => {}
                () = tokio::time::sleep(PATIENCE) => return None,
            }
        }
    }
}
