//! Detects when a user gave a broker's HTTP port instead of its gRPC port.

use std::time::Duration;

use tidelog_client::Client;
use tokio::time::timeout;

use crate::session::http;
use crate::session::trust::Trust;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// The body of a running broker's response to `/health/live`.
const LIVE: &[u8] = b"live\n";

/// Probes `addresses`, and returns the first one that turns out to be a broker's HTTP port.
pub(crate) async fn find(addresses: &str) -> Option<String> {
    for address in Client::builder(addresses).addresses().unwrap_or_default() {
        if let Ok(Ok(answer)) =
            timeout(ANSWER_TIMEOUT, http::get(&Trust::default(), &address, "/health/live", 4096)).await
            && answer.starts_with(b"HTTP/1.1 200")
            && answer.ends_with(LIVE)
        {
            return Some(address);
        }
    }
    None
}
