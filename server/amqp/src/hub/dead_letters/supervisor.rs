//! Runs a forwarder while a dead-letter topic that this broker leads has letters. Any other has no member and no timer.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tidelog_broker::connections::Attempts;
use tidelog_log::LogIdentity;
use tidelog_proto::ids::PartitionId;
use tidelog_raft::ReplicatedLog as _;
use tidelog_raft::metadata::Queue;
use tokio::sync::Notify;
use tokio::time::sleep;

use super::INTERVAL;
use crate::errors::unavailable;
use crate::hub::Hub;
use crate::hub::log::agenda::Agenda;
use crate::topology::entry::{Declared, Id, Kind};
use crate::wire::fault::Result;

impl Hub {
    pub(in crate::hub) async fn supervise_dead_letters(self: Arc<Self>) {
        let hub = &self;
        let failures = &Attempts::default();
        let mut agenda = Agenda::new(Kind::Queue);
        let mut running = HashMap::<Id, Arc<Notify>>::new();
        let mut watchers = FuturesUnordered::new();
        loop {
            for queue in self.next_round(&mut agenda) {
                if self.report_lost_topic(&queue) {
                    agenda.revisit(queue.id, 4 * INTERVAL);
                }
                if let Some(outdated) = running.get(&queue.id) {
                    outdated.notify_one();
                } else if self.hosted_letters(&queue).is_some() {
                    let outdated = Arc::clone(running.entry(queue.id).or_default());
                    watchers.push(async move {
                        if let Err(fault) = hub.watch_letters(&queue, &outdated, failures).await {
                            tracing::debug!(queue = queue.name, error = fault.text, "stopped to forward dead letters");
                        }
                        queue.id
                    });
                }
            }
            let mut pause = std::pin::pin!(sleep(INTERVAL));
            loop {
                tokio::select! {
                    Some(id) = watchers.next() => {
                        running.remove(&id);
                        agenda.revisit(id, Duration::ZERO);
                    }
                    () = &mut pause => break,
                }
            }
        }
    }

    /// Checks whether the replica on this broker knows of unsettled letters.
    pub(super) fn has_local_letters(&self, queue: &Declared) -> bool {
        let Some(letters) = self.letters_of(queue) else { return false };
        let identity = first_partition(&letters);
        let Some(open) = self.node().partitions().get(&identity).cloned() else { return false };
        let end = *open.group.high_watermark().borrow();
        open.group.look_at_queues(|queues| match queues.get(letters.number) {
            Some(state) => {
                let summary = &state.summary;
                summary.frontier < end || state.unsettled.len() + summary.delayed.len() + summary.blocked.len() > 0
            }
            None => letters.start(identity.partition) != end,
        })
    }

    /// Waits for letters and for the leadership of their topic, and forwards them.
    async fn watch_letters(self: &Arc<Self>, queue: &Declared, outdated: &Notify, failures: &Attempts) -> Result<()> {
        while let Some(letters) = self.hosted_letters(queue) {
            let open = self.node().partitions().get(&first_partition(&letters)).cloned();
            let open = open.ok_or_else(|| unavailable("the replica is not open"))?;
            let mut leadership = open.group.leadership();
            let mut end = open.group.high_watermark();
            drop(open);
            end.mark_unchanged();
            let is_leader = leadership.borrow_and_update().is_serving;
            // Only the first partition is watched, so the member stays if an operator has added more.
            if is_leader && (self.has_local_letters(queue) || self.has_spread_letters(queue)) {
                return Box::pin(self.forward_stored(queue, failures)).await;
            }
            tokio::select! {
                changed = leadership.changed() => changed.map_err(unavailable)?,
                changed = end.changed(), if is_leader => changed.map_err(unavailable)?,
                () = outdated.notified() => {}
            }
        }
        Ok(())
    }

    /// Checks whether the dead-letter topic of a queue has several partitions.
    pub(super) fn has_spread_letters(&self, queue: &Declared) -> bool {
        let Some(letters) = self.letters_of(queue) else { return false };
        self.metadata().topic(letters.topic_id).is_some_and(|topic| topic.partition_count() > 1)
    }

    /// Returns the native queue of the letters to forward, if its first partition is assigned to this broker.
    fn hosted_letters(&self, queue: &Declared) -> Option<Arc<Queue>> {
        let letters = self.letters_of(queue).filter(|_| self.forwards_letters(queue))?;
        let metadata = self.metadata();
        let (_, first) = metadata.topic(letters.topic_id)?.partitions().next()?;
        first.replica_on(self.me()).map(|_| letters)
    }

    /// Checks whether an operator has deleted the dead-letter topic of a declaration. The queue's leader reports that.
    fn report_lost_topic(&self, queue: &Declared) -> bool {
        // The topic for a policy is created again.
        let Some(native) = self.native_of(queue).filter(|_| queue.own_options.next_exchange.is_some()) else {
            return false;
        };
        let is_lost = native.dead_letter_topic.is_none_or(|topic_id| self.metadata.borrow().topic(topic_id).is_none());
        if is_lost && self.leader(native.topic_id, 0) == Ok(self.me()) {
            let remedy = format!("tidelog queue alter {0} --dead-letter-topic {0}.dlq", native.name);
            self.report(queue, &format!("they are dropped, because their topic is deleted; run: {remedy}"));
        }
        is_lost
    }
}

fn first_partition(queue: &Queue) -> LogIdentity {
    LogIdentity { topic_id: queue.topic_id, partition: PartitionId::new(0) }
}
