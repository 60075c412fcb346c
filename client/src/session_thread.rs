//! The thread on which a client keeps sessions and locks alive, even while the application blocks its own runtime.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::runtime::{Builder, Handle};
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};
use tracing::instrument::WithSubscriber as _;
use tracing::subscriber::NoSubscriber;
use tracing::{Dispatch, dispatcher};

use crate::events;

/// The range of the time between two checks of the application. Within it, the time is a tenth of the stall timeout.
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(50);
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(10);

/// A thread with a runtime. It ends when this handle is dropped.
#[derive(Debug)]
pub(crate) struct SessionThread {
    pub(crate) runtime: Handle,
    _running: oneshot::Sender<()>,
}

/// Tells a member whether its application has stalled. The default never reports a stall.
#[derive(Debug)]
pub(crate) struct Stall {
    is_stalled: watch::Receiver<bool>,
    pub(crate) activity: Activity,
}

/// Set whenever the application asks for a record or finishes one. A runtime that is kept busy by blocking handlers can
/// take many minutes to run a new task, although the application makes progress.
#[derive(Clone, Debug, Default)]
pub(crate) struct Activity(Arc<AtomicBool>);

/// Checks at intervals that the application's runtime still runs tasks.
struct Watchdog {
    application: Handle,
    activity: Activity,
    stall_timeout: Duration,
}

impl SessionThread {
    pub(crate) fn start() -> io::Result<Self> {
        let (running, dropped) = oneshot::channel::<()>();
        let (report, started) = std::sync::mpsc::sync_channel(1);
        // The thread builds the runtime itself, because a runtime must not be dropped inside another one.
        let run = move || match Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => {
                drop(report.send(Ok(runtime.handle().clone())));
                drop(runtime.block_on(dropped));
            }
            Err(error) => drop(report.send(Err(error))),
        };
        std::thread::Builder::new().name("tidelog-session".to_owned()).spawn(run)?;
        let runtime = started.recv().map_err(io::Error::other)??;
        Ok(Self { runtime, _running: running })
    }

    /// Spawns a task whose events go to the caller's subscriber, even if that is set only for the caller's thread.
    pub(crate) fn spawn<T: Send + 'static>(&self, task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
        if dispatcher::get_default(Dispatch::is::<NoSubscriber>) {
            self.runtime.spawn(task)
        } else {
            self.runtime.spawn(task.with_current_subscriber())
        }
    }

    /// Watches the caller's runtime until the result is dropped.
    pub(crate) fn watch_application(&self, stall_timeout: Duration) -> Stall {
        let (sender, is_stalled) = watch::channel(false);
        let activity = Activity::default();
        let watchdog = Watchdog { application: Handle::current(), activity: activity.clone(), stall_timeout };
        self.spawn(async move {
            tokio::select! {
                () = sender.closed() => {}
                () = watchdog.run(&sender) => {}
            }
        });
        Stall { is_stalled, activity }
    }
}

impl Default for Stall {
    fn default() -> Self {
        Self { is_stalled: watch::channel(false).1, activity: Activity::default() }
    }
}

impl Stall {
    pub(crate) fn is_stalled(&self) -> bool {
        *self.is_stalled.borrow()
    }

    /// Waits until a stall begins or ends. Cancel safe.
    pub(crate) async fn changed(&mut self) {
        if self.is_stalled.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

impl Activity {
    pub(crate) fn note(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    fn take(&self) -> bool {
        self.0.swap(false, Ordering::Relaxed)
    }
}

impl Watchdog {
    /// Runs until the application's runtime has shut down, which is a stall without an end.
    async fn run(&self, is_stalled: &watch::Sender<bool>) {
        let interval = (self.stall_timeout / 10).clamp(CHECK_INTERVAL_MIN, CHECK_INTERVAL_MAX);
        let report = |new| is_stalled.send_if_modified(|old| std::mem::replace(old, new) != new);
        loop {
            sleep(interval).await;
            let mut probe = self.application.spawn(async {});
            let mut active_at = Instant::now();
            let probed = loop {
                if let Ok(probed) = timeout(interval, &mut probe).await {
                    break probed;
                }
                if self.activity.take() {
                    active_at = Instant::now();
                    report(false);
                } else if active_at.elapsed() >= self.stall_timeout && report(true) {
                    events::application_stalled(self.stall_timeout);
                }
            };
            report(probed.is_err());
            if probed.is_err() {
                return;
            }
        }
    }
}
