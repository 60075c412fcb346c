//! The work of a transaction in each role.

use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{join, join_all};
use serde_json::json;
use tidelog_client::{AutoCommit, Client, ConsumedRecord, Consumer, Job, Position, QueueConsumer, Record, Transaction};

use super::{GROUP, OUTPUTS, QUEUE, Run};
use crate::clients::{TOPIC, name};

/// The maximum number of inputs of one transaction.
const INPUTS_MAX: usize = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    Transfer,
    Copy,
    Forward,
}

/// Where a producer gets its work.
pub(super) enum Input {
    Random,
    Group(Box<Consumer>),
    Queue(Box<QueueConsumer>),
}

/// The work of one transaction.
pub(super) struct Work {
    /// The process of the transaction in the history.
    pub(super) process: u64,
    records: Vec<Record>,
    jobs: Vec<Job>,
}

impl Input {
    pub(super) async fn open(role: Role, client: &Client, timeout: Duration) -> Option<Self> {
        Some(match role {
            Role::Transfer => Self::Random,
            Role::Copy => {
                let member = client.consumer().group(GROUP).subscribe([TOPIC]).start(Position::Start);
                let member = member.session_timeout(timeout).auto_commit(AutoCommit::Off, timeout);
                Self::Group(Box::new(member.build().await.ok()?))
            }
            Role::Forward => {
                Self::Queue(Box::new(client.queue(QUEUE).open().await.ok()?.consumer().prefetch(INPUTS_MAX).build()))
            }
        })
    }

    /// Waits for work, and records the begin of its transaction.
    pub(super) async fn next(&mut self, run: &Run) -> Work {
        let place = |record: &ConsumedRecord| (name(record.partition.get()), record.offset.get());
        let (mut inputs, mut jobs) = (Vec::new(), Vec::new());
        let role = match self {
            Self::Random => "transfer",
            Self::Group(consumer) => {
                let first = consumer.next().await.expect("the stream has no end");
                let records = with_ready(first, || consumer.next().now_or_never()?);
                inputs.extend(records.map(|record| place(&record.expect("stored records are readable"))));
                "copy"
            }
            Self::Queue(consumer) => {
                let first = consumer.next().await.expect("an open consumer");
                let ready = with_ready(first, || consumer.next().now_or_never()?);
                jobs.extend(ready.map(|job| job.expect("no fault ends a member")));
                inputs.extend(jobs.iter().map(|job| place(job.record())));
                "forward"
            }
        };
        let (topic, partitions, amounts) = if inputs.is_empty() {
            let mut amounts = Vec::from_iter((0..fastrand::u8(1..=2)).map(|_| fastrand::i64(1..1000)));
            amounts.push(-amounts.iter().sum::<i64>());
            (TOPIC, run.workload.partitions, amounts)
        } else {
            (OUTPUTS, run.workload.partitions / 2, vec![0; inputs.len()])
        };
        let (process, first) = (run.clients.recorder.next(), fastrand::u32(..partitions));
        run.note(process, "begin", json!({ "role": role, "records": amounts.len(), "inputs": inputs }));
        let record = |(place, amount): (u32, i64)| {
            let value = json!([process, place, amount]).to_string();
            Record::to(topic).partition((first + place) % partitions).key(value.clone()).value(value)
        };
        Work { process, records: (0..).zip(amounts).map(record).collect(), jobs }
    }

    /// Adds the work to a transaction. Ignores errors, since the transaction must refuse to commit after one.
    pub(super) async fn add(&self, work: Work, transaction: &Transaction<'_>) {
        let mut deliveries = Vec::new();
        for record in work.records {
            deliveries.extend(transaction.send_with_delivery(record).await);
        }
        // Some transactions end while their batches are in flight.
        if fastrand::u8(..4) == 0 {
            deliveries.clear();
        }
        if let Self::Group(consumer) = self {
            drop(transaction.send_offsets(consumer).await);
        }
        join(join_all(deliveries), join_all(work.jobs.into_iter().map(|job| transaction.accept(job)))).await;
    }

    /// Returns to the work of an aborted transaction. A queue does that by itself.
    pub(super) async fn rewind(&mut self) {
        if let Self::Group(consumer) = self {
            consumer.rewind().await.expect("the outcome is known");
        }
    }
}

/// Returns `first`, and a random number of the items that are ready after it.
fn with_ready<T>(first: T, ready: impl FnMut() -> Option<T>) -> impl Iterator<Item = T> {
    std::iter::once(first).chain(std::iter::from_fn(ready)).take(fastrand::usize(1..=INPUTS_MAX))
}
