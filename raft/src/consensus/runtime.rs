//! The runtime of openraft: Tokio, with simpler channels.
//!
//! An entry passes dozens of channels, each between two or three tasks. Tokio's channels are built for many: its watch
//! channel takes eight locks for each change. With them, a replicated record takes over 10 % more instructions
//! (`benches/weigh`).

mod mpsc;
mod watch;

use std::task::{Context, Poll};
use std::time::Duration;

use openraft::AsyncRuntime;
use openraft::impls::TokioRuntime;
use tokio::task::{JoinError, JoinHandle, coop};
use tokio::time::error::Elapsed;
use tokio::time::{Sleep, Timeout};

#[derive(Debug)]
pub(crate) struct Runtime(TokioRuntime);

impl AsyncRuntime for Runtime {
    type JoinError = JoinError;
    type JoinHandle<T: Send + 'static> = JoinHandle<T>;
    type Sleep = Sleep;
    type Instant = <TokioRuntime as AsyncRuntime>::Instant;
    type TimeoutError = Elapsed;
    type Timeout<R, T: Future<Output = R> + Send> = Timeout<T>;
    type ThreadLocalRng = <TokioRuntime as AsyncRuntime>::ThreadLocalRng;
    type Mpsc = mpsc::Channel;
    type Watch = watch::Channel;
    type Oneshot = <TokioRuntime as AsyncRuntime>::Oneshot;
    type Mutex<T: Send + 'static> = <TokioRuntime as AsyncRuntime>::Mutex<T>;

    fn spawn<T: Future<Output: Send> + Send + 'static>(future: T) -> JoinHandle<T::Output> {
        TokioRuntime::spawn(future)
    }

    fn sleep(duration: Duration) -> Sleep {
        TokioRuntime::sleep(duration)
    }

    fn sleep_until(deadline: Self::Instant) -> Sleep {
        TokioRuntime::sleep_until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + Send>(duration: Duration, future: F) -> Timeout<F> {
        TokioRuntime::timeout(duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + Send>(deadline: Self::Instant, future: F) -> Timeout<F> {
        TokioRuntime::timeout_at(deadline, future)
    }

    fn is_panic(error: &JoinError) -> bool {
        error.is_panic()
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        TokioRuntime::thread_rng()
    }

    fn new(threads: usize) -> Self {
        Self(TokioRuntime::new(threads))
    }

    fn block_on<F: Future<Output = T>, T>(&mut self, future: F) -> T {
        self.0.block_on(future)
    }
}

/// Charges the task's budget, so that a task whose channels are always ready lets others run.
fn poll_budget(context: &mut Context<'_>) -> Poll<()> {
    coop::poll_proceed(context).map(|budget| budget.made_progress())
}

#[cfg(test)]
mod tests {
    use openraft::rt::watch::{Watch as _, WatchReceiver as _, WatchSender as _};
    use openraft::rt::{Mpsc as _, MpscReceiver as _, MpscSender as _};

    use super::*;

    /// Each side waits for the other in every round, so one lost wake-up stops both.
    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn no_wake_up_is_lost_between_threads() {
        let (rounds, mut round) = watch::Channel::channel(0);
        let (answers, mut answered) = mpsc::Channel::channel(1);
        tokio::spawn(async move {
            while round.changed().await.is_ok() {
                let number = *round.borrow_watched();
                // The second answer may find the queue full.
                answers.send(number).await.unwrap();
                answers.send(number).await.unwrap();
            }
        });
        let mut answer = async || tokio::time::timeout(Duration::from_secs(60), answered.recv()).await.unwrap();
        for number in 1..=5_000 {
            rounds.send(number).unwrap();
            assert_eq!([answer().await, answer().await], [Some(number); 2]);
        }
        drop(rounds);
        assert_eq!(answer().await, None);
    }

    #[test]
    fn channels_pass_the_suite_of_openraft() {
        openraft::rt::testing::Suite::<Runtime>::test_all();
    }
}
