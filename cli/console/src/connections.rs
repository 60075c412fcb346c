//! The page of connections and rooms. It does not refresh itself, because it reads whole topics.

mod amqp;
mod rooms;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use maud::{Html, html};
use tidelog_broker::connections::directory::OpenConnection;
use tidelog_client::{Operation, Resource};

use super::components::form::name_search;
use super::components::number::{count, known};
use super::components::table::{Column, capped, numbers, text};
use super::components::time::span;
use super::view::{Failure, Shown, View};

const COLUMNS: [Column; 6] =
    [text("Address"), text("Protocol"), text("User"), text("TLS"), numbers("Connections"), numbers("Oldest")];

/// The gauges of this broker that the page shows, with their titles.
const GAUGES: [(&str, &str); 3] = [
    ("tidelog_amqp_channels", "AMQP channels"),
    ("tidelog_web_sockets", "WebSockets"),
    ("tidelog_web_streams", "HTTP streams"),
];

/// What only the broker of this console knows.
pub(super) struct Local {
    pub(super) broker_id: u32,
    pub(super) connections: Vec<OpenConnection>,
    /// The text of its metrics.
    pub(super) metrics: String,
}

/// What the connections of one row have in common.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Peer<'a> {
    address: IpAddr,
    protocol: &'a str,
    user: &'a str,
    is_encrypted: bool,
}

#[derive(Default)]
struct Tally {
    count: usize,
    oldest: Duration,
}

pub(super) async fn show(view: View<'_>, local: Local) -> Shown {
    let part = view.parameter("name").to_lowercase();
    let (amqp, rooms) = tokio::join!(amqp::table(view, &part), rooms::table(view, &part));
    let gauge = |name: &str| local.metrics.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok());
    Ok(html! {
        h1 { "Connections" }
        (name_search(view.parameter("name")))
        section id="local" {
            h2 { "At broker " (local.broker_id) }
            dl.numbers {
                div { dt { "Connections" } dd { (count(local.connections.len())) } }
                @for (name, title) in GAUGES { div { dt { (title) } dd { (known(gauge(name))) } } }
            }
            (peers(view, &local.connections, &part))
            p.hint { "These include other brokers and this console. The console of each broker lists its own." }
        }
        section id="amqp" { h2 { "AMQP, at all brokers" } (amqp.unwrap_or_else(Failure::explain)) }
        section id="rooms" { h2 { "Rooms with presence, at all brokers" } (rooms.unwrap_or_else(Failure::explain)) }
    })
}

/// Lists the peers that have `part` in their address, protocol or user, those with the most connections first.
fn peers(view: View<'_>, connections: &[OpenConnection], part: &str) -> Html {
    let may_see_users = view.may(Operation::Describe, Resource::Security);
    let mut tallies = BTreeMap::<Peer<'_>, Tally>::new();
    for connection in connections {
        let OpenConnection { address, protocol, is_encrypted, .. } = *connection;
        let user = if may_see_users { connection.user.as_deref().unwrap_or("–") } else { "(hidden)" };
        let tally = tallies.entry(Peer { address, protocol, user, is_encrypted }).or_default();
        tally.count += 1;
        tally.oldest = tally.oldest.max(connection.age);
    }
    let mut peers: Vec<_> = tallies.into_iter().collect();
    peers.retain(|(peer, _)| format!("{} {} {}", peer.address, peer.protocol, peer.user).to_lowercase().contains(part));
    peers.sort_by_key(|(_, tally)| Reverse(tally.count));
    let rows = peers.iter().map(|(peer, tally)| {
        vec![
            html! { (peer.address) },
            html! { (peer.protocol) },
            html! { (peer.user) },
            html! { @if peer.is_encrypted { "yes" } @else { "no" } },
            count(tally.count),
            span(tally.oldest.as_secs() * 1000),
        ]
    });
    capped("Connections", &COLUMNS, rows, "There are none.")
}
