//! The workloads that are run against a Tidelog queue. `benches/queue-driver` runs the same workloads against other
//! systems.

use std::path::Path;
use std::time::{Duration, Instant};
use std::{process, thread};

use tidelog_benches::process_usage::ProcessUsage;
use tidelog_benches::raw::settle;
use tidelog_benches::{Outcome, interrupt};
use tidelog_client::{Client, NewTopic, Queue, Record};
use tokio::runtime::Runtime;

use super::workers::{PATIENCE, Workers, now_nanos, summary, value};
use crate::scale::Scale;
use crate::tidelog::Tidelog;

/// Records that are produced together to build a backlog.
const RECORDS_PER_STORE: u64 = 2000;

/// The benchmark that acks one record at a time sends this many acks for each second of `Scale::queue_seconds`.
pub(crate) const SINGLE_ACKS_PER_SECOND: u64 = 500;

/// Records per second in the fixed-rate benchmark. Its first `WARM_UP_RECORDS` records are not measured.
pub(crate) const RATE: u64 = 2000;
pub(crate) const WARM_UP_RECORDS: u64 = 1000;

/// Runs a measurement on a new broker, and deletes its data.
pub(super) fn with_broker<T>(dir: &Path, measure: impl FnOnce(&Tidelog) -> Outcome<T>) -> Outcome<T> {
    let own = tempfile::tempdir_in(dir)?;
    let tidelog = Tidelog::start(own.path())?;
    settle(dir)?;
    let figures = measure(&tidelog)?;
    tidelog.stop()?;
    own.close()?;
    Ok(figures)
}

/// Creates a topic with one partition, and a queue of the same name with default configs.
pub(crate) async fn create_queue(client: &Client, name: &str, replicas: u32) -> Outcome<Queue> {
    client.admin().create_topic(NewTopic::new(name).partitions(1).replication_factor(replicas)).await?;
    Ok(client.queue(name).topic(name).open().await?)
}

/// Produces a record for each number below `count`, and waits until all are durable.
pub(super) async fn store(client: &Client, count: u64, record: impl Fn(u64) -> Record) -> Outcome<()> {
    let producer = client.producer().build().await?;
    let mut deliveries = Vec::new();
    for number in 1..=count {
        deliveries.push(producer.send(record(number - 1)).await?);
        if number % RECORDS_PER_STORE == 0 || number == count {
            interrupt::check()?;
            producer.flush().await?;
            for delivery in deliveries.drain(..) {
                delivery.await?;
            }
        }
    }
    Ok(producer.close().await?)
}

/// Consumes a backlog. Returns confirmed acks per second, and the CPU use of this process in percent of a core.
pub(super) async fn backlog(
    client: &Client,
    replicas: u32,
    scale: &Scale,
    start_workers: impl FnOnce(&Queue) -> Workers,
) -> Outcome<[f64; 2]> {
    let queue = create_queue(client, "backlog", replicas).await?;
    store(client, scale.queue_records, |_| Record::to(queue.topic()).value(value(None))).await?;
    let mut workers = start_workers(&queue);
    workers.wait_until(|progress| progress.confirmed() > 0).await?;
    let cpu_seconds = || ProcessUsage::of(process::id()).map(|usage| usage.cpu_seconds);
    let (cpu_before, before, start) = (cpu_seconds()?, workers.progress.confirmed(), Instant::now());
    // Stop measuring after 90 % of the backlog, because workers run out of records near the end and the rate drops.
    let (counted, time) = (scale.queue_records / 10 * 9, Duration::from_secs(scale.queue_seconds));
    workers.wait_until(|progress| progress.confirmed() >= counted || start.elapsed() >= time).await?;
    let (confirmed, seconds) = (workers.progress.confirmed(), start.elapsed().as_secs_f64());
    let cpu_percent = 100.0 * (cpu_seconds()? - cpu_before) / seconds;
    drop(workers);
    let accepted: u64 = queue.describe().await?.partitions.iter().map(|partition| partition.accepted).sum();
    if accepted < confirmed {
        return Err(format!("the queue confirmed {confirmed} acks, but counts {accepted}").into());
    }
    queue.delete().await?;
    Ok([(confirmed - before) as f64 / seconds, cpu_percent])
}

/// Accepts one record at a time, and measures how long the broker takes to confirm each ack. Returns the median and the
/// 99th percentile in milliseconds.
pub(super) async fn single_acks(client: &Client, scale: &Scale) -> Outcome<[f64; 2]> {
    let queue = create_queue(client, "single", 1).await?;
    single_acks_on(client, queue, scale.queue_seconds * SINGLE_ACKS_PER_SECOND).await
}

/// Runs the load of [`single_acks`] on an empty queue.
pub(crate) async fn single_acks_on(client: &Client, queue: Queue, records: u64) -> Outcome<[f64; 2]> {
    store(client, records, |_| Record::to(queue.topic()).value(value(None))).await?;
    let member = tokio::spawn(async move {
        let (mut consumer, mut nanos) = (queue.consumer().prefetch(1).build(), Vec::new());
        for _ in 0..records {
            let job = consumer.next().await.ok_or("the member has ended")??;
            let start = Instant::now();
            job.accept().await?;
            nanos.push(start.elapsed().as_nanos().try_into()?);
        }
        consumer.close().await;
        Outcome::Ok(summary(nanos))
    });
    tokio::time::timeout(PATIENCE, member).await??
}

/// Produces at a fixed rate, and measures the latency from each record's scheduled send time until a worker handles it.
/// Returns the median and the 99th percentile in milliseconds.
pub(super) fn fixed_rate(tidelog: &Tidelog, scale: &Scale) -> Outcome<[f64; 2]> {
    let Tidelog { runtime, client, .. } = tidelog;
    let queue = runtime.block_on(create_queue(client, "rate", 1))?;
    fixed_rate_on(runtime, client, tidelog.address(), &queue, scale.queue_seconds * RATE)
}

/// Runs the load of [`fixed_rate`] on an empty queue.
pub(crate) fn fixed_rate_on(
    runtime: &Runtime,
    client: &Client,
    bootstrap: &str,
    queue: &Queue,
    records: u64,
) -> Outcome<[f64; 2]> {
    let producer = runtime.block_on(client.producer().linger_ms(0).build())?;
    let mut workers = runtime.block_on(async { Workers::start(bootstrap, queue) });
    let start_nanos = now_nanos()?;
    for number in 0..WARM_UP_RECORDS + records {
        let due_nanos = start_nanos + number * 1_000_000_000 / RATE;
        // Park the thread rather than use a Tokio timer, which would round the wait up to whole milliseconds.
        while let Some(left) = due_nanos.checked_sub(now_nanos()?) {
            thread::park_timeout(Duration::from_nanos(left));
        }
        let record = Record::to(queue.topic()).value(value((number >= WARM_UP_RECORDS).then_some(due_nanos)));
        drop(runtime.block_on(producer.send(record))?);
    }
    runtime.block_on(producer.close())?;
    runtime.block_on(workers.latency(records))
}
