//! One `Fetch` stream: executes the decisions of `FetchState`.
//!
//! Data in the page cache (checked with `mincore`) is read directly on the async runtime, because a switch to another
//! thread would cost more than the read. Other data is read on a blocking thread, because a page fault would stall
//! every stream on the same runtime worker.
//!
//! The session makes progress only while gRPC polls it for responses. It is therefore limited both by HTTP/2 flow
//! control and by the client's byte credit. The session sleeps until a high watermark rises, so an idle stream costs
//! nothing.

use std::collections::{HashMap, VecDeque};
use std::future::ready;
use std::sync::Arc;

use futures_util::future::{AbortHandle, BoxFuture, abortable};
use futures_util::stream::{self, FuturesUnordered};
use futures_util::{FutureExt, StreamExt};
use tidelog_log::ReadPlace;
use tidelog_proto::api::{IsolationLevel, v1};
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::filter::Filter;
use tidelog_proto::ids::Offset;
use tidelog_raft::ProduceError;
use tokio::sync::watch;

use super::cold_turns::ColdTurns;
use super::command::command;
use super::locate;
use super::read::BatchRead;
use super::state::{Decisions, FetchState, Found, Locate, Located, Read, Token, Watch};
use super::stream_error::{COMMANDS_MAX, StreamError};
use crate::access::Access;
use crate::access::permission::ReadTopic;
use crate::access::permit::Permit;
use crate::cold::{Allowance, Presence, Share};
use crate::data_plane::{DataPlane, ended};
use crate::metrics::OpenStream;
use crate::partitions::hosted::HostedPartition;
use crate::reply_error::{self, CallError, CallStream};

/// A response is sent once it has this size, or once nothing else can be read without waiting.
const RESPONSE_BYTES: usize = 256 * 1024;

/// Maximum number of items in a response. It matters when the items are too small to add up to `RESPONSE_BYTES`.
const ITEMS_MAX: usize = 1024;

/// The state of one stream.
pub struct FetchSession {
    plane: Arc<DataPlane>,
    access: Access,
    requests: CallStream<v1::FetchRequest>,
    state: FetchState,
    open: HashMap<u32, OpenPartition>,
    /// The operations in progress. The whole stream has at most one read. Each partition has at most one of each of
    /// these: looking up a position, waiting for the high watermark to rise, waiting for removal or a leader change.
    events: FuturesUnordered<BoxFuture<'static, Option<Event>>>,
    cold_turns: ColdTurns,
    cache_share: Share,
    outgoing: Outgoing,
    ending: watch::Receiver<bool>,
    _counted: OpenStream,
}

/// An open partition, with handles to cancel the futures that watch it for changes.
struct OpenPartition {
    partition: Arc<HostedPartition>,
    permit: Permit<ReadTopic>,
    isolation: IsolationLevel,
    /// Selects which batches are sent; `None` sends all of them.
    filter: Option<Arc<Filter>>,
    /// Where the last read ended; `None` before the first read and during a read.
    place: Option<ReadPlace>,
    removal: AbortHandle,
    /// Cancels waiting for the high watermark to rise; `None` if the session is not waiting.
    rise: Option<AbortHandle>,
    /// Cancels waiting for the latest download from the object store.
    download: Option<AbortHandle>,
    /// The token of the position whose download has ended. It is cleared by the next read from the object store.
    downloaded: Option<Token>,
}

/// A completed operation.
enum Event {
    Located { fetch_id: u32, token: Token, outcome: Result<LocatedPartition, Box<v1::Error>> },
    Committed { fetch_id: u32, token: Token, readable_end: Offset },
    Read { fetch_id: u32, token: Token, found: Result<Found, Box<v1::Error>>, place: Option<ReadPlace> },
    Downloaded { fetch_id: u32, token: Token },
    Ended { fetch_id: u32, error: Box<v1::Error> },
}

/// A partition and the resolved position.
struct LocatedPartition {
    partition: Arc<HostedPartition>,
    permit: Permit<ReadTopic>,
    located: Located,
    from_follower: bool,
    isolation: IsolationLevel,
    filter: Option<Arc<Filter>>,
}

/// The items that wait to be sent in the next responses.
#[derive(Debug, Default)]
struct Outgoing {
    items: VecDeque<v1::FetchItem>,
    batch_bytes: usize,
}

impl FetchSession {
    pub fn new(plane: Arc<DataPlane>, access: Access, requests: CallStream<v1::FetchRequest>) -> Self {
        let counted = plane.metrics.stream("Fetch");
        let state = FetchState::new(plane.config.fetch_partitions_max);
        let ending = plane.ending();
        let cache_share = plane.cold.share();
        Self {
            plane,
            access,
            requests,
            state,
            open: HashMap::new(),
            events: FuturesUnordered::new(),
            cold_turns: ColdTurns::default(),
            cache_share,
            outgoing: Outgoing::default(),
            ending,
            _counted: counted,
        }
    }

    /// Runs the session, and returns its responses.
    pub fn responses(self) -> CallStream<v1::FetchResponse> {
        Box::pin({
            stream::unfold(Some(self), |session| async move {
                let mut session = session?;
                let response = session.next_response().await?;
                // An error ends the call.
                let session = response.is_ok().then_some(session);
                Some((response, session))
            })
        })
    }

    async fn next_response(&mut self) -> Option<Result<v1::FetchResponse, CallError>> {
        // Check for requests and events before every response. Reads from memory never wait, so they would otherwise
        // starve the client's commands.
        let mut may_wait = false;
        loop {
            let handled = tokio::select! {
                biased;
                request = self.requests.next(), if !self.state.has_deferred() => match request {
                    Some(Ok(request)) => self.handle_request(request),
                    Some(Err(status)) => return Some(Err(status)),
                    // The client has closed its side.
                    None => return None,
                },
                () = ended(&mut self.ending) => return Some(Err(reply_error::shutting_down())),
                Some(event) = self.events.next(), if !self.events.is_empty() => self.handle_event(event),
                () = ready(()), if !may_wait => {
                    may_wait = true;
                    Ok(())
                }
            };
            if let Err(error) = handled.and_then(|()| self.run_ready_work()) {
                return Some(Err(error.to_error()));
            }
            if let Some(response) = self.outgoing.take() {
                return Some(Ok(response));
            }
        }
    }

    /// Handles completed operations and starts further reads. Stops when a response is full, or when all remaining work
    /// would have to wait.
    fn run_ready_work(&mut self) -> Result<(), StreamError> {
        while !self.outgoing.is_full() {
            if self.cold_turns.has_waiting() {
                self.admit_cold_reads();
            }
            if let Some(Some(event)) = self.events.next().now_or_never() {
                self.handle_event(event)?;
            } else if let Some(read) = self.state.next_read() {
                self.read(read)?;
            } else {
                break;
            }
        }
        Ok(())
    }

    /// Handles one request: adds the byte credit that it grants, and executes its commands.
    fn handle_request(&mut self, request: v1::FetchRequest) -> Result<(), StreamError> {
        self.state.grant(request.credit_bytes)?;
        if request.commands.len() > COMMANDS_MAX {
            return Err(StreamError::Commands { count: request.commands.len() });
        }

        for (index, wire) in request.commands.into_iter().enumerate() {
            let (fetch_id, command) = command(index, wire)?;
            let mut out = Decisions::default();
            self.state.command(fetch_id, command, &mut out)?;
            self.execute(out);
        }
        Ok(())
    }

    /// Reports a completed operation to the state, and executes the resulting decisions.
    fn handle_event(&mut self, event: Option<Event>) -> Result<(), StreamError> {
        let mut out = Decisions::default();
        match event {
            // A future that watched a partition was cancelled, so there is nothing to handle.
            None => {}
            Some(Event::Located { fetch_id, token, .. }) if !self.state.is_locating(fetch_id, token) => {}
            Some(Event::Located { fetch_id, token, outcome }) => {
                let located = outcome.map(|partition| self.opened(fetch_id, partition));
                self.state.located(fetch_id, token, located, &mut out)?;
            }
            Some(Event::Committed { fetch_id, token, readable_end }) => {
                self.state.committed(fetch_id, token, readable_end, &mut out);
            }
            Some(Event::Read { fetch_id, token, found, place }) => {
                if let Some(open) = self.open.get_mut(&fetch_id) {
                    open.place = place;
                }
                self.state.read(fetch_id, token, found, &mut out);
            }
            Some(Event::Downloaded { fetch_id, token }) => {
                if let Some(open) = self.open.get_mut(&fetch_id) {
                    open.downloaded = Some(token);
                }
                self.state.resume_read(fetch_id, token, &mut out);
            }
            Some(Event::Ended { fetch_id, error }) => self.state.fail(fetch_id, *error, &mut out)?,
        }
        self.execute(out);
        Ok(())
    }

    fn execute(&mut self, out: Decisions) {
        for fetch_id in out.closed {
            self.forget(fetch_id);
        }
        for item in out.items {
            self.outgoing.push(item);
        }
        for locate in out.locate {
            self.locate(locate);
        }
        for watch in out.watch {
            self.watch(watch);
        }
    }

    /// Starts to resolve a position. An `open` first finds and authorizes its partition, and a `seek` keeps the open
    /// one.
    fn locate(&mut self, locate: Locate) {
        let Locate { fetch_id, token, target } = locate;
        let plane = Arc::clone(&self.plane);
        let access = self.access.clone();
        let isolation = self.open.get(&fetch_id).map_or(target.isolation, |open| open.isolation);
        let open = self.open.get(&fetch_id).map(|open| (Arc::clone(&open.partition), open.permit.clone()));

        let lookup = async move {
            let found = match (target.partition, open) {
                (Some((topic, partition)), _) => locate::find(&plane, &access, &topic, partition),
                (None, Some(open)) => Ok(open),
                (None, None) => Err(locate::ending()),
            };
            let outcome = match found {
                Ok((partition, permit)) => {
                    let located = locate::locate(&plane, &partition, target.position, isolation).await;
                    let from_follower = target.from_follower;
                    let filter = target.filter;
                    located.map(|located| LocatedPartition {
                        partition,
                        permit,
                        located,
                        from_follower,
                        isolation,
                        filter,
                    })
                }
                Err(error) => Err(error),
            };
            Some(Event::Located { fetch_id, token, outcome })
        };
        self.events.push(lookup.boxed());
    }

    /// Registers an open partition, and watches for its removal, a change of leadership, and the end of the permit.
    fn opened(&mut self, fetch_id: u32, partition: LocatedPartition) -> Located {
        let LocatedPartition { partition, permit, located, from_follower, isolation, filter } = partition;
        if self.open.get(&fetch_id).is_some_and(|open| Arc::ptr_eq(&open.partition, &partition)) {
            return located;
        }
        self.forget(fetch_id);

        let removed = partition.removal();
        let elsewhere = partition.log().read_elsewhere(from_follower);
        let plane = Arc::clone(&self.plane);
        let number = partition.log().identity().partition;
        let revoked = self.access.revoked(&permit);
        let (ended, removal) = abortable(async move {
            let error = tokio::select! {
                () = removed => {
                    let message = format!("this broker no longer has a replica of partition {number} of the topic");
                    v1::Error::new(ErrorCode::UnknownTopicOrPartition, message)
                }
                denied = revoked => denied.into(),
                leadership = elsewhere => {
                    let error = ProduceError::NotLeader(leadership);
                    reply_error::produce_error(&plane.table.load(), leadership, None, &error)
                }
            };
            Event::Ended { fetch_id, error: Box::new(error) }
        });
        self.events.push(ended.map(Result::ok).boxed());

        self.open.insert(
            fetch_id,
            OpenPartition {
                partition,
                permit,
                isolation,
                filter,
                place: None,
                removal,
                rise: None,
                download: None,
                downloaded: None,
            },
        );
        located
    }

    /// Starts to wait until a partition's readable end rises. Cancels any earlier wait for that partition.
    fn watch(&mut self, watch: Watch) {
        let Watch { fetch_id, token, above } = watch;
        let Some(open) = self.open.get_mut(&fetch_id) else { return };
        let mut readable_end = open.partition.readable_end(open.isolation);
        let (risen, handle) = abortable(async move {
            let risen = readable_end.wait_for(|now| *now > above).await.map(|now| *now);
            match risen {
                Ok(readable_end) => Event::Committed { fetch_id, token, readable_end },
                Err(_) => {
                    let message = "the replica of the partition has stopped";
                    Event::Ended { fetch_id, error: Box::new(v1::Error::new(ErrorCode::StorageError, message)) }
                }
            }
        });
        self.events.push(risen.map(Result::ok).boxed());
        if let Some(before) = open.rise.replace(handle) {
            before.abort();
        }
    }

    /// Starts a read. Cached data is read immediately; data on disk is read on the blocking pool.
    fn read(&mut self, read: Read) -> Result<(), StreamError> {
        let Read { fetch_id, token, .. } = read;
        let Some(open) = self.open.get_mut(&fetch_id) else {
            return self.handle_event(Some(Event::Read { fetch_id, token, found: Err(locate::ending()), place: None }));
        };

        let place = open.place.take().filter(|place| place.offset() == read.from);
        let mut place = place.unwrap_or_else(|| ReadPlace::at(read.from));
        let mut batches = BatchRead {
            limit: read.limit,
            max_bytes: read.max_bytes,
            isolation: open.isolation,
            filter: open.filter.clone(),
            chunks_ahead: 0,
        };

        if let Some(found) = batches.try_now(&self.plane, &open.partition, &mut place) {
            self.cold_turns.end(fetch_id);
            return self.handle_event(Some(Event::Read { fetch_id, token, found: Ok(found), place: Some(place) }));
        }

        let partition = Arc::clone(&open.partition);
        if !partition.is_cold(read.from) {
            self.cold_turns.end(fetch_id);
        } else if self.awaits_store(&read) {
            self.state.postpone_read();
            return Ok(());
        } else {
            batches.chunks_ahead = self.allowance().chunks_ahead;
        }

        let plane = Arc::clone(&self.plane);
        let reading = async move {
            Some(match batches.run(&plane, &partition, place).await {
                Ok((found, place)) => Event::Read { fetch_id, token, found: Ok(found), place: Some(place) },
                Err(error) => Event::Read { fetch_id, token, found: Err(error), place: None },
            })
        };
        self.events.push(reading.boxed());
        Ok(())
    }

    /// Returns whether a read from the object store must be postponed, until the partition has a turn or a download has
    /// ended. Starts that download.
    fn awaits_store(&mut self, read: &Read) -> bool {
        let Read { fetch_id, token, from, .. } = *read;
        let Some(open) = self.open.get_mut(&fetch_id) else { return false };
        // A read is postponed for only one download. If a crowded cache has evicted the chunk again, the read itself
        // waits for the next download, so that it is sure to end.
        if open.downloaded.take() == Some(token) {
            return false;
        }
        if !self.cold_turns.may_read(fetch_id, open.partition.presence(from) == Presence::Absent) {
            return true;
        }

        let Some(download) = open.partition.prefetch(from) else { return false };
        let (download, handle) = abortable(download.map(move |()| Event::Downloaded { fetch_id, token }));
        open.download.replace(handle).inspect(AbortHandle::abort);
        self.events.push(download.map(Result::ok).boxed());
        true
    }

    fn admit_cold_reads(&mut self) {
        let turns_max = self.allowance().turns;
        let mut out = Decisions::default();
        for fetch_id in self.cold_turns.admit(turns_max, |fetch_id| self.state.is_readable(fetch_id)) {
            self.state.admit_read(fetch_id, &mut out);
        }
        self.execute(out);
    }

    fn allowance(&mut self) -> Allowance {
        let partitions = self.cold_turns.count(|fetch_id| self.state.is_readable(fetch_id));
        self.cache_share.divide(partitions)
    }

    /// Drops a closed partition, and cancels the futures that watch it.
    fn forget(&mut self, fetch_id: u32) {
        self.cold_turns.remove(fetch_id);
        if let Some(open) = self.open.remove(&fetch_id) {
            open.removal.abort();
            open.download.inspect(AbortHandle::abort);
            if let Some(rise) = open.rise {
                rise.abort();
            }
        }
    }
}

impl Outgoing {
    fn push(&mut self, item: v1::FetchItem) {
        self.batch_bytes += batch_bytes(&item);
        self.items.push_back(item);
    }

    fn is_full(&self) -> bool {
        self.batch_bytes >= RESPONSE_BYTES || self.items.len() >= ITEMS_MAX
    }

    /// Takes the next response. A large batch is sent alone, so that the message stays within its size limit.
    fn take(&mut self) -> Option<v1::FetchResponse> {
        let mut items = vec![self.items.pop_front()?];
        let mut bytes = batch_bytes(&items[0]);
        while let Some(next) = self.items.front() {
            let next_bytes = batch_bytes(next);
            let is_over = bytes + next_bytes > 2 * RESPONSE_BYTES;
            if is_over || items.len() >= ITEMS_MAX {
                break;
            }
            bytes += next_bytes;
            items.extend(self.items.pop_front());
        }
        self.batch_bytes -= bytes;
        Some(v1::FetchResponse { items })
    }
}

fn batch_bytes(item: &v1::FetchItem) -> usize {
    match &item.item {
        Some(v1::fetch_item::Item::Batches(batches)) => batches.record_batches.iter().map(bytes::Bytes::len).sum(),
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use v1::fetch_item::Item;

    use super::*;

    #[test]
    fn large_batch_is_sent_alone_even_after_items_without_batches() {
        let batches =
            v1::FetchBatches { record_batches: vec![vec![0; 3 * RESPONSE_BYTES].into()], ..Default::default() };
        let items = [Item::Opened(v1::FetchOpened::default()), Item::Batches(batches), Item::Closed(Box::default())];
        let mut outgoing = Outgoing::default();
        items
            .into_iter()
            .for_each(|item| outgoing.push(v1::FetchItem { item: Some(item), ..v1::FetchItem::default() }));
        let lens: Vec<usize> = std::iter::from_fn(|| outgoing.take()).map(|response| response.items.len()).collect();
        assert_eq!(lens, [1, 1, 1]);
    }
}
