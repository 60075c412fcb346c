//! Requests to the HTTP port of a broker.

use std::io;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::session::trust::Trust;

/// Returns the response to a GET request, truncated to `bytes_max`.
pub async fn get(trust: &Trust, address: &str, path: &str, bytes_max: usize) -> io::Result<Vec<u8>> {
    let token = trust.credentials.current_token();
    let authorization = token.map_or_default(|token| format!("authorization: Bearer {}\r\n", token.expose()));
    let request = format!("GET {path} HTTP/1.1\r\nhost: {address}\r\n{authorization}connection: close\r\n\r\n");
    let stream = TcpStream::connect(address).await?;
    match &trust.tls {
        Some(tls) => exchange(tls.encrypt(address, stream, "http/1.1").await?, &request, bytes_max).await,
        None => exchange(stream, &request, bytes_max).await,
    }
}

async fn exchange(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    request: &str,
    bytes_max: usize,
) -> io::Result<Vec<u8>> {
    stream.write_all(request.as_bytes()).await?;
    stream.flush().await?;
    let mut answer = Vec::new();
    stream.take(bytes_max as u64).read_to_end(&mut answer).await?;
    Ok(answer)
}
