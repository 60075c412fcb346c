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
use crate::topology::entry::{Declared, Kind};
use crate::wire::fault::Result;

const INTERVAL: Duration = Duration::from_millis(500);

/// A broker that is offline for this long loses its consumers and exclusive queues. By then, their unacknowledged
/// messages are back, so the next single active consumer gets them first.
const OFFLINE: Duration = Duration::from_secs(10);

/// An unfinished creation waits this long for the next declaration.
const CREATION_MS: i64 = 24 * 60 * 60 * 1000;

impl Hub {
    pub(super) async fn sweep(self: Arc<Self>) {
        let (mut last_up, mut swept) = (SortedMap::<BrokerId, Instant>::new(), Instant::now());
        loop {
            sleep(INTERVAL).await;
            let is_leader = self.log_topic().and_then(|topic_id| self.leader(topic_id, 0)) == Ok(self.me());
            // After a pause of its own, this broker does not know how long the others were away.
            let has_watched = is_leader && std::mem::replace(&mut swept, Instant::now()).elapsed() < OFFLINE / 2;
            let since = |id| last_up.get(&id).copied().filter(|_| has_watched && !self.node().is_up(id));
            last_up = self.metadata().brokers().map(|(id, _)| (id, since(id).unwrap_or_else(Instant::now))).collect();
            let is_lost =
                |id| is_leader && last_up.get(&id).map_or(!self.node().is_up(id), |up| up.elapsed() >= OFFLINE);
            let mut result = self.sweep_connections(&is_lost).await;
            if is_leader {
                result = result.and(self.sweep_unused().await);
            }
            if let Err(fault) = result {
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

    async fn sweep_unused(&self) -> Result<()> {
        self.catch_up().await?;
        let (entries, orphans): (Vec<_>, _) = {
            let topology = self.topology.read();
            let entries = topology.all(Kind::Exchange).chain(topology.all(Kind::Queue).filter(|it| !it.exclusive));
            (entries.cloned().collect(), topology.orphans().map(|id| (id, None)).collect())
        };
        self.write(orphans).await?;
        for entry in entries {
            // The writer of an entry that has lost its name may have failed before it removed that.
            let has_lost = self.known(entry.kind(), entry.native.as_str()).is_some_and(|first| first.id != entry.id);
            let is_ended = match (entry.kind() == Kind::Queue).then(|| self.phase(&entry)) {
                _ if has_lost => true,
                None => self.is_unused(&entry),
                Some(Phase::Stale) => true,
                Some(Phase::Creating) => entry.time_ms + CREATION_MS < now_ms(),
                Some(Phase::Ready(_)) if !self.is_unused(&entry) => false,
                Some(Phase::Ready(_) | Phase::Deleting) => self.delete_queue(&entry).await.map(|()| false)?,
                Some(Phase::Unknown) => false,
            };
            if is_ended {
                self.remove(vec![entry.id]).await?;
            }
        }
        Ok(())
    }

    /// Checks `auto-delete` and `x-expires`. A use in the first quarter of that time is not recorded.
    fn is_unused(&self, entry: &Declared) -> bool {
        let topology = self.topology.read();
        let has_expired = |ms| !topology.is_in_use(entry.id) && topology.used_ms(entry) + ms + ms / 4 < now_ms();
        topology.is_abandoned(entry.id) || entry.options.expires_ms.is_some_and(has_expired)
    }
}
