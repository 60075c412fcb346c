//! Reads a page of records, or opens a stream of events.

use std::sync::Arc;

use bytes::Bytes;
use http::Method;
use tidelog_broker::access::quota::Rate;
use tidelog_client::RecordView;
use tidelog_raft::metadata::Topic;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use super::reply::{self, Content, Reply, WithHeader};
use super::{Call, header};
use crate::cluster::Retries;
use crate::cluster::encoded::no_room;
use crate::cluster::page::{LAST_MAX, PageRoom};
use crate::cursor::{Cursor, Start};
use crate::failure::{Result, ensure};
use crate::rights::topic_name;
use crate::selection::Selection;
use crate::streams::inbox::MESSAGE;
use crate::streams::subscription::{Subscription, Wanted};
use crate::text::Text;

const LIMIT_DEFAULT: u32 = 1000;
const LIMIT_MAX: u32 = 10_000;

struct Page {
    /// The JSON of each record.
    records: Vec<Bytes>,
    room: PageRoom,
    cursor: Arc<Cursor>,
    is_caught_up: bool,
    older: Older,
    /// The records that the filter has skipped because it cannot read their values.
    unreadable: u64,
    may_lack_tombstones: bool,
}

/// What a page says about the records before it.
enum Older {
    /// The page was read forwards.
    NotAsked,
    /// The topic starts with the page.
    Nothing,
    Before(Arc<Cursor>),
}

pub(super) async fn records(mut call: Call<'_>) -> Result<Reply> {
    let wanted = wanted(&mut call, "start")?;
    let limit = call.query.number("limit", 1..=LIMIT_MAX)?;
    let wait = call.query.wait()?;
    let before = call.query.text("before")?.as_deref().map(Cursor::parse).transpose()?;
    call.no_body().await?;

    let write = if call.wants_object() { Page::into_object } else { Page::into_lines };
    if let Some(count) = wanted.last {
        ensure!(limit.is_none() && wait.is_none(), "last excludes limit and wait");
        return Ok(write(latest(&mut call, &wanted, count, before.as_deref()).await?));
    }
    ensure!(before.is_none(), "before needs last, the number of records");

    let limit = limit.unwrap_or(LIMIT_DEFAULT);
    let deadline = Instant::now() + wait.unwrap_or_default();
    let partition = wanted.selection.partition;
    let (mut page, topic) = stored(&mut call, &wanted, limit).await?;
    if page.records.is_empty() && !page.may_lack_tombstones && Instant::now() < deadline {
        let wanted = Wanted { start: Start::Cursor(Arc::clone(&page.cursor)), ..wanted };
        let subscription = call.api.streams.subscribe(watch::channel(call.rights).1, wanted).await?;
        timeout_at(deadline, page.wait(subscription, limit)).await.unwrap_or(Ok(()))?;
    }

    if page.records.is_empty() && page.is_caught_up {
        // The header is only a hint, so a failure to find held offsets is ignored.
        let held = call.api.cluster.held_offsets(&topic).await.unwrap_or_default();
        if (0..).zip(held).any(|(number, held)| held.is_some() && partition.is_none_or(|only| only == number)) {
            return Ok(write(page).with("tidelog-held", "true"));
        }
    }
    Ok(write(page))
}

pub(super) async fn events(mut call: Call<'_>) -> Result<Reply> {
    let mut wanted = Wanted { has_presence: call.query.flag("presence")?, ..wanted(&mut call, "end")? };
    // Polyfills of `EventSource` send the header as a parameter.
    let mut resumed = call.query.text("lastEventId")?.filter(|id| !id.is_empty());
    call.no_body().await?;
    if call.head.headers.get("last-event-id").is_some_and(|id| !id.is_empty()) {
        resumed = Some(header(&call.head.headers, "last-event-id").to_owned());
    }
    // A browser reconnects with its original URL, so the cursor of its last event overrides `from` and `last`.
    if let Some(cursor) = resumed {
        wanted.start = Start::Cursor(Cursor::parse(&cursor)?);
        wanted.last = None;
    }

    if call.head.method == Method::HEAD {
        let permit = call.rights.read(&wanted.topic, &wanted.selection, wanted.has_presence)?;
        call.api.cluster.locate(&permit, &wanted.start, wanted.selection.partition).await?;
        return Ok(reply::events(Content::Whole(Text::default())));
    }
    Ok(reply::events(Content::Events(call.api.streams.subscribe(watch::channel(call.rights).1, wanted).await?)))
}

fn wanted(call: &mut Call<'_>, default_start: &str) -> Result<Wanted> {
    let from = call.query.text("from")?;
    let last = call.query.number("last", 1..=LAST_MAX)?;
    ensure!(last.is_none() || from.is_none(), "last and from exclude each other; to page backwards, use before");
    let start = Start::parse(from.as_deref().unwrap_or(default_start))?;
    Ok(Wanted {
        topic: topic_name(&call.names[0])?,
        selection: Selection::of_query(&mut call.query)?,
        start,
        last,
        has_presence: false,
    })
}

/// Returns the last `count` records before a cursor or the end, or the newest of them that fit into a page.
async fn latest(call: &mut Call<'_>, wanted: &Wanted, count: u32, before: Option<&Cursor>) -> Result<Page> {
    let cluster = &call.api.cluster;
    let permit = call.rights.read(&wanted.topic, &wanted.selection, false)?;
    call.rights.admit(Rate::FetchBytes, 0).await?;
    let bytes_max = call.rights.page_bytes_max();
    let mut room = PageRoom::default();
    let mut records = Vec::new();
    let mut bytes = 0;
    let mut take = |topic: &Topic, partition, record: &RecordView<'_>| {
        let json = cluster.encoded.json(topic, partition, record).ok_or_else(no_room)?;
        bytes += json.len() + 1;
        records.push(json);
        Ok(records.len() < count as usize && bytes < bytes_max && cluster.pages.has_room(&mut room, bytes))
    };
    let history = cluster.history(&permit, &wanted.selection, before, call.rights.visitor(), &mut take).await?;
    call.rights.charge(Rate::FetchBytes, bytes);
    records.reverse();
    let older = history.before.map_or(Older::Nothing, Older::Before);
    Ok(Page {
        records,
        room,
        cursor: history.range.end,
        is_caught_up: before.is_none(),
        older,
        unreadable: history.unreadable,
        may_lack_tombstones: false,
    })
}

/// Returns the first records that the log has now, and their topic.
async fn stored(call: &mut Call<'_>, wanted: &Wanted, mut limit: u32) -> Result<(Page, Arc<Topic>)> {
    let Wanted { topic, selection, start, .. } = wanted;
    let cluster = &call.api.cluster;
    let retries = Retries::new();
    let permit = call.rights.read(topic, selection, false)?;
    call.rights.admit(Rate::FetchBytes, 0).await?;
    let bytes_max = call.rights.page_bytes_max();
    let mut room = PageRoom::default();
    let mut records = Vec::new();
    let mut bytes = 0;
    let mut take = |_, json: Bytes, _: &[u64]| {
        bytes += json.len() + 1;
        records.push(json);
        limit -= 1;
        limit > 0 && bytes < bytes_max && cluster.pages.has_room(&mut room, bytes)
    };

    let (range, unreadable) = loop {
        let (mut range, gap) = cluster.locate(&permit, start, selection.partition).await?;
        gap.map_or(Ok(()), Err)?;
        if range.is_empty() {
            break (range, 0);
        }
        match cluster.page(&mut range, selection, call.rights.visitor(), &mut take).await {
            Ok(skipped) => break (range, skipped.unreadable),
            Err(failure) if !cluster.encoded.has_room() => return Err(failure),
            Err(failure) => retries.after(failure).await?,
        }
    };
    call.rights.charge(Rate::FetchBytes, bytes);
    let page = Page {
        records,
        room,
        is_caught_up: range.is_empty(),
        cursor: range.cursor,
        older: Older::NotAsked,
        may_lack_tombstones: range.may_lack_tombstones,
        unreadable,
    };
    Ok((page, range.topic))
}

impl Page {
    /// Waits for the first records of a stream. Cancel safe.
    async fn wait(&mut self, mut subscription: Box<Subscription>, mut limit: u32) -> Result<()> {
        while self.records.is_empty() {
            let Some(events) = subscription.next().await else { return subscription.failure.map_or(Ok(()), Err) };
            self.is_caught_up = false;
            for (event, cursor) in events {
                // At a gap, the cursor does not move, so that the next request reports the gap.
                if limit == 0 || event.name == "reset" {
                    return Ok(());
                }
                if event.name == MESSAGE {
                    self.records.push(event.data.clone());
                    limit -= 1;
                }
                self.unreadable += event.unreadable;
                self.cursor = cursor;
            }
            self.is_caught_up = subscription.is_caught_up();
        }
        Ok(())
    }

    fn into_lines(self) -> Reply {
        let mut text = Text::within(self.room.0);
        for record in &self.records {
            text.share(record);
            text.write(&["\n"]);
        }
        let is_caught_up = self.is_caught_up.to_string();
        let mut reply =
            reply::lines(text).with("tidelog-cursor", self.cursor.text()).with("tidelog-caught-up", &is_caught_up);
        if self.unreadable > 0 {
            reply = reply.with("tidelog-unreadable", &self.unreadable.to_string());
        }
        if self.may_lack_tombstones {
            reply = reply.with("tidelog-reset", "true");
        }
        match self.older {
            Older::Before(cursor) => reply.with("tidelog-before", cursor.text()),
            Older::NotAsked | Older::Nothing => reply,
        }
    }

    fn into_object(self) -> Reply {
        let mut text = Text::within(self.room.0);
        text.write(&[r#"{"records":["#]);
        for (earlier, record) in self.records.iter().enumerate() {
            text.write(&[if earlier == 0 { "" } else { "," }]);
            text.share(record);
        }
        text.write(&[r#"],"cursor":""#, self.cursor.text(), r#"","caught_up":"#, &self.is_caught_up.to_string()]);
        if self.unreadable > 0 {
            text.write(&[r#","unreadable":"#, &self.unreadable.to_string()]);
        }
        if self.may_lack_tombstones {
            text.write(&[r#","reset":true"#]);
        }
        match self.older {
            Older::NotAsked => text.write(&["}"]),
            Older::Nothing => text.write(&[r#","before":null}"#]),
            Older::Before(cursor) => text.write(&[r#","before":""#, cursor.text(), r#""}"#]),
        }
        reply::lines(text).with("content-type", "application/json")
    }
}
