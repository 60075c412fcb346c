//! The readiness check on the main port of a broker with `dev`. It tells the broker under which address its port is
//! mapped, which Kafka's clients must get.

use futures_util::FutureExt as _;
use http::header;
use http::request::Parts;
use tidelog_broker::connections::origin::Origin;
use tidelog_link::ProtocolContext;

use crate::api::origins;
use crate::api::reply::{self, Content, Reply, WithHeader};

pub(super) const PATH: &str = "/health/ready";

pub(super) fn respond(protocol: &ProtocolContext, origin: &Origin, head: &Parts) -> Reply {
    // A page of another site must not send the clients on its visitor's machine elsewhere.
    if let Err(failure) = origins::check(&protocol.node.plane.gate, head) {
        return reply::error(&failure);
    }
    let called = head.headers.get(header::HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
    let (status, text) =
        match protocol.node.plane.called_addresses.get().filter(|_| protocol.node.joined().now_or_never().is_some()) {
            None => (503, "the broker is starting\n".to_owned()),
            Some(addresses) if addresses.remember(origin.address, called) => {
                (200, format!("ready; the broker advertises {called} to Kafka clients at {}\n", origin.address))
            }
            Some(_) => (400, format!("the broker cannot advertise {called:?}: the header Host must be HOST:PORT\n")),
        };
    reply::new(status, Content::Whole(text.into())).with("content-type", "text/plain; charset=utf-8")
}
