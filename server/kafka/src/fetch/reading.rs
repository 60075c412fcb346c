//! Reads one partition of a `Fetch` request.

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Shared};
use tidelog_broker::access::permission::ReadTopic;
use tidelog_broker::access::permit::Permit;
use tidelog_broker::cold::Presence;
use tidelog_broker::fetch::locate;
use tidelog_broker::fetch::read::BatchRead;
use tidelog_broker::partitions::hosted::HostedPartition;
use tidelog_broker::replicas::followers;
use tidelog_log::{LogIdentity, ReadPlace};
use tidelog_proto::api::{IsolationLevel, Position, TopicSelector, v1};
use tidelog_proto::batch::{BATCH_HEADER_BYTES, BatchBuilder, BatchHeader, Compression, NewRecord, ProducerStamp};
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::ids::{BrokerId, Offset, ProducerEpoch, ProducerId, TopicId};
use tidelog_raft::{Leadership, ProduceError};
use tokio::sync::watch;
use tokio::time::timeout_at;

use super::asked::{Asked, BY_ID, size};
use super::racks::Locality;
use super::refusal::Refusal;
use crate::call::{Call, partition_id, selector, signed};
use crate::codec::{Records, fetch};

/// How much a request may read beyond its `max_bytes`. The size of a batch is known only once it is read, and then it
/// may not fit into the response.
const LEFT_OUT_BYTES: usize = 256 * 1024;

/// Where the earlier requests of a connection have stopped reading. It saves a lookup in the index.
pub(super) type Places = BTreeMap<LogIdentity, ReadPlace>;

/// A partition of a request.
pub(super) struct Reading {
    pub(super) partition: Arc<HostedPartition>,
    permit: Permit<ReadTopic>,
    isolation: IsolationLevel,
    readable_end: watch::Receiver<Offset>,
    leadership: watch::Receiver<Leadership>,
    /// Whether the consumer is in this broker's rack, so that a follower may serve it.
    is_near: bool,
    /// The follower that the response names instead of returning records.
    pub(super) redirect: Option<BrokerId>,
    place: ReadPlace,
    /// The download of the next records from the object store. The request reads its other partitions meanwhile.
    download: Option<Shared<BoxFuture<'static, ()>>>,
    /// Whether the request leaves the partition unread, because others use the connection's share of the cache.
    pub(super) awaits_turn: bool,
    /// How many chunks may be downloaded ahead of a read from the object store.
    pub(super) chunks_ahead: usize,
    /// How many more bytes the response may have of this partition.
    pub(super) room: usize,
    /// Whether the next batch exceeds `room`, so that nothing more can be added.
    pub(super) is_full: bool,
    batches: Vec<Bytes>,
    /// Whether the partition has had its turn: it got records, and other partitions did not take room that it needed.
    pub(super) is_served: bool,
}

/// The bytes of a response.
pub(super) struct Filling {
    max: usize,
    pub(super) added: usize,
    /// Also counts the batches that were left out.
    read: usize,
}

impl Filling {
    pub(super) fn new(max: usize) -> Self {
        Self { max, added: 0, read: 0 }
    }

    pub(super) fn room(&self) -> usize {
        self.max.saturating_sub(self.added).min((self.max + LEFT_OUT_BYTES).saturating_sub(self.read))
    }
}

impl Reading {
    pub(super) async fn open(
        call: &Call,
        places: &mut Places,
        asked: &Asked,
        isolation: IsolationLevel,
        locality: &Locality,
    ) -> Result<Self, Refusal> {
        let plane = &call.node.plane;
        let topic = &asked.name.topic;
        let topic =
            if call.version < BY_ID { selector(&topic.name)? } else { TopicSelector::Id(TopicId::new(topic.id)) };
        let (partition, permit) = locate::find(plane, &call.access, &topic, partition_id(asked.name.partition))?;
        let log = partition.log();
        let leadership = log.leadership();
        let is_near = locality.is_near();
        check_role(call, &partition, &leadership, is_near)?;
        // A negative offset becomes one that no log has.
        let offset = Offset::new(u64::try_from(asked.fetch_offset).unwrap_or(i64::MAX.unsigned_abs()));
        let readable_end = partition.readable_end(isolation);
        let is_in_log = offset <= *readable_end.borrow() || offset <= *log.high_watermark().borrow();
        if !is_in_log || offset < log.log_start_offset() {
            Box::pin(locate::locate(plane, &partition, Position::Offset(offset), isolation)).await?;
            // A follower cannot tell whether it lags, or the offset is out of range.
            if let Locality::Near { catch_up_by } = locality {
                let mut end = log.high_watermark();
                if timeout_at(*catch_up_by, end.wait_for(|end| offset <= *end).map(drop)).await.is_err() {
                    check_role(call, &partition, &leadership, false)?;
                }
            }
        }
        let place = places.remove(&log.identity()).filter(|place| place.offset() == offset);
        Ok(Self {
            partition,
            permit,
            isolation,
            readable_end,
            leadership,
            is_near,
            redirect: None,
            place: place.unwrap_or_else(|| ReadPlace::at(offset)),
            download: None,
            awaits_turn: false,
            chunks_ahead: 0,
            room: size(asked.max_bytes),
            is_full: false,
            batches: Vec::new(),
            is_served: false,
        })
    }

    pub(super) fn offset(&self) -> Offset {
        self.place.offset()
    }

    /// Checks whether the request reads the partition from the object store.
    pub(super) fn is_cold(&self) -> bool {
        self.partition.is_cold(self.offset()) && self.has_more() && self.redirect.is_none()
    }

    pub(super) fn presence(&self) -> Presence {
        self.partition.presence(self.offset())
    }

    fn readable_end(&self) -> Offset {
        *self.readable_end.borrow()
    }

    fn has_more(&self) -> bool {
        self.place.offset() < self.readable_end()
    }

    /// Checks that the caller may still have the records that were read earlier in a wait, or that their absence hides
    /// no failure.
    pub(super) fn check_result(&mut self, call: &Call) -> Result<(), Refusal> {
        if !self.batches.is_empty() {
            call.access.renew(&mut self.permit)?;
        } else if self.download.is_some() && self.partition.has_failed_download(self.place.offset()) {
            // The leader may reach the store.
            check_role(call, &self.partition, &self.leadership, false)?;
            return Err(Refusal::of_store());
        }
        Ok(())
    }

    /// Adds what fits into the response. Returns whether records are left that only the response has no room for.
    pub(super) async fn fill(&mut self, call: &Call, filling: &mut Filling, is_first: bool) -> Result<bool, Refusal> {
        call.access.renew(&mut self.permit)?;
        check_role(call, &self.partition, &self.leadership, self.is_near)?;
        if self.is_full || self.awaits_turn {
            return Ok(false);
        }
        // If the read stops before this offset, it has reached a limit. Later records are no reason to stop waiting.
        let (end, is_own_limit) = (self.readable_end(), filling.room() >= self.room);
        self.read(call, filling, is_first).await?;
        let is_limited = self.place.offset() < end && self.download.is_none();
        self.is_full = is_limited && is_own_limit;
        Ok(is_limited && !is_own_limit)
    }

    /// The first batch of a response may exceed all limits, because the consumer could otherwise never pass it.
    async fn read(&mut self, call: &Call, filling: &mut Filling, is_first: bool) -> Result<(), Refusal> {
        let (has_own_room, room) = (is_first || filling.room() >= self.room, filling.room().min(self.room));
        // Compaction may have removed all records of a read.
        while self.has_more() && (room > 0 || is_first) {
            let plane = &call.node.plane;
            let from = self.place.offset();
            let read = BatchRead {
                limit: self.readable_end(),
                max_bytes: room.max(1) as u64,
                isolation: self.isolation,
                filter: None,
                chunks_ahead: self.chunks_ahead,
            };
            let mut place = std::mem::replace(&mut self.place, ReadPlace::at(from));
            let (mut found, place) = match read.try_now(plane, &self.partition, &mut place) {
                Some(found) => (found, place),
                None if self.awaits_download() => break,
                None => Box::pin(read.run(plane, &self.partition, place)).await.map_err(|error| self.refusal(error))?,
            };
            // Clients cannot all pass a batch without records, such as the gap of a mirror.
            let read_count = found.batches.len();
            found.batches.retain(|batch| batch.len() > BATCH_HEADER_BYTES);
            found.is_filtered |= found.batches.len() < read_count;
            let mut bytes = found.batches.iter().map(Bytes::len).sum();
            filling.read += bytes;
            if bytes > room && !is_first {
                break;
            }
            if found.is_filtered
                && let Some(marker) = stand_in(found.batches.last(), found.next_offset, call.node.plane.now_ms())
            {
                bytes += marker.len();
                found.batches.push(marker);
            }
            filling.added += bytes;
            (self.place, self.room) = (place, self.room.saturating_sub(bytes));
            self.batches.extend(found.batches);
            self.is_served |= bytes > 0 && (has_own_room || !self.has_more());
            if bytes > 0 || found.next_offset <= from {
                break;
            }
        }
        Ok(())
    }

    /// Reports a failure of the object store as one of storage. The client would otherwise look for another leader.
    fn refusal(&self, error: Box<v1::Error>) -> Refusal {
        let is_cold = self.partition.is_cold(self.offset());
        if is_cold && error.known_code() == Some(ErrorCode::StorageError) { Refusal::of_store() } else { error.into() }
    }

    /// Starts the download that the next read needs, and checks whether it is still in progress.
    fn awaits_download(&mut self) -> bool {
        self.download = match self.download.take() {
            Some(download) => download.peek().is_none().then_some(download),
            None => self.partition.prefetch(self.place.offset()).map(BoxFuture::shared),
        };
        self.download.is_some()
    }

    /// Waits until the partition has more records, or this broker no longer leads it for a consumer that needs the leader.
    pub(super) fn changed(&self) -> impl Future<Output = ()> + use<> {
        let (mut readable_end, mut leadership) = (self.readable_end.clone(), self.leadership.clone());
        let takes_more = !self.is_full && !self.awaits_turn;
        let offset = self.place.offset();
        let is_near = self.is_near;
        let download = self.download.clone().filter(|download| download.peek().is_none());
        async move {
            if let Some(download) = download {
                return download.await;
            }
            let is_stopped = tokio::select! {
                risen = readable_end.wait_for(|end| takes_more && *end > offset) => risen.is_err(),
                moved = leadership.wait_for(|leadership| !leadership.is_serving), if !is_near => moved.is_err(),
            };
            if is_stopped {
                pending::<()>().await;
            }
        }
    }

    pub(super) fn finish(self, call: &Call, places: &mut Places) -> fetch::PartitionData {
        if self.is_near && !self.leadership.borrow().is_serving {
            call.node.plane.metrics.kafka_follower_bytes.inc_by(self.batches.iter().map(|it| it.len() as u64).sum());
        }
        let log = self.partition.log();
        // In this order, the last stable offset is at most the high watermark.
        let last_stable_offset = signed(log.last_stable_offset().borrow().get());
        let high_watermark = signed(log.high_watermark().borrow().get());
        places.insert(log.identity(), self.place);
        fetch::PartitionData {
            high_watermark,
            last_stable_offset,
            log_start_offset: signed(log.log_start_offset().get()),
            preferred_read_replica: self.redirect.map_or(-1, |broker| signed(broker.get())),
            records: Records(self.batches),
            ..Default::default()
        }
    }
}

/// Returns an abort marker that moves a consumer to `next_offset`, unless the `last` batch of a read does. A client can
/// pass aborted records only by a batch, and librdkafka ignores an empty one.
fn stand_in(last: Option<&Bytes>, next_offset: Offset, timestamp: i64) -> Option<Bytes> {
    let offset = next_offset.get().checked_sub(1)?;
    if last.is_some_and(|last| BatchHeader::parse(last).is_ok_and(|header| header.last_offset().get() >= offset)) {
        return None;
    }
    let producer = ProducerStamp { id: ProducerId::new(0), epoch: ProducerEpoch::new(0), base_sequence: None };
    let mut marker = BatchBuilder::new(Compression::None).producer(producer).transactional().control();
    // The key is `version u16 | type u16`, and the value `version u16 | coordinator epoch u32`.
    marker.push(&NewRecord { timestamp, key: Some(&[0; 4]), value: Some(&[0; 6]), ..NewRecord::default() }).ok()?;
    // A batch starts with its base offset, which its checksum does not cover. The leader epoch stays unknown.
    Some([&offset.to_be_bytes(), &marker.finish().ok()?.bytes()[size_of::<u64>()..]].concat().into())
}

/// Checks that this replica leads, or follows a leader if that is allowed.
fn check_role(
    call: &Call,
    partition: &HostedPartition,
    leadership: &watch::Receiver<Leadership>,
    may_follow: bool,
) -> Result<(), Box<v1::Error>> {
    let leadership = *leadership.borrow();
    if leadership.is_serving || may_follow && followers::is_following(&call.node, partition.log().identity()) {
        return Ok(());
    }
    Err(locate::log_error(&call.node.plane, partition, &ProduceError::NotLeader(leadership)))
}
