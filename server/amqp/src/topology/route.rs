//! The stored form of a route for dead letters.

/// Where the dead letters of a queue go.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Route {
    #[prost(string, tag = "1")]
    pub(crate) exchange: String,
    /// Replaces the keys of the publisher.
    #[prost(string, optional, tag = "2")]
    pub(crate) key: Option<String>,
    /// Whether a letter waits for a queue, and for room in it.
    #[prost(bool, tag = "3")]
    pub(crate) keeps_letters: bool,
}

impl Route {
    /// Checks whether the keys of the publisher name the queues.
    pub(crate) fn is_open(&self) -> bool {
        self.exchange.is_empty() && self.key.is_none()
    }
}
