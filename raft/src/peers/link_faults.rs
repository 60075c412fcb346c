//! Fault injection: drops messages to chosen brokers. A broker injects such faults only if its configuration allows it.

use std::collections::BTreeSet;

use tidelog_proto::ids::BrokerId;
use tokio::sync::watch;

/// The brokers that fault injection cuts off. Everything sent to them is dropped, but messages from them still arrive.
#[derive(Debug)]
pub(crate) struct Cuts(watch::Sender<BTreeSet<BrokerId>>);

impl Cuts {
    pub(crate) fn new() -> Self {
        Self(watch::Sender::new(BTreeSet::new()))
    }

    /// From now on, drops all messages to the brokers in `to`. Any other broker is no longer cut off.
    pub(crate) fn set(&self, to: BTreeSet<BrokerId>) {
        self.0.send_replace(to);
    }

    pub(crate) fn is_cut(&self, to: BrokerId) -> bool {
        self.0.borrow().contains(&to)
    }

    /// Waits until fault injection no longer drops messages to broker `to`.
    pub(crate) async fn healed(&self, to: BrokerId) {
        // The wait cannot fail, because `self` owns the sender of the channel.
        drop(self.0.subscribe().wait_for(|cut| !cut.contains(&to)).await);
    }

    /// Waits until the link to a broker has been cut and then restored. Everything sent in between must be resent.
    pub(crate) async fn reset(&self, to: BrokerId) {
        drop(self.0.subscribe().wait_for(|cut| cut.contains(&to)).await);
        self.healed(to).await;
    }
}
