//! `tx`: collects publishes and settlements until the commit.
//!
//! Publishes to stored queues and acks of their messages are atomic. Nacks, and all that concerns exclusive queues,
//! follow once these are committed.

use std::collections::{BTreeMap, BTreeSet};

use tidelog_broker::removal::Removal;
use tidelog_client::Job;

use super::Channel;
use super::source::{Lock, Unacked, Verdict};
use crate::hub::publisher::router::Targets;
use crate::hub::publisher::transactions::NO_EFFECT;
use crate::message::Message;
use crate::session::Session;
use crate::session::meter::Charge;
use crate::topology::entry::Declared;
use crate::wire::fault::{Result, ensure, fault};

/// The most bytes of a transaction, with each copy of a message counted.
const BYTES_MAX: usize = 32 * 1024 * 1024;

#[derive(Default)]
pub(super) struct Transaction {
    messages: Vec<Routed>,
    pub(super) settlements: Vec<(u64, Unacked, Verdict)>,
    bytes: usize,
    charge: Option<Charge>,
}

struct Routed {
    message: Message,
    /// A message without targets is returned.
    targets: Targets,
    is_mandatory: bool,
}

impl Transaction {
    pub(super) fn add(
        &mut self,
        session: &Session,
        message: Message,
        targets: Targets,
        is_mandatory: bool,
    ) -> Result<()> {
        let bytes =
            message.bytes() * targets.iter().filter(|queue| !queue.exclusive).count().max(1) + 8 * targets.len();
        self.bytes += bytes;
        ensure!(self.bytes <= BYTES_MAX, PreconditionFailed, "the messages of a transaction exceed {BYTES_MAX} bytes");
        self.charge.get_or_insert_with(|| session.held.charge(0)).add(bytes);
        self.messages.push(Routed { message, targets, is_mandatory });
        Ok(())
    }
}

impl Channel {
    pub(super) async fn commit(&mut self) -> Result<()> {
        self.barrier().await?;
        if self.transaction.as_ref().is_some_and(|it| !it.messages.is_empty()) && !self.hub.log.is_caught_up() {
            Box::pin(self.await_topology()).await?;
        }

        let Transaction { messages: mut routed, settlements, charge: _charge, .. } = self.take_transaction()?;
        let mut jobs = BTreeMap::<u64, Vec<Job>>::new();
        let mut later = Vec::new();
        for (tag, Unacked { source, lock, since }, verdict) in settlements {
            match (lock, self.sources.get_mut(&source)) {
                (Lock::Stored(job), Some(from)) if verdict == Verdict::Ack && !from.has_ended() => {
                    from.unacked -= 1;
                    jobs.entry(source).or_default().push(job);
                }
                // If the commit fails, the channel closes and requeues them.
                (lock, _) => {
                    self.unacked.insert(tag, Unacked { source, lock, since });
                    later.push((tag, verdict));
                }
            }
        }

        self.check_rights()?;
        let missed = self.forget_ended_routes(&mut routed);
        let stored: Targets = routed.iter().flat_map(|it| &it.targets).filter(|it| !it.exclusive).cloned().collect();
        let mut messages = Vec::new();
        for Routed { message, targets, .. } in routed {
            let destinations = self.authorize(&message, &targets)?;
            messages.push((message, destinations));
        }
        let returned: Vec<_> = messages.extract_if(.., |(_, targets)| targets.is_empty()).collect();

        // A single record is atomic by itself.
        if stored.len() > 1 || !jobs.is_empty() {
            let mut reserved = Vec::new();
            let mut awaited = BTreeSet::new();
            let copies: Vec<_> =
                messages.iter().flat_map(|(message, all)| all.iter().map(move |to| (message, &to.queue))).collect();
            for (message, queue) in copies {
                if !awaited.contains(&queue.id) && !self.hub.publisher.has_room(queue, message).await? {
                    // No consumer can take a message before the commit, so a transaction may exceed the limit of an
                    // empty queue that has consumers.
                    let (ready, consumers) = self.hub.storage.counts(queue).await?;
                    ensure!(ready == 0 && consumers > 0, PreconditionFailed, "{NO_EFFECT}: {queue} is full");
                    awaited.insert(queue.id);
                }
                reserved.extend(queue.storage.get().map(|storage| storage.reserve(&message.body)));
            }
            Box::pin(self.hub.transactions.commit(&messages, jobs.into_values().collect())).await?;
            messages.iter_mut().for_each(|(_, targets)| targets.retain(|to| to.queue.exclusive));
        }

        self.confirms.has_refused = false;
        for (message, targets) in messages {
            self.send_copies(&message, &targets, self.session.pending.charge(0)).await?;
        }
        self.barrier().await?;
        self.hub.cluster.count_removed(Removal::AmqpQueueDeleted, missed);
        ensure!(!self.confirms.has_refused, PreconditionFailed, "partial tx completion: a queue has refused a message");

        returned.iter().for_each(|(message, _)| self.return_unroutable(message));
        for (tag, verdict) in later {
            self.unacked.remove(&tag).into_iter().for_each(|unacked| self.apply(unacked, verdict));
        }
        self.settled().await
    }

    pub(super) fn roll_back(&mut self) -> Result<()> {
        for (tag, unacked, _) in self.take_transaction()?.settlements {
            self.unacked.insert(tag, unacked);
        }
        Ok(())
    }

    /// Removes the queues that were deleted since the publish from the targets of each message, if it has other targets
    /// or can be returned. Returns the number of copies that the commit therefore drops.
    fn forget_ended_routes(&self, messages: &mut [Routed]) -> u64 {
        let mut missed = 0;
        // An exclusive queue ends with its entry. One for direct replies has none.
        let is_removed = |queue: &Declared| !queue.is_for_replies() && self.hub.log.topology().get(queue.id).is_none();
        for routed in messages.iter_mut().filter(|it| !it.targets.is_empty()) {
            let ended: Targets = routed
                .targets
                .extract_if(.., |queue| self.hub.storage.is_deleted(queue) || is_removed(queue))
                .collect();
            if !routed.targets.is_empty() {
                missed += ended.len() as u64;
            } else if routed.is_mandatory {
                self.hub.metrics.unroutable.inc();
            } else {
                // A queue that was deleted with `if-empty` refuses the message, and so fails the commit.
                routed.targets = ended;
            }
        }
        missed
    }

    fn take_transaction(&mut self) -> Result<Transaction> {
        let transaction = self.transaction.as_mut().map(std::mem::take);
        transaction.ok_or_else(|| fault!(PreconditionFailed, "channel is not transactional"))
    }
}
