//! Finds the caller behind trusted proxies.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use http::HeaderMap;
use tidelog_broker::config::BrokerConfig;
use tidelog_broker::connections::origin::Origin;

use crate::api::tokens;

/// Returns the origin of a request, if that is not the other end of its connection.
///
/// Each proxy appends its client to `X-Forwarded-For`, so the last address that is not a trusted proxy is the caller.
/// The addresses before it come from the caller, and cannot be trusted.
pub(super) fn forwarded(config: &BrokerConfig, peer: &Origin, headers: &HeaderMap) -> Option<Arc<Origin>> {
    let mut hops = tokens(headers, "x-forwarded-for");
    let mut address = peer.address;
    while config.web_trusted_proxies.iter().any(|network| network.contains(&address))
        && let Some(client) = hops.pop().as_deref().and_then(address_of)
    {
        address = client.to_canonical();
    }
    (address != peer.address).then(|| Arc::new(peer.forwarded_for(address)))
}

/// Parses an address, to which some load balancers add the port.
fn address_of(hop: &str) -> Option<IpAddr> {
    hop.parse().or_else(|_| hop.parse().map(|address: SocketAddr| address.ip())).ok()
}
