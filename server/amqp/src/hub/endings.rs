//! Deletes queues.
//!
//! A stored queue ends for its clients with the mark `Deleting`. Its storage stays until all messages that were rejected
//! or have expired by then are forwarded. A client waits only briefly for that; the sweep continues without a limit, also
//! after a restart.

use std::time::Duration;

use futures_util::future::BoxFuture;
use tidelog_broker::removal::Removal;
use tokio::time::timeout;

use super::Hub;
use super::backlog::pause;
use super::storage::{CALL_TIMEOUT, unsettled};
use crate::topology::Topology;
use crate::topology::entry::{Declared, Entry, Kind};
use crate::wire::fault::{Result, ensure};

/// How long after the end of a queue its deletion, and a declaration of its name, wait for its letters.
const CLIENT_WAIT: Duration = Duration::from_secs(5);

impl Hub {
    /// Deletes a queue for a client, and returns the number of its ready and delayed messages.
    pub(crate) async fn delete_checked(&self, queue: &Declared, if_unused: bool, if_empty: bool) -> Result<u64> {
        let check = async || {
            let counts = self.all_counts(queue).await?;
            let messages = counts.ready + counts.delayed;
            ensure!(!if_unused || counts.consumers == 0, PreconditionFailed, "{queue} in use");
            ensure!(!if_empty || messages == 0, PreconditionFailed, "{queue} not empty");
            Ok(messages)
        };
        let messages = check().await?;
        if queue.exclusive {
            return self.remove(vec![queue.id]).await.map(|()| messages);
        }
        if if_empty {
            // A publish is either confirmed before the mark, and counted now, or not confirmed.
            self.write(vec![Kind::Closing.on(queue.id)]).await?;
            if let Err(fault) = check().await {
                return self.remove(vec![Kind::Closing.mark_of(queue.id)]).await.and(Err(fault));
            }
        }
        self.write(vec![Kind::Deleting.on(queue.id)]).await?;
        self.await_deletion(queue).await.map(|_| messages)
    }

    /// Ends a stored queue, unless a consumer or a use comes first. Leaves one with dead letters to the sweep.
    pub(super) async fn delete_if(
        &self,
        queue: &Declared,
        reason: Removal,
        is_unused: &(dyn Fn(&Topology) -> bool + Sync),
    ) -> Result<()> {
        // A delay queue is meant to outlive its messages, even if the cluster has stored them late.
        let is_outlived =
            |ttl_ms: &i64| reason == Removal::AmqpQueueExpired && Some(*ttl_ms) <= queue.options.expires_ms;
        let grace_ms = queue.options.ttl_ms.filter(is_outlived).unwrap_or(0);
        let mark = Entry { target: queue.id, grace_ms, ..Kind::Deleting.entry() };
        let may_end = |topology: &Topology| !queue.has_ended() && is_unused(topology);
        let has_ended = self.write_if(&may_end, (Kind::Deleting.mark_of(queue.id), Some(mark))).await?;
        self.count(reason, has_ended.into());
        if has_ended && queue.options.next_exchange.is_none() { self.finish_deletion(queue).await } else { Ok(()) }
    }

    /// Ends a queue that another protocol has deleted. If that has left its dead letters, they are still forwarded.
    pub(super) async fn end_stale(&self, queue: &Declared) -> Result<()> {
        if self.letters_of(queue).is_some() {
            self.write(vec![Kind::Deleting.on(queue.id)]).await
        } else {
            self.remove(vec![queue.id]).await
        }
    }

    /// Waits until a queue that has ended is deleted. Returns `false` if its letters take longer than a client waits.
    pub(super) async fn await_deletion(&self, queue: &Declared) -> Result<bool> {
        if queue.options.next_exchange.is_none() {
            return self.finish_deletion(queue).await.map(|()| true);
        }
        // Only the sweep drains a queue. The calls name it, so those of a second task could reach its successor.
        loop {
            let ended_at = self.topology.read().mark(queue.id, Kind::Deleting).map(|mark| mark.read_at);
            match ended_at {
                None => return self.catch_up().await.map(|()| true),
                Some(at) if at.elapsed() >= CLIENT_WAIT => return Ok(false),
                Some(at) => pause(at).await,
            }
        }
    }

    /// Deletes a queue that has ended, however long its letters take.
    pub(super) async fn finish_deletion(&self, queue: &Declared) -> Result<()> {
        let Some(mark) = self.topology.read().mark(queue.id, Kind::Deleting).cloned() else { return Ok(()) };
        if queue.options.next_exchange.is_some() {
            // Exchanges with `auto-delete` do not wait for the letters.
            let bindings = self.topology.read().of(queue.id, Kind::Binding).map(|binding| binding.id).collect();
            self.remove(bindings).await?;
            self.drain(queue, &mark).await?;
        }
        self.delete_drained(queue).await
    }

    fn delete_drained<'a>(&'a self, queue: &'a Declared) -> BoxFuture<'a, Result<()>> {
        Box::pin(async {
            let mut left = 0;
            // A queue without a leader can be deleted too.
            if let Some(native) = self.native_of(queue)
                && let Ok(Ok(described)) = timeout(CALL_TIMEOUT, self.describe(&native)).await
            {
                left = described.partitions.iter().map(unsettled).sum();
            }
            if self.delete_storage(queue).await? {
                self.count(Removal::AmqpQueueDeleted, left);
            }
            // The mark now names metadata without the queue, so no broker adopts the queue from older metadata.
            self.write(vec![Kind::Deleting.on(queue.id)]).await?;
            self.remove(vec![queue.id]).await
        })
    }
}
