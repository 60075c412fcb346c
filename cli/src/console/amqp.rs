//! The page of AMQP exchanges, queues and bindings. It does not refresh itself, because it reads a whole topic.

use maud::{Markup, html};
use tidelog_client::{Operation, Resource};
use tidelog_proto::security::AMQP_TOPIC;

use super::components::table::{table, text};
use super::view::{Failure, Shown, View};
use crate::views::amqp::{Row, tables};

/// The maximum number of rows in a table. Some applications declare a queue for each connection.
const ROWS_MAX: usize = 500;

const TABLES: [(&str, [&str; 6]); 3] = [
    ("Exchanges", ["Virtual host", "Exchange", "Native name", "Type", "Flags", "Arguments"]),
    ("Queues", ["Virtual host", "Queue", "Native name", "Consumers", "Flags", "Arguments"]),
    ("Bindings", ["Virtual host", "Exchange", "Binding key", "To", "Destination", "Arguments"]),
];

pub(super) async fn show(view: View<'_>) -> Shown {
    if !view.may(Operation::Read, Resource::Topic(AMQP_TOPIC)) {
        return Err(Failure::Forbidden(format!("This page needs the permission to read the topic {AMQP_TOPIC}.")));
    }
    let tables = tables(view.client).await.map_err(|error| Failure::Cluster(error.to_string()))?;
    Ok(html! {
        h1 { "AMQP" }
        @for ((title, columns), rows) in TABLES.into_iter().zip(&tables) {
            h2 { (title) }
            (table(title, &columns.map(text), rows.iter().take(ROWS_MAX).map(row), "There are none."))
            @if rows.len() > ROWS_MAX {
                p.hint { "Only " (ROWS_MAX) " of " (rows.len()) " are listed. For all, run: tidelog amqp list" }
            }
        }
    })
}

fn row(([host, name, native, detail, flags, arguments], object): &Row) -> Vec<Markup> {
    let (cell, is_stored_queue) = (|text: &str| html! { (text) }, object["consumers"].is_array());
    let native = html! { @if is_stored_queue { a href={ "/queues/" (native) } { (native) } } @else { (native) } };
    vec![cell(host), cell(name), native, cell(detail), cell(flags), cell(arguments)]
}
