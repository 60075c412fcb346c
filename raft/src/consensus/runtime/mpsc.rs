//! A bounded queue from several tasks to one. No message is dropped and no task is woken under its lock.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::mem;
use std::sync::{Arc, Weak};
use std::task::{Poll, Waker, ready};

use openraft::rt::{Mpsc, MpscReceiver, MpscSender, MpscWeakSender, SendError, TryRecvError};
use parking_lot::Mutex;

use super::poll_budget;

/// For how many messages an empty queue keeps memory.
const IDLE_CAPACITY: usize = 8;

pub(crate) struct Channel;

pub(crate) struct Receiver<T>(Arc<Mutex<Queue<T>>>);

/// The end that all senders share.
pub(crate) struct Sender<T>(Arc<Mutex<Queue<T>>>);

struct Queue<T> {
    messages: VecDeque<T>,
    len_max: usize,
    /// Whether either end is dropped.
    is_closed: bool,
    receiver: Option<Waker>,
    /// The senders that wait for room.
    blocked: Vec<Waker>,
}

impl Mpsc for Channel {
    type Sender<T: Send> = Arc<Sender<T>>;
    type Receiver<T: Send> = Receiver<T>;
    type WeakSender<T: Send> = Weak<Sender<T>>;

    fn channel<T: Send>(len_max: usize) -> (Arc<Sender<T>>, Receiver<T>) {
        let queue = Queue { messages: VecDeque::new(), len_max, is_closed: false, receiver: None, blocked: Vec::new() };
        let queue = Arc::new(Mutex::new(queue));
        (Arc::new(Sender(Arc::clone(&queue))), Receiver(queue))
    }
}

impl<T: Send> MpscSender<Channel, T> for Arc<Sender<T>> {
    fn send(&self, message: T) -> impl Future<Output = Result<(), SendError<T>>> + Send {
        let mut message = Some(message);
        poll_fn(move |context| {
            let mut queue = self.0.lock();
            if queue.messages.len() >= queue.len_max {
                if !queue.blocked.iter().any(|blocked| blocked.will_wake(context.waker())) {
                    queue.blocked.push(context.waker().clone());
                }
                return Poll::Pending;
            }
            let message = message.take().expect("a completed future is not polled");
            if queue.is_closed {
                return Poll::Ready(Err(SendError(message)));
            }
            queue.messages.push_back(message);
            let receiver = queue.receiver.take();
            drop(queue);
            receiver.into_iter().for_each(Waker::wake);
            Poll::Ready(Ok(()))
        })
    }

    fn downgrade(&self) -> Weak<Sender<T>> {
        Arc::downgrade(self)
    }
}

impl<T: Send> MpscWeakSender<Channel, T> for Weak<Sender<T>> {
    fn upgrade(&self) -> Option<Arc<Sender<T>>> {
        Weak::upgrade(self)
    }
}

impl<T: Send> MpscReceiver<T> for Receiver<T> {
    fn recv(&mut self) -> impl Future<Output = Option<T>> + Send {
        poll_fn(|context| {
            let mut queue = self.0.lock();
            if queue.messages.is_empty() && !queue.is_closed {
                queue.messages.shrink_to(IDLE_CAPACITY);
                queue.receiver.get_or_insert_with(|| context.waker().clone()).clone_from(context.waker());
                return Poll::Pending;
            }
            drop(queue);
            ready!(poll_budget(context));
            Poll::Ready(self.try_recv().ok())
        })
    }

    fn try_recv(&mut self) -> Result<T, TryRecvError> {
        let mut queue = self.0.lock();
        let error = if queue.is_closed { TryRecvError::Disconnected } else { TryRecvError::Empty };
        let message = queue.messages.pop_front().ok_or(error)?;
        let blocked = mem::take(&mut queue.blocked);
        drop(queue);
        blocked.into_iter().for_each(Waker::wake);
        Ok(message)
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        let mut queue = self.0.lock();
        queue.is_closed = true;
        let receiver = queue.receiver.take();
        drop(queue);
        receiver.into_iter().for_each(Waker::wake);
    }
}

impl<T> Drop for Receiver<T> {
    /// Drops the queued messages too, which tells their senders that no answer will come.
    fn drop(&mut self) {
        let mut queue = self.0.lock();
        queue.is_closed = true;
        let _messages = mem::take(&mut queue.messages);
        let blocked = mem::take(&mut queue.blocked);
        drop(queue);
        blocked.into_iter().for_each(Waker::wake);
    }
}
