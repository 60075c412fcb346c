//! Single HTTP and HTTPS requests to other servers: webhooks, and issuers of JWTs.

use std::io;
use std::path::PathBuf;

use bytes::Bytes;
use http::uri::Scheme;
use http::{HeaderValue, Request, StatusCode, header};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use tidelog_broker::connections::ByteStream;
use tidelog_port::tls::provider::{client_config, read_certificates};
use tidelog_proto::security::SYSTEM_CA_FILES;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio_rustls::TlsConnector;

/// Sends a request with an absolute URI on a new connection, and returns the status and the body of the response.
/// `bytes_max` limits the body; with 0, it is not read. No error contains the path of the URI, which may be secret.
pub(crate) async fn send(mut request: Request<Full<Bytes>>, bytes_max: usize) -> io::Result<(StatusCode, Bytes)> {
    let uri = std::mem::take(request.uri_mut());
    let (authority, path) = uri.authority().zip(uri.path_and_query()).ok_or(io::ErrorKind::InvalidInput)?;
    *request.uri_mut() = path.clone().into();
    request.headers_mut().insert(header::HOST, HeaderValue::from_str(authority.as_str()).map_err(io::Error::other)?);
    let (host, is_https) = (authority.host().trim_matches(['[', ']']), uri.scheme() == Some(&Scheme::HTTPS));
    let stream = TcpStream::connect((host, authority.port_u16().unwrap_or(if is_https { 443 } else { 80 }))).await?;
    let stream: Box<dyn ByteStream> = if is_https {
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        Box::new(tidelog_raft::blocking(system_connector).await??.connect(name, stream).await?)
    } else {
        Box::new(stream)
    };
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
    // Dropping the `JoinSet` aborts the connection's task when this function returns.
    let mut connections = JoinSet::new();
    connections.spawn(connection);
    let (head, body) = sender.send_request(request).await.map_err(io::Error::other)?.into_parts();
    if bytes_max == 0 {
        return Ok((head.status, Bytes::new()));
    }
    Ok((head.status, Limited::new(body, bytes_max).collect().await.map_err(io::Error::other)?.to_bytes()))
}

/// Returns a client that trusts the authorities of the operating system, or those in the file `SSL_CERT_FILE`.
fn system_connector() -> io::Result<TlsConnector> {
    let usual = || SYSTEM_CA_FILES.into_iter().map(PathBuf::from).find(|path| path.exists());
    let path = std::env::var_os("SSL_CERT_FILE").map(PathBuf::from).or_else(usual);
    let path = path.ok_or_else(|| io::Error::other("no CA certificates found: install them, or set SSL_CERT_FILE"))?;
    let config = read_certificates(&path).and_then(|roots| client_config(roots, b"http/1.1"));
    config.map(TlsConnector::from).map_err(io::Error::other)
}
