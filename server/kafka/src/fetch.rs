//! `Fetch`. Fetch sessions are declined, so every request names all its partitions.
//!
//! If a response cannot hold the records of all partitions, they take turns. Clients that rely on sessions do not vary
//! the order in their requests, so the broker reads first what the connection has waited for the longest.
//!
//! The broker leaves aborted batches out of committed reads, so the list of aborted transactions is always empty.

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tidelog_broker::access::permission::ReadTopic;
use tidelog_broker::access::permit::Permit;
use tidelog_broker::fetch::locate;
use tidelog_broker::fetch::read::read_batches;
use tidelog_broker::limits::ELEMENTS_MAX;
use tidelog_broker::partitions::hosted::HostedPartition;
use tidelog_log::{LogIdentity, ReadPlace};
use tidelog_proto::api::{IsolationLevel, Position, TopicSelector, v1};
use tidelog_proto::batch::{BatchBuilder, BatchHeader, Compression, NewRecord, ProducerStamp};
use tidelog_proto::ids::{Offset, ProducerEpoch, ProducerId, TopicId};
use tidelog_raft::ProduceError;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::call::{Call, isolation, partition_id, selector, signed};
use super::codec::{Records, fetch};
use super::failure::{FETCH_SESSION_ID_NOT_FOUND, Failure};
use super::quota::Turn;

/// The maximum size of the batches in a response, unless its first batch is larger.
const RESPONSE_BYTES_MAX: usize = 16 * 1024 * 1024;

/// How much a request may read beyond its `max_bytes`. The size of a batch is known only once it is read, and then it
/// may not fit into the response.
const LEFT_OUT_BYTES: usize = 256 * 1024;

/// The first version that names topics by their IDs.
const BY_ID: i16 = 13;

/// The least time that a request above its quota waits, so that a client that ignores the throttle time does not spin.
const THROTTLED_WAIT_MIN: Duration = Duration::from_millis(100);

/// Where the previous request of a connection has stopped reading. It saves a lookup in the index.
type Places = BTreeMap<LogIdentity, ReadPlace>;

/// What a connection remembers of its fetches.
#[derive(Default)]
pub(crate) struct Fetching {
    places: Places,
    /// The number of the request in which each partition last had its turn. It outlasts requests without the partition,
    /// because Java's consumer leaves out those whose records it is still processing.
    served: BTreeMap<LogIdentity, u64>,
    requests: u64,
}

/// A partition of a request.
struct Reading {
    partition: Arc<HostedPartition>,
    permit: Permit<ReadTopic>,
    isolation: IsolationLevel,
    place: ReadPlace,
    /// How many more bytes the response may have of this partition.
    room: usize,
    /// Whether the next batch exceeds `room`, so that nothing more can be added.
    is_full: bool,
    batches: Vec<Bytes>,
    /// Whether the partition has had its turn: it got records, and other partitions did not take room that it needed.
    is_served: bool,
}

/// The bytes of a response.
struct Filling {
    max: usize,
    added: usize,
    /// Also counts the batches that were left out.
    read: usize,
}

pub(crate) async fn fetch(
    call: &Call,
    fetching: &mut Fetching,
    turn: &mut Turn,
    request: fetch::Request,
) -> fetch::Response {
    if request.session_epoch > 0 {
        return fetch::Response { error_code: FETCH_SESSION_ID_NOT_FOUND, ..Default::default() };
    }
    let wait = Duration::from_millis(request.max_wait_ms.max(0).unsigned_abs().into());
    let deadline = Instant::now() + wait.min(call.node.config.request_timeout);
    let latest = deadline.max(Instant::now() + THROTTLED_WAIT_MIN);
    let is_throttled = timeout_at(latest, turn.pass(call, Duration::ZERO)).await.is_err();
    let (mut earlier, mut readings) = (std::mem::take(&mut fetching.places), Vec::new());
    for topic in &request.topics {
        for partition in &topic.partitions {
            readings.push(open(call, &mut earlier, topic, partition, isolation(request.isolation_level)).await);
        }
    }
    let order = fetching.begin(&readings);
    let allowed = if is_throttled { 0 } else { turn.bytes_per_second(call) };
    let mut filling = Filling { max: size(request.max_bytes).min(RESPONSE_BYTES_MAX).min(allowed), added: 0, read: 0 };
    loop {
        let mut is_complete = false;
        for &number in &order {
            let (slot, is_first) = (&mut readings[number], filling.added == 0 && !is_throttled);
            let Ok(reading) = slot else {
                is_complete = true;
                continue;
            };
            match reading.fill(call, &mut filling, is_first).await {
                Ok(lacks_room) => is_complete |= lacks_room,
                Err(failure) => (*slot, is_complete) = (Err(failure), true),
            }
        }
        // As in Kafka, a full partition counts with its whole limit.
        let full = || readings.iter().flatten().filter(|reading| reading.is_full);
        let available = full().fold(filling.added, |bytes, reading| bytes.saturating_add(reading.room));
        is_complete |= filling.added > 0 && (filling.room() == 0 || full().count() == readings.len());
        if is_complete || available >= size(request.min_bytes) || Instant::now() >= deadline {
            break;
        }
        let mut changes: FuturesUnordered<_> = readings.iter().flatten().map(Reading::changed).collect();
        tokio::select! {
            Some(()) = changes.next() => {}
            () = sleep_until(deadline) => {}
        }
    }
    let sent = readings.iter().flatten().flat_map(|reading| &reading.batches).map(Bytes::len).sum();
    let (throttle_time_ms, mut readings) = (turn.charge(call, sent), readings.into_iter());
    let responses = request.topics.into_iter().map(|fetch::FetchTopic { topic, topic_id, partitions }| {
        let partitions = partitions.iter().zip(readings.by_ref()).map(|(asked, reading)| {
            let found = reading.map_or_else(failed, |reading| reading.finish(fetching));
            let aborted_transactions = (request.isolation_level == 1).then(Vec::new);
            fetch::PartitionData { partition_index: asked.partition, aborted_transactions, ..found }
        });
        fetch::FetchableTopicResponse { topic, topic_id, partitions: partitions.collect() }
    });
    fetch::Response { responses: responses.collect(), throttle_time_ms, ..Default::default() }
}

impl Fetching {
    /// Counts a request, and returns the order in which to read its partitions.
    fn begin(&mut self, readings: &[Result<Reading, Failure>]) -> Vec<usize> {
        self.requests += 1;
        // Deleted partitions would pile up.
        if self.served.len() > ELEMENTS_MAX {
            self.served.clear();
        }
        let served = |reading: &Reading| self.served.get(&reading.partition.log().identity()).copied();
        let mut order = Vec::from_iter(0..readings.len());
        order.sort_by_cached_key(|number| readings[*number].as_ref().ok().and_then(served));
        order
    }
}

impl Filling {
    fn room(&self) -> usize {
        self.max.saturating_sub(self.added).min((self.max + LEFT_OUT_BYTES).saturating_sub(self.read))
    }
}

fn size(bytes: i32) -> usize {
    usize::try_from(bytes).unwrap_or(0)
}

fn failed(failure: Failure) -> fetch::PartitionData {
    fetch::PartitionData { error_code: failure.code, high_watermark: -1, ..Default::default() }
}

async fn open(
    call: &Call,
    earlier: &mut Places,
    topic: &fetch::FetchTopic,
    asked: &fetch::FetchPartition,
    isolation: IsolationLevel,
) -> Result<Reading, Failure> {
    let plane = &call.node.plane;
    let topic =
        if call.version < BY_ID { selector(&topic.topic)? } else { TopicSelector::Id(TopicId::new(topic.topic_id)) };
    let (partition, permit) = locate::find(plane, &call.access, &topic, partition_id(asked.partition))?;
    check_leader(call, &partition)?;
    // A negative offset becomes one that no log has.
    let offset = Offset::new(u64::try_from(asked.fetch_offset).unwrap_or(i64::MAX.unsigned_abs()));
    let log = partition.log();
    if !(log.reader().log_start_offset()..=*log.high_watermark().borrow()).contains(&offset) {
        locate::locate(plane, &partition, Position::Offset(offset), isolation).await?;
    }
    let place = earlier.remove(&log.identity()).filter(|place| place.offset() == offset);
    let (place, room) = (place.unwrap_or_else(|| ReadPlace::at(offset)), size(asked.partition_max_bytes));
    Ok(Reading { partition, permit, isolation, place, room, is_full: false, batches: Vec::new(), is_served: false })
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

fn check_leader(call: &Call, partition: &HostedPartition) -> Result<(), Box<v1::Error>> {
    let leadership = *partition.log().leadership().borrow();
    let elsewhere = || locate::log_error(&call.node.plane, partition, &ProduceError::NotLeader(leadership));
    if leadership.is_serving { Ok(()) } else { Err(elsewhere()) }
}

impl Reading {
    fn readable_end(&self) -> Offset {
        *self.partition.readable_end(self.isolation).borrow()
    }

    fn has_more(&self) -> bool {
        self.place.offset() < self.readable_end()
    }

    /// Adds what fits into the response. Returns whether records are left that only the response has no room for.
    async fn fill(&mut self, call: &Call, filling: &mut Filling, is_first: bool) -> Result<bool, Failure> {
        call.access.renew(&mut self.permit)?;
        check_leader(call, &self.partition)?;
        if self.is_full {
            return Ok(false);
        }
        // If the read stops before this offset, it has reached a limit. Later records are no reason to stop waiting.
        let (end, is_own_limit) = (self.readable_end(), filling.room() >= self.room);
        self.read(call, filling, is_first).await?;
        let is_limited = self.place.offset() < end;
        self.is_full = is_limited && is_own_limit;
        Ok(is_limited && !is_own_limit)
    }

    /// The first batch of a response may exceed all limits, because the consumer could otherwise never pass it.
    async fn read(&mut self, call: &Call, filling: &mut Filling, is_first: bool) -> Result<(), Failure> {
        let (has_own_room, room) = (is_first || filling.room() >= self.room, filling.room().min(self.room));
        // Compaction may have removed all records of a read.
        while self.has_more() && (room > 0 || is_first) {
            let (plane, partition, from) =
                (Arc::clone(&call.node.plane), Arc::clone(&self.partition), self.place.offset());
            let (limit, max_bytes, isolation) = (self.readable_end(), room.max(1) as u64, self.isolation);
            let mut place = std::mem::replace(&mut self.place, ReadPlace::at(from));
            let is_cached = partition.log().reader().has_in_memory(&place, max_bytes);
            let read = move || {
                read_batches(&plane, &partition, (limit, max_bytes), &mut place, isolation, None).map(|it| (it, place))
            };
            let (mut found, place) = if is_cached {
                read()
            } else {
                call.node.plane.blocking.run(read).await.ok_or_else(locate::ending)?
            }?;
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

    /// Waits until the partition has more records, or this broker no longer leads it.
    async fn changed(&self) {
        let (mut readable_end, mut leadership) =
            (self.partition.readable_end(self.isolation), self.partition.log().leadership());
        let is_stopped = tokio::select! {
            risen = readable_end.wait_for(|end| !self.is_full && *end > self.place.offset()) => risen.is_err(),
            moved = leadership.wait_for(|leadership| !leadership.is_serving) => moved.is_err(),
        };
        if is_stopped {
            pending::<()>().await;
        }
    }

    fn finish(self, fetching: &mut Fetching) -> fetch::PartitionData {
        let log = self.partition.log();
        // In this order, the last stable offset is at most the high watermark.
        let last_stable_offset = signed(log.last_stable_offset().borrow().get());
        let high_watermark = signed(log.high_watermark().borrow().get());
        fetching.places.insert(log.identity(), self.place);
        if self.is_served {
            fetching.served.insert(log.identity(), fetching.requests);
        }
        fetch::PartitionData {
            high_watermark,
            last_stable_offset,
            log_start_offset: signed(log.reader().log_start_offset().get()),
            records: Records(self.batches),
            ..Default::default()
        }
    }
}
