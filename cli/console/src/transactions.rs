//! The page of transactions, and the partitions that they hold back.

use maud::{Html, html};
use tidelog_command::views::text::listed;
use tidelog_command::views::transactions::{HeldBack, TransactionRow, Transactions};

use super::components::number::known;
use super::components::table::{numbers, table, text};
use super::components::time::{since, span};
use super::view::{Shown, View};

/// The maximum number of rows. Some applications create an id for each transaction.
const ROWS_MAX: usize = 500;

pub(super) async fn show(view: View<'_>) -> Shown {
    let Transactions { rows, error, silent } = Transactions::list(&view.client.admin()).await?;
    let columns =
        [text("Id"), text("State"), numbers("Open for"), numbers("Timeout"), numbers("Partitions"), text("Holds back")];
    let when_empty = "There are none. To store a file in one, run: tidelog produce TOPIC --atomic FILE";
    Ok(html! {
        section data-live id="transactions" {
            h1 { "Transactions" }
            @if let Some(error) = error { p.problem { "The coordinators cannot be asked: " (error) } }
            @if !silent.is_empty() { p.problem { "The partitions of these brokers are missing: " (listed(silent)) } }
            (table("Transactions", &columns, rows.iter().take(ROWS_MAX).map(row), when_empty))
            @if rows.len() > ROWS_MAX { p.hint { "Only " (ROWS_MAX) " of " (rows.len()) " ids are listed." } }
            @for remedy in rows.iter().flat_map(TransactionRow::remedies).take(ROWS_MAX) {
                p.problem { "An orphan does not time out. To abort it, run: " code { (remedy) } }
            }
        }
    })
}

fn row(row: &TransactionRow) -> Vec<Html> {
    vec![
        html! { (row.id.as_deref().unwrap_or("(hidden)")) },
        html! { span.problem[row.is_orphaned()] { (row.state()) } },
        html! { @if let Some(began_ms) = row.began_ms() { (since(began_ms)) } },
        html! { @if let Some(described) = &row.described { (span(described.timeout_ms.into())) } },
        known(Some(row.partition_count())),
        html! { (row.holds_back()) },
    ]
}

/// Lists the partitions of a topic in which committed reads end before the high watermark.
pub(super) fn held_back_table(held: &[HeldBack]) -> Html {
    let row = |HeldBack { offset, transaction }: &HeldBack| {
        vec![
            html! { (transaction.partition) },
            known(Some(offset.get())),
            html! { a href="/transactions" { (transaction.id.as_deref().unwrap_or("(hidden)")) } },
            since(transaction.began_ms),
        ]
    };
    let columns =
        [numbers("Partition"), numbers("Last stable offset"), text("Held by transaction"), numbers("Open for")];
    html! {
        (table("Partitions with an open transaction", &columns, held.iter().map(row), ""))
        p.hint { "Consumers and this page show no record from the last stable offset on, until the transaction ends." }
    }
}
