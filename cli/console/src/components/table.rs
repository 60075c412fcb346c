//! Renders tables. On a narrow screen a table scrolls sideways, or, if it has long texts, stacks its cells vertically.

use maud::{Html, html};

use super::time::zone;

/// The maximum number of rows in a [`capped`] table.
const ROWS_MAX: usize = 500;

/// The type of a column's cells.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Text,
    Number,
    Time,
}

/// A column: its heading and the type of its cells.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Column(&'static str, Kind);

pub(crate) const fn text(heading: &'static str) -> Column {
    Column(heading, Kind::Text)
}

/// Returns a column with right-aligned cells.
pub(crate) const fn numbers(heading: &'static str) -> Column {
    Column(heading, Kind::Number)
}

/// Returns a column for times. The time zone is appended to its heading.
pub(crate) const fn times(heading: &'static str) -> Column {
    Column(heading, Kind::Time)
}

impl Column {
    fn class(self) -> Option<&'static str> {
        (self.1 == Kind::Number).then_some("number")
    }

    fn heading(self) -> Html {
        html! { (self.0) @if self.1 == Kind::Time { " " (zone()) } }
    }
}

/// Renders a table that users can sort by clicking a heading. If there are no rows, renders `when_empty` instead.
pub(crate) fn table(
    caption: &str,
    columns: &[Column],
    rows: impl IntoIterator<Item = Vec<Html>>,
    when_empty: &str,
) -> Html {
    shown(caption, columns, &rows.into_iter().collect::<Vec<_>>(), when_empty, false)
}

/// Renders the first rows of a table on a page with a search by name, and says if there are more.
pub(crate) fn capped(
    caption: &str,
    columns: &[Column],
    rows: impl ExactSizeIterator<Item = Vec<Html>>,
    when_empty: &str,
) -> Html {
    let count = rows.len();
    html! {
        (table(caption, columns, rows.take(ROWS_MAX), when_empty))
        @if count > ROWS_MAX { p.hint { "Only " (ROWS_MAX) " of " (count) " are listed. Search by name for others." } }
    }
}

/// Renders a table for long texts. On a phone, each row becomes a block in which every cell is labelled with its column
/// heading.
pub(crate) fn stacked(caption: &str, columns: &[Column], rows: &[Vec<Html>], when_empty: &str) -> Html {
    shown(caption, columns, rows, when_empty, true)
}

fn shown(caption: &str, columns: &[Column], rows: &[Vec<Html>], when_empty: &str, is_stacked: bool) -> Html {
    if rows.is_empty() {
        return html! { p.empty { (when_empty) } };
    }
    // The CSS displays a stacked table as blocks, so screen readers need ARIA roles to recognize it as a table.
    let role = |name| is_stacked.then_some(name);
    let region = |value| (!is_stacked).then_some(value);
    html! {
        div.scroll.stacked[is_stacked] tabindex=[region("0")] role=[region("region")] aria-label=[region(caption)] {
            table role=[role("table")] data-sortable[!is_stacked && rows.len() > 1] {
                caption { (caption) }
                thead role=[role("rowgroup")] {
                    tr role=[role("row")] {
                        @for column in columns {
                            th scope="col" role=[role("columnheader")] class=[column.class()] { (column.heading()) }
                        }
                    }
                }
                tbody role=[role("rowgroup")] {
                    @for row in rows {
                        tr role=[role("row")] {
                            @for (column, cell) in columns.iter().zip(row) {
                                td role=[role("cell")] class=[column.class()] data-label=[role(column.0)] { (cell) }
                            }
                        }
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_have_captions_scopes_and_escaped_cells() {
        let columns = [text("Topic"), numbers("End"), times("Time")];
        let rows = [vec![html! { ("<b>") }, html! { "7" }, html! { "now" }]];
        for shown in [table("Topics", &columns, rows.clone(), "none"), stacked("Topics", &columns, &rows, "none")] {
            let shown = shown.into_string();
            assert!(shown.contains("<caption>Topics</caption>") && shown.contains("&lt;b&gt;"), "{shown}");
            assert_eq!(shown.matches("<th scope=\"col\"").count(), 3, "{shown}");
            assert!(shown.contains("Time <span data-zone>UTC</span>"), "{shown}");
        }
        assert_eq!(table("Topics", &columns, [], "none").into_string(), "<p class=\"empty\">none</p>");
    }
}
