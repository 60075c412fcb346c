//! Members of a queue that accept, fail, release, reject, hang, crash and answer late.

use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use tidelog_client::{Job, Queue, QueueConsumer, SettleError};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::events::{clock_ms, content, event};
use super::workload::{BACKOFF_MAX_MS, Workers, Workload};
use crate::clients::{Clients, POLL, name};
use crate::link::Link;

/// Shifting a lock ID right by this many bits yields its leader epoch.
const EPOCH_SHIFT: u32 = 32;

/// One in every `POISON_INTERVAL` records is a poison record, which fails on every attempt.
const POISON_INTERVAL: u64 = 17;

/// Runs a series of queue members, one after the other.
#[derive(Clone, Debug)]
pub(super) struct Worker {
    pub(super) clients: Clients,
    pub(super) workload: Arc<Workload>,
    pub(super) queue: Queue,
}

/// A queue member, and the jobs that it is processing.
struct Member {
    process: u64,
    consumer: QueueConsumer,
    jobs: JoinSet<()>,
}

/// The answer to a delivery.
#[derive(Clone, Copy)]
enum Answer {
    Accept,
    AcceptWithResult,
    Retry { delay_ms: Option<u64> },
    Release,
    Reject,
}

impl Worker {
    /// Runs a member that has a large prefetch and never leaves the queue.
    pub(super) async fn stay(self) {
        let mut member = self.join(&self.queue, self.workload.prefetch, true);
        self.serve(&mut member, pending()).await;
    }

    /// Runs members with a small prefetch until the run is over. With `Workers::Erratic`, each member crashes or leaves
    /// after a while.
    pub(super) async fn come_and_go(self) {
        let is_erratic = self.workload.workers == Workers::Erratic;
        while !self.clients.is_over() {
            let link = Link::default();
            let queue = tokio::select! {
                biased;
                () = self.end_of_run() => return,
                queue = self.connect(link.clone()) => queue,
            };
            let Some(queue) = queue else {
                sleep(POLL).await;
                continue;
            };
            let mut member = self.join(&queue, 1 << fastrand::u8(..4), !is_erratic || fastrand::bool());
            let life_ms = if is_erratic { fastrand::u64(..self.workload.lock_ms * 8) } else { u64::MAX };
            let end = async { _ = timeout(Duration::from_millis(life_ms), self.end_of_run()).await };
            self.serve(&mut member, end).await;
            if !self.clients.is_over() && fastrand::u8(..3) > 0 {
                self.clients.recorder.note(member.process, &json!({ "action": "crash" }));
                link.cut();
            } else {
                while !is_erratic && member.jobs.join_next().await.is_some() {}
                self.clients.recorder.note(member.process, &event("leave", json!({})));
                member.consumer.close().await;
            }
        }
    }

    async fn end_of_run(&self) {
        // An error means that the channel's sender was dropped, which also ends the run.
        drop(self.clients.over.clone().wait_for(|is_over| *is_over).await);
    }

    /// Opens the queue through a new client, whose connections `link` can cut.
    async fn connect(&self, link: Link) -> Option<Queue> {
        link.client(&self.workload.addresses, self.workload.dial).await?.queue(self.queue.name()).open().await.ok()
    }

    fn join(&self, queue: &Queue, prefetch: usize, renews: bool) -> Member {
        let process = self.clients.recorder.next();
        let joined = json!({ "queue": queue.name(), "prefetch": prefetch, "renews": renews });
        self.clients.recorder.note(process, &event("join", joined));
        let consumer = queue.consumer().prefetch(prefetch).auto_renew(renews).build();
        Member { process, consumer, jobs: JoinSet::new() }
    }

    /// Records each delivery as soon as it arrives, and processes all jobs concurrently.
    async fn serve(&self, member: &mut Member, end: impl Future<Output = ()>) {
        let mut end = pin!(end);
        loop {
            let job = tokio::select! {
                biased;
                () = &mut end => return,
                job = member.consumer.next() => job.expect("an open consumer").expect("no fault ends a member"),
            };
            let record = job.record();
            let delivered = json!({
                "queue": self.queue.name(), "partition": name(record.partition.get()), "offset": record.offset.get(),
                "lock": job.lock_id(), "epoch": job.lock_id() >> EPOCH_SHIFT, "attempt": job.attempt(),
                "delivery_count": job.delivery_count(), "clock_ms": clock_ms(), "content": content(record),
            });
            self.clients.recorder.note(member.process, &event("deliver", delivered));
            member.jobs.spawn(self.clone().process(job));
            while let Some(ended) = member.jobs.try_join_next() {
                ended.expect("a job does not panic");
            }
        }
    }

    /// Chooses how many milliseconds the member spends on a job, and how it answers.
    fn choose(&self, job: &Job) -> (u64, Answer) {
        let has_result = !self.workload.is_compacted && fastrand::u8(..4) == 0;
        let accept = if has_result { Answer::AcceptWithResult } else { Answer::Accept };
        // A leader persists a lock once it is 50 ms old. Choose durations on both sides of that threshold.
        let usual_ms = if fastrand::bool() { 0 } else { fastrand::u64(..150) };
        if self.clients.is_over() {
            return (0, accept);
        }
        if self.workload.workers == Workers::Steady {
            return (usual_ms, accept);
        }
        let (lock_ms, lock_max_ms) = (self.workload.lock_ms, self.workload.lock_max_ms());
        let takes_ms = match fastrand::u8(..100) {
            0..3 => fastrand::u64(..lock_max_ms),
            // The answer races with the expiry of the lock, and with the next delivery.
            3..5 => lock_ms - 50 + fastrand::u64(..BACKOFF_MAX_MS),
            5..7 => lock_max_ms - 50 + fastrand::u64(..BACKOFF_MAX_MS),
            7 => lock_max_ms * 2,
            8 => u64::MAX,
            _ => usual_ms,
        };
        let retry = Answer::Retry { delay_ms: fastrand::bool().then(|| fastrand::u64(..BACKOFF_MAX_MS)) };
        let answer = match fastrand::u8(..100) {
            0..10 => Answer::Release,
            _ if job.record().offset.get().is_multiple_of(POISON_INTERVAL) => retry,
            10..25 => retry,
            25..30 => Answer::Reject,
            _ => accept,
        };
        (takes_ms, answer)
    }

    async fn process(self, job: Job) {
        let (takes_ms, answer) = self.choose(&job);
        if takes_ms > 0 {
            sleep(Duration::from_millis(takes_ms)).await;
        }
        let (recorder, record) = (&self.clients.recorder, job.record());
        // A process in the history runs one operation at a time, so each settlement gets a new process ID. The ID also
        // makes its result or reason text unique.
        let process = recorder.next();
        let text = format!("answer {process}");
        let (verb, has_text, delay_ms) = match answer {
            Answer::Accept => ("accept", false, None),
            Answer::AcceptWithResult => ("accept", true, None),
            Answer::Retry { delay_ms } => ("retry", true, delay_ms),
            Answer::Release => ("release", false, None),
            Answer::Reject => ("reject", true, None),
        };
        let settle = json!({
            "queue": self.queue.name(), "partition": name(record.partition.get()), "offset": record.offset.get(),
            "lock": job.lock_id(), "verb": verb, "text": has_text.then_some(&text), "delay_ms": delay_ms,
        });
        let settle = event("settle", settle);
        recorder.invoke(process, &settle);
        let outcome = match answer {
            Answer::Accept => job.accept().await,
            Answer::AcceptWithResult => job.accept_with(text).await,
            Answer::Retry { delay_ms: None } => job.retry(text).await,
            Answer::Retry { delay_ms: Some(ms) } => job.retry_after(Duration::from_millis(ms), text).await,
            Answer::Release => job.release().await,
            Answer::Reject => job.reject(text).await,
        };
        let kind = match outcome {
            Ok(()) => "ok",
            Err(SettleError::Refused(_)) => "fail",
            Err(_) => "info",
        };
        recorder.write(process, kind, &settle);
    }
}
