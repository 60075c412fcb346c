//! Searches, downloads, copies and writes the records of a topic.

mod download;
mod found;
mod newest;
mod onward;
mod reader;
mod row;
mod search;
mod typed;
mod write;

use std::time::Duration;

use maud::{Html, html};
use tidelog_client::TopicDescription;
use tidelog_command::views::offsets::{OffsetRange, Place};

pub(super) use self::download::download;
use self::found::{Ended, Found, places_text};
use self::reader::{Limits, Reader};
use self::search::Search;
pub(super) use self::typed::{Typed, from_fields};
pub(super) use self::write::{WRITE_TIMEOUT, form as write_form, write};
use super::components::form::{Field, Form, Refusal};
use super::components::number::number;
use super::components::table::stacked;
use super::components::time::{moment_seconds, zone};
use super::content::{Readable, Shape};
use super::request::{FieldError, Parameters};
use super::view::View;

/// Maximum number of records on a page.
const RECORDS_MAX: usize = 100;

/// The size in bytes at which a page is full.
const PAGE_BYTES: usize = 4 * 1024 * 1024;

/// The time limits of a normal search and of a search of the whole topic.
const SEARCH_TIME: Duration = Duration::from_secs(3);
const LONG_SEARCH_TIME: Duration = Duration::from_secs(30);

/// The display formats for keys and values. Each pair holds the value of the URL parameter and its label.
const SHAPES: [(&str, &str); 3] = [("", "automatic"), ("text", "text"), ("hex", "hexadecimal")];

/// Returns whether a request may take long.
pub(super) fn is_long(path: &[String], parameters: &Parameters) -> bool {
    let is_download = path.len() == 3 && path[2].starts_with("records.");
    path.first().is_some_and(|tab| tab == "topics") && (is_download || Search::is_long(parameters))
}

pub(super) async fn section(view: View<'_>, topic: &TopicDescription) -> Html {
    let results = results(view, topic).await;
    let refusal = Refusal::of("search", view.parameters, results.as_ref().err());
    html! {
        section id="records" {
            (form(view, topic, refusal.as_ref()))
            @if let Ok(results) = results { (results) }
        }
    }
}

async fn results(view: View<'_>, topic: &TopicDescription) -> Result<Html, FieldError> {
    let search = Search::new(view.parameters)?;
    let time = if search.is_long { LONG_SEARCH_TIME } else { SEARCH_TIME };
    let limits = Limits { records: RECORDS_MAX, bytes: PAGE_BYTES, time };
    let reader = Reader::new(view.client, topic, view.schemas);
    let may_write = view.may_change && !topic.internal;
    let linked = search.linked_record();

    let render = |readable: &Readable| {
        let is_linked = linked == Some((readable.record.partition.get(), readable.record.offset.get()));
        let row = row::row(readable, Shape::named(search.shape), may_write, is_linked);
        let bytes = row.iter().map(|cell| cell.clone().into_string().len()).sum();
        (row, bytes)
    };
    let found = search.run(&reader, limits, render).await?;
    Ok(records(topic, found, &search, time))
}

fn form(view: View<'_>, topic: &TopicDescription, refusal: Option<&Refusal>) -> Html {
    let form = Form::new("search", refusal);
    let field =
        |label, name, placeholder| Field { label, name, placeholder, value: view.parameter(name), ..Field::default() };
    let example = "a text, or value.total > 290 && header.region == \"eu\"";
    html! {
        form method="get" role="search" {
            (form.input(Field { is_wide: true, ..field("Filter", "filter", example) }))
            (form.partition(topic, view.parameter("partition"), Some("all")))
            (form.select(field("Format", "as", ""), &SHAPES))
            div.range.whole {
                (form.place(field("From (included)", "from", "offset or time")))
                (form.place(field("To (excluded)", "to", "offset or time")))
                (form.zone(view.parameters))
                button { "Show" }
                // New records come after the end of a range.
                @if view.parameter("to").is_empty() {
                    button.second-choice type="button" id="follow" aria-pressed="false" hidden { "Follow" }
                }
                p.hint.examples {
                    "Times: " code { "13:30" } ", " code { "-1h" } ", " code { "2026-03-01 13:30" } br;
                    "Offsets: " code { "120" } ", " code { "start" } ", " code { "-20" } " (before the end)"
                }
            }
            (form.problem())
        }
    }
}

/// Says what the times of a range were understood as.
fn times(range: OffsetRange) -> Html {
    html! { @match (range.from, range.to) {
        (Place::Time(from), Some(Place::Time(to))) => {
            "From " (moment_seconds(from.ms)) " to before " (moment_seconds(to.ms)) " " (zone()) ". "
        },
        (Place::Time(from), _) => { "From " (moment_seconds(from.ms)) " " (zone()) ". " },
        (_, Some(Place::Time(to))) => { "Before " (moment_seconds(to.ms)) " " (zone()) ". " },
        _ => {},
    } }
}

/// Explains why the record that a link leads to is not in the results.
fn absence<R>(found: &Found<R>, (partition, offset): (u32, u64)) -> Option<Html> {
    let is_absent = !found.records.contains_key(&(partition, offset))
        && found.ended != Ended::OutOfTime
        && found.missing.is_empty();
    is_absent.then(|| {
        html! {
            p.absent {
                "Partition " (partition) " has no record at offset " (number(offset))
                @if found.offsets == 0 {
                    " yet."
                } @else {
                    ". It was deleted or aborted, or the offset marks the end of a transaction."
                }
            }
        }
    })
}

/// Shows the matching records, how much was searched, and links to further results.
fn records(topic: &TopicDescription, mut found: Found<Vec<Html>>, search: &Search<'_>, time: Duration) -> Html {
    let is_newest_first = search.range.is_none();
    let absence = search.linked_record().and_then(|linked| absence(&found, linked));
    let (looked_at, offsets, ended) = (found.looked_at, found.offsets, found.ended);
    let (rest, follow) = (places_text(&found.rest), places_text(&found.follow));
    let missing = std::mem::take(&mut found.missing);
    let skipped = found.skipped.warning(found.outage.as_deref());
    let mut rows = found.rows();
    if is_newest_first {
        rows.reverse();
    }
    let more = if is_newest_first { search.older(&rest) } else { search.next(&rest) };
    let is_whole = ended == Ended::Complete && missing.is_empty();
    // The next page of a range tries the missing partitions again.
    let has_more = if is_newest_first { ended != Ended::Complete } else { !is_whole };
    let is_unfinished_range = !is_newest_first && ended == Ended::OutOfTime;
    let is_all = is_whole && is_newest_first;
    let when_empty = if is_whole { "There are none." } else { "There are none so far." };
    html! {
        div id="found" data-next=(follow) data-order=(if is_newest_first { "newest" } else { "oldest" })
            data-more[ended == Ended::Full] {
            p.hint.looked-at {
                @if let Some(range) = search.range { (times(range)) }
                "Searched " (number(looked_at)) " of " (number(offsets)) " offsets"
                @if !is_newest_first { " from there" }
                @if ended == Ended::OutOfTime { " in " (time.as_secs()) " s" }
                ", " (if is_newest_first { "newest" } else { "oldest" }) " first. "
                @if has_more { a href=(more) { (if is_newest_first { "Older" } else { "Next" }) } " " }
                @if is_unfinished_range {
                    a href=(search.longer(&rest)) { "Search on for " (LONG_SEARCH_TIME.as_secs()) " s" } " "
                }
                @if !is_all && !search.is_long { a href=(search.everything()) { "Search everything" } " " }
                @if !rows.is_empty() {
                    span.downloads {
                        "Download: "
                        @for (extension, name) in download::FORMATS {
                            a href={ "/topics/" (topic.name) "/records." (extension) (search.download()) }
                                download={ (topic.name) "." (extension) } { (name) }
                            " "
                        }
                    }
                }
            }
            @if let Some(absence) = absence { (absence) }
            @if is_unfinished_range && topic.partitions.len() > 1 {
                p.hint { "The time ran out, so the next page may have older records of other partitions." }
            }
            (skipped)
            (stacked("Records", &row::COLUMNS, &rows, when_empty))
            @for missing in &missing { p.problem { "Not shown: " (missing) } }
            @if has_more && !rows.is_empty() {
                p.hint { a href=(more) { (if is_newest_first { "Older records" } else { "Next" }) } }
            }
        }
    }
}
