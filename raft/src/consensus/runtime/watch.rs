//! A value whose changes tasks can wait for.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};

use openraft::rt::watch::{RecvError, SendError, Watch, WatchReceiver, WatchSender};
use parking_lot::{RwLock, RwLockReadGuard};
use tokio::sync::Notify;

use super::poll_budget;

pub(crate) struct Channel;

/// The end that all senders share.
pub(crate) struct Sender<T>(Arc<Shared<T>>);

pub(crate) struct Receiver<T> {
    shared: Arc<Shared<T>>,
    seen_version: u64,
}

struct Shared<T> {
    value: RwLock<T>,
    changes: Changes,
}

#[derive(Default)]
struct Changes {
    /// Rises while the value is locked.
    version: AtomicU64,
    is_closed: AtomicBool,
    /// Set before a receiver checks the version, and cleared after the version has risen.
    is_awaited: AtomicBool,
    waiters: Notify,
}

impl Changes {
    async fn after(&self, seen_version: &mut u64) -> Result<(), RecvError> {
        loop {
            let notified = self.waiters.notified();
            self.is_awaited.store(true, SeqCst);
            if self.is_closed.load(SeqCst) || self.version.load(SeqCst) != *seen_version {
                break;
            }
            notified.await;
        }
        poll_fn(poll_budget).await;
        let version = self.version.load(SeqCst);
        if std::mem::replace(seen_version, version) == version { Err(RecvError(())) } else { Ok(()) }
    }

    fn announce(&self) {
        if self.is_awaited.swap(false, SeqCst) {
            self.waiters.notify_waiters();
        }
    }
}

impl Watch for Channel {
    type Sender<T: Send + Sync> = Arc<Sender<T>>;
    type Receiver<T: Send + Sync> = Receiver<T>;
    type Ref<'a, T: Send + 'a> = RwLockReadGuard<'a, T>;

    fn channel<T: Send + Sync>(value: T) -> (Arc<Sender<T>>, Receiver<T>) {
        let shared = Arc::new(Shared { value: RwLock::new(value), changes: Changes::default() });
        (Arc::new(Sender(Arc::clone(&shared))), Receiver { shared, seen_version: 0 })
    }
}

impl<T: Send + Sync> WatchSender<Channel, T> for Arc<Sender<T>> {
    fn send(&self, value: T) -> Result<(), SendError<T>> {
        if Arc::strong_count(&self.0) == 1 {
            return Err(SendError(value));
        }
        self.send_if_modified(|old| {
            *old = value;
            true
        });
        Ok(())
    }

    fn send_if_modified<F: FnOnce(&mut T) -> bool>(&self, modify: F) -> bool {
        let mut value = self.0.value.write();
        let is_modified = modify(&mut value);
        if is_modified {
            self.0.changes.version.fetch_add(1, SeqCst);
            drop(value);
            self.0.changes.announce();
        }
        is_modified
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        self.0.value.read()
    }

    fn subscribe(&self) -> Receiver<T> {
        Receiver { shared: Arc::clone(&self.0), seen_version: self.0.changes.version.load(SeqCst) }
    }
}

impl<T: Send + Sync> WatchReceiver<Channel, T> for Receiver<T> {
    fn changed(&mut self) -> impl Future<Output = Result<(), RecvError>> + Send {
        self.shared.changes.after(&mut self.seen_version)
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        self.shared.value.read()
    }

    fn borrow_and_update(&mut self) -> RwLockReadGuard<'_, T> {
        let value = self.shared.value.read();
        self.seen_version = self.shared.changes.version.load(SeqCst);
        value
    }
}

impl<T> Clone for Receiver<T> {
    fn clone(&self) -> Self {
        Self { shared: Arc::clone(&self.shared), seen_version: self.seen_version }
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        self.0.changes.is_closed.store(true, SeqCst);
        self.0.changes.announce();
    }
}
