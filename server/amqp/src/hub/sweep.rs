//! Removes what has ended without a method. Each broker removes its own entries that no connection holds, such as
//! those from before a restart. The leader of `__amqp` does the rest.

use std::sync::Arc;
use std::time::Duration;

use tidelog_broker::clock::now_ms;
use tidelog_proto::ids::BrokerId;
use tidelog_proto::sorted_map::SortedMap;
use tokio::time::{Instant, sleep};

use super::queues::Phase;
use super::{Hub, Live};
use crate::topology::Topology;
use crate::topology::entry::{Declared, Kind};
use crate::wire::fault::Result;

const INTERVAL: Duration = Duration::from_millis(500);

/// A broker that is offline for this long loses its consumers and exclusive queues. After a crash, their
/// unacknowledged messages are back by then, so the next single active consumer gets them first. A broker that hangs
/// keeps them longer.
const OFFLINE: Duration = Duration::from_secs(10);

/// An unfinished creation waits this long for the next declaration.
const CREATION_MS: i64 = 24 * 60 * 60 * 1000;

/// After this time, the broker that was counting a queue for its deletion has given up or is lost.
const CLOSING_MS: i64 = 60_000;

impl Hub {
    pub(super) async fn sweep(self: Arc<Self>) {
        let (mut last_up, mut leads_since_ms) = (SortedMap::<BrokerId, Instant>::new(), now_ms());
        loop {
            let began = Instant::now();
            sleep(INTERVAL).await;
            let is_leader = self.log_topic().and_then(|topic_id| self.leader(topic_id, 0)) == Ok(self.me());
            let is_leader = is_leader && self.catch_up().await.is_ok();
            // After a pause or an outage, this broker does not know who was away, and clients could use no queue.
            let has_watched = is_leader && began.elapsed() < OFFLINE / 2;
            if !has_watched {
                leads_since_ms = now_ms();
            }
            let since = |id| last_up.get(&id).copied().filter(|_| has_watched && !self.node().is_up(id));
            last_up = self.metadata().brokers().map(|(id, _)| (id, since(id).unwrap_or_else(Instant::now))).collect();
            let is_lost =
                |id| is_leader && last_up.get(&id).map_or(!self.node().is_up(id), |up| up.elapsed() >= OFFLINE);
            let mut result = self.sweep_connections(&is_lost).await;
            if is_leader {
                result = result.and(self.sweep_unused(leads_since_ms).await);
            }
            if let Err(fault) = result {
                leads_since_ms = now_ms();
                tracing::warn!(error = fault.text, "failed to remove unused AMQP entries, will retry");
            }
        }
    }

    async fn sweep_connections(&self, is_lost: &(dyn Fn(BrokerId) -> bool + Sync)) -> Result<()> {
        let has_ended = |entry: &Declared| match self.live.lock().get(&entry.id) {
            Some(Live::Consumer(_)) => false,
            Some(Live::Queue(queue)) => queue.has_expired(),
            None => entry.broker() == self.me() || is_lost(entry.broker()),
        };
        let ended = |kind| -> Vec<_> {
            let topology = self.topology.read();
            let temporary = topology.all(kind).filter(|entry| kind == Kind::Consumer || entry.exclusive);
            temporary.filter(|entry| has_ended(entry)).map(|entry| entry.id).collect()
        };
        self.remove(ended(Kind::Queue)).await?;
        self.detach(ended(Kind::Consumer)).await
    }

    async fn sweep_unused(&self, since_ms: i64) -> Result<()> {
        let (entries, orphans): (Vec<_>, _) = {
            let topology = self.topology.read();
            let entries = [Kind::Exchange, Kind::Queue, Kind::Closing].into_iter().flat_map(|kind| topology.all(kind));
            (entries.filter(|it| !it.exclusive).cloned().collect(), topology.orphans().map(|id| (id, None)).collect())
        };
        self.write(orphans).await?;
        let began_ms = now_ms();
        for entry in entries {
            // The writer of an entry that has lost its name may have failed before it removed that.
            let has_lost = || self.known(entry.kind(), entry.native.as_str()).is_some_and(|first| first.id != entry.id);
            let is_unused = |topology: &Topology| {
                // A use in the first quarter of `x-expires` is not recorded.
                let has_expired = |ms| since_ms.max(topology.used_ms(&entry)) + ms + ms / 4 < began_ms;
                topology.is_abandoned(entry.id)
                    || entry.options.expires_ms.is_some_and(has_expired) && !topology.is_in_use(entry.id)
            };
            let is_ended = match (entry.kind() == Kind::Queue).then(|| self.phase(&entry)) {
                None if entry.kind() == Kind::Closing => entry.time_ms + CLOSING_MS < began_ms,
                _ if has_lost() => true,
                Some(Phase::Stale) => true,
                Some(Phase::Unknown) => false,
                Some(Phase::Creating) => entry.time_ms + CREATION_MS < began_ms,
                Some(Phase::Deleting) => self.delete_queue(&entry).await.map(|()| false)?,
                _ if !is_unused(&self.topology.read()) => false,
                Some(Phase::Ready(_)) => self.delete_if(&entry, &is_unused).await.map(|()| false)?,
                None => self.remove_abandoned(vec![entry.id]).await.map(|()| false)?,
            };
            if is_ended {
                self.remove(vec![entry.id]).await?;
            }
        }
        Ok(())
    }
}
