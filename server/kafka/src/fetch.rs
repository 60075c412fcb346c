//! `Fetch`. Fetch sessions are declined, so every request names all its partitions.
//!
//! If a response cannot hold the records of all partitions, they take turns. Clients that rely on sessions do not vary
//! the order in their requests, so the broker reads first what the connection has waited for the longest.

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
use tidelog_proto::api::{Position, v1};
use tidelog_proto::ids::Offset;
use tidelog_proto::sorted_map::SortedMap;
use tidelog_raft::ProduceError;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::call::{Call, partition_id, selector, signed};
use super::codec::{Records, fetch};
use super::failure::{FETCH_SESSION_ID_NOT_FOUND, Failure};
use super::quota::Turn;

/// The maximum size of the batches in a response, unless its first batch is larger.
const RESPONSE_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The least time that a request above its quota waits, so that a client that ignores the throttle time does not spin.
const THROTTLED_WAIT_MIN: Duration = Duration::from_millis(100);

/// Where the previous request of a connection has stopped reading. It saves a lookup in the index.
type Places = SortedMap<LogIdentity, ReadPlace>;

/// What a connection remembers of its fetches.
#[derive(Default)]
pub(crate) struct Fetching {
    places: Places,
    /// The number of the request in which each partition last had its turn. It outlasts requests without the partition,
    /// because Java's consumer leaves out those whose records it is still processing.
    served: SortedMap<LogIdentity, u64>,
    requests: u64,
}

/// A partition of a request.
struct Reading {
    partition: Arc<HostedPartition>,
    permit: Permit<ReadTopic>,
    place: ReadPlace,
    /// How many more bytes the response may have of this partition.
    room: usize,
    batches: Vec<Bytes>,
    /// Whether the partition has had its turn: it got records, and other partitions did not take room that it needed.
    is_served: bool,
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
            readings.push(open(call, &mut earlier, &topic.topic, partition).await);
        }
    }
    let order = fetching.begin(&readings);
    let allowed = if is_throttled { 0 } else { turn.bytes_per_second(call) };
    let (bytes_max, mut bytes) = (size(request.max_bytes).min(RESPONSE_BYTES_MAX).min(allowed), 0);
    loop {
        let mut is_complete = false;
        for &number in &order {
            let slot = &mut readings[number];
            let Ok(reading) = slot else {
                is_complete = true;
                continue;
            };
            // If the read stops before this offset, it has reached a limit. Later records are no reason to stop
            // waiting.
            let end = reading.high_watermark();
            match reading.read(call, bytes_max.saturating_sub(bytes), bytes == 0 && !is_throttled).await {
                Ok(read) => (bytes, is_complete) = (bytes + read, is_complete || reading.place.offset() < end),
                Err(failure) => (*slot, is_complete) = (Err(failure), true),
            }
        }
        if is_complete || bytes >= size(request.min_bytes) || Instant::now() >= deadline {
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
    let responses = request.topics.into_iter().map(|fetch::FetchTopic { topic, partitions }| {
        let partitions = partitions.iter().zip(readings.by_ref()).map(|(asked, reading)| {
            let found = reading.map_or_else(failed, |reading| reading.finish(fetching));
            let aborted_transactions = (request.isolation_level == 1).then(Vec::new);
            fetch::PartitionData { partition_index: asked.partition, aborted_transactions, ..found }
        });
        fetch::FetchableTopicResponse { topic, partitions: partitions.collect() }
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

fn size(bytes: i32) -> usize {
    usize::try_from(bytes).unwrap_or(0)
}

fn failed(failure: Failure) -> fetch::PartitionData {
    fetch::PartitionData { error_code: failure.code, high_watermark: -1, ..Default::default() }
}

async fn open(
    call: &Call,
    earlier: &mut Places,
    topic: &str,
    asked: &fetch::FetchPartition,
) -> Result<Reading, Failure> {
    let plane = &call.node.plane;
    let (partition, permit) = locate::find(plane, &call.access, &selector(topic)?, partition_id(asked.partition))?;
    check_leader(call, &partition)?;
    // A negative offset becomes one that no log has.
    let offset = Offset::new(u64::try_from(asked.fetch_offset).unwrap_or(i64::MAX.unsigned_abs()));
    let log = partition.log();
    if !(log.reader().log_start_offset()..=*log.high_watermark().borrow()).contains(&offset) {
        locate::locate(plane, &partition, Position::Offset(offset)).await?;
    }
    let place = earlier.remove(&log.identity()).filter(|place| place.offset() == offset);
    let (place, room) = (place.unwrap_or_else(|| ReadPlace::at(offset)), size(asked.partition_max_bytes));
    Ok(Reading { partition, permit, place, room, batches: Vec::new(), is_served: false })
}

fn check_leader(call: &Call, partition: &HostedPartition) -> Result<(), Box<v1::Error>> {
    let leadership = *partition.log().leadership().borrow();
    let elsewhere = || locate::log_error(&call.node.plane, partition, &ProduceError::NotLeader(leadership));
    if leadership.is_serving { Ok(()) } else { Err(elsewhere()) }
}

impl Reading {
    fn high_watermark(&self) -> Offset {
        *self.partition.log().high_watermark().borrow()
    }

    fn has_more(&self) -> bool {
        self.place.offset() < self.high_watermark()
    }

    /// Adds at most `room` bytes, and returns how many it has read. The first batch of a response may exceed all
    /// limits, because the consumer could otherwise never pass it.
    async fn read(&mut self, call: &Call, room: usize, is_first: bool) -> Result<usize, Failure> {
        call.access.renew(&mut self.permit)?;
        check_leader(call, &self.partition)?;
        let (has_own_room, room) = (is_first || room >= self.room, room.min(self.room));
        // Compaction may have removed all records of a read.
        while self.has_more() && (room > 0 || is_first) {
            let (plane, partition, from) =
                (Arc::clone(&call.node.plane), Arc::clone(&self.partition), self.place.offset());
            let (limit, max_bytes) = (self.high_watermark(), room.max(1) as u64);
            let mut place = std::mem::replace(&mut self.place, ReadPlace::at(from));
            let is_cached = partition.log().reader().has_in_memory(&place, max_bytes);
            let read =
                move || read_batches(&plane, &partition, (limit, max_bytes), &mut place, None).map(|it| (it, place));
            let (found, place) = if is_cached {
                read()
            } else {
                call.node.plane.blocking.run(read).await.ok_or_else(locate::ending)?
            }?;
            let bytes = found.batches.iter().map(Bytes::len).sum();
            if bytes > room && !is_first {
                // The batch is left out but counts, so that a request reads little more than one response.
                return Ok(bytes);
            }
            (self.place, self.room) = (place, self.room.saturating_sub(bytes));
            self.batches.extend(found.batches);
            self.is_served |= bytes > 0 && (has_own_room || !self.has_more());
            if bytes > 0 || found.next_offset <= from {
                return Ok(bytes);
            }
        }
        Ok(0)
    }

    /// Waits until the partition has more records, or this broker no longer leads it.
    async fn changed(&self) {
        let (mut high_watermark, mut leadership) =
            (self.partition.log().high_watermark(), self.partition.log().leadership());
        let is_stopped = tokio::select! {
            risen = high_watermark.wait_for(|end| *end > self.place.offset()) => risen.is_err(),
            moved = leadership.wait_for(|leadership| !leadership.is_serving) => moved.is_err(),
        };
        if is_stopped {
            pending::<()>().await;
        }
    }

    fn finish(self, fetching: &mut Fetching) -> fetch::PartitionData {
        let (high_watermark, log) = (signed(self.high_watermark().get()), self.partition.log());
        fetching.places.insert(log.identity(), self.place);
        if self.is_served {
            fetching.served.insert(log.identity(), fetching.requests);
        }
        fetch::PartitionData {
            high_watermark,
            last_stable_offset: high_watermark,
            log_start_offset: signed(log.reader().log_start_offset().get()),
            records: Records(self.batches),
            ..Default::default()
        }
    }
}
