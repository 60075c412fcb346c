//! Renders a record of a topic as a table row.

use maud::{Html, html};
use tidelog_client::ConsumedRecord;

use crate::components::number::offset_link;
use crate::components::table::{Column, numbers, text, times};
use crate::components::time::moment;
use crate::content::{Readable, Shape, key_line, unfolded};

pub(super) const COLUMNS: [Column; 5] =
    [times("Time"), numbers("Partition"), numbers("Offset"), text("Key"), text("Value")];

/// Returns the table cells for a record. With `may_write`, they include a link to produce a copy of the record.
pub(super) fn row(readable: &Readable, shape: Shape, may_write: bool, is_open: bool) -> Vec<Html> {
    let ConsumedRecord { topic, partition, offset, timestamp_ms, .. } = &readable.record;
    let actions = html! {
        p.links {
            a.copy href={ "/topics/" (topic) "/records/" (partition) "/" (offset) } title="The record as JSON" {
                "Copy"
            }
            @if may_write {
                " " a href={ "/topics/" (topic) "/write?again=" (partition) ":" (offset) } { "Write again" }
            }
        }
    };
    vec![
        moment(*timestamp_ms),
        html! { (partition) },
        offset_link(topic.as_str(), partition.get(), offset.get()),
        key_line(readable, shape),
        html! { details.record open[is_open] { (unfolded(readable, shape, |_| true, &actions)) } },
    ]
}
