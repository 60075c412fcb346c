//! The share sessions of a broker.
//!
//! As in Kafka, a session ends with the connection that has opened it, but its requests may use another one.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tidelog_broker::replicas::Node;
use tidelog_proto::group::{GroupId, MemberId};
use tidelog_proto::security::Name;
use tokio::sync::watch;
use tokio::time::timeout;

use super::session::Session;

/// How long a broker that shuts down waits for the outcomes of delivered records.
const DRAIN_TIME_MAX: Duration = Duration::from_secs(5);

/// A request takes the session out while it runs. So a request that is cancelled halfway ends the session.
pub(super) type Slot = tokio::sync::Mutex<Option<Session>>;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SessionKey {
    pub(super) group: GroupId,
    pub(super) member: MemberId,
    pub(super) user: Option<Name>,
}

#[derive(Debug, Default)]
pub(crate) struct Sessions {
    open: Mutex<BTreeMap<SessionKey, Weak<Slot>>>,
    /// Whether deliveries have stopped. Each session that holds records has a receiver.
    draining: watch::Sender<bool>,
}

/// Keeps the session of a connection open.
pub(crate) struct OwnSession {
    sessions: Arc<Sessions>,
    key: SessionKey,
    slot: Arc<Slot>,
}

impl Sessions {
    /// Stops deliveries, and waits briefly until no session holds records.
    pub(crate) async fn drain(&self) {
        self.draining.send_replace(true);
        drop(timeout(DRAIN_TIME_MAX, self.draining.closed()).await);
    }

    /// Opens a session, which replaces an earlier one of the member.
    pub(super) fn open(self: &Arc<Self>, node: &Node, key: SessionKey) -> OwnSession {
        let slot = Arc::new(Slot::new(Some(Session::new(node, key.member.clone(), self.draining.clone()))));
        let earlier = self.open.lock().insert(key.clone(), Arc::downgrade(&slot));
        if let Some(earlier) = earlier.and_then(|earlier| earlier.upgrade())
            && let Ok(mut session) = earlier.try_lock()
        {
            *session = None;
        }
        OwnSession { sessions: Arc::clone(self), key, slot }
    }

    pub(super) fn find(&self, key: &SessionKey) -> Option<Arc<Slot>> {
        self.open.lock().get(key)?.upgrade()
    }
}

impl Drop for OwnSession {
    fn drop(&mut self) {
        let mut open = self.sessions.open.lock();
        if open.get(&self.key).is_some_and(|slot| slot.as_ptr() == Arc::as_ptr(&self.slot)) {
            open.remove(&self.key);
        }
    }
}
