//! Reads a topic once for all streams of a broker, and encodes each record once.
//!
//! A feed does not recover from errors. It ends when its topic changes or its reader fails, and each stream then
//! resumes from its own cursor.

use std::collections::HashMap;
use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tidelog_broker::access::permission::ReadTopic;
use tidelog_broker::access::permit::Permit;
use tidelog_client::{ConsumedBatch, Consumer, RecordView};
use tidelog_link::Counted;
use tidelog_raft::metadata::Topic;
use tidelog_raft::tasks::{TaskKind, spawn};
use tokio::time::{Instant, MissedTickBehavior, interval_at, sleep};

use super::Streams;
use super::inbox::{Event, Inbox, Interruption};
use crate::cluster::encoded::EncodedRecords;
use crate::cluster::key_index::Indexer;
use crate::cluster::locate::Range;
use crate::cluster::reader::{bytes_of, unreadable};
use crate::cursor::Cursor;
use crate::failure::{Result, unavailable};
use crate::selection::{Selection, Verdict};

const TICK: Duration = Duration::from_secs(5);

/// Once a transaction has held records back for this long, the streams get the event `held`.
const HELD_TIME: Duration = Duration::from_secs(1);

/// A feed sends a keep-alive every this many ticks. It ends after as many ticks without a stream, or without a leader.
const TICKS: u32 = 3;

/// All streams get the cursor after this many bytes. A client of a quiet key in a busy topic would otherwise resume
/// from an old cursor, and the broker would read all records since then.
const CURSOR_BYTES: usize = 32 * 1024 * 1024;

/// The feed yields to other tasks after it has looked at this many records and streams.
const TURN: usize = 20_000;

pub(super) struct Feed {
    /// The first subscriber's permit. Each subscription checks its own permit, and ends when that is revoked.
    permit: Permit<ReadTopic>,
    topic: Arc<Topic>,
    state: Mutex<State>,
}

pub(super) struct Subscriber {
    pub(super) selection: Selection,
    pub(super) inbox: Inbox,
}

/// Keeps a subscriber in its feed.
pub(super) struct Attachment(Arc<Feed>, Arc<Subscriber>);

type Index = HashMap<Vec<u8>, Vec<Arc<Subscriber>>>;

#[derive(Default)]
struct State {
    /// All subscribers have got their records before these offsets.
    offsets: Vec<u64>,
    all: Vec<Arc<Subscriber>>,
    /// A subscriber is not listed under a key that its own prefix matches, because it would get the record twice.
    by_key: Index,
    by_prefix: Index,
    /// The lengths of the prefixes that have been in use, ascending.
    prefix_lengths: Vec<usize>,
    bytes_since_cursor: usize,
    /// Whether the subscribers were told that a transaction holds records back.
    is_held: bool,
}

impl Streams {
    /// Adds a subscriber to the feed of a topic, and extends the range to the first record that the feed will send.
    pub(super) fn attach(self: &Arc<Self>, range: &mut Range, subscriber: &Arc<Subscriber>) -> Attachment {
        let topic = &range.topic;
        let mut feeds = self.feeds.lock();
        let found =
            feeds.iter().find(|it| it.topic.id == topic.id && it.topic.partitions.len() == topic.partitions.len());
        let feed = found.cloned().unwrap_or_else(|| {
            let state = Mutex::new(State { offsets: range.end.offsets.clone(), ..State::default() });
            let feed = feeds.push_mut(Arc::new(Feed { permit: range.permit.clone(), topic: Arc::clone(topic), state }));
            spawn(TaskKind::Background(&self.cluster.protocol.scope), "feed", Arc::clone(self).run(Arc::clone(feed)));
            Arc::clone(feed)
        });
        let mut state = feed.state.lock();
        state.change_lists(&subscriber.selection, &|list| list.push(Arc::clone(subscriber)));
        if state.is_held {
            subscriber.inbox.push(&held_event(true));
        }
        range.end = range.end.merged(&Cursor::new(topic.id, state.offsets.clone()));
        Attachment(Arc::clone(&feed), Arc::clone(subscriber))
    }

    async fn run(self: Arc<Self>, feed: Arc<Feed>) {
        let _counted = Counted::new(&self.cluster.metrics.feeds);
        let end = self.follow(&feed).await;
        if let Err(failure) = &end {
            tracing::info!(topic = %feed.topic.name, error = failure.message, "reader of HTTP streams failed, will retry");
            sleep(Duration::from_secs(1)).await;
        }
        let end = end.unwrap_or(Interruption::FeedEnded);
        self.feeds.lock().retain(|other| !Arc::ptr_eq(other, &feed));
        feed.state.lock().all.iter().for_each(|subscriber| subscriber.inbox.reset(Some(end.clone())));
    }

    async fn follow(&self, feed: &Feed) -> Result<Interruption> {
        let cluster = &self.cluster;
        let from = feed.state.lock().offsets.clone();
        let mut metadata = cluster.metadata.clone();
        let mut reader = cluster.reader(&feed.permit, &from, None).await?;

        let mut timer = interval_at(Instant::now() + TICK, TICK);
        let mut ticks = 0;
        let mut unused = 0;
        let mut leaderless = 0;
        timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut indexers: Vec<_> =
            (0..).zip(&from).map(|(partition, start)| cluster.keys.indexer(&feed.topic, partition, *start)).collect();
        let mut holds = pin!(self.report_holds(feed));

        while cluster.is_current(&feed.topic) && unused < TICKS {
            tokio::select! {
                biased;
                Ok(()) = metadata.changed() => {}
                never = &mut holds => match never {},
                _ = timer.tick() => {
                    unused = if feed.state.lock().all.is_empty() { unused + 1 } else { 0 };
                    leaderless = if cluster.reaches(&feed.topic) { 0 } else { leaderless + 1 };
                    // This broker may be cut off from the others. Its keep-alives would keep the clients here, although
                    // another broker could send them records.
                    if leaderless == TICKS {
                        let failure = unavailable("this broker misses a leader of the topic; try another one");
                        return Ok(Interruption::Closed(failure));
                    }
                    ticks = (ticks + 1) % TICKS;
                    if ticks == 0 {
                        feed.send_cursor(&reader);
                    }
                }
                batch = reader.next_batch() => {
                    let batch = batch.ok_or_else(|| unavailable("the reader has ended"))??;
                    feed.deliver(&cluster.encoded, &batch, &mut indexers[batch.partition().get() as usize]).await?;
                    if feed.state.lock().bytes_since_cursor > CURSOR_BYTES {
                        feed.send_cursor(&reader);
                    }
                }
            }
        }
        Ok(Interruption::FeedEnded)
    }

    /// Tells the subscribers when an open transaction begins and ceases to hold records back.
    async fn report_holds(&self, feed: &Feed) -> Infallible {
        let mut earlier = Vec::new();
        loop {
            // The feed notices a missing leader by itself.
            if let Ok(held) = self.cluster.held_offsets(&feed.topic).await {
                let is_held = held.iter().zip(&earlier).any(|(now, before)| now.is_some() && now == before);
                let mut state = feed.state.lock();
                if std::mem::replace(&mut state.is_held, is_held) != is_held {
                    let event = held_event(is_held);
                    state.all.iter().for_each(|subscriber| subscriber.inbox.push(&event));
                }
                earlier = held;
            }
            sleep(if earlier.iter().any(Option::is_some) { HELD_TIME } else { TICK }).await;
        }
    }
}

fn held_event(is_held: bool) -> Arc<Event> {
    Event::new("held", format!(r#"{{"held":{is_held}}}"#), None)
}

impl Feed {
    async fn deliver(&self, encoded: &EncodedRecords, batch: &ConsumedBatch, indexer: &mut Indexer<'_>) -> Result<()> {
        let records = batch.records().map_err(unreadable)?;
        let mut work = 0;
        for record in records.views() {
            let record = record.map_err(unreadable)?;
            indexer.add(&record);
            work += 1 + self.state.lock().deliver(encoded, &self.topic, batch.partition().get(), &record);
            if work >= TURN {
                work = 0;
                tokio::task::yield_now().await;
            }
        }
        indexer.end_batch(batch.next_offset().get());
        Ok(())
    }

    fn send_cursor(&self, reader: &Consumer) {
        let mut state = self.state.lock();
        // The reader's position can be ahead of the last delivered record, because it skips aborted and compacted ones.
        for (partition, offset) in (0..).zip(&mut state.offsets) {
            let position = reader.position(self.topic.name.as_str(), partition).ok().flatten();
            *offset = position.map_or(*offset, |position| position.get().max(*offset));
        }
        let event = Event::new("cursor", "{}".into(), Some(Cursor::new(self.topic.id, state.offsets.clone())));
        state.all.iter().for_each(|subscriber| subscriber.inbox.push(&event));
        state.bytes_since_cursor = 0;
    }
}

impl State {
    /// Sends a record to its subscribers. Returns the number of subscribers whose key or prefix matches.
    fn deliver(&mut self, encoded: &EncodedRecords, topic: &Topic, partition: u32, record: &RecordView<'_>) -> usize {
        self.offsets[partition as usize] = record.offset.get() + 1;
        self.bytes_since_cursor += bytes_of(record);
        let prefixes = self.prefix_lengths.iter().map_while(|length| record.key.unwrap_or_default().get(..*length));
        let lists = prefixes.filter_map(|prefix| self.by_prefix.get(prefix));
        let mut event = None;
        let mut report = None;
        let mut count = 0;
        let cursor = || Cursor::new(topic.id, self.offsets.clone());
        let encode = || Some(Event::record(partition, encoded.json(topic, partition, record)?, cursor()));

        for subscriber in lists.chain(record.key.and_then(|key| self.by_key.get(key))).flatten() {
            count += 1;
            match subscriber.selection.judge_beyond_key(partition, record) {
                Verdict::Selected => match event.get_or_insert_with(encode) {
                    Some(event) => subscriber.inbox.push(event),
                    None => subscriber.inbox.reset(Some(Interruption::NoRoom)),
                },
                Verdict::Unreadable => {
                    subscriber.inbox.push(report.get_or_insert_with(|| Event::unreadable_record(partition, cursor())));
                }
                Verdict::Skipped => {}
            }
        }
        count
    }

    /// Changes each list that holds the subscribers with this selection.
    fn change_lists(&mut self, selection: &Selection, change: &dyn Fn(&mut Vec<Arc<Subscriber>>)) {
        let change_in = |index: &mut Index, text: &String| {
            let list = index.entry(text.clone().into_bytes()).or_default();
            change(list);
            if list.is_empty() {
                index.remove(text.as_bytes());
            }
        };
        change(&mut self.all);
        for key in selection.keys.iter().filter(|key| !selection.has_prefix_of(key.as_bytes())) {
            change_in(&mut self.by_key, key);
        }
        if let Some(prefix) = &selection.prefix {
            change_in(&mut self.by_prefix, prefix);
            if let Err(place) = self.prefix_lengths.binary_search(&prefix.len()) {
                self.prefix_lengths.insert(place, prefix.len());
            }
        }
    }
}

impl Subscriber {
    pub(super) fn remove_from(self: &Arc<Self>, list: &mut Vec<Arc<Self>>) {
        list.iter().position(|other| Arc::ptr_eq(other, self)).map(|place| list.swap_remove(place));
    }
}

impl Drop for Attachment {
    fn drop(&mut self) {
        self.0.state.lock().change_lists(&self.1.selection, &|list| self.1.remove_from(list));
    }
}
