//! Lets a change of the rules wait for the protocol that stores its consequences, so that a crash cannot lose them.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::timeout;

use crate::replicas::Node;

/// The change is in force even if the follower cannot write.
const WAIT_MAX: Duration = Duration::from_secs(2);

/// The last version of the security settings whose consequences are stored.
#[derive(Debug)]
pub struct RulesFollower(watch::Sender<u64>);

impl RulesFollower {
    /// Makes all later changes on this broker wait for [`RulesFollower::advance`].
    pub fn register(node: &Node) -> Self {
        Self(node.followed_rules.get_or_init(watch::Sender::default).clone())
    }

    pub fn advance(&self, version: u64) {
        self.0.send_replace(version);
    }
}

/// Waits until the follower, if there is one, has stored what follows from the current settings.
pub(super) async fn followed(node: &Node) {
    let version = node.metadata.state().borrow().security().version;
    if let Some(followed) = node.followed_rules.get() {
        drop(timeout(WAIT_MAX, followed.subscribe().wait_for(|followed| *followed >= version)).await);
    }
}
