//! Reads a page of records, or opens a stream of events.

use std::sync::Arc;

use bytes::Bytes;
use tidelog_broker::access::quota::Rate;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use super::reply::{self, Content, Reply, WithHeader};
use super::{Call, header};
use crate::cluster::Retries;
use crate::cluster::page::PageRoom;
use crate::cursor::{Cursor, Start};
use crate::failure::Result;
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
}

pub(super) async fn records(mut call: Call<'_>) -> Result<Reply> {
    let wanted = wanted(&mut call, "start")?;
    let (limit, wait) = (call.query.number("limit", 1..=LIMIT_MAX)?.unwrap_or(LIMIT_DEFAULT), call.query.wait()?);
    call.no_body().await?;
    let (deadline, wants_object) = (Instant::now() + wait.unwrap_or_default(), call.wants_object());
    let mut page = stored(&mut call, &wanted, limit).await?;
    if page.records.is_empty() && Instant::now() < deadline {
        let wanted = Wanted { start: Start::Cursor(Arc::clone(&page.cursor)), ..wanted };
        let subscription = call.api.streams.subscribe(watch::channel(call.rights).1, wanted).await?;
        timeout_at(deadline, page.wait(subscription, limit)).await.unwrap_or(Ok(()))?;
    }
    Ok(if wants_object { page.into_object() } else { page.into_lines() })
}

pub(super) async fn events(mut call: Call<'_>) -> Result<Reply> {
    let mut wanted = Wanted { has_presence: call.query.flag("presence")?, ..wanted(&mut call, "end")? };
    call.no_body().await?;
    // A browser reconnects to its first address, so the header is newer than `from`.
    if call.head.headers.get("last-event-id").is_some_and(|id| !id.is_empty()) {
        wanted.start = Start::Cursor(Cursor::parse(header(&call.head.headers, "last-event-id"))?);
    }
    Ok(reply::events(Content::Events(call.api.streams.subscribe(watch::channel(call.rights).1, wanted).await?)))
}

fn wanted(call: &mut Call<'_>, default_start: &str) -> Result<Wanted> {
    let start = Start::parse(call.query.text("from")?.as_deref().unwrap_or(default_start))?;
    Ok(Wanted {
        topic: topic_name(&call.names[0])?,
        selection: Selection::of_query(&mut call.query)?,
        start,
        has_presence: false,
    })
}

/// Returns the first records that the log has now.
async fn stored(call: &mut Call<'_>, wanted: &Wanted, mut limit: u32) -> Result<Page> {
    let (Wanted { topic, selection, start, .. }, cluster, retries) = (wanted, &call.api.cluster, Retries::new());
    let permit = call.rights.read(topic, selection, false)?;
    call.rights.admit(Rate::FetchBytes, 0).await?;
    let (bytes_max, mut room) = (call.rights.page_bytes_max(), PageRoom::default());
    let mut records = Vec::new();
    let mut bytes = 0;
    let mut take = |_, json: Bytes, _: &[u64]| {
        bytes += json.len() + 1;
        records.push(json);
        limit -= 1;
        limit > 0 && bytes < bytes_max && cluster.pages.has_room(&mut room, bytes)
    };
    let range = loop {
        let (mut range, gap) = cluster.locate(&permit, start, selection.partition).await?;
        gap.map_or(Ok(()), Err)?;
        let visitor = call.rights.visitor();
        match if range.is_empty() { Ok(0) } else { cluster.page(&mut range, selection, visitor, &mut take).await } {
            Ok(_) => break range,
            Err(failure) if !cluster.encoded.has_room() => return Err(failure),
            Err(failure) => retries.after(failure).await?,
        }
    };
    call.rights.charge(Rate::FetchBytes, bytes);
    Ok(Page { records, room, is_caught_up: range.is_empty(), cursor: range.cursor })
}

impl Page {
    /// Waits for the first records of a stream. Cancel safe.
    async fn wait(&mut self, mut subscription: Box<Subscription>, mut limit: u32) -> Result<()> {
        while self.records.is_empty() {
            let Some(events) = subscription.next().await else { return subscription.failure.map_or(Ok(()), Err) };
            self.is_caught_up = false;
            for (event, cursor) in events {
                // The cursor stays before a gap, so the next request reports that.
                if limit == 0 || event.name == "reset" {
                    return Ok(());
                }
                if event.name == MESSAGE {
                    self.records.push(event.data.clone());
                    limit -= 1;
                }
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
        reply::lines(text).with("tidelog-cursor", self.cursor.text()).with("tidelog-caught-up", &is_caught_up)
    }

    fn into_object(self) -> Reply {
        let mut text = Text::within(self.room.0);
        text.write(&[r#"{"records":["#]);
        for (earlier, record) in self.records.iter().enumerate() {
            text.write(&[if earlier == 0 { "" } else { "," }]);
            text.share(record);
        }
        text.write(&[r#"],"cursor":""#, self.cursor.text(), r#"","caught_up":"#, &self.is_caught_up.to_string(), "}"]);
        reply::lines(text).with("content-type", "application/json")
    }
}
