//! A value whose changes tasks can wait for.
//!
//! openraft waits for several values at once, most of which rarely change, and starts over for each entry. So a receiver
//! stays registered when its wait is cancelled, and the same task's next wait takes no lock. That task may be woken
//! once in vain.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::task::{Context, Poll, Waker, ready};

use openraft::rt::watch::{RecvError, SendError, Watch, WatchReceiver, WatchSender};
use parking_lot::{Mutex, RwLock, RwLockReadGuard};

use super::poll_budget;

pub(crate) struct Channel;

/// The end that all senders share.
pub(crate) struct Sender<T>(Arc<Shared<T>>);

pub(crate) struct Receiver<T> {
    shared: Arc<Shared<T>>,
    seen_version: u64,
    registration: Option<Registration>,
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
    /// Counts how often all waiters were woken. Rises while `waiters` is locked.
    round: AtomicU64,
    /// One waker for each registration of this round.
    waiters: Mutex<Waiters>,
}

#[derive(Default)]
struct Waiters {
    wakers: Vec<(u64, Waker)>,
    next_id: u64,
}

/// A receiver's entry in [`Waiters`]. It ends with its round.
struct Registration {
    id: u64,
    round: u64,
    waker: Waker,
}

impl Changes {
    fn poll_after(
        &self,
        seen_version: &mut u64,
        registration: &mut Option<Registration>,
        context: &mut Context<'_>,
    ) -> Poll<Result<(), RecvError>> {
        let has_news = || self.is_closed.load(SeqCst) || self.version.load(SeqCst) != *seen_version;
        let wakes_task = |it: &Registration| self.is_current(it) && it.waker.will_wake(context.waker());
        if !has_news() && !registration.as_ref().is_some_and(wakes_task) {
            self.unregister(registration.replace(self.register(context.waker())));
        }
        if !has_news() {
            return Poll::Pending;
        }
        ready!(poll_budget(context));
        let version = self.version.load(SeqCst);
        Poll::Ready(if std::mem::replace(seen_version, version) == version { Err(RecvError(())) } else { Ok(()) })
    }

    fn is_current(&self, registration: &Registration) -> bool {
        registration.round == self.round.load(SeqCst)
    }

    fn register(&self, waker: &Waker) -> Registration {
        let mut waiters = self.waiters.lock();
        let id = waiters.next_id;
        waiters.next_id += 1;
        waiters.wakers.push((id, waker.clone()));
        self.is_awaited.store(true, SeqCst);
        Registration { id, round: self.round.load(SeqCst), waker: waker.clone() }
    }

    fn unregister(&self, registration: Option<Registration>) {
        // The registration has a waker too, so no task is freed under the lock.
        if let Some(registration) = registration.filter(|registration| self.is_current(registration)) {
            self.waiters.lock().wakers.retain(|(id, _)| *id != registration.id);
        }
    }

    fn announce(&self) {
        if !self.is_awaited.load(SeqCst) {
            return;
        }
        let mut waiters = self.waiters.lock();
        self.is_awaited.store(false, SeqCst);
        self.round.fetch_add(1, SeqCst);
        // The list keeps its memory, so a single waiter costs no allocation.
        let last = waiters.wakers.pop();
        #[expect(clippy::drain_collect, reason = "the list keeps its memory")]
        let earlier: Vec<_> = waiters.wakers.drain(..).collect();
        drop(waiters);
        earlier.into_iter().chain(last).for_each(|(_, waker)| waker.wake());
    }
}

impl Watch for Channel {
    type Sender<T: Send + Sync> = Arc<Sender<T>>;
    type Receiver<T: Send + Sync> = Receiver<T>;
    type Ref<'a, T: Send + 'a> = RwLockReadGuard<'a, T>;

    fn channel<T: Send + Sync>(value: T) -> (Arc<Sender<T>>, Receiver<T>) {
        let shared = Arc::new(Shared { value: RwLock::new(value), changes: Changes::default() });
        (Arc::new(Sender(Arc::clone(&shared))), Receiver { shared, seen_version: 0, registration: None })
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
        Receiver { shared: Arc::clone(&self.0), seen_version: self.0.changes.version.load(SeqCst), registration: None }
    }
}

impl<T: Send + Sync> WatchReceiver<Channel, T> for Receiver<T> {
    fn changed(&mut self) -> impl Future<Output = Result<(), RecvError>> + Send {
        poll_fn(|context| self.shared.changes.poll_after(&mut self.seen_version, &mut self.registration, context))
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
        Self { shared: Arc::clone(&self.shared), seen_version: self.seen_version, registration: None }
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        self.shared.changes.unregister(self.registration.take());
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        self.0.changes.is_closed.store(true, SeqCst);
        self.0.changes.announce();
    }
}

#[cfg(test)]
mod tests {
    use futures_util::{FutureExt as _, poll};

    use super::*;

    #[tokio::test]
    async fn cancelled_waits_keep_one_registration_until_their_receiver_is_dropped() {
        let (sender, mut receiver) = Channel::channel(0);
        for _ in 0..3 {
            assert!(poll!(receiver.changed().boxed()).is_pending());
            assert!(receiver.changed().now_or_never().is_none());
            assert_eq!(sender.0.changes.waiters.lock().wakers.len(), 1);
        }
        drop(receiver);
        assert!(sender.0.changes.waiters.lock().wakers.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn change_wakes_the_task_that_waited_last() {
        let (sender, mut receiver) = Channel::channel(0);
        assert!(receiver.changed().now_or_never().is_none());
        let waiting = tokio::spawn(async move { receiver.changed().await.is_ok() });
        tokio::task::yield_now().await;
        sender.send(1).unwrap();
        assert!(tokio::time::timeout(std::time::Duration::from_secs(1), waiting).await.unwrap().unwrap());
    }
}
