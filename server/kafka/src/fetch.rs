//! `Fetch`. A request reads the partitions that it names, or those that are due in its session. While it waits, it
//! reads only the partitions that change.
//!
//! If a response cannot hold the records of all partitions, they take turns: the broker reads first what the connection
//! has waited for the longest. Partitions in the object store take turns in the same order, if the connection's share of
//! the cache cannot hold a chunk of each.
//!
//! The broker leaves aborted batches out of committed reads, so the list of aborted transactions is always empty.

mod asked;
mod racks;
mod reading;
mod refusal;
mod session;

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use tidelog_broker::cold::{Presence, Share};
use tidelog_broker::limits::ELEMENTS_MAX;
use tidelog_log::LogIdentity;
use tidelog_proto::api::IsolationLevel;
use tokio::time::{Instant, sleep_until, timeout_at};

use self::asked::{Asked, PartitionName, size};
use self::racks::{Locality, Redirects};
use self::reading::{Filling, Places, Reading};
use self::refusal::{Refusal, resolve_leaders};
use self::session::Session;
use super::call::{Call, isolation};
use super::codec::fetch;
use super::failure::FETCH_SESSION_ID_NOT_FOUND;
use super::quota::Turn;

/// The maximum size of the batches in a response, unless its first batch is larger.
pub(crate) const RESPONSE_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The least time that a request above its quota waits, so that a client that ignores the throttle time does not spin.
pub(crate) const THROTTLED_WAIT_MIN: Duration = Duration::from_millis(100);

/// What a connection remembers of its fetches.
#[derive(Default)]
pub(crate) struct Fetching {
    places: Places,
    /// The number of the request in which each partition last had its turn. It outlasts requests without the partition,
    /// because Java's consumer leaves out those whose records it is still processing.
    served: BTreeMap<LogIdentity, u64>,
    requests: u64,
    /// The session of the latest request, if that had one.
    session: Option<Session>,
    locality: Locality,
    redirects: Redirects,
    /// `None` until the connection reads from the object store.
    cache_share: Option<Share>,
}

/// A partition that a request reads.
struct Slot {
    name: PartitionName,
    leader_epoch: i32,
    reading: Result<Reading, Refusal>,
}

/// When a request is answered.
struct Goal {
    min_bytes: usize,
    deadline: Instant,
    is_throttled: bool,
}

pub(crate) async fn fetch(
    call: &Call,
    fetching: &mut Fetching,
    turn: &mut Turn,
    mut request: fetch::Request,
) -> fetch::Response {
    let wait = Duration::from_millis(request.max_wait_ms.max(0).unsigned_abs().into());
    let deadline = Instant::now() + wait.min(call.node.config.request_timeout);
    let asked = match fetching.begin(call, &mut request) {
        Ok(asked) => asked,
        Err(error_code) => return fetch::Response { error_code, ..Default::default() },
    };
    let latest = deadline.max(Instant::now() + THROTTLED_WAIT_MIN);
    let is_throttled = timeout_at(latest, turn.pass(call, Duration::ZERO)).await.is_err();
    let allowed = if is_throttled { 0 } else { turn.bytes_per_second(call) };
    let filling = Filling::new(size(request.max_bytes).min(RESPONSE_BYTES_MAX).min(allowed));
    let goal = Goal { min_bytes: size(request.min_bytes), deadline, is_throttled };
    let isolation = isolation(request.isolation_level);
    fetching.locality = Locality::new(call, request.rack_id);
    let slots = fetching.read(call, asked, isolation, filling, goal).await;
    let mut responses = fetching.finish(call, slots, isolation, request.isolation_level == 1);
    let node_endpoints = resolve_leaders(call, &mut responses);
    let batches = responses.iter().flat_map(|topic| &topic.partitions).flat_map(|partition| &partition.records.0);
    let throttle_time_ms = turn.charge(call, batches.map(Bytes::len).sum());
    let session_id = fetching.session.as_ref().map_or(0, Session::id);
    fetch::Response { responses, throttle_time_ms, session_id, node_endpoints, error_code: 0 }
}

impl Fetching {
    /// Counts a request, and starts, resumes or ends the session. Returns the partitions to read, or an error code.
    fn begin(&mut self, call: &Call, request: &mut fetch::Request) -> Result<Vec<Asked>, i16> {
        self.requests += 1;
        // Deleted partitions would pile up.
        if self.served.len() > ELEMENTS_MAX {
            self.served.clear();
        }
        let asked = asked::asked(std::mem::take(&mut request.topics));
        let session = self.session.take();
        if request.session_epoch <= 0 {
            if request.session_epoch == 0 {
                self.session = Session::start(call.version, &asked, call.node.config.fetch_partitions_max as usize);
            }
            return Ok(asked);
        }
        let mut session = session.filter(|it| it.id() == request.session_id).ok_or(FETCH_SESSION_ID_NOT_FOUND)?;
        let forgotten = asked::forgotten(std::mem::take(&mut request.forgotten_topics_data));
        session.resume(call.version, request.session_epoch, &asked, forgotten)?;
        let due = session.take_due();
        // As in Kafka, a session ends with its last partition.
        self.session = (session.partition_count() > 0).then_some(session);
        Ok(due)
    }

    /// Reads the partitions, and those of the session that get records meanwhile, until the response is complete.
    async fn read(
        &mut self,
        call: &Call,
        asked: Vec<Asked>,
        isolation: IsolationLevel,
        mut filling: Filling,
        goal: Goal,
    ) -> Vec<Slot> {
        let partition_count = self.session.as_ref().map_or(asked.len(), Session::partition_count);
        let mut slots = Vec::with_capacity(asked.len());
        let mut unread = self.open(call, asked, isolation, &mut slots).await;
        self.admit_cold_reads(call, &mut slots, &unread);
        if slots.len() == partition_count {
            // The other places are of partitions that the client no longer reads.
            self.places.clear();
        }
        let mut changes = FuturesUnordered::new();
        loop {
            let mut is_complete = false;
            for &number in &unread {
                is_complete |= slots[number].fill(call, &mut filling, &goal).await;
            }
            // As in Kafka, a full partition counts with its whole limit.
            let readings = || slots.iter().flat_map(|slot| &slot.reading);
            let full = readings().filter(|reading| reading.is_full);
            let available = full.fold(filling.added, |bytes, reading| bytes.saturating_add(reading.room));
            let done = readings().filter(|reading| reading.is_full || reading.awaits_turn);
            is_complete |= filling.added > 0 && (filling.room() == 0 || done.count() == partition_count);
            if is_complete || available >= goal.min_bytes || Instant::now() >= goal.deadline {
                slots.iter_mut().for_each(|slot| slot.check_result(call));
                return slots;
            }
            for number in unread.drain(..) {
                changes.extend(slots[number].reading.iter().map(|reading| reading.changed().map(move |()| number)));
            }
            tokio::select! {
                Some(number) = changes.next() => unread.push(number),
                () = changed(&mut self.session) => {}
                () = sleep_until(goal.deadline) => {}
            }
            if partition_count > 1 {
                // The other partitions of the same group commit publish their records meanwhile.
                tokio::task::yield_now().await;
            }
            while let Some(Some(number)) = changes.next().now_or_never() {
                unread.push(number);
            }
            if Instant::now() >= goal.deadline {
                // A permission may have been withdrawn during the wait.
                unread = self.in_turns(&slots, 0);
            }
            let due = self.session.as_mut().map_or_default(Session::take_due);
            unread.extend(self.open(call, due, isolation, &mut slots).await);
        }
    }

    /// Adds partitions to `slots`, and returns their numbers in the order in which to read them.
    async fn open(
        &mut self,
        call: &Call,
        asked: Vec<Asked>,
        isolation: IsolationLevel,
        slots: &mut Vec<Slot>,
    ) -> Vec<usize> {
        let first = slots.len();
        for asked in asked {
            let mut reading = Reading::open(call, &mut self.places, &asked, isolation, &self.locality).await;
            if let (Ok(reading), Locality::Far { rack }) = (&mut reading, &self.locality) {
                let identity = reading.partition.log().identity();
                reading.redirect = self.redirects.choose(call, rack, identity, reading.offset());
            }
            slots.push(Slot { name: asked.name, leader_epoch: asked.leader_epoch, reading });
        }
        self.in_turns(slots, first)
    }

    /// Divides the connection's share of the cache among the partitions that are read from the object store. A partition
    /// whose chunk is in the cache keeps its turn, and the free turns go to the first of the others in `order`.
    fn admit_cold_reads(&mut self, call: &Call, slots: &mut [Slot], order: &[usize]) {
        let cold_count = slots.iter().flat_map(|slot| &slot.reading).filter(|reading| reading.is_cold()).count();
        if cold_count == 0 {
            return;
        }
        let allowance = self.cache_share.get_or_insert_with(|| call.node.plane.cold.share()).divide(cold_count);

        let mut free_turns = allowance.turns;
        let mut absent = Vec::new();
        for &number in order {
            let Some(reading) = slots[number].reading.as_mut().ok().filter(|reading| reading.is_cold()) else {
                continue;
            };
            reading.chunks_ahead = allowance.chunks_ahead;
            match reading.presence() {
                Presence::Present => free_turns = free_turns.saturating_sub(1),
                Presence::Absent => absent.push(number),
                // The read reports the failure, and needs no memory.
                Presence::Failed => {}
            }
        }
        for &number in absent.iter().skip(free_turns) {
            if let Ok(reading) = &mut slots[number].reading {
                reading.awaits_turn = true;
            }
        }
    }

    /// Returns the numbers of the slots from `first` on, starting with the one that has waited the longest for its turn.
    fn in_turns(&self, slots: &[Slot], first: usize) -> Vec<usize> {
        let served = |reading: &Reading| self.served.get(&reading.partition.log().identity()).copied();
        let mut order = Vec::from_iter(first..slots.len());
        order.sort_by_cached_key(|number| slots[*number].reading.as_ref().ok().and_then(served));
        order
    }

    /// Returns the topics of the response. In a session, it leaves out the partitions without news.
    fn finish(
        &mut self,
        call: &Call,
        slots: Vec<Slot>,
        isolation: IsolationLevel,
        lists_aborted: bool,
    ) -> Vec<fetch::FetchableTopicResponse> {
        let is_near = self.locality.is_near();
        let mut included = Vec::with_capacity(slots.len());
        for Slot { name, leader_epoch, reading } in slots {
            let read_here = reading.as_ref().ok().filter(|reading| reading.redirect.is_none());
            let partition = read_here.map(|reading| Arc::clone(&reading.partition));
            if let Some(served) = reading.as_ref().ok().filter(|reading| reading.is_served) {
                self.served.insert(served.partition.log().identity(), self.requests);
            }
            let found = match reading {
                Ok(reading) => reading.finish(call, &mut self.places),
                Err(refusal) if is_near => refusal.into_redirect(call, leader_epoch),
                Err(refusal) => refusal.into_response(),
            };
            if self
                .session
                .as_mut()
                .is_none_or(|session| session.report(&name, partition.as_deref(), &found, isolation, is_near))
            {
                let aborted_transactions = lists_aborted.then(Vec::new);
                let found = fetch::PartitionData { partition_index: name.partition, aborted_transactions, ..found };
                included.push((name.topic, found));
            }
        }
        let topics = included.chunk_by_mut(|(one, _), (next, _)| one == next).map(|partitions| {
            let topic = &partitions[0].0;
            fetch::FetchableTopicResponse {
                topic: topic.name.clone(),
                topic_id: topic.id,
                partitions: partitions.iter_mut().map(|(_, found)| std::mem::take(found)).collect(),
            }
        });
        topics.collect()
    }
}

impl Slot {
    fn check_result(&mut self, call: &Call) {
        if let Ok(reading) = &mut self.reading
            && let Err(refusal) = reading.check_result(call)
        {
            self.reading = Err(refusal);
        }
    }

    /// Adds what fits into the response. Returns whether the response must be sent now.
    async fn fill(&mut self, call: &Call, filling: &mut Filling, goal: &Goal) -> bool {
        let Ok(reading) = &mut self.reading else { return true };
        if reading.redirect.is_some() {
            return true;
        }
        let is_first = filling.added == 0 && !goal.is_throttled;
        reading.fill(call, filling, is_first).await.unwrap_or_else(|refusal| {
            self.reading = Err(refusal);
            true
        })
    }
}

/// Waits until a partition of the session may be due; forever without a session.
async fn changed(session: &mut Option<Session>) {
    match session {
        Some(session) => session.changed().await,
        None => pending().await,
    }
}
