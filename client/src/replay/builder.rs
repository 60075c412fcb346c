//! Configuration of a replay.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tidelog_proto::api::IsolationLevel;
use tidelog_proto::batch::DecodeLimits;
use tidelog_proto::filter::{Filter, time_literal};

use super::bound::ReplayBound;
use super::by_arrival::ByArrival;
use super::by_time::ByTime;
use super::cursor::ReplayCursor;
use super::error::ReplayError;
use super::pacer::{PaceSettings, Pacer};
use super::reads::Reads;
use super::resolve::{Logs, check_cursor};
use super::{Order, Replay};
use crate::cluster::Cluster;
use crate::setters::setters;
use crate::{Admin, AdminError, ConsumerBuilder, ConsumerConfigError};

/// The smallest buffer. Below it, a merge would spend its time on reading batches again.
const BUFFER_BYTES_MIN: u32 = 64 * 1024;

/// The most that the consumer buffers. More does not make it faster, so a merge gets the rest.
const FETCH_BYTES_MAX: u32 = 16 * 1024 * 1024;

/// Configures and starts a [`Replay`].
#[derive(Debug)]
#[must_use = "nothing is started before `build`"]
pub struct ReplayBuilder {
    cluster: Arc<Cluster>,
    topic: String,
    from: ReplayBound,
    to: ReplayBound,
    /// `None` selects all partitions.
    partitions: Option<BTreeSet<u32>>,
    cursor: Option<ReplayCursor>,
    merges_by_time: bool,
    filter: Option<String>,
    pace: PaceSettings,
    isolation: IsolationLevel,
    buffer_bytes: u32,
    decode_limits: DecodeLimits,
}

impl ReplayBuilder {
    pub(super) fn new(cluster: Arc<Cluster>, topic: String) -> Self {
        Self {
            cluster,
            topic,
            from: ReplayBound::Start,
            to: ReplayBound::End,
            partitions: None,
            cursor: None,
            merges_by_time: false,
            filter: None,
            pace: PaceSettings::default(),
            isolation: IsolationLevel::ReadCommitted,
            buffer_bytes: 64 * 1024 * 1024,
            decode_limits: DecodeLimits::DEFAULT,
        }
    }

    /// Sets where the replay starts, inclusive: an offset, a time, a group's offsets, or one offset for each partition.
    /// Default: the first record.
    pub fn from(mut self, bound: impl Into<ReplayBound>) -> Self {
        self.from = bound.into();
        self
    }

    /// Sets where the replay ends, exclusive. Default: the end of the topic.
    ///
    /// A replay never waits for new records: it ends at the latest where the partitions end at [`build`](Self::build).
    pub fn to(mut self, bound: impl Into<ReplayBound>) -> Self {
        self.to = bound.into();
        self
    }

    /// Selects the partitions to replay. Default: all.
    pub fn partitions(mut self, partitions: impl IntoIterator<Item = u32>) -> Self {
        self.partitions = Some(partitions.into_iter().collect());
        self
    }

    /// Continues an earlier replay from its [`cursor`](Replay::cursor). With `None`, it starts at the beginning,
    /// so the first run and later runs can share their code.
    ///
    /// The cursor replaces [`from`](Self::from), [`to`](Self::to) and [`partitions`](Self::partitions). It does not
    /// hold the other settings, such as the filter and the order, so set them again.
    pub fn resume(mut self, cursor: impl Into<Option<ReplayCursor>>) -> Self {
        self.cursor = cursor.into();
        self
    }

    /// Merges the partitions by timestamp. Without this, their batches are returned as they arrive, which is faster.
    ///
    /// The replay compares the next record of each partition and returns the earliest; of equal ones, that of the
    /// lowest partition. So every run has the same order, and the records of a partition stay in offset order.
    pub const fn merge_by_time(mut self) -> Self {
        self.merges_by_time = true;
        self
    }

    /// Returns only the records that match a filter, such as `header.region == "eu"`; see [`Filter`] for the syntax.
    pub fn filter(mut self, filter: impl Into<String>) -> Self {
        self.filter = Some(filter.into());
        self
    }

    /// Keeps the time between the records' timestamps, divided by `factor`: 1.0 is the original speed, and 10.0 is ten
    /// times as fast. Implies [`merge_by_time`](Self::merge_by_time). Default: no waits.
    pub const fn speed(mut self, factor: f64) -> Self {
        self.pace.speed = Some(factor);
        self.merge_by_time()
    }

    /// Shortens each wait that [`speed`](Self::speed) causes to at most this, so that a quiet night passes quickly.
    pub const fn wait_max(mut self, wait_max: Duration) -> Self {
        self.pace.wait_max = Some(wait_max);
        self
    }

    /// Limits how many records the replay returns in a second. Default: no limit.
    pub const fn records_per_second(mut self, records: f64) -> Self {
        self.pace.records_per_second = Some(records);
        self
    }

    /// Limits how many bytes of keys and values the replay returns in a second. Default: no limit.
    pub const fn bytes_per_second(mut self, bytes: u64) -> Self {
        self.pace.bytes_per_second = Some(bytes);
        self
    }

    setters! {
        /// Sets whether records of open and aborted transactions are replayed. Default: they are not
        /// (`ReadCommitted`), so the range ends before the first open transaction of each partition.
        isolation_level(isolation: IsolationLevel);
        /// Limits the bytes of records that the replay holds, for any number of partitions. Minimum: 64 KiB. Default:
        /// 64 MiB. One batch for each broker, and the batch that is being decompressed, come on top.
        ///
        /// A merge is fastest if one uncompressed batch of each partition fits. Otherwise it reads batches repeatedly.
        buffer_bytes(buffer_bytes: u32);
        /// Sets the limits for decompressing a batch. Default: 64 MiB and a ratio of 1000:1.
        decode_limits(decode_limits: DecodeLimits);
    }

    /// Fixes the range and starts the replay. Never creates the topic.
    ///
    /// # Errors
    /// If a setting is invalid, the topic, a partition or a group does not exist, the start is beyond the log end, the
    /// cursor does not fit the topic, or a partition has no leader.
    pub async fn build(mut self) -> Result<Replay, ReplayError> {
        self.check()?;
        let pacer = Pacer::new(self.pace)?;
        let cursor = self.first_cursor().await?;
        if cursor.is_finished() {
            return Ok(Replay::new(None, cursor, pacer));
        }

        // The consumer takes the topic's id and partitions from the cache, which may be older than the description.
        self.cluster.metadata.find(cursor.topic.clone()).await.map_err(AdminError::Call)?;
        let fetch_bytes = FETCH_BYTES_MAX.min(self.buffer_bytes / 4);
        let mut consumer = ConsumerBuilder::new(Arc::clone(&self.cluster))
            .isolation_level(self.isolation)
            .decode_limits(self.decode_limits)
            .buffer_bytes(fetch_bytes);
        if let Some(filter) = self.whole_filter(&cursor) {
            consumer = consumer.filter(filter);
        }
        let reads = Reads::start(consumer, &cursor).await?;
        let order = if self.merges_by_time && cursor.partitions.len() > 1 {
            Order::Time(ByTime::new(reads, &cursor, (self.buffer_bytes - fetch_bytes) as usize))
        } else {
            Order::Arrival(ByArrival::new(reads, &cursor))
        };
        Ok(Replay::new(Some(order), cursor, pacer))
    }

    /// Checks the settings that need no broker.
    fn check(&self) -> Result<(), ReplayError> {
        if let Some(filter) = &self.filter {
            filter.parse::<Filter>().map_err(ConsumerConfigError::Filter)?;
        }
        if self.buffer_bytes < BUFFER_BYTES_MIN {
            return Err(ReplayError::Config(ConsumerConfigError::OutOfRange {
                name: "buffer_bytes",
                value: self.buffer_bytes.into(),
                min: BUFFER_BYTES_MIN.into(),
                max: u32::MAX.into(),
            }));
        }
        if self.cursor.is_none() && self.from.is_after(&self.to) { Err(ReplayError::Backwards) } else { Ok(()) }
    }

    /// Returns the stored cursor, or the one at the start of the range.
    async fn first_cursor(&mut self) -> Result<ReplayCursor, ReplayError> {
        let admin = Admin::new(Arc::clone(&self.cluster));
        let topic = admin.describe_topic(&self.topic).await?;
        if let Some(cursor) = self.cursor.take() {
            check_cursor(&admin, &topic, &cursor).await?;
            return Ok(cursor);
        }
        let logs = Logs::look_up(&admin, &topic, self.partitions.as_ref()).await?;
        logs.cursor(&self.from, &self.to, self.isolation).await
    }

    /// Joins the application's filter with the times that bound the range.
    fn whole_filter(&self, cursor: &ReplayCursor) -> Option<String> {
        let mut conditions = Vec::new();
        // A start before 1970 adds no condition, so it excludes no record.
        conditions.extend(
            cursor
                .from_ms
                .filter(|from_ms| *from_ms >= 0)
                .map(|from_ms| format!("timestamp >= {}", time_literal(from_ms))),
        );
        conditions.extend(cursor.to_ms.map(|to_ms| format!("timestamp < {}", time_literal(to_ms))));
        if conditions.is_empty() {
            return self.filter.clone();
        }
        conditions.extend(self.filter.as_ref().map(|filter| format!("({filter})")));
        Some(conditions.join(" && "))
    }
}
