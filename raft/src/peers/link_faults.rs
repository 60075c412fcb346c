//! Fault injection: drops messages to chosen brokers. Only brokers that are configured to allow it accept the request.

use std::collections::BTreeSet;

use tidelog_proto::ids::BrokerId;
use tokio::sync::watch;

/// The brokers to which nothing is sent, neither requests nor responses. Messages from them still arrive.
#[derive(Debug)]
pub(crate) struct Cuts(watch::Sender<BTreeSet<BrokerId>>);

impl Cuts {
    pub(crate) fn new() -> Self {
        Self(watch::Sender::new(BTreeSet::new()))
    }

    /// Drops all messages to these brokers from now on, and delivers to all others.
    pub(crate) fn set(&self, to: BTreeSet<BrokerId>) {
        self.0.send_replace(to);
    }

    pub(crate) fn is_cut(&self, to: BrokerId) -> bool {
        self.0.borrow().contains(&to)
    }

    /// Waits until messages to a broker are delivered.
    pub(crate) async fn healed(&self, to: BrokerId) {
        // Cannot fail: the sender is alive.
        drop(self.0.subscribe().wait_for(|cut| !cut.contains(&to)).await);
    }

    /// Waits until the link to a broker has been cut and then restored. Everything sent in between must be resent.
    pub(crate) async fn reset(&self, to: BrokerId) {
        drop(self.0.subscribe().wait_for(|cut| cut.contains(&to)).await);
        self.healed(to).await;
    }
}
