//! Remembers which broker answers and which does not, for the calls that any broker can serve. Does no I/O.

use std::time::Duration;

use tokio::time::Instant;

/// How long the client avoids a broker that has not answered.
const AVOIDED_FOR: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(crate) struct Responsive {
    /// The address of a broker that has answered. It stays until it fails, so that a call sees the changes of the
    /// calls before it.
    preferred: Option<String>,
    /// The last failure. Avoiding more than one broker could leave only one that is cut off from its cluster.
    avoided: Option<Avoided>,
}

#[derive(Debug)]
struct Avoided {
    address: String,
    until: Instant,
}

impl Responsive {
    pub(crate) fn answered(&mut self, address: &str) {
        self.avoided.take_if(|avoided| avoided.address == address);
        self.preferred.get_or_insert_with(|| address.to_owned());
    }

    pub(crate) fn failed(&mut self, address: &str, now: Instant) {
        self.preferred.take_if(|preferred| preferred == address);
        self.avoided = Some(Avoided { address: address.to_owned(), until: now + AVOIDED_FOR });
    }

    pub(crate) fn is_preferred(&self, address: &str) -> bool {
        self.preferred.as_deref() == Some(address)
    }

    pub(crate) fn is_avoided(&self, address: &str, now: Instant) -> bool {
        self.avoided.as_ref().is_some_and(|avoided| avoided.address == address && now < avoided.until)
    }
}
