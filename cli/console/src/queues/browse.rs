//! Reads one page of a queue's records, within limits of time and memory.

use std::time::Duration;

use bytes::Bytes;
use maud::{Html, html};
use tidelog_client::{Queue, QueueRecord, RecordPages, RecordSelection, RecordStatus};
use tidelog_records::clock::clock;
use tokio::time::{Instant, timeout_at};

use crate::components::form::Field;
use crate::content::{Codec, Query, Readable, RecordFilter, Skipped};
use crate::request::{FieldError, Parameters, encoded, field};

/// The maximum number of records on a page.
const PAGE_RECORDS: u32 = 50;

/// A page is full once its keys and values total this many bytes.
const PAGE_BYTES: usize = 4 * 1024 * 1024;

/// The time limit of a search.
const SEARCH_TIME: Duration = Duration::from_secs(3);

/// A decoded record with its delivery state.
#[derive(Debug)]
pub(super) struct Listed {
    pub(super) readable: Readable,
    pub(super) status: RecordStatus,
}

/// A page of records.
#[derive(Debug, Default)]
pub(super) struct Found {
    pub(super) records: Vec<Listed>,
    pub(super) skipped: Skipped,
    /// The partition and the offset at which the next page starts.
    next: Option<(u32, u64)>,
    is_timed_out: bool,
}

impl Found {
    /// Reads the page of `selection` that the URL parameters `filter` and `next` ask for.
    pub(super) async fn search(
        queue: &Queue,
        codec: &Codec<'_>,
        selection: RecordSelection,
        parameters: &Parameters,
    ) -> Result<Self, FieldError> {
        let query = query(parameters)?;
        let filter = query.for_brokers(codec).map(str::to_owned);
        let do_all_match = filter.is_some() || matches!(query, Query::All);
        let mut pages = queue.records(RecordSelection { filter, ..selection });
        if do_all_match {
            pages = pages.page_size(PAGE_RECORDS + 1);
        }
        if let Some((partition, offset)) = start(parameters) {
            pages = pages.resume_at(partition, offset);
        }
        Self::read(pages, RecordFilter::for_queue(&query, codec), PAGE_RECORDS).await
    }

    /// Reads up to `records_max` matches.
    pub(super) async fn read(
        mut pages: RecordPages,
        mut record_filter: RecordFilter<'_>,
        records_max: u32,
    ) -> Result<Self, FieldError> {
        let deadline = Instant::now() + SEARCH_TIME;
        let mut found = Self::default();
        let mut bytes = 0;
        'pages: while let Ok(page) = timeout_at(deadline, pages.next()).await {
            let Some(page) = page? else { return Ok(Self { next: None, skipped: record_filter.skipped, ..found }) };
            for QueueRecord { record, status } in page {
                let partition = record.partition.get();
                let offset = record.offset.get();
                if let Some(readable) = record_filter.pass(record).await? {
                    if found.records.len() >= records_max as usize || bytes >= PAGE_BYTES {
                        return Ok(Self { next: Some((partition, offset)), skipped: record_filter.skipped, ..found });
                    }
                    bytes += size(&readable);
                    found.records.push(Listed { readable: detached(readable), status });
                }
                found.next = Some((partition, offset + 1));
                if Instant::now() >= deadline {
                    break 'pages;
                }
            }
        }
        Ok(Self { is_timed_out: true, skipped: record_filter.skipped, ..found })
    }

    pub(super) const fn is_complete(&self) -> bool {
        self.next.is_none() && !self.is_timed_out
    }

    /// Returns the message to show if the page has no records.
    pub(super) const fn when_empty(&self) -> &'static str {
        if self.is_timed_out { "None were found in time." } else { "There are none." }
    }

    /// Renders the link to the next page of results. If the search timed out, suggests running `command` in a shell.
    pub(super) fn footer(&self, parameters: &Parameters, command: &str) -> Html {
        html! {
            @if self.is_timed_out {
                p.hint {
                    "The search stopped after " (SEARCH_TIME.as_secs()) " s. To search everything, run " code {
                        (command)
                    }
                }
            }
            @if let Some((partition, offset)) = self.next {
                @let kept = ["state", "member", "filter"].map(|it| format!("{it}={}", encoded(field(parameters, it))));
                p { a href={ "?" (kept.join("&")) "&next=" (partition) ":" (offset) "#records" } { "Next" } }
            }
        }
    }
}

/// Parses the URL parameter `next` into the partition and offset at which the page starts.
fn start(parameters: &Parameters) -> Option<(u32, u64)> {
    let (partition, offset) = field(parameters, "next").split_once(':')?;
    partition.parse().ok().zip(offset.parse().ok())
}

fn size(readable: &Readable) -> usize {
    let Readable { record, key, value } = readable;
    let headers = record.headers.iter().flat_map(|header| [Some(header.key.as_bytes()), header.value]);
    let parts = headers.chain([record.key.as_deref(), record.value.as_deref(), key.json(), value.json()]);
    parts.flatten().map(<[u8]>::len).sum()
}

/// Copies the key and the value, so that a match does not keep the whole response of a broker in memory.
fn detached(mut readable: Readable) -> Readable {
    for bytes in [&mut readable.record.key, &mut readable.record.value].into_iter().flatten() {
        *bytes = Bytes::copy_from_slice(bytes);
    }
    readable
}

/// Parses the form field `filter`. Its relative times count from the field `now`, which a dry run sets.
pub(super) fn query(fields: &Parameters) -> Result<Query, FieldError> {
    let mut clock = clock();
    clock.now_ms =
        field(fields, "now").parse().ok().filter(|ms| (0..=clock.now_ms).contains(ms)).unwrap_or(clock.now_ms);
    Query::parse(field(fields, "filter"), &clock)
}

pub(super) fn filter_field<'a>(value: &'a str, placeholder: &'a str) -> Field<'a> {
    Field { label: "Filter", name: "filter", value, placeholder, is_wide: true, ..Field::default() }
}
