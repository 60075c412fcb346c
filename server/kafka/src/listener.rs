//! Recognises the connections of Kafka clients on the main port.

use futures_util::future::BoxFuture;
use tidelog_broker::connections::{Attempts, ByteStream, Caller, Head, Listener};
use tokio::sync::mpsc;

/// The highest API key that is recognized as a Kafka request. It leaves room for APIs that Kafka may add.
const KAFKA_API_KEY_MAX: i16 = 200;

/// The highest API version that is recognized as a Kafka request. It leaves room for future versions.
const KAFKA_API_VERSION_MAX: i16 = 50;

/// The shortest Kafka request: key, version, correlation ID.
const KAFKA_REQUEST_BYTES_MIN: i32 = 8;

/// The largest plausible Kafka request: the default of Kafka's `socket.request.max.bytes`.
const KAFKA_REQUEST_BYTES_MAX: i32 = 100 * 1024 * 1024;

/// Hands connections to the task that serves them.
#[derive(Debug)]
pub(crate) struct KafkaListener {
    /// `None` if the config `kafka` is off.
    pub(crate) server: Option<mpsc::UnboundedSender<(Box<dyn ByteStream>, Caller)>>,
    pub(crate) refused: Attempts,
}

impl Listener for KafkaListener {
    /// Checks the request's length, API key and version.
    fn recognises(&self, [l0, l1, l2, l3, k0, k1, v0, v1]: Head) -> bool {
        (KAFKA_REQUEST_BYTES_MIN..=KAFKA_REQUEST_BYTES_MAX).contains(&i32::from_be_bytes([l0, l1, l2, l3]))
            && (0..=KAFKA_API_KEY_MAX).contains(&i16::from_be_bytes([k0, k1]))
            && (0..=KAFKA_API_VERSION_MAX).contains(&i16::from_be_bytes([v0, v1]))
    }

    fn accept(&self, stream: Box<dyn ByteStream>, caller: Caller) -> BoxFuture<'_, ()> {
        if let Some(server) = &self.server {
            // Sending fails only while the broker stops.
            drop(server.send((stream, caller)));
        } else if let Some(attempts) = self.refused.count() {
            let client = caller.origin.address;
            tracing::warn!(%client, attempts, "Kafka client disconnected: the config kafka of this broker is off");
        }
        Box::pin(async {})
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_are_recognised_by_their_first_bytes() {
        let listener = KafkaListener { server: None, refused: Attempts::default() };
        // ApiVersions 3 in a request of 38 bytes, and Metadata 0.
        assert!(listener.recognises(*b"\0\0\0\x26\0\x12\0\x03") && listener.recognises(*b"\0\0\0\x10\0\x03\0\0"));
        // The third is the start of a TLS handshake, and the fourth has HTTP/2 settings without a preface.
        for head in [b"PRI * HT", b"GET / HT", b"\x16\x03\x01\x02\0\x01\0\x01", b"\0\0\0\x04\0\0\0\0", &[0xa5; 8]] {
            assert!(!listener.recognises(*head), "{}", head.escape_ascii());
        }
    }
}
