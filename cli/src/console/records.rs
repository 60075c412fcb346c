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

use maud::{Markup, html};
use tidelog_client::TopicDescription;

pub(super) use self::download::download;
use self::found::{Ended, Found, places_text};
use self::reader::{Limits, Reader};
use self::search::Search;
pub(super) use self::typed::{Typed, from_fields};
pub(super) use self::write::{WRITE_TIMEOUT, form as write_form, write};
use super::components::form::{Field, Form, Refusal};
use super::components::number::number;
use super::components::table::stacked;
use super::content::Shape;
use super::request::Parameters;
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
    path.first().is_some_and(|tab| tab == "topics") && (is_download || Search::new(parameters).is_long)
}

pub(super) async fn section(view: View<'_>, topic: &TopicDescription) -> Markup {
    let search = Search::new(view.parameters);
    let time = if search.is_long { LONG_SEARCH_TIME } else { SEARCH_TIME };
    let limits = Limits { records: RECORDS_MAX, bytes: PAGE_BYTES, time };
    let reader = Reader::new(view.client, topic, view.schemas);
    let render = |record: &_| {
        let row = row::row(record, Shape::named(search.shape), view.may_change && !topic.internal);
        let bytes = row.iter().map(|cell| cell.0.len()).sum();
        (row, bytes)
    };
    let found = search.run(&reader, limits, render).await;
    let refusal = Refusal::of("search", view.parameters, found.as_ref().err());
    html! {
        section id="records" {
            h2 { "Records" }
            (form(topic, search, refusal.as_ref()))
            @if let Ok(found) = found { (records(topic, found, search, time)) }
        }
    }
}

fn form(topic: &TopicDescription, search: Search<'_>, refusal: Option<&Refusal>) -> Markup {
    let form = Form::new("search", refusal);
    let from = Field {
        label: "From",
        name: "from",
        value: search.from,
        placeholder: "newest first",
        hint: "empty: newest first; or start, -20 (before the end of each partition), an offset, @-1h, \
            @2026-12-18T10:00:00Z",
        ..Field::default()
    };
    let only = Field {
        label: "Filter",
        name: "filter",
        value: search.text,
        placeholder: "a text, or value ~ \"error\" || value.total > 290 && header.region == \"eu\"",
        is_wide: true,
        ..Field::default()
    };
    let shape = Field { label: "Format", name: "as", value: search.shape, ..Field::default() };
    html! {
        form method="get" action="#records" role="search" {
            (form.input(only))
            (form.input(from))
            (form.partition(topic, search.partition, Some("all")))
            (form.select(shape, &SHAPES))
            button { "Show" }
            button.second-choice type="button" id="follow" aria-pressed="false" hidden { "Follow" }
            (form.problem())
        }
    }
}

/// Shows the matching records, how much was searched, and links to further results.
fn records(topic: &TopicDescription, mut found: Found<Vec<Markup>>, search: Search<'_>, time: Duration) -> Markup {
    let is_newest_first = search.is_newest_first();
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
    let is_all = is_whole && is_newest_first;
    let when_empty = if is_whole { "There are none." } else { "There are none so far." };
    html! {
        div id="found" data-next=(follow) data-order=(if is_newest_first { "newest" } else { "oldest" })
            data-more[ended == Ended::Full] {
            p.hint.looked-at {
                "Searched " (number(looked_at)) " of " (number(offsets)) " offsets"
                @if !is_newest_first { " from there" }
                @if ended == Ended::OutOfTime { " in " (time.as_secs()) " s" }
                ", " (if is_newest_first { "newest" } else { "oldest" }) " first. "
                @if ended != Ended::Complete { a href=(more) { (if is_newest_first { "Older" } else { "Next" }) } " " }
                @if !is_all && !search.is_long { a href=(search.everything()) { "Search everything" } " " }
                @if !rows.is_empty() {
                    "Download: "
                    @for (extension, name) in download::FORMATS {
                        a href={ "/topics/" (topic.name) "/records." (extension) (search.query()) }
                            download={ (topic.name) "." (extension) } { (name) }
                        " "
                    }
                }
            }
            (skipped)
            (stacked("Records", &row::COLUMNS, &rows, when_empty))
            @for missing in &missing { p.problem { "Not shown: " (missing) } }
            @if ended != Ended::Complete && !rows.is_empty() {
                p.hint { a href=(more) { (if is_newest_first { "Older records" } else { "Next" }) } }
            }
        }
    }
}
