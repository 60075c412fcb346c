//! Recognises the connections that brokers open for the peer API, so that replication gets a large flow control window.
//!
//! A server announces its window before the first request, so it cannot wait for authentication. Any client can
//! therefore pose as a broker, but gains nothing: such a connection reaches only the peer API.

use std::io;

use http::{Request, Uri};
use tidelog_broker::connections::socket::Claim;
use tidelog_raft::peers::{OPERATOR_WINDOW_BYTES, PEER_WINDOW_BYTES};
use tokio::io::{AsyncRead, AsyncReadExt};

/// The path prefix of calls between brokers.
pub const PEER_PATH: &str = "/tidelog.peer.v1.";

/// The lengths of the connection preface, of a frame header and of one setting (RFC 9113, sections 3.4, 4.1 and 6.5.1).
const PREFACE_BYTES: usize = 24;
const FRAME_HEADER_BYTES: usize = 9;
const SETTING_BYTES: usize = 6;

/// A first frame with more settings is not from a broker, and is left to the HTTP/2 server.
const SETTINGS_MAX: usize = 16;

const SETTINGS_FRAME: u8 = 4;
const INITIAL_WINDOW_SIZE: [u8; 2] = [0, 4];

/// Reads the `SETTINGS` frame that ends every client's preface, and appends it to `head`, which holds the preface.
pub(crate) async fn read_settings(stream: &mut (impl AsyncRead + Unpin), head: &mut Vec<u8>) -> io::Result<()> {
    let mut header = [0; FRAME_HEADER_BYTES];
    stream.read_exact(&mut header).await?;
    head.extend(header);
    if let [0, 0, len, SETTINGS_FRAME, ..] = header
        && usize::from(len) <= SETTINGS_MAX * SETTING_BYTES
    {
        let start = head.len();
        head.resize(start + usize::from(len), 0);
        stream.read_exact(&mut head[start..]).await?;
    }
    Ok(())
}

/// Returns whether the first bytes of a connection, after `read_settings`, announce the window of a broker.
pub fn is_peer(head: &[u8]) -> bool {
    announces(head, PEER_WINDOW_BYTES)
}

/// Returns the claim to a reserved place that the first bytes of a connection make, after `read_settings`.
pub(crate) fn claim(head: &[u8]) -> Option<Claim> {
    is_peer(head).then_some(Claim::Broker).or(announces(head, OPERATOR_WINDOW_BYTES).then_some(Claim::Operator))
}

fn announces(head: &[u8], window_bytes: u32) -> bool {
    let (settings, _) = head.get(PREFACE_BYTES + FRAME_HEADER_BYTES..).unwrap_or_default().as_chunks::<SETTING_BYTES>();
    settings.iter().any(|setting| setting[..2] == INITIAL_WINDOW_SIZE && setting[2..] == window_bytes.to_be_bytes())
}

/// Turns a request outside the peer API into one for a call that does not exist.
pub fn confine<B>(mut request: Request<B>) -> Request<B> {
    if !request.uri().path().starts_with(PEER_PATH) {
        *request.uri_mut() = Uri::from_static("/");
    }
    request
}
