//! Lists the AMQP connections of all brokers.

use maud::{Html, html};
use tidelog_command::views::amqp::{Row, connections};
use tidelog_proto::security::AMQP_TOPIC;

use crate::components::table::{Column, capped, numbers, text};
use crate::components::time::since;
use crate::view::{Shown, View};

const COLUMNS: [Column; 6] =
    [text("Client"), text("Virtual host"), text("User"), numbers("Broker"), numbers("Open for"), text("ID")];

/// Lists the connections that have `part` in their client, virtual host, user or ID.
pub(super) async fn table(view: View<'_>, part: &str) -> Shown {
    view.require_read(AMQP_TOPIC)?;
    let mut connections = connections(view.client).await?;
    connections.retain(|([virtual_host, id, user, client, ..], _)| {
        [virtual_host, id, user, client].iter().any(|name| name.to_lowercase().contains(part))
    });
    Ok(html! {
        (capped("AMQP connections", &COLUMNS, connections.iter().map(row), "There are none."))
        @if !connections.is_empty() { p.hint { "To close one, run " code { "tidelog amqp connection close ID" } } }
    })
}

fn row(([virtual_host, id, user, client, broker, _], object): &Row) -> Vec<Html> {
    vec![
        html! { div.free { (client) } },
        html! { (virtual_host) },
        html! { (user) },
        html! { (broker) },
        html! { @if let Some(ms) = object["connected_ms"].as_i64() { (since(ms)) } },
        html! { code { (id) } },
    ]
}
