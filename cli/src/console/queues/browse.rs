//! Reads one page of a queue's records, within limits of time and memory.

use std::time::Duration;

use maud::{Markup, html};
use tidelog_client::{Queue, QueueRecord, RecordSelection};
use tokio::time::{Instant, timeout_at};

use crate::console::components::form::Field;
use crate::console::records::{expression, is_plain};
use crate::console::request::{FieldError, Parameters, encoded, field, optional};
use crate::views::values;

/// The maximum number of records on a page.
pub(super) const PAGE_RECORDS: u32 = 50;

/// A page is full once its keys and values total this many bytes.
const PAGE_BYTES: usize = 4 * 1024 * 1024;

/// The time limit of a search.
const SEARCH_TIME: Duration = Duration::from_secs(3);

/// A page of records.
#[derive(Debug, Default)]
pub(super) struct Found {
    pub(super) records: Vec<QueueRecord>,
    /// The partition and the offset at which the next page starts.
    next: Option<(u32, u64)>,
    is_timed_out: bool,
}

impl Found {
    /// Reads up to `records_max` records, from `start` on.
    pub(super) async fn read(
        queue: &Queue,
        selection: RecordSelection,
        start: Option<(u32, u64)>,
        records_max: u32,
    ) -> Result<Self, FieldError> {
        let mut pages = queue.records(selection).page_size(records_max + 1);
        if let Some((partition, offset)) = start {
            pages = pages.resume_at(partition, offset);
        }
        let (deadline, mut found, mut bytes) = (Instant::now() + SEARCH_TIME, Self::default(), 0);
        while let Ok(page) = timeout_at(deadline, pages.next()).await {
            let Some(page) = page? else { return Ok(found) };
            for listed in page {
                let record = &listed.record;
                if found.records.len() >= records_max as usize || bytes >= PAGE_BYTES {
                    return Ok(Self { next: Some((record.partition.get(), record.offset.get())), ..found });
                }
                let headers = record.headers.iter().flat_map(|header| [Some(header.key.as_bytes()), header.value]);
                let parts = headers.chain([record.key.as_deref(), record.value.as_deref()]);
                bytes += parts.flatten().map(<[u8]>::len).sum::<usize>();
                found.records.push(listed);
            }
        }
        let next = found.records.last().map(|last| (last.record.partition.get(), last.record.offset.get() + 1));
        Ok(Self { next, is_timed_out: true, ..found })
    }

    pub(super) const fn is_complete(&self) -> bool {
        self.next.is_none() && !self.is_timed_out
    }

    /// Returns the message to show if the page has no records.
    pub(super) const fn when_empty(&self) -> &'static str {
        if self.is_timed_out { "None were found in time." } else { "There are none." }
    }

    /// Renders the link to the next page of results. If the search timed out, suggests running `command` in a shell.
    pub(super) fn footer(&self, parameters: &Parameters, command: &str) -> Markup {
        html! {
            @if is_plain(field(parameters, "filter")) {
                p.hint {
                    "A text is looked for in keys, values and the causes of dead letters. To search a header, write "
                    code { "header.NAME ~ \"text\"" } "."
                }
            }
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
pub(super) fn start(parameters: &Parameters) -> Option<(u32, u64)> {
    let (partition, offset) = field(parameters, "next").split_once(':')?;
    partition.parse().ok().zip(offset.parse().ok())
}

/// Parses the form field `filter`. Relative times are converted to absolute ones, so that the returned expression
/// selects the same records in a later request.
pub(super) fn filter(fields: &Parameters) -> Result<Option<String>, FieldError> {
    optional(fields, "filter", |text| values::filter(&expression(text)).map(|filter| filter.as_str().to_owned()))
}

pub(super) fn filter_field<'a>(value: &'a str, placeholder: &'a str) -> Field<'a> {
    Field { label: "Filter", name: "filter", value, placeholder, is_wide: true, ..Field::default() }
}
