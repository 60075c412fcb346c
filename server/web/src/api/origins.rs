//! Keeps the pages of other sites from using a visitor's browser to reach the broker.

use http::request::Parts;
use http::uri::Authority;
use http::{Method, header as name};
use tidelog_broker::access::gate::{Gate, Requirement};
use tidelog_proto::security::host::is_allowed_host;

use super::files::File;
use super::header;
use super::reply::{self, Content, Reply, WithHeader};
use crate::failure::{Result, ensure};

/// The headers that a page may read. With `withCredentials`, browsers take the `*` for a name.
const EXPOSED: &str = "*, retry-after, tidelog-before, tidelog-caught-up, tidelog-cursor, tidelog-held, \
                       tidelog-reset, tidelog-unreadable";

/// Refuses a request from a page of another site. Omitting the CORS headers would only hide the answer, because
/// browsers send a form or a simple `POST` without a preflight request.
pub(crate) fn check(gate: &Gate, head: &Parts) -> Result<()> {
    if File::at(head).is_some_and(File::is_module) {
        return Ok(());
    }

    let origin = header(&head.headers, "origin");
    if head.headers.contains_key(name::ORIGIN) {
        ensure!(
            is_listed(gate, origin) || is_of_library(head, origin),
            403,
            ClusterAuthorizationFailed,
            "the origin {origin:?} is not in the broker's config web_origins"
        );
    } else {
        // A browser sends no `Origin` when it loads an image or a script.
        let site = header(&head.headers, "sec-fetch-site");
        let mode = header(&head.headers, "sec-fetch-mode");
        let is_embedded =
            matches!(site, "cross-site" | "same-site") && (mode != "navigate" || head.method != Method::GET);
        ensure!(!is_embedded, 403, ClusterAuthorizationFailed, "a page of another site must name its origin");
    }

    // Guards against DNS rebinding: a site can point its own name at the broker's address, and then has the same
    // origin.
    let host = head.uri.host().unwrap_or_else(|| header(&head.headers, "host"));
    let is_allowed =
        is_allowed_host(host, &gate.config.console_allowed_hosts) || gate.requirement() == Requirement::Login;
    ensure!(
        is_allowed,
        403,
        ClusterAuthorizationFailed,
        "the name in {host:?} is not in the broker's config console_allowed_hosts, and the cluster requires no logins"
    );
    Ok(())
}

/// Answers a CORS preflight request; `None` for any other request.
pub(crate) fn preflight(head: &Parts) -> Option<Reply> {
    (head.method == Method::OPTIONS && head.headers.contains_key(name::ACCESS_CONTROL_REQUEST_METHOD)).then(|| {
        reply::new(204, Content::Whole(Default::default()))
            .with("access-control-allow-methods", "GET, POST")
            .with("access-control-allow-headers", header(&head.headers, "access-control-request-headers"))
            .with("access-control-max-age", "3600")
    })
}

/// Lets a listed page read a reply. No cache stores replies, so they need no `Vary`.
pub(crate) fn share(gate: &Gate, head: &Parts, reply: Reply) -> Reply {
    let origin = header(&head.headers, "origin");
    if !is_listed(gate, origin) {
        return reply;
    }
    reply
        .with("access-control-allow-origin", origin)
        .with("access-control-allow-credentials", "true")
        .with("access-control-expose-headers", EXPOSED)
}

/// Checks whether a request names the broker itself as its origin, as some libraries do, and has credentials that no
/// browser adds by itself.
fn is_of_library(head: &Parts, origin: &str) -> bool {
    let host = head.uri.authority().map_or_else(|| header(&head.headers, "host"), Authority::as_str);
    let is_own = origin.split_once("://").is_some_and(|(_, named)| named.eq_ignore_ascii_case(host));
    let pairs = head.uri.query().unwrap_or_default().split('&').filter(|pair| pair.contains('='));
    let has_ticket = pairs.flat_map(|pair| form_urlencoded::parse(pair.as_bytes())).any(|(name, _)| name == "ticket");
    let scheme = header(&head.headers, "authorization").split(' ').next().unwrap_or_default();
    is_own && (has_ticket || scheme.eq_ignore_ascii_case("bearer"))
}

fn is_listed(gate: &Gate, origin: &str) -> bool {
    gate.config.web_origins.iter().any(|listed| listed == origin)
}
