//! Checks that the HTTP port answers valid requests, and closes connections that send anything else.

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::host::Host;

/// How long the test waits for the broker to close a connection. This is slightly longer than the broker's request
/// timeout.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(8);

/// The number of connections that the test opens at once. The broker allows 64.
const AT_ONCE: usize = 32;

/// The paths that the broker serves.
const PATHS: [&str; 3] = ["/metrics", "/health/live", "/health/ready"];

/// Returns raw HTTP requests, each with its expected outcome: served (`true`), refused (`false`) or either (`None`).
fn inputs() -> Vec<(Vec<u8>, Option<bool>)> {
    let long = "a".repeat(20_000);
    let methods = ["GET", "get", "POST", "DELETE", "G\0T", "", "GET GET", &long];
    let others = ["//metrics", "/../../etc/passwd", "*", "/%00", "/health/ready/", "", &long, "/\u{ff}"];
    let targets = PATHS.into_iter().chain(others);
    let versions = ["HTTP/1.1", "HTTP/0.9", "HTTP/2.0", "http/1.1", ""];
    let mut inputs = Vec::new();
    for method in methods {
        for target in targets.clone() {
            for version in versions {
                let is_good = method == "GET" && PATHS.contains(&target) && version == "HTTP/1.1";
                let request = format!("{method} {target} {version}\r\nhost: x\r\nconnection: close\r\n\r\n");
                inputs.push((request.into_bytes(), Some(is_good)));
            }
        }
    }
    let headers = [
        &"x: y\r\n".repeat(65),
        &format!("x: {long}\r\n"),
        "no colon\r\n",
        "x : y\r\n",
        ": y\r\n",
        "content-length: -1\r\n",
        "content-length: 99999999999999999999\r\n",
        "content-length: 5\r\ncontent-length: 6\r\n",
        "transfer-encoding: chunked\r\ncontent-length: 5\r\n",
        "x: a\r\n\0b\r\n",
    ];
    inputs.extend(headers.map(|header| (format!("GET /metrics HTTP/1.1\r\n{header}\r\n").into_bytes(), None)));
    inputs.extend(
        [vec![], vec![0; 4096], b"GET /metrics".to_vec(), b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec()]
            .map(|it| (it, Some(false))),
    );
    inputs
}

/// Sends a request, and reads until the broker closes the connection.
async fn answer(address: SocketAddr, input: &[u8]) -> String {
    let exchange = async {
        let mut connection = TcpStream::connect(address).await.expect("the port is open");
        // The broker may close the connection early. If bytes are still unread, that resets the connection.
        let _ = connection.write_all(input).await;
        let _ = connection.shutdown().await;
        let mut answer = Vec::new();
        let _ = connection.read_to_end(&mut answer).await;
        String::from_utf8_lossy(&answer).into_owned()
    };
    let says = String::from_utf8_lossy(&input[..input.len().min(80)]);
    timeout(ANSWER_TIMEOUT, exchange).await.unwrap_or_else(|_| panic!("{says:?} keeps its connection open"))
}

#[tokio::test]
async fn the_http_port_answers_valid_requests_and_closes_other_connections() {
    let host = Host::start().await;
    let (address, inputs) = (host.http_address(), inputs());
    assert!(inputs.len() >= 200, "{} inputs", inputs.len());
    let answers = stream::iter(&inputs).map(async |(input, is_good)| (input, is_good, answer(address, input).await));
    let mut answers = answers.buffer_unordered(AT_ONCE);
    while let Some((input, is_good, answer)) = answers.next().await {
        let says = String::from_utf8_lossy(&input[..input.len().min(80)]);
        let is_answered = answer.starts_with("HTTP/1.1 200 ");
        assert!(is_good.is_none_or(|is_good| is_good == is_answered), "{says:?} has the response {answer:?}");
        assert!(answer.is_empty() || answer.starts_with("HTTP/1."), "{says:?} has the response {answer:?}");
    }
    drop(answers);
    assert!(answer(address, b"GET /health/ready HTTP/1.1\r\nhost: x\r\n\r\n").await.ends_with("ready\n"));
    host.check("all of that").await;
    host.stop().await;
}
