//! Records committed reads, last stable offsets, and the final state.

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::join_all;
use serde_json::json;
use tidelog_client::{
    Consumer, ConsumerBuilder, IsolationLevel, Offset, OffsetSpec, Position, QueueRecord, RecordSelection, RecordState,
};
use tokio::time::{Instant, sleep, timeout};

use super::{GROUP, OUTPUTS, Run};
use crate::clients::{POLL, TOPIC, name};
use crate::until;

/// How long transactions may take to end, and the pipelines to catch up. The checker reports what remains.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// An offset for each partition.
type Offsets = BTreeMap<String, u64>;

impl Run {
    /// Reads both topics from their start: from the leaders, or from the replicas in `rack`.
    pub(super) async fn follow(self: Arc<Self>, rack: Option<String>) {
        let start = Vec::from_iter(self.partitions().map(|(topic, partition)| (topic, partition, Position::Start)));
        let consumer = rack.into_iter().fold(self.clients.client.consumer().assign(start), ConsumerBuilder::rack);
        self.read(self.clients.recorder.next(), consumer.build().await.expect("partitions that exist")).await;
    }

    pub(super) async fn watch_stable_offsets(self: Arc<Self>) {
        for (topic, partition) in Vec::from_iter(self.partitions()).into_iter().cycle() {
            if self.clients.is_over() {
                break;
            }
            timeout(self.workload.timeout, self.stable_offset(topic, partition)).await.ok();
            sleep(POLL).await;
        }
    }

    /// Reads the accounts, waits for the pipelines, and reads their outputs, offsets and accepts.
    pub(super) async fn record_final_state(&self) -> Result<(), Box<dyn Error>> {
        let (process, admin) = (self.clients.recorder.next(), self.clients.client.admin());
        let ends = self.read_all(process, TOPIC).await?;
        let has_copied = |offsets: &Offsets| ends.iter().all(|(partition, end)| offsets.get(partition) >= Some(end));
        let offsets = settled(async || self.group_offsets().await, has_copied).await;
        settled(async || self.unsettled().await, |count| *count == 0).await;
        let open = async || {
            let open = admin.list_transactions().await.ok()?.into_iter().filter(|it| it.began_ms.is_some());
            let mut open = Vec::from_iter(open.map(|it| format!("{it:?}")));
            for broker in admin.describe_cluster().await.ok()?.brokers {
                open.extend(admin.open_transactions_at(broker.id).await.ok()?.iter().map(|it| format!("{it:?}")));
            }
            Some(open)
        };
        let open = settled(open, Vec::is_empty).await;
        self.read_all(process, OUTPUTS).await?;
        let done =
            RecordSelection { from: Some(Position::Start), states: vec![RecordState::Done], ..Default::default() };
        let list = async || self.queue.records(done.clone()).collect(usize::MAX).await.ok();
        let mut accepted: BTreeMap<String, Vec<u64>> = BTreeMap::new();
        for QueueRecord { record, .. } in until("the queue lists its records", list).await {
            accepted.entry(name(record.partition.get())).or_default().push(record.offset.get());
        }
        self.note(process, "final", json!({ "open": open, "offsets": offsets, "accepted": accepted }));
        Ok(())
    }

    /// Waits until a topic has no open records, and reads it. Returns the offsets after its last committed records.
    async fn read_all(&self, process: u64, topic: &str) -> Result<Offsets, Box<dyn Error>> {
        let ends = self.partitions().filter(|it| it.0 == topic).map(async |(_, partition)| {
            (partition, settled(async || self.stable_offset(topic, partition).await, |it| it.0 == it.1).await.0)
        });
        let mut consumer = self.clients.client.consumer();
        for (partition, end) in join_all(ends).await {
            consumer = consumer.assign_until(topic, partition, Position::Start, end);
        }
        let read = timeout(IDLE_TIMEOUT, self.read(process, consumer.build().await?)).await;
        Ok(read.map_err(|_| format!("the final read of {topic} does not end"))?)
    }

    /// Records all that a consumer returns. Returns the offsets after the last records.
    async fn read(&self, process: u64, mut consumer: Consumer) -> Offsets {
        let mut ends = Offsets::new();
        while let Some(first) = consumer.next().await {
            let mut read: BTreeMap<String, Vec<(u64, u64, u64, i64)>> = BTreeMap::new();
            for record in std::iter::once(first).chain(std::iter::from_fn(|| consumer.next().now_or_never()?)) {
                let record = record.expect("stored records are readable");
                // No transaction has the number 0, so the checker reports a malformed value.
                let value = record.value.as_deref().and_then(|value| serde_json::from_slice(value).ok());
                let (transaction, place, amount) = value.unwrap_or((0, 0, 0));
                let partition = format!("{}/{}", record.topic, record.partition);
                ends.insert(partition.clone(), record.offset.get() + 1);
                read.entry(partition).or_default().push((record.offset.get(), transaction, place, amount));
            }
            for (partition, records) in read {
                self.note(process, "read", json!({ "partition": partition, "records": records }));
            }
        }
        ends
    }

    /// Records and returns the last stable offset and the high watermark.
    async fn stable_offset(&self, topic: &str, partition: u32) -> Option<(Offset, Offset)> {
        let admin = self.clients.client.admin();
        let latest = |isolation| admin.list_offset(topic, partition, OffsetSpec::Latest(isolation));
        let stable = latest(IsolationLevel::ReadCommitted).await.ok()?.offset?;
        let end = latest(IsolationLevel::ReadUncommitted).await.ok()?.offset?;
        let partition = format!("{topic}/{partition}");
        self.note(0, "stable", json!({ "partition": partition, "stable": stable.get(), "end": end.get() }));
        Some((stable, end))
    }

    async fn group_offsets(&self) -> Option<Offsets> {
        let partitions = self.clients.client.admin().describe_group(GROUP).await.ok()?.partitions.into_iter();
        Some(partitions.filter_map(|it| Some((name(it.partition.get()), it.committed?.offset.get()))).collect())
    }

    /// Counts the records that the queue still has to process.
    async fn unsettled(&self) -> Option<u64> {
        let partitions = self.queue.describe().await.ok()?.partitions;
        let count = partitions.iter().map(|it| it.undelivered + it.available + it.acquired + it.backoff).sum();
        (partitions.len() == self.workload.partitions as usize).then_some(count)
    }
}

/// Asks until the answer is final or `IDLE_TIMEOUT` has passed, and returns the last answer.
async fn settled<T>(mut ask: impl AsyncFnMut() -> Option<T>, is_final: impl Fn(&T) -> bool) -> T {
    let begun = Instant::now();
    loop {
        let answer = until("the cluster reports its final state", &mut ask).await;
        if is_final(&answer) || begun.elapsed() > IDLE_TIMEOUT {
            return answer;
        }
        sleep(POLL).await;
    }
}
