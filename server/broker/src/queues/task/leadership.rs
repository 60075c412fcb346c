//! Starts and stops serving partitions as their leaders change.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::FutureExt as _;
use tidelog_log::{LogIdentity, ReadPlace};
use tidelog_proto::ids::{LeaderEpoch, Offset, PartitionId};
use tidelog_raft::metadata::QueuePolicy;
use tidelog_raft::queues::QueueState;
use tidelog_raft::{Leadership, ReplicatedLog as _, TransferDelay};
use tokio::sync::watch;
use tokio::time::Instant;

use super::{Done, Event, QueueTask, RETRY};
use crate::queues::dispatcher::{Dispatcher, Takeover};
use crate::queues::partition::{Activity, LedPartition, Waiter, Waiters, now};
use crate::queues::reader::RecordReader;
use crate::queues::record::retention_of;
use crate::queues::retention::first_unsettled;
use crate::replicas::open_partition::OpenPartition;

/// How long deliveries pause for a planned leadership transfer. If this broker still leads after that time, the
/// transfer counts as failed and deliveries resume.
const TRANSFER_PAUSE: Duration = Duration::from_secs(4);

impl QueueTask {
    /// Applies the current configs, and watches every local replica of the topic for leader changes.
    pub(super) fn refresh(&mut self) {
        self.mark_changed();
        let metadata = self.metadata.borrow().clone();
        let queue = metadata.queue(&self.queue.name).filter(|queue| queue.number == self.queue.number);
        if let Some(queue) = queue {
            let is_frozen = metadata.cluster_configs().queues_frozen;
            let former = std::mem::replace(&mut self.queue, Arc::clone(queue));
            if former.configs != queue.configs || self.policy.is_frozen != is_frozen {
                let policy = queue.configs.policy();
                self.policy = Arc::new(QueuePolicy { is_paused: policy.is_paused || is_frozen, is_frozen, ..policy });
            }
        }
        let topic = metadata.topic(self.queue.topic_id);
        let retention = self.retention();
        for led in self.led.values_mut() {
            led.reader.policy = Arc::clone(&self.policy);
            led.dispatcher.configure(Arc::clone(&self.policy), retention);
        }
        let count = topic.map_or(0, |topic| topic.partition_count());
        if std::mem::replace(&mut self.partition_count, count) != count {
            // The topic has new partitions. Notify the members, because they may have to connect to the brokers that
            // lead these partitions.
            self.members.announce_leadership();
        }
        self.lacks_replica = false;
        for (identity, partition) in topic.into_iter().flat_map(|topic| topic.partitions()) {
            let is_open = self.node.partitions().contains_key(&identity);
            if is_open && self.watched.insert(identity.partition) {
                self.follow(identity.partition);
            }
            self.lacks_replica |= !is_open && partition.replica_on(self.node.config.node_id).is_some();
        }
    }

    /// Returns the topic's `retention_ms`, if retention deletes its records, and a majority confirms the defaults.
    pub(super) fn retention(&self) -> Option<Duration> {
        let defaults = Some(self.node.defaults()).filter(|defaults| defaults.is_confirmed)?;
        retention_of(&defaults.settings(&self.metadata.borrow().topic(self.queue.topic_id)?.configs))
    }

    pub(super) fn identity(&self, partition: PartitionId) -> LogIdentity {
        LogIdentity { topic_id: self.queue.topic_id, partition }
    }

    /// Starts or stops serving a partition according to its current leader, and watches for the next change of leader.
    pub(super) fn follow(&mut self, number: PartitionId) {
        let open = self.node.partitions().get(&self.identity(number)).cloned();
        let (Some(now), Some(open)) = (self.update(number), open) else {
            // The replica was closed. If this broker opens it again, `refresh` starts a new watch.
            self.watched.remove(&number);
            self.lacks_replica = true;
            return;
        };
        let mut leadership = open.group.leadership();
        let changed = move |later: &Leadership| *later != now;
        let watch = async move {
            if leadership.wait_for(changed).await.is_err() {
                // The replica has stopped and will be closed soon. Sleep, to avoid a busy loop until then.
                tokio::time::sleep(RETRY).await;
            }
            Event::Leadership(number)
        };
        self.events.push(watch.boxed());
    }

    /// Starts or stops serving a partition, depending on its leader. Returns the leadership; `None` without a local
    /// replica.
    pub(super) fn update(&mut self, number: PartitionId) -> Option<Leadership> {
        self.note_outages();
        let Some(open) = self.node.partitions().get(&self.identity(number)).cloned() else {
            self.give_up(number);
            self.succession.note_closed(number);
            return None;
        };
        let now = *open.group.leadership().borrow();
        self.note_leader(number, now);
        let is_same =
            |led: &LedPartition| now.is_serving && led.epoch == now.epoch && Arc::ptr_eq(&led.group, &open.group);
        if !self.led.get(&number).is_some_and(is_same) {
            self.give_up(number);
            if now.is_serving {
                self.take_over(number, &open, now.epoch);
            } else {
                self.succession.note_lost(number, !now.is_settled(self.node.config.node_id), Instant::now());
            }
        }
        Some(now)
    }

    /// Counts the time in which the previous leader was down as lost. Without a majority for an election, a follower
    /// keeps naming that leader.
    fn note_leader(&mut self, number: PartitionId, leadership: Leadership) {
        if let Some((leader, since)) = self.succession.take_leader(number) {
            for period in self.node.standstills.of(leader, since) {
                self.succession.note_outage(number, period);
            }
        }
        if let Some(leader) = leadership.leader.filter(|leader| *leader != self.node.config.node_id) {
            self.succession.note_leader(number, leader, Instant::now());
        }
    }

    fn take_over(&mut self, number: PartitionId, open: &OpenPartition, epoch: LeaderEpoch) {
        let (queue, last_stable_offset) = (self.queue.number, open.group.last_stable_offset());
        let state = open.group.look_at_queues(|queues| queues.get(queue).cloned());
        let delivered_end = *last_stable_offset.borrow();
        // A queue without state begins at its configured start offset. Cap that at the end, because a
        // recovery by release 0.3.0 has left the log shorter without `starts::rewind`.
        let is_capped = state.is_none() && delivered_end < self.queue.start(number);
        let state = state.unwrap_or_else(|| Arc::new(QueueState::new(self.queue.start(number).min(delivered_end))));
        let last_lock = self.succession.last_lock(number);
        let takeover =
            Takeover { queue, epoch, last_lock, delivered_end, jitter_seed: self.node.host.environment().random_u64() };
        let mut dispatcher = Dispatcher::new(takeover, &state, Arc::clone(&self.policy), now(self.node.clock()));
        dispatcher.configure(Arc::clone(&self.policy), self.retention());
        if is_capped {
            dispatcher.commit_start();
        }
        dispatcher.inherit_lost_time(self.succession.take_lost_time(number));
        self.allow_for_store(open, &state, &mut dispatcher);
        dispatcher.note_cluster_time(self.node.clock().running(), open.group.reader().last_append_time_ms());
        dispatcher.note_dead_letter_topic(self.dead_letter_topic().is_some());
        // The first leader has no predecessor, and a dispatcher that replaces one of the same epoch has its members.
        let is_successor = epoch.get() > 1 && (last_lock == 0 || dispatcher.last_lock() > last_lock);
        if is_successor && (delivered_end > self.queue.start(number) || !self.members.is_empty()) {
            dispatcher.await_members(now(self.node.clock()));
        }
        if let Some(until) = self.succession.paused_until(number, epoch, Instant::now()) {
            dispatcher.hand_over(until);
        }
        let memory_bytes_max = usize::try_from(self.node.config.queue_memory_bytes_max).unwrap_or(usize::MAX);
        self.last_generation += 1;
        self.last_member = Instant::now();
        let mut led = LedPartition {
            group: Arc::clone(&open.group),
            epoch,
            generation: self.last_generation,
            place: ReadPlace::at(dispatcher.records().position()),
            dispatcher,
            share: self.tasks.budget.share(self.identity(number), memory_bytes_max),
            reader: RecordReader {
                hosted: Arc::clone(&open.hosted),
                chunk: None,
                clock: self.node.clock().clone(),
                queue: self.queue.name.clone(),
                policy: Arc::clone(&self.policy),
                sightings: Arc::default(),
                unreadable_count: Arc::default(),
            },
            last_stable_offset,
            retained_from: Offset::ZERO,
            end_limit: None,
            activity: Activity::default(),
            waiters: Waiters::default(),
            alive: watch::Sender::new(()),
        };
        led.end_transactions(now(self.node.clock()));
        self.led.insert(number, led);
        self.await_transfer(number);
        self.members.announce_leadership();
    }

    /// Counts the outages of the object store as lost time, if the queue has a backlog there. The previous leader may
    /// have been the only broker to meet them.
    fn allow_for_store(&self, open: &OpenPartition, state: &QueueState, dispatcher: &mut Dispatcher) {
        if first_unsettled(state).max(open.group.log_start_offset()) < open.hosted.local_start_offset() {
            let standstills = &self.node.standstills;
            for outage in [standstills.of_store(false, Instant::now()), standstills.of_other_stores()].concat() {
                dispatcher.note_outage(outage);
            }
        }
    }

    fn await_transfer(&mut self, number: PartitionId) {
        let Some(transfer) = self.led.get(&number).map(|led| led.group.next_transfer()) else { return };
        self.start(number, async { transfer.await.ok().map(Done::Transfer) });
    }

    /// Stops deliveries before a planned transfer, and delays the transfer until all locks are committed.
    pub(super) fn hand_over(&mut self, number: PartitionId, delay: TransferDelay) {
        let Some(led) = self.led.get_mut(&number) else { return };
        led.dispatcher.hand_over(Instant::now() + TRANSFER_PAUSE);
        led.wait(Waiter::Transfer(delay));
        self.succession.note_transfer(number, led.epoch, Instant::now() + TRANSFER_PAUSE);
        self.await_transfer(number);
    }

    /// Stops serving a partition. Members resend their unanswered settlements to the new leader.
    pub(super) fn give_up(&mut self, number: PartitionId) {
        self.send_notices(number);
        let Some(led) = self.led.remove(&number) else { return };

        self.succession.note_stop(number, led.dispatcher.last_lock(), led.dispatcher.lost_time(), Instant::now());
        led.waiters.by_ticket.into_iter().for_each(|(_, waiter)| self.abandon(number, waiter));
        self.members.announce_leadership();
    }

    /// After a failed commit, schedules a rebuild of the partition's dispatcher from the replicated state. The rebuild
    /// happens only if this broker still leads the partition.
    pub(super) fn resume_later(&mut self, number: PartitionId) {
        let Some(open) = self.node.partitions().get(&self.identity(number)).cloned() else { return };
        let group = Arc::clone(&open.group);
        let settled = async move {
            // After this barrier, every earlier proposal is either applied or lost. An isolated leader never passes it,
            // and so does not deliver again the records whose locks it could not commit.
            loop {
                let has_passed = group.read_barrier().await.is_ok();
                tokio::time::sleep(Duration::from_millis(100)).await;
                if has_passed || !group.leadership().borrow().is_serving {
                    break;
                }
            }
            Event::Resume(number)
        };
        self.events.push(settled.boxed());
    }
}
