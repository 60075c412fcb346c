//! One stream of events.
//!
//! Invariant: a stream has sent exactly the selected records before its cursor. It first joins its feed, then reads the
//! log up to where the feed was, and then drops the feed's records that lie before its cursor. After any interruption,
//! it does the same again.

use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use tidelog_broker::access::permission::ReadTopic;
use tidelog_broker::access::permit::Permit;
use tidelog_broker::access::quota::{Rate, Wait};
use tidelog_client::{RecordView, TopicName};
use tidelog_link::Counted;
use tidelog_raft::metadata::Topic;
use tidelog_raft::tasks::{AbortOnDrop, TaskKind, spawn};
use tokio::sync::{OwnedSemaphorePermit, watch};
use tokio::time::{Instant, sleep, timeout};

use super::feed::{Attachment, Subscriber};
use super::inbox::{Event, Inbox, Interruption};
use super::presence::Visit;
use super::{STREAMS_PER_CONNECTION, Streams};
use crate::cluster::locate::Range;
use crate::cluster::page::PageRoom;
use crate::cluster::{Cluster, Retries};
use crate::cursor::{Cursor, Start};
use crate::failure::{Failure, Result, ensure, failure};
use crate::rights::Rights;
use crate::selection::Selection;

/// How many seconds a stream waits for its quota, or for memory, before it sends a keep-alive.
const THROTTLED_SECONDS: u32 = 15;

/// Slows down a stream with a ticket that makes the broker read many records of other keys. After this many skipped
/// bytes, the stream pauses after each page for as long as the page took, but at most for [`PAUSE_MAX`].
const UNPACED_BYTES_MAX: usize = 64 * 1024 * 1024;
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Events, each with the stream's cursor after it.
pub(crate) type Events = Vec<(Arc<Event>, Arc<Cursor>)>;

/// What a caller subscribes to.
pub(crate) struct Wanted {
    pub(crate) topic: TopicName,
    pub(crate) selection: Selection,
    pub(crate) start: Start,
    /// If set, the stream begins with this many of the latest selected records, instead of at `start`.
    pub(crate) last: Option<u32>,
    pub(crate) has_presence: bool,
}

pub(crate) struct Subscription {
    streams: Arc<Streams>,
    /// The rights with which the stream was opened, used only for quotas. [`guard`] checks the current rights.
    rights: Arc<Rights>,
    permit: Permit<ReadTopic>,
    subscriber: Arc<Subscriber>,
    /// The stream's cursor, and the end of what it must read from the log.
    range: Range,
    attachment: Option<Attachment>,
    visit: Option<Visit>,
    ready: Events,
    room: PageRoom,
    /// The bytes of skipped records so far; `None` without a ticket, and once the stream has been live.
    skipped_bytes: Option<usize>,
    is_live: bool,
    /// Why the stream has ended.
    pub(crate) failure: Option<Failure>,
    _held: (AbortOnDrop, Counted, Option<OwnedSemaphorePermit>),
}

impl Streams {
    /// Opens a stream, which lasts while the current value of `rights` allows it.
    pub(crate) async fn subscribe(
        self: &Arc<Self>,
        mut rights: watch::Receiver<Arc<Rights>>,
        wanted: Wanted,
    ) -> Result<Box<Subscription>> {
        let Wanted { topic, selection, start, last, has_presence } = wanted;
        let cluster = &self.cluster;
        let first = Arc::clone(&rights.borrow_and_update());
        let permit = first.read(&topic, &selection, has_presence)?;

        let max = STREAMS_PER_CONNECTION * cluster.node().config.connections_max;
        ensure!(
            cluster.metrics.streams.get().unsigned_abs() < max as u64,
            503,
            Overloaded,
            "the broker has {max} streams, the most for its connections_max"
        );
        let share = first.take_share(&self.of_subjects, "streams")?;
        let counted = Counted::new(&cluster.metrics.streams);

        let mut history_data = None;
        let (range, gap) = if let Some(mut missing) = last {
            let mut count = |_: &Topic, _, _: &RecordView<'_>| {
                missing -= 1;
                Ok(missing > 0)
            };
            let history = Box::pin(cluster.history(&permit, &selection, None, first.visitor(), &mut count)).await?;
            history_data = Some(json!({ "before": history.before.as_deref().map(Cursor::text) }).to_string());
            (history.range, None)
        } else {
            cluster.locate(&permit, &start, selection.partition).await?
        };

        let subscriber = Arc::new(Subscriber { selection, inbox: Inbox::default() });
        let visit =
            if has_presence { Some(self.presence.visit(topic, first.subject(), &subscriber).await?) } else { None };
        let guard = guard(Arc::clone(cluster), rights, permit.clone(), Arc::clone(&subscriber), has_presence);
        let mut subscription = Box::new(Subscription {
            streams: Arc::clone(self),
            skipped_bytes: first.ticket.as_ref().map(|_| 0),
            rights: first,
            permit,
            subscriber,
            range,
            attachment: None,
            visit,
            ready: Vec::new(),
            room: PageRoom::default(),
            is_live: false,
            failure: None,
            _held: (
                AbortOnDrop(spawn(TaskKind::Client(&cluster.protocol.scope), "guard of a subscription", guard)),
                counted,
                share,
            ),
        });

        subscription.attach(gap);
        subscription.emit("cursor", "{}".into());
        if let Some(data) = history_data {
            subscription.emit("history", data);
        }
        Ok(subscription)
    }
}

impl Subscription {
    /// Returns the next events, or `None` after the last one. Not cancel safe.
    pub(crate) async fn next(&mut self) -> Option<Events> {
        while self.ready.is_empty() {
            self.failure.is_none().then_some(())?;
            self.room = PageRoom::default();
            if let Some(wait) = self.rights.debt(Rate::FetchBytes)
                && Box::pin(self.stays_throttled(wait)).await
            {
                self.emit("cursor", "{}".into());
                break;
            }

            let Self { subscriber, range, ready, .. } = self;
            let step = if self.is_live {
                match poll_fn(|context| subscriber.inbox.poll(context, |event| take(event, &mut range.cursor, ready)))
                    .await
                {
                    Some(interruption) => Box::pin(self.resume_after(interruption)).await,
                    None => Ok(()),
                }
            } else {
                Box::pin(self.catch_up()).await
            };
            if let Err(failure) = step {
                self.emit(last_event(&failure), failure.json());
                self.failure = Some(failure);
            }
        }

        let charged = self.ready.iter().filter(|(event, _)| event.name != "cursor");
        self.rights.charge(Rate::FetchBytes, charged.map(|(event, _)| event.data.len()).sum());
        self.streams.cluster.metrics.events.inc_by(self.ready.len() as u64);
        Some(std::mem::take(&mut self.ready))
    }

    pub(crate) fn is_caught_up(&self) -> bool {
        self.range.is_empty() && self.subscriber.inbox.is_empty()
    }

    /// Waits until the user is within its quota again, or the stream is closed. Returns `true` if a keep-alive is due
    /// first.
    async fn stays_throttled(&self, wait: Wait) -> bool {
        let mut passed = std::pin::pin!(wait.pass());
        for _ in 0..THROTTLED_SECONDS {
            if timeout(Duration::from_secs(1), &mut passed).await.is_ok() || self.subscriber.inbox.check_open().is_err()
            {
                return false;
            }
        }
        true
    }

    /// Reads one page of the log, or makes the stream live.
    async fn catch_up(&mut self) -> Result<()> {
        let retries = Retries::new();
        let bytes_max = self.rights.page_bytes_max();
        let started = Instant::now();
        while !self.range.is_empty() {
            self.subscriber.inbox.check_open()?;
            let start = Arc::clone(&self.range.cursor);
            let earlier_events = self.ready.len();
            let ready = &mut self.ready;
            let mut bytes = 0;
            let mut take = |partition, json, offsets: &[u64]| {
                let event = Event::record(partition, json, start.moved(offsets.to_vec()));
                bytes += event.bytes();
                ready.extend(event.cursor.clone().map(|cursor| (event, cursor)));
                bytes < bytes_max && self.streams.cluster.pages.has_room(&mut self.room, bytes)
            };
            match self
                .streams
                .cluster
                .page(&mut self.range, &self.subscriber.selection, self.rights.visitor(), &mut take)
                .await
            {
                Ok(skipped) => {
                    self.skipped_bytes = self.skipped_bytes.map(|before| before + skipped.bytes);
                    if self.skipped_bytes > Some(UNPACED_BYTES_MAX) && !self.range.is_empty() {
                        sleep(started.elapsed().min(PAUSE_MAX)).await;
                    }
                    if self.ready.is_empty() {
                        self.emit("cursor", "{}".into());
                    }
                    // The count comes first, so a client that resumes within the page has not missed it.
                    if skipped.unreadable > 0 {
                        self.ready.insert(earlier_events, (Event::unreadable(skipped.unreadable).into(), start));
                    }
                    return Ok(());
                }
                Err(failure) if failure.status == 503 && !self.streams.cluster.encoded.has_room() => {
                    self.wait_for_memory().await;
                    return Ok(());
                }
                Err(failure) => retries.after(failure).await?,
            }
            self.resume().await?;
        }

        if self.subscriber.inbox.is_interrupted() {
            return self.resume().await;
        }
        self.is_live = true;
        self.skipped_bytes = None;
        self.emit("live", "{}".into());
        Ok(())
    }

    /// Waits until other clients have read their records, or the stream is closed. Gives up when a keep-alive is due.
    async fn wait_for_memory(&mut self) {
        // This stream's own inbox may be what fills the memory. Dropping its events loses nothing, because the log has
        // them.
        self.subscriber.inbox.reset(Some(Interruption::NoRoom));
        for _ in 0..THROTTLED_SECONDS {
            sleep(Duration::from_secs(1)).await;
            if self.streams.cluster.encoded.has_room() || self.subscriber.inbox.check_open().is_err() {
                break;
            }
        }
        self.emit("cursor", "{}".into());
    }

    async fn resume_after(&mut self, interruption: Interruption) -> Result<()> {
        if let Interruption::Overflow = interruption {
            self.streams.cluster.metrics.lagged.inc();
            let message =
                "the client reads too slowly, and is more than 1 MiB behind; the stream continues from the log";
            self.emit("lagged", json!({ "message": message }).to_string());
        }
        self.resume().await
    }

    async fn resume(&mut self) -> Result<()> {
        self.subscriber.inbox.check_open()?;
        let start = Start::Cursor(Arc::clone(&self.range.cursor));
        let partition = self.subscriber.selection.partition;
        let (range, gap) = self.streams.cluster.locate(&self.permit, &start, partition).await?;
        self.range = range;
        self.attachment = None;
        self.is_live = false;
        self.attach(gap);
        Ok(())
    }

    fn attach(&mut self, gap: Option<Failure>) {
        gap.iter().for_each(|gap| self.report_gap(gap));
        if self.range.may_lack_tombstones {
            self.report_gap(&failure!(
                410,
                OffsetOutOfRange,
                "the cursor is older than delete_retention_ms, so compaction may have removed tombstones after it"
            ));
        }
        match &self.visit {
            Some(visit) => visit.start_over(),
            None => self.subscriber.inbox.reset(None),
        }
        self.attachment = Some(self.streams.attach(&mut self.range, &self.subscriber));
    }

    fn report_gap(&mut self, gap: &Failure) {
        self.streams.cluster.metrics.resets.inc();
        self.emit("reset", gap.json());
    }

    fn emit(&mut self, name: &'static str, data: String) {
        self.ready.push((Event::new(name, data, None), Arc::clone(&self.range.cursor)));
    }
}

/// Returns the name of the event with which a failure ends a stream.
pub(crate) const fn last_event(failure: &Failure) -> &'static str {
    if failure.status == 401 { "expired" } else { "closed" }
}

/// Adds an event of the inbox. The stream may be ahead of its feed, for example after it has left a faster broker.
fn take(event: Arc<Event>, cursor: &mut Arc<Cursor>, ready: &mut Events) {
    if let Some(after) = &event.cursor {
        if event.partition.is_some_and(|partition| after.offsets[partition] <= cursor.offsets[partition]) {
            return;
        }
        *cursor = cursor.merged(after);
    }
    ready.push((event, Arc::clone(cursor)));
}

/// Closes a stream when its rights end or the broker stops. It runs as a separate task, so that the stream need not
/// check either for each event.
async fn guard(
    cluster: Arc<Cluster>,
    mut rights: watch::Receiver<Arc<Rights>>,
    mut permit: Permit<ReadTopic>,
    subscriber: Arc<Subscriber>,
    has_presence: bool,
) {
    let topic = permit.target().name.clone();
    let failure = loop {
        let revoked = rights.borrow().revoked(Box::new(move |access| access.renew(&mut permit)));
        tokio::select! {
            biased;
            Ok(()) = rights.changed() => {}
            failure = revoked => break failure,
            () = cluster.stopping() => break Failure::stopping(),
        }
        permit = match rights.borrow_and_update().read(&topic, &subscriber.selection, has_presence) {
            Ok(permit) => permit,
            Err(failure) => break failure,
        };
    };
    subscriber.inbox.reset(Some(Interruption::Closed(failure)));
}
