//! Background tasks of security: they reload certificates and the keys for JWTs, follow changes of quotas, and
//! remember what the cluster requires.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::join_all;
use http::Request;
use tidelog_broker::access::gate::Requirement;
use tidelog_broker::access::jwt::JwtKeys;
use tidelog_broker::clock::now_ms;
use tidelog_broker::config::{JwtIssuer, expanded_path};
use tidelog_broker::connections::Attempts;
use tidelog_broker::replicas::Node;
use tidelog_broker::security::files::remember_requirement;
use tidelog_port::tls::acceptor::Acceptor;
use tidelog_raft::blocking;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::protocols;

/// How often files are read again.
const RELOAD_INTERVAL: Duration = Duration::from_secs(30);

/// How often keys are fetched from an issuer of JWTs, so that revoked keys end.
const FETCH_INTERVAL: Duration = Duration::from_secs(600);

/// The shortest time between two fetches that tokens with unknown keys cause.
const FETCH_PAUSE: Duration = Duration::from_secs(2);

const FETCH_TIMEOUT: Duration = Duration::from_secs(10);

/// The maximum size of a set of keys.
const KEYS_BYTES_MAX: usize = 1024 * 1024;

/// Follows the settings of the cluster until the node stops.
pub(crate) async fn follow(node: Arc<Node>) {
    tokio::join!(follow_requirement(&node), follow_quotas(&node));
}

/// Reloads certificates and keys until the node stops. A broker needs them even while it has no cluster. A value in
/// `reloads` makes it read them at once.
pub(crate) async fn reload(node: Arc<Node>, tls: Option<Arc<Acceptor>>, reloads: watch::Sender<()>) {
    let issuers =
        node.plane.gate.jwt.all().iter().map(|(issuer, keys)| reload_jwt_keys(issuer, keys, reloads.subscribe()));
    tokio::join!(reload_certificates(&node, tls, reloads.subscribe()), join_all(issuers));
}

async fn follow_requirement(node: &Node) {
    let mut security = node.metadata.security();
    loop {
        let is_open = Requirement::of(&security.borrow_and_update()) != Requirement::Login;
        node.plane.metrics.access_open.set(is_open.into());
        remember_requirement(node).await;
        if security.changed().await.is_err() {
            return;
        }
    }
}

async fn follow_quotas(node: &Node) {
    let mut security = node.metadata.security();
    while security.changed().await.is_ok() {
        let current = Arc::clone(&security.borrow_and_update());
        node.plane.gate.buckets.follow(&current);
    }
}

async fn reload_certificates(node: &Node, tls: Option<Arc<Acceptor>>, mut reloads: watch::Receiver<()>) {
    let Some(acceptor) = tls else { return };
    loop {
        node.plane.metrics.certificate_expires_seconds.set(acceptor.expiry().0.saturating_sub(now_ms()) / 1000);
        drop(timeout(RELOAD_INTERVAL, reloads.changed()).await);
        let acceptor = Arc::clone(&acceptor);
        match blocking(move || acceptor.reload()).await {
            Ok(Ok(true)) => tracing::info!("certificates reloaded"),
            Ok(Err(error)) => {
                tracing::error!(%error, "failed to reload certificates; the previous ones stay in use");
            }
            _ => {}
        }
    }
}

async fn reload_jwt_keys(issuer: &JwtIssuer, keys: &JwtKeys, mut reloads: watch::Receiver<()>) {
    let source = &issuer.keys;
    let (config, failures) = (issuer.config_key("keys"), Attempts::default());
    loop {
        let began_at = Instant::now();
        let interval = match keys.replace(fetch_jwt_keys(source).await, began_at) {
            Ok(()) if is_url(source) => FETCH_INTERVAL,
            Ok(()) => RELOAD_INTERVAL,
            Err(error) => {
                if let Some(attempts) = failures.count() {
                    tracing::error!(%error, attempts, "failed to read {config}; the previous keys stay in use");
                }
                RELOAD_INTERVAL
            }
        };
        tokio::select! {
            () = sleep(interval) => {}
            () = sleep(FETCH_PAUSE).then(|()| keys.wanted.notified()) => {}
            _ = reloads.changed() => {}
        }
    }
}

pub(super) fn is_url(source: &str) -> bool {
    source.starts_with("https://")
}

/// Reads the keys of an issuer from a file or an HTTPS address.
pub(super) async fn fetch_jwt_keys(source: &str) -> Result<Vec<u8>, String> {
    if !is_url(source) {
        let path = expanded_path(source).ok().filter(|_| !source.contains("://"));
        let path = path.ok_or("it must be a file, or an address that starts with https://")?;
        let read = blocking(move || std::fs::read(path)).await.and_then(|read| read);
        return read.map_err(|error| format!("{source}: {error}"));
    }
    let request = Request::get(source).body(Bytes::new()).map_err(|error| error.to_string())?;
    let answer =
        timeout(FETCH_TIMEOUT, protocols::send(request, KEYS_BYTES_MAX)).await.map_err(|_| "no answer in time")?;
    match answer.map_err(|error| error.to_string())? {
        (status, body) if status.is_success() => Ok(body.into()),
        (status, _) => Err(format!("the issuer replied {status}")),
    }
}
