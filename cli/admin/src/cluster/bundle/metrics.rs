//! Fetches a broker's metrics over HTTP, as Prometheus does.

use std::io;
use std::net::{IpAddr, SocketAddr};

use tidelog_command::session::{ANSWER_TIMEOUT, Trust, http};
use tidelog_command::terminal::ByteCount;
use tokio::net::UdpSocket;
use tokio::time::timeout;

/// Maximum size of the response. For comparison, the metrics of a thousand topics take about 0.5 MiB.
const PAGE_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The reason why the metrics of a broker are missing.
#[derive(Debug, thiserror::Error)]
pub(super) enum MetricsError {
    /// `http_listen` has port 0, so the system chose the port.
    #[error("its HTTP port is not known: http_listen is {http_listen}")]
    UnknownPort { http_listen: String },
    #[error("{address} is reachable only from the broker's machine; get http://{address}/metrics there")]
    Elsewhere { address: SocketAddr },
    #[error("no answer from {address} within {} s", ANSWER_TIMEOUT.as_secs())]
    Silent { address: String },
    #[error("{address}: {error}")]
    Io { address: String, error: io::Error },
    #[error("{address} answers {status:?}")]
    Refused { address: String, status: String },
}

/// Fetches a broker's metrics. `http_listen` is its HTTP listen address, and `advertised` its gRPC address.
pub(super) async fn page(trust: &Trust, http_listen: &str, advertised: &str) -> Result<String, MetricsError> {
    let host = advertised.rsplit_once(':').map_or(advertised, |(host, _)| host);
    let address = match http_listen.parse::<SocketAddr>() {
        Ok(listen) if listen.port() > 0 => address(listen, host).await?,
        _ => return Err(MetricsError::UnknownPort { http_listen: http_listen.to_owned() }),
    };
    match timeout(ANSWER_TIMEOUT, http::get(trust, &address, "/metrics", PAGE_BYTES_MAX)).await {
        Ok(Ok(answer)) => read(&address, &answer),
        Ok(Err(error)) => Err(MetricsError::Io { address, error }),
        Err(_) => Err(MetricsError::Silent { address }),
    }
}

/// Returns the address at which this machine reaches the HTTP port.
async fn address(listen: SocketAddr, host: &str) -> Result<String, MetricsError> {
    if listen.ip().is_unspecified() {
        return Ok(format!("{host}:{}", listen.port()));
    }
    // An HTTP port on loopback is reachable only if the broker runs on this machine. For a remote broker, the request
    // might reach an unrelated local one. Binding a socket to the broker's IP address tells the cases apart: it
    // succeeds only for a local address.
    let ip = host.trim_matches(['[', ']']);
    let is_here = ip.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback()) || UdpSocket::bind((ip, 0)).await.is_ok();
    if listen.ip().is_loopback() && !is_here {
        return Err(MetricsError::Elsewhere { address: listen });
    }
    Ok(listen.to_string())
}

/// Extracts the metrics from an HTTP response. If the response was truncated, keeps only the complete lines and adds a
/// note.
fn read(address: &str, answer: &[u8]) -> Result<String, MetricsError> {
    let text = String::from_utf8_lossy(answer);
    let (head, page) = text.split_once("\r\n\r\n").unwrap_or((&text, ""));
    let status = head.lines().next().unwrap_or_default();
    if status.split(' ').nth(1) != Some("200") {
        return Err(MetricsError::Refused { address: address.to_owned(), status: status.to_owned() });
    }
    if answer.len() < PAGE_BYTES_MAX {
        return Ok(page.to_owned());
    }
    let whole = page.rsplit_once('\n').map_or("", |(lines, _)| lines);
    Ok(format!("{whole}\n# truncated: the page is larger than {}\n", ByteCount(PAGE_BYTES_MAX as u64)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn loopback_port_is_used_only_on_the_broker_s_machine() {
        let found = async |listen: &str, host: &str| address(listen.parse().unwrap(), host).await.ok();
        assert_eq!(found("0.0.0.0:7421", "broker-1").await.as_deref(), Some("broker-1:7421"));
        assert_eq!(found("[::]:7421", "[2001:db8::1]").await.as_deref(), Some("[2001:db8::1]:7421"));
        assert_eq!(found("192.0.2.1:7421", "192.0.2.9").await.as_deref(), Some("192.0.2.1:7421"));
        assert_eq!(found("127.0.0.1:7421", "127.0.0.1").await.as_deref(), Some("127.0.0.1:7421"));
        // An address reserved for documentation, which no machine has.
        assert_eq!(found("127.0.0.1:7421", "192.0.2.1").await, None);
        assert!(matches!(
            page(&Trust::default(), "127.0.0.1:0", "127.0.0.1:7420").await,
            Err(MetricsError::UnknownPort { .. })
        ));
    }

    #[test]
    fn truncated_page_ends_with_a_complete_line() {
        assert_eq!(read("a", b"HTTP/1.1 200 OK\r\n\r\nup 1\n").unwrap(), "up 1\n");
        assert!(matches!(read("a", b"HTTP/1.1 404 Not Found\r\n\r\n"), Err(MetricsError::Refused { .. })));
        let mut long = b"HTTP/1.1 200 OK\r\n\r\n".to_vec();
        long.extend(b"up 1\n".iter().cycle().take(PAGE_BYTES_MAX - long.len()));
        let page = read("a", &long).unwrap();
        assert!(
            page.ends_with("\nup 1\n# truncated: the page is larger than 4.0 MiB\n"),
            "{}",
            &page[page.len() - 80..]
        );
    }
}
