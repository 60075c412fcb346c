//! The task that runs one queue on this broker. It delivers records from the partitions that the broker leads to the
//! queue's members.
//!
//! Each led partition has a `Dispatcher`, which makes the decisions. The task does the I/O for them, in a loop: it
//! handles the commands of members and the events of finished operations, and then `step` starts all work that is due.
//!
//! - `answers`: the answers to settlements that wait for commits
//! - `dead_letters`: copies dead records to the dead-letter topic
//! - `rate`: the rate limit
//! - `settlements`: validates the settlements of members
//! - `succession`: what a partition's next dispatcher inherits
//! - `supervisor`: starts and stops the tasks

mod answers;
mod dead_letters;
mod rate;
mod settlements;
mod succession;
pub(crate) mod supervisor;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::future::ready;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::{BoxFuture, FutureExt as _};
use futures_util::stream::FuturesUnordered;
use tidelog_log::{LogIdentity, ReadPlace};
use tidelog_proto::api::v1;
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::ids::{LeaderEpoch, Offset, PartitionId, RaftIndex, TopicId};
use tidelog_raft::metadata::{MetadataState, Queue, QueuePolicy};
use tidelog_raft::queues::{Ending, QueueChange, QueueState};
use tidelog_raft::{Leadership, ProduceError, ReplicatedLog as _, TransferDelay};
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until};

use self::answers::PendingAnswers;
use self::dead_letters::Copied;
use self::rate::RateLimit;
pub(super) use self::settlements::{REASON_BYTES_MAX, not_leader};
use self::settlements::{deliveries, outcome, producer, refuse_all};
use self::succession::Succession;
use super::commands::{Command, Counters, QueueTasks, Report};
use super::dispatcher::{CleanUp, DeadRecord, Dispatcher, Holder, Notice, Now, Settled, Takeover};
use super::members::{Answers, Members, StreamId};
use super::owner;
use super::partition::{Activity, LedPartition, MessageNumber, Waiter, Waiters, now};
use super::reader::{FoundRecords, NewRecords, RecordReader};
use super::record::{QueuedRecord, retention_of};
use super::retention::first_unsettled;
use crate::cold::{ColdError, ReadFailure};
use crate::finding::{AlertRule, Finding};
use crate::metrics::Metrics;
use crate::replicas::Node;
use crate::replicas::open_partition::OpenPartition;
use crate::reply_error::overloaded;

/// Maximum number of commands and events that are handled before the results are sent.
const HANDLED_TOGETHER_MAX: usize = 256;

/// Delay before a failed log read or dead-letter write is retried.
const RETRY: Duration = Duration::from_secs(1);

/// If a queue has had no members for this long, retention deletes its unread records instead of dead-lettering them.
const ABANDONED_AFTER: Duration = Duration::from_secs(7 * 24 * 60 * 60);

/// How long deliveries pause for a planned leadership transfer. If this broker still leads after that time, the
/// transfer counts as failed and deliveries resume.
const TRANSFER_PAUSE: Duration = Duration::from_secs(4);

/// Maximum number of records in a read that only counts them.
const COUNTED_RECORDS: usize = 8192;

/// Maximum number of records that one member receives before the next member's turn. Members get runs of records
/// because they can settle consecutive offsets with a single item.
const TURN_RECORDS_MAX: usize = 128;

/// Once this many requests are waiting for commits in a partition, a settlement that would have to be deferred is
/// rejected instead.
const WAITERS_MAX: usize = 4096;

/// How long a detached member is listed after it has opened a stream, at least.
const DETACHED_LISTED_MIN: Duration = Duration::from_secs(60);

/// The maximum number of dead letters in flight for a partition.
const COPIES_MAX: usize = 64;

/// A wait or an operation of the task that has ended.
enum Event {
    /// The leadership of a replica has changed.
    Leadership(PartitionId),
    /// A commit failed earlier, and the partition's dispatcher can now be rebuilt from the replicated state.
    Resume(PartitionId),
    /// An operation on a partition has ended. The number is the `generation` of the dispatcher that started it. The
    /// result is `None` if the operation was cancelled.
    Done(PartitionId, u64, Option<Done>),
}

/// A completed operation on a partition.
enum Done {
    /// A wait has ended, and the queue should try to read again: new records have arrived, or memory may have been
    /// freed.
    Watched,
    /// The partition has grown since the last report.
    Grown,
    Read(NewRecords),
    Reloaded(FoundRecords),
    /// Records were read for their sizes.
    Measured(FoundRecords),
    /// Records were read from this offset on, only to be counted.
    Counted(Offset, NewRecords),
    ReadFailed {
        error: ReadFailure,
        started: Instant,
    },
    /// The pause after a failed read is over.
    RetryDue,
    Committed(Box<QueueChange>, Result<RaftIndex, ProduceError>),
    Copied(Copied),
    /// A planned transfer of the leadership is about to start.
    Transfer(TransferDelay),
}

struct QueueTask {
    node: Arc<Node>,
    /// What the tasks of all queues share.
    tasks: Arc<QueueTasks>,
    queue: Arc<Queue>,
    policy: Arc<QueuePolicy>,
    metadata: watch::Receiver<MetadataState>,
    partition_count: u32,
    /// The partitions that this broker leads, each with its dispatcher.
    led: BTreeMap<PartitionId, LedPartition>,
    /// Numbers the dispatchers, so that the result of an operation never reaches a later one.
    last_generation: u64,
    /// Replicas on this broker whose leadership is watched.
    watched: BTreeSet<PartitionId>,
    /// Whether a replica that is assigned to this broker may be missing from `watched`, because it is not open yet.
    lacks_replica: bool,
    members: Members,
    /// When the task last had a member. Taking over a partition also resets it, as the earlier members are unknown.
    last_member: Instant,
    answers: PendingAnswers,
    events: FuturesUnordered<BoxFuture<'static, Event>>,
    succession: Succession,
    /// The periods in which this broker did not run are counted as lost time up to this time.
    standstills_seen: Instant,
    /// The periods in which a partition had no majority are counted as lost time up to this time.
    outages_seen: Instant,
    /// The partition at which the next round-robin pass of deliveries starts.
    turn: PartitionId,
    rate: RateLimit,
    counters: Counters,
    /// Whether the last report is still current. The first change after a report tells the monitor to ask again.
    is_reported: bool,
}

impl QueueTask {
    fn new(node: Arc<Node>, tasks: Arc<QueueTasks>, queue: Arc<Queue>) -> Self {
        Self {
            metadata: node.metadata.state(),
            policy: Arc::new(queue.configs.policy()),
            node,
            tasks,
            queue,
            partition_count: 0,
            led: BTreeMap::new(),
            last_generation: 0,
            watched: BTreeSet::new(),
            lacks_replica: false,
            members: Members::default(),
            last_member: Instant::now(),
            answers: PendingAnswers::default(),
            events: FuturesUnordered::new(),
            succession: Succession::default(),
            standstills_seen: Instant::now(),
            outages_seen: Instant::now(),
            turn: PartitionId::new(0),
            rate: RateLimit::new(Instant::now()),
            counters: Counters::default(),
            is_reported: false,
        }
    }

    /// Runs until the supervisor aborts the task. `outdated` signals a change of the queue or its topic.
    async fn run(mut self, mut commands: mpsc::Receiver<Command>, outdated: Arc<Notify>) {
        let mut reconciled = self.node.reconciled.subscribe();
        let mut jumps = self.node.clock().jumps();
        let mut timer = std::pin::pin!(sleep_until(Instant::now()));
        let mut is_armed = false;

        self.refresh();
        loop {
            // Move an armed timer only to an earlier time. Waking up too early is harmless, and cheaper than resetting
            // the timer in every iteration.
            if let Some(due) = self.step(now(self.node.clock())).filter(|due| !is_armed || *due < timer.deadline()) {
                timer.as_mut().reset(due);
                is_armed = true;
            }
            tokio::select! {
                biased;
                () = outdated.notified() => self.refresh(),
                // The replicas on this broker have changed.
                Ok(()) = reconciled.changed(), if self.lacks_replica => self.refresh(),
                () = &mut timer, if is_armed => {
                    is_armed = false;
                    self.mark_changed();
                }
                Ok(()) = jumps.changed() => self.mark_changed(),
                Some(event) = self.events.next() => self.on(event),
                command = commands.recv() => match command {
                    Some(command) => self.handle(command),
                    None => return,
                },
            }

            for _ in 0..HANDLED_TOGETHER_MAX {
                if let Some(Some(event)) = self.events.next().now_or_never() {
                    self.on(event);
                } else if let Ok(command) = commands.try_recv() {
                    self.handle(command);
                } else {
                    break;
                }
            }
            tokio::task::consume_budget().await;
        }
    }

    fn handle(&mut self, command: Command) {
        if !matches!(command, Command::Report(_) | Command::CleanUp { .. }) {
            self.mark_changed();
        }
        match command {
            Command::Join(stream, open, answers) => self.join(stream, &open, answers),
            Command::Grant { stream, total, drains } => self.members.grant(stream, total, drains),
            Command::Pull(stream, pull) => self.members.pull(stream, pull),
            Command::EndPull(stream) => self.members.end_pull(stream),
            Command::Settle(stream, settlements, unjoined) => self.settle(stream, &settlements, unjoined),
            Command::Leave(stream) => {
                let Some(holder) = self.members.remove(stream) else { return };
                self.led.values_mut().for_each(|led| led.dispatcher.release_all(&holder, &BTreeSet::new()));
            }
            Command::Lost(stream) => self.members.lose(stream, Instant::now() + self.policy.reconnect_timeout),
            Command::Gone(stream) => {
                let Some(holder) = self.members.remove(stream) else { return };
                self.fail_all(&holder, now(self.node.clock()));
            }
            Command::Report(reply) => drop(reply.send(self.report(now(self.node.clock())))),
            Command::CleanUp { partition, demands, is_holding_long } => {
                let Some(led) = self.led.get_mut(&partition) else { return };
                let is_abandoned = self.members.is_empty() && self.last_member.elapsed() >= ABANDONED_AFTER;
                // A suspended queue has unread records because it cannot write dead letters.
                let is_abandoned = is_abandoned && owner::may_write(&self.node, &self.queue.name);

                let is_full = led.share.records_free() == 0;
                let high_watermark = led.high_watermark();
                led.follow_log_start();
                let demands = CleanUp { is_abandoned, is_full, high_watermark, ..demands };
                led.dispatcher.clean_up(demands, self.node.clock().running().as_ref());

                led.waiters.prune();
                // Any other effect needs a commit, whose result is an event.
                let was_holding_long = std::mem::replace(&mut led.activity.is_holding_long, is_holding_long);
                if was_holding_long != is_holding_long || is_full || led.share.is_nearly_full() {
                    self.mark_changed();
                }
            }
            Command::Visit(partition, visit) => {
                let Some(led) = self.led.get_mut(&partition) else { return };
                led.follow_log_start();
                visit(led);
            }
        }
    }

    fn on(&mut self, event: Event) {
        self.mark_changed();
        match event {
            Event::Leadership(number) => self.follow(number),
            Event::Resume(number) => drop(self.update(number)),
            Event::Done(_, _, None) => {}
            Event::Done(number, generation, Some(done)) => {
                let Some(led) = self.led.get_mut(&number).filter(|led| led.generation == generation) else { return };
                if matches!(done, Done::Read(_) | Done::Reloaded(_) | Done::Measured(_) | Done::Counted(..)) {
                    led.activity.read_fault = None;
                }
                match done {
                    Done::RetryDue => {
                        led.activity.is_reading = false;
                        led.follow_log_start();
                    }
                    Done::Watched => led.activity.is_watching = false,
                    Done::Grown => led.activity.is_watching_end = false,
                    Done::Read(read) => self.admit(number, read),
                    Done::Reloaded(records) => {
                        led.activity.is_reading = false;
                        led.follow_log_start();
                        led.dispatcher.load(records);
                    }
                    Done::Measured(records) => {
                        led.activity.is_reading = false;
                        led.dispatcher.measure(records);
                    }
                    Done::Counted(from, (records, next)) => {
                        led.activity.is_reading = false;
                        led.follow_log_start();
                        led.dispatcher.count(from, &records, next.offset(), now(self.node.clock()));
                    }
                    Done::ReadFailed { error, started } => self.read_later(number, &error, started),
                    Done::Committed(change, outcome) => self.committed(number, &change, outcome),
                    Done::Copied(copied) => copied.apply(led),
                    Done::Transfer(delay) => self.hand_over(number, delay),
                }
            }
        }
    }

    /// Does all work that is possible without waiting. Returns the time at which the task must run again.
    fn step(&mut self, now: Now) -> Option<Instant> {
        self.note_standstills(now);

        if !self.members.is_empty() {
            self.last_member = now.instant;
        }
        while let Some(holder) = self.members.next_expired(now.instant) {
            self.fail_all(&holder, now);
        }

        let numbers: Vec<PartitionId> = self.led.keys().copied().collect();
        numbers.iter().for_each(|number| self.resume_waiters(*number, now));
        for led in self.led.values_mut() {
            led.dispatcher.note_time(now);
            led.dispatcher.note_members(!self.members.is_empty());
            led.dispatcher.run_timers(now);
            led.follow_log_start();
        }

        let (left, rate_due) = self.deliver(now);
        self.note_demand(now);
        for number in numbers {
            self.led.get_mut(&number).into_iter().for_each(|led| led.limit_length(now));
            self.read_more(number, now);
            self.read_length(number);
            self.copy_dead(number);
            self.commit(number, now);
            self.send_notices(number);
        }

        let served = || self.led.values().filter(|led| !led.dispatcher.is_interrupted(now)).count();
        if self.members.end_drains(rate_due.is_none() && self.led.values().any(|led| led.activity.is_reading), served) {
            let is_wanted = self.is_wanted();
            self.led.values_mut().for_each(|led| led.dispatcher.note_demand(is_wanted, now));
        }
        if !left.is_empty() {
            self.members.announce_available(&left);
        }
        self.members.flush();

        let partitions = self.led.values().filter_map(|led| led.dispatcher.next_due(now));
        partitions.chain(self.members.next_due()).chain(rate_due).min()
    }

    /// Ends the deliveries of a member that has gone without reporting their outcomes.
    fn fail_all(&mut self, holder: &Holder, now: Now) {
        let held: usize = self.led.values().map(|led| led.dispatcher.records().held_by(holder).len()).sum();
        self.led.values_mut().for_each(|led| led.dispatcher.fail_all(holder, held == 1, now));
    }

    /// Runs an operation for the current dispatcher of a partition. Cancels it if the dispatcher is discarded.
    fn start(&mut self, number: PartitionId, operation: impl Future<Output = Option<Done>> + Send + 'static) {
        let Some(led) = self.led.get(&number) else { return };
        let generation = led.generation;
        let mut alive = led.alive.subscribe();
        let run = async move {
            tokio::select! {
                biased;
                done = operation => Event::Done(number, generation, done),
                _ = alive.changed() => Event::Done(number, generation, None),
            }
        };
        self.events.push(run.boxed());
    }
}

/// Starts and stops serving partitions as their leaders change.
impl QueueTask {
    /// Applies the current configs, and watches every local replica of the topic for leader changes.
    fn refresh(&mut self) {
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
    fn retention(&self) -> Option<Duration> {
        let defaults = Some(self.node.defaults()).filter(|defaults| defaults.is_confirmed)?;
        retention_of(&defaults.settings(&self.metadata.borrow().topic(self.queue.topic_id)?.configs))
    }

    fn identity(&self, partition: PartitionId) -> LogIdentity {
        LogIdentity { topic_id: self.queue.topic_id, partition }
    }

    /// Starts or stops serving a partition according to its current leader, and watches for the next change of leader.
    fn follow(&mut self, number: PartitionId) {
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
    fn update(&mut self, number: PartitionId) -> Option<Leadership> {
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
            for period in self.node.outage_history.of(leader, since) {
                self.succession.note_outage(number, period);
            }
        }
        if let Some(leader) = leadership.leader.filter(|leader| *leader != self.node.config.node_id) {
            self.succession.note_leader(number, leader, Instant::now());
        }
    }

    /// Starts to serve a partition, with a new dispatcher that is built from the replicated state.
    fn take_over(&mut self, number: PartitionId, open: &OpenPartition, epoch: LeaderEpoch) {
        let queue = self.queue.number;
        let last_stable_offset = open.group.last_stable_offset();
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

        // Give the previous leader's members time to reach this one. The first leader has no predecessor, and a
        // dispatcher that replaces one of the same epoch already has the members.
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
                first_seen: Arc::default(),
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

    /// Counts the outages of the object store as lost time, if the queue has a backlog there. That includes the outages
    /// that other brokers report, because the previous leader may have been the only broker to notice them.
    fn allow_for_store(&self, open: &OpenPartition, state: &QueueState, dispatcher: &mut Dispatcher) {
        if first_unsettled(state).max(open.group.log_start_offset()) < open.hosted.local_start_offset() {
            let standstills = &self.node.outage_history;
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
    fn hand_over(&mut self, number: PartitionId, delay: TransferDelay) {
        let Some(led) = self.led.get_mut(&number) else { return };
        led.dispatcher.hand_over(Instant::now() + TRANSFER_PAUSE);
        led.wait(Waiter::Transfer(delay));
        self.succession.note_transfer(number, led.epoch, Instant::now() + TRANSFER_PAUSE);
        self.await_transfer(number);
    }

    /// Stops serving a partition. Members resend their unanswered settlements to the new leader.
    fn give_up(&mut self, number: PartitionId) {
        self.send_notices(number);
        let Some(led) = self.led.remove(&number) else { return };

        self.succession.note_stop(number, led.dispatcher.last_lock(), led.dispatcher.lost_time(), Instant::now());
        led.waiters.by_ticket.into_iter().for_each(|(_, waiter)| self.abandon(number, waiter));
        self.members.announce_leadership();
    }

    /// After a failed commit, schedules a rebuild of the partition's dispatcher from the replicated state. The rebuild
    /// happens only if this broker still leads the partition.
    fn resume_later(&mut self, number: PartitionId) {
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

/// Reads the records that the dispatchers need.
impl QueueTask {
    /// Starts to read the next records of a partition, or to wait for new ones.
    fn read_more(&mut self, number: PartitionId, now: Now) {
        let Some(led) = self.led.get_mut(&number) else { return };
        led.share.set(led.dispatcher.bytes());
        let free = led.share.records_free();
        led.dispatcher.wake(now, free > 0);
        if led.activity.is_reading {
            return;
        }

        let unloaded = led.dispatcher.records().unloaded();
        if !unloaded.is_empty() {
            return self.read_in_pool(number, move |reader| reader.read_each(&unloaded).map(Done::Reloaded));
        }

        let position = led.dispatcher.records().position();
        let end = led.end();
        let wanted = led.dispatcher.wanted(!self.members.is_empty());
        let count = wanted.min(free);
        led.dispatcher.note_reading(count > 0, position < end);
        if free == 0 && position < end {
            led.dispatcher.make_room();
        }

        if count > 0 && position < end {
            let place = if led.place.offset() == position { led.place.clone() } else { ReadPlace::at(position) };
            if let Some(read) = led.reader.try_read_on(place.clone(), end, count) {
                led.activity.is_reading = true;
                return self.start(number, ready(Some(Done::Read(read))));
            }
            self.read_in_pool(number, move |reader| reader.read_on(place.clone(), end, count).map(Done::Read));
        } else if wanted > 0 && !std::mem::replace(&mut led.activity.is_watching, true) {
            let mut last_stable_offset = led.last_stable_offset.clone();
            self.start(number, async move {
                if position < end {
                    // There are unread records, but the queues' shared size limit is reached. No event signals that
                    // another queue has freed space, so poll.
                    sleep(RETRY).await;
                }
                // The wait fails only if the replica is closed.
                last_stable_offset.wait_for(|end| *end > position).await.is_ok().then_some(Done::Watched)
            });
        }
    }

    /// Starts to read records only to count them for `length_max` and `length_bytes_max`. Reads for deliveries come
    /// first.
    fn read_length(&mut self, number: PartitionId) {
        let Some(led) = self.led.get(&number).filter(|led| !led.activity.is_reading) else { return };
        let Some(from) = led.dispatcher.uncounted() else { return };
        let unmeasured = led.dispatcher.unmeasured();
        let end = led.end();
        if !unmeasured.is_empty() {
            self.read_in_pool(number, move |reader| reader.read_each(&unmeasured).map(Done::Measured));
        } else if from < end {
            self.read_in_pool(number, move |reader| {
                reader.read_on(ReadPlace::at(from), end, COUNTED_RECORDS).map(|read| Done::Counted(from, read))
            });
        } else {
            self.watch_ends(vec![(number, end.get(), led.high_watermark().get())]);
        }
    }

    /// Passes new records to the dispatcher.
    fn admit(&mut self, number: PartitionId, (mut records, place): NewRecords) {
        let now = now(self.node.clock());
        self.note_standstills(now);
        // Retention limits delays, and its default can change without a change of the topic.
        let retention = records.iter().any(|record| record.terms.deliver_ms.is_some()).then(|| self.retention());
        let Some(led) = self.led.get_mut(&number) else { return };
        if let Some(retention) = retention {
            led.dispatcher.configure(Arc::clone(&self.policy), retention);
        }

        led.activity.is_reading = false;
        // Other queues may have used up the shared size limit during the read. Keep only the records that still fit;
        // the rest are read again later.
        let free = led.share.records_free();
        led.place = records.get(free).map_or(place, |excess| ReadPlace::at(Offset::new(excess.content.offset)));
        records.truncate(free);

        self.counters.unreadable += records.iter().filter(|record| record.terms.is_unreadable).count() as u64;
        *self.counters.settled.entry("skipped").or_default() += led.dispatcher.admit(records, led.place.offset(), now);
        if self.members.is_empty() {
            led.dispatcher.unload();
        }
        led.share.set(led.dispatcher.bytes());
    }

    /// Logs a failed read of a partition, and schedules a retry. The wait for the object store counts as lost time, so
    /// that no record expires because of it.
    fn read_later(&mut self, number: PartitionId, error: &ReadFailure, started: Instant) {
        let may_pass = matches!(error, ReadFailure::Cold(cause) if !matches!(cause, ColdError::Lost { .. }));
        if let ReadFailure::Cold(cause) = error
            && (cause.is_damage() || matches!(cause, ColdError::Store(_) | ColdError::Silent))
        {
            self.node.outage_history.note_failed_read(cause.clone(), Instant::now());
        }
        if may_pass && let Some(led) = self.led.get_mut(&number) {
            led.dispatcher.note_outage(started..Instant::now() + RETRY);
            // The previous leader may have waited for the store too.
            for outage in self.node.outage_history.of_store(true, Instant::now()) {
                led.dispatcher.note_outage(outage);
            }
        }

        if let Some(led) = self.led.get_mut(&number) {
            // Clients see this text, so leave out the error of a log, which names the broker's files.
            let is_local = matches!(error, ReadFailure::Log(_));
            let cause = if is_local { "its log cannot be read".to_owned() } else { error.to_string() };
            led.activity.read_fault = Some(format!("partition {number}: {cause}"));
        }

        tracing::warn!(queue = %self.queue.name, partition = %number, %error, "queue failed to read records, will retry");
        self.members.end_drains(false, || 0);
        self.start(number, async {
            sleep(RETRY).await;
            Some(Done::RetryDue)
        });
    }

    /// Runs a read in the blocking pool, because it may wait for the disk or the object store.
    fn read_in_pool(
        &mut self,
        number: PartitionId,
        read: impl Fn(&RecordReader) -> Result<Done, ReadFailure> + Send + 'static,
    ) {
        let Some(led) = self.led.get_mut(&number) else { return };
        led.activity.is_reading = true;
        let reader = led.reader.clone();
        let pool = self.node.plane.blocking.clone();
        let started = Instant::now();
        let failed = move |error| Done::ReadFailed { error, started };
        self.start(number, async move { Some(reader.run(&pool, read).await.unwrap_or_else(failed)) });
    }
}

/// Delivers available records to the members that have asked for more.
impl QueueTask {
    /// Delivers available records, round-robin over partitions and members. Returns the partitions with records that no
    /// member can take. If the rate limit stopped the deliveries, also returns when they can resume.
    fn deliver(&mut self, now: Now) -> (Vec<PartitionId>, Option<Instant>) {
        // The rate is that of the whole queue. Each broker takes the share of the partitions that it leads.
        let share = self.led.len() as f64 / f64::from(self.partition_count.max(1));
        self.rate.fill(self.policy.rate.map(|rate| rate * share), now.instant);
        self.members.recheck_laden();
        self.note_demand(now);

        let ready =
            self.led.iter_mut().filter_map(|(number, led)| (led.dispatcher.deliverable(now) > 0).then_some(*number));
        let mut ready: VecDeque<PartitionId> = ready.collect();
        ready.rotate_left(ready.partition_point(|number| *number < self.turn));

        let lock_ms = u32::try_from(self.policy.lock.as_millis()).unwrap_or(u32::MAX);
        let mut left = Vec::new();
        while let Some(number) = ready.pop_front() {
            let Some(led) = self.led.get_mut(&number) else { continue };
            if !self.rate.allows() {
                return (Vec::new(), self.rate.next_due());
            }

            let mut keeps_turn = false;
            let has_delivered = self.members.take_turn(number, |member, waiting| {
                for _ in 0..(led.dispatcher.deliverable(now) / waiting).clamp(1, TURN_RECORDS_MAX) {
                    if !member.can_take() || !self.rate.allows() {
                        break;
                    }
                    let goes_alone = member.pull().is_some() && led.dispatcher.next_needs_own_poll(now);
                    if goes_alone && member.pull().is_some_and(|pull| pull.has_records) {
                        member.end_pull();
                        // This record must be the first of a pull. Keep the turn, or the backlog of another partition
                        // could begin every pull.
                        keeps_turn = true;
                        break;
                    }

                    let Some((record, state)) = led.dispatcher.acquire(&member.holder, now) else { break };
                    self.rate.take();
                    self.counters.delivered += 1;
                    let attempt = state.attempts.saturating_add(1);
                    let delivery_count = attempt.saturating_add(state.releases);
                    if delivery_count == 1 && !state.order.is_reset() {
                        observe_wait(&self.node.plane.metrics, &record, now);
                    }

                    let partition = number.get();
                    let lock_id = state.lock_id;
                    let bytes = record.bytes;
                    let is_suspect =
                        goes_alone || led.dispatcher.records().is_isolated(Offset::new(record.content.offset));
                    let record = Some(record.content);
                    member.deliver(
                        v1::DeliveredRecord {
                            partition,
                            record,
                            lock_id,
                            lock_ms,
                            attempt,
                            delivery_count,
                            is_suspect,
                        },
                        bytes,
                    );
                }
            });

            if !has_delivered {
                left.push(number);
                continue;
            }
            self.turn = if keeps_turn { number } else { PartitionId::new(number.get().saturating_add(1)) };
            ready.extend((led.dispatcher.deliverable(now) > 0).then_some(number));
        }
        (left, None)
    }

    /// Checks whether a member could receive a record now.
    fn is_wanted(&self) -> bool {
        (self.members.has_room() || self.members.has_waiting_fetch()) && self.rate.allows()
    }

    /// Tells the dispatchers whether a member waits for a record, and lets them expire the records that no member
    /// waits for.
    fn note_demand(&mut self, now: Now) {
        let is_wanted = self.is_wanted();
        for led in self.led.values_mut() {
            led.dispatcher.note_demand(is_wanted, now);
            led.dispatcher.deliverable(now);
        }
    }

    /// Passes new lost time to the dispatchers. Call it before anything can expire at `now`.
    fn note_standstills(&mut self, now: Now) {
        let running = self.node.clock().running();
        for led in self.led.values_mut() {
            led.dispatcher.note_cluster_time(running.clone(), led.group.reader().last_append_time_ms());
        }

        self.node.outage_history.note_running(now.instant);
        for period in self.node.outage_history.own(self.standstills_seen) {
            self.standstills_seen = period.end;
            self.led.values_mut().for_each(|led| led.dispatcher.note_outage(period.clone()));
            self.succession.note_broker_outage(&period);
        }
        self.note_outages();
    }

    /// Counts the new periods in which a partition had no majority as lost time. An isolated leader notices them in no
    /// other way, unless it has members.
    fn note_outages(&mut self) {
        let Some(until) = self.node.outage_history.last_down().filter(|until| *until > self.outages_seen) else {
            return;
        };
        let since = std::mem::replace(&mut self.outages_seen, until);

        let metadata = self.metadata.borrow().clone();
        let partitions = metadata.topic(self.queue.topic_id).into_iter().flat_map(|topic| topic.partitions());
        for (identity, partition) in partitions.filter(|(identity, _)| self.watched.contains(&identity.partition)) {
            // During a move and after a forced recovery, the voters are not the assigned replicas.
            let brokers: Vec<_> = match self.led.get(&identity.partition) {
                Some(led) => led.group.voters().iter().map(|voter| voter.broker()).collect(),
                None => partition.replicas.iter().map(|replica| replica.broker()).collect(),
            };
            for period in self.node.outage_history.without_majority(&brokers, since) {
                match self.led.get_mut(&identity.partition) {
                    Some(led) => led.dispatcher.note_outage(period),
                    None => self.succession.note_outage(identity.partition, period),
                }
            }
        }
    }

    /// Passes the revocations and cancellations of a partition to the members.
    fn send_notices(&mut self, number: PartitionId) {
        let Some(led) = self.led.get_mut(&number) else { return };
        for Notice { member_id, offset, lock_id, is_cancellation } in led.dispatcher.take_notices() {
            let record = v1::RevokedRecord { partition: number.get(), offset: offset.get(), lock_id };
            if is_cancellation {
                for stream in self.members.detached_streams_of(&member_id) {
                    self.members.tell(stream, |outgoing| outgoing.cancelled.push(record));
                }
            }
            let Some(stream) = self.members.stream_of(&member_id) else { continue };
            self.members.tell(stream, |outgoing| match is_cancellation {
                true => outgoing.cancelled.push(record),
                false => outgoing.revoked.push(record),
            });
        }
    }
}

/// Settles records for members, and answers once the outcomes are committed.
impl QueueTask {
    /// Adds or reconnects a member. The member keeps the records listed in `open`; its other records are released.
    fn join(&mut self, stream: StreamId, open: &v1::ConsumeOpen, answers: Answers) {
        let is_back = !open.detached && self.members.stream_of(&open.member_id).is_some();
        let Some(holder) = self.members.join(stream, open, answers) else { return };
        let now = now(self.node.clock());
        let mut kept = BTreeMap::<u32, BTreeSet<Offset>>::new();
        if open.detached {
            self.members.list_detached(&holder, now.instant + self.policy.lock.max(DETACHED_LISTED_MIN));
        }

        for &v1::AcquiredRecords { partition, offset: first, count, lock_id } in &open.acquired {
            let led = self.led.get_mut(&PartitionId::new(partition));
            let Some(led) = led.filter(|led| !led.is_of_later_leader(lock_id)) else { continue };
            for (offset, lock_id) in deliveries(first, count, lock_id) {
                if led.dispatcher.renew(Offset::new(offset), lock_id, &holder, now) {
                    kept.entry(partition).or_default().insert(Offset::new(offset));
                } else {
                    self.members.tell(stream, |outgoing| {
                        outgoing.revoked.push(v1::RevokedRecord { partition, offset, lock_id });
                    });
                }
            }
        }

        for (number, led) in self.led.iter_mut().filter(|_| is_back) {
            led.dispatcher.release_all(&holder, &kept.remove(&number.get()).unwrap_or_default());
        }
    }

    /// Applies a `Settlements` message of a member. `unjoined` has the errors of the items that could not join their
    /// transaction, by their index in the message.
    fn settle(&mut self, stream: StreamId, settlements: &v1::Settlements, mut unjoined: BTreeMap<usize, v1::Error>) {
        let Some(holder) = self.members.holder(stream).filter(|_| self.members.is_connected(stream)) else { return };
        let now = now(self.node.clock());
        let message = self.answers.begin(stream, holder, settlements.sequence, now.instant);

        for (index, item) in settlements.items.iter().enumerate() {
            match (unjoined.remove(&index), self.answers.get_mut(message)) {
                (Some(error), Some(unanswered)) => refuse_all(unanswered, item, &error),
                _ => self.settle_item(message, item, now),
            }
        }

        self.answer(message);
        if let Some(unanswered) = self.answers.get_mut(message) {
            unanswered.reserve_refusals(|count| self.members.reserve_refusals(stream, count));
        }
    }

    /// Resumes the waiting requests whose decisions are now committed.
    fn resume_waiters(&mut self, number: PartitionId, now: Now) {
        while let Some(led) = self.led.get_mut(&number)
            && let Some((_, waiter)) =
                led.waiters.by_ticket.pop_front_if(|(ticket, _)| led.dispatcher.is_committed(*ticket))
        {
            match waiter {
                Waiter::Settled(message, _) => {
                    let took = self.answer(message).map(|received| now.instant.saturating_duration_since(received));
                    took.into_iter()
                        .for_each(|took| self.node.plane.metrics.queue_ack_seconds.observe(took.as_secs_f64()));
                }
                Waiter::Deferred(message, item) => {
                    self.settle_item(message, &item, now);
                    self.answer(message);
                }
                Waiter::Call(caller) => drop(caller.send(())),
                Waiter::Transfer(delay) => drop(delay),
            }
        }
    }

    /// Fails a waiting settlement with `NotLeader`, because the partition's dispatcher was discarded. The member sends
    /// the settlement again to the current leader.
    fn abandon(&mut self, number: PartitionId, waiter: Waiter) {
        let (message, offsets): (_, Range<u64>) = match waiter {
            Waiter::Settled(message, offsets) => (message, offsets),
            Waiter::Deferred(message, item) => (message, item.offset..item.offset + 1),
            Waiter::Call(_) | Waiter::Transfer(_) => return,
        };
        if let Some(unanswered) = self.answers.get_mut(message) {
            offsets.for_each(|offset| unanswered.refuse(number.get(), offset, not_leader()));
        }
        self.answer(message);
    }

    /// Passes one item of a message to its dispatcher. Each part of it that needs a commit delays the answer.
    fn settle_item(&mut self, message: MessageNumber, item: &v1::Settlement, now: Now) {
        let Some(unanswered) = self.answers.get_mut(message) else { return };
        let partition = item.partition;
        let records = deliveries(item.offset, item.count, item.lock_id);
        let led = self
            .led
            .get_mut(&PartitionId::new(partition))
            .filter(|led| !led.is_of_later_leader(item.lock_id))
            .ok_or_else(not_leader);
        let checked = outcome(item).and_then(|outcome| led.and_then(|led| Ok((outcome, producer(item, led)?, led))));
        let (outcome, producer_id, led) = match checked {
            Ok(all) => all,
            Err(error) => return refuse_all(unanswered, item, &error),
        };

        let mut pending: Option<Range<u64>> = None;
        for (offset, lock_id) in records {
            let settled = match outcome.clone() {
                Some(outcome) => match producer_id {
                    Some(id) => led.dispatcher.accept_in(id, Offset::new(offset), lock_id, unanswered.holder(), now),
                    None => led.dispatcher.settle(Offset::new(offset), lock_id, unanswered.holder(), outcome, now),
                },
                None if led.dispatcher.renew(Offset::new(offset), lock_id, unanswered.holder(), now) => {
                    if let Some(v1::settlement::Outcome::Renew(renew)) = &item.outcome {
                        led.dispatcher.note_progress(Offset::new(offset), renew);
                    }
                    Settled::Already
                }
                None => {
                    let record = v1::RevokedRecord { partition, offset, lock_id };
                    self.members.tell(unanswered.stream(), |outgoing| outgoing.revoked.push(record));
                    Settled::Refused
                }
            };
            match settled {
                Settled::Pending { held_ms } => {
                    pending.get_or_insert(offset..offset).end = offset + 1;
                    if let Some(held_ms) = held_ms {
                        self.node
                            .plane
                            .metrics
                            .queue_processing_seconds
                            .observe(Duration::from_millis(held_ms).as_secs_f64());
                    }
                }
                Settled::Later if led.waiters.by_ticket.len() >= WAITERS_MAX => {
                    unanswered.refuse(partition, offset, overloaded("too many settlements wait"));
                }
                Settled::Later => {
                    led.wait(Waiter::Deferred(message, v1::Settlement { offset, lock_id, count: 1, ..item.clone() }));
                    unanswered.add_part();
                }
                Settled::Already => {}
                Settled::Refused => {
                    unanswered.refuse(
                        partition,
                        offset,
                        v1::Error::new(ErrorCode::InvalidRecordState, "the lock is not valid"),
                    );
                }
            }
        }

        if let Some(offsets) = pending {
            led.wait(Waiter::Settled(message, offsets));
            unanswered.add_part();
        }
    }

    /// Notes that one part of a `Settlements` message is done. After the last part, answers the member and returns the
    /// message's arrival time.
    fn answer(&mut self, message: MessageNumber) -> Option<tokio::time::Instant> {
        let answer = self.answers.finish_part(message)?;

        let has_refusals = !answer.result.refused.is_empty();
        self.members.tell(answer.stream, |outgoing| outgoing.settled.push(answer.result));
        if has_refusals {
            // Send now: if the refusals of several answers were combined, the response could exceed the maximum message
            // size.
            self.members.flush();
        }
        Some(answer.received)
    }
}

/// Commits the decisions of the dispatchers, and writes their dead letters.
impl QueueTask {
    /// Proposes a partition's pending decisions to Raft, unless an earlier proposal is still in flight.
    fn commit(&mut self, number: PartitionId, now: Now) {
        let Some(led) = self.led.get_mut(&number) else { return };
        let Some(change) = led.dispatcher.next_change(now).map(Box::new) else { return };
        let group = Arc::clone(&led.group);
        let epoch = led.epoch;
        self.start(number, async move {
            let outcome = group.change_queue(&change, epoch).await;
            Some(Done::Committed(change, outcome))
        });
    }

    /// Applies the outcome of a proposal.
    fn committed(&mut self, number: PartitionId, change: &QueueChange, outcome: Result<RaftIndex, ProduceError>) {
        let has_dead_letter_topic = self.dead_letter_topic().is_some();
        let Some(led) = self.led.get_mut(&number) else { return };

        let summary = led.group.look_at_queues(|queues| queues.get(change.queue).map(|state| state.summary.clone()));
        // The state's version must be exactly one higher than before the change. Any other version means that the
        // change failed, or that a newer leader has changed the state since.
        let summary = summary.filter(|summary| summary.version == change.version + 1);
        let (Ok(index), Some(summary)) = (&outcome, summary) else {
            tracing::debug!(queue = %self.queue.name, partition = %number, ?outcome, "queue change failed");
            self.give_up(number);
            return self.resume_later(number);
        };

        led.dispatcher
            .count_removals(has_dead_letter_topic, |removal, count| self.node.plane.metrics.removed(removal, count));
        if led.dispatcher.is_seeking() {
            led.dispatcher.revoke_all();
            for caller in led.waiters.seeks.drain(..) {
                caller.send(()).ok();
            }
            self.give_up(number);
            self.update(number);
            return;
        }

        let now = now(self.node.clock());
        led.dispatcher.committed(*index, summary, now, |offset| led.waiters.decided(offset));
        led.end_transactions(now);
        self.resume_waiters(number, now);
        self.count(number, change);
    }

    /// Adds a committed change to the counters of the queue.
    fn count(&mut self, number: PartitionId, change: &QueueChange) {
        let endings = change.endings.iter().filter_map(|(_, bits)| Ending::from_bits(bits));
        let endings = endings.filter(|ending| *ending != Ending::Accepted).map(|ending| (ending, 1));
        let mut missed = 0;
        for (ending, count) in endings.chain([(Ending::Accepted, change.accepted), (Ending::Missed, change.missed)]) {
            *self.counters.settled.entry(ending.as_str()).or_default() += count;
            missed += if ending == Ending::Missed { count } else { 0 };
        }
        change
            .failures
            .iter()
            .for_each(|failure| *self.counters.failures.entry(failure.cause.as_str()).or_default() += 1);

        if missed > 0 {
            self.counters.last_missed = Some(tokio::time::Instant::now());
            tracing::warn!(queue = %self.queue.name, partition = %number, missed, "records deleted before the queue settled them");
        }
    }

    /// Returns the topic for dead letters, if the queue has one and it still exists.
    fn dead_letter_topic(&self) -> Option<TopicId> {
        self.queue.dead_letter_topic.filter(|id| self.metadata.borrow().topic(*id).is_some())
    }

    /// Starts to copy the next dead records to the dead-letter topic.
    fn copy_dead(&mut self, number: PartitionId) {
        let Some(led) = self.led.get_mut(&number).filter(|led| !led.activity.is_copying) else { return };
        let dead: Vec<DeadRecord> = led.dispatcher.records().dead().take(COPIES_MAX).collect();
        if dead.is_empty() {
            return;
        }
        let Some(topic_id) = self.queue.dead_letter_topic.filter(|id| self.metadata.borrow().topic(*id).is_some())
        else {
            // The queue has no dead-letter topic, or an operator has deleted it.
            return Copied::Below(u64::MAX).apply(led);
        };

        let writer = led.dispatcher.writer();
        if writer.is_none() && !led.dispatcher.lacks_writer() {
            return;
        }

        led.activity.is_copying = true;
        let node = Arc::clone(&self.node);
        let reader = led.reader.clone();
        self.start(number, async move {
            if !owner::may_write(&node, &reader.queue) {
                sleep(RETRY).await;
                return Some(Done::Copied(Copied::Withheld));
            }
            let copied = dead_letters::copy(&node, &reader, dead, topic_id, writer).await;
            if let Copied::Failed(error) = &copied {
                tracing::warn!(queue = %reader.queue, partition = %number, error, "dead letter not written, will retry");
                sleep(RETRY).await;
            }
            Some(Done::Copied(copied))
        });
    }
}

/// Describes a queue for `DescribeQueue`, metrics and alerts.
impl QueueTask {
    /// Notes that the last report is outdated.
    fn mark_changed(&mut self) {
        if std::mem::take(&mut self.is_reported) {
            self.tasks.mark_changed(&self.queue.name);
        }
    }

    /// Describes the queue, and arranges for the monitor to learn of the next change.
    fn report(&mut self, now: Now) -> Report {
        // Under a rate that allows a partition less than one delivery in 30 s, a long pause is no sign of a fault.
        let is_slow = self.policy.rate.is_some_and(|rate| rate * 30.0 < f64::from(self.partition_count));
        let should_deliver = !self.policy.is_paused && !is_slow;
        let mut report = Report { counters: self.counters.clone(), should_deliver, ..Report::default() };
        report.are_members_laden = self.members.are_laden();

        let members = self.members.holders().map(|holder| {
            let member_id = holder.member_id.to_string();
            let client_id = holder.client_id.clone();
            (holder.member_id.clone(), v1::QueueMember { member_id, client_id, ..v1::QueueMember::default() })
        });
        let mut members: BTreeMap<_, _> = members.collect();

        let mut ends = Vec::new();
        for (number, led) in &mut self.led {
            led.follow_log_start();
            let mut counts = v1::QueuePartition { partition: number.get(), ..led.dispatcher.describe(led.end()) };
            counts.is_full |= counts.unread > 0 && led.share.records_free() == 0;
            let held_back = led.high_watermark().get().saturating_sub(counts.end_offset);
            counts.unread += held_back;
            counts.undelivered += held_back;
            ends.push((*number, counts.end_offset, counts.end_offset + held_back));
            for (member_id, since_ms) in led.dispatcher.status().leases() {
                let Some(member) = members.get_mut(member_id) else { continue };
                member.acquired += 1;
                member.held_ms = member.held_ms.max(now.ms_since(since_ms));
            }

            let mut find = |rule, problem: &str| {
                let message = format!("queue {}, partition {number}: {problem}", self.queue.name);
                report.findings.push(Finding { rule, group: Some(self.queue.name.to_string()), message });
            };
            if led.dispatcher.full_at().is_some_and(|full_at| led.high_watermark() >= full_at) {
                counts.is_full = true;
                find(
                    AlertRule::QueueFull,
                    "new records are refused because the queue has reached its length_max or length_bytes_max",
                );
            } else if led.dispatcher.is_overfull() {
                find(AlertRule::QueueFull, "the queue exceeds its length_max or length_bytes_max");
            } else if counts.is_full {
                find(
                    AlertRule::QueueFull,
                    "new records wait because too many are unsettled; see unsettled_max and queue_memory_bytes_max",
                );
            } else if led.share.is_nearly_full() {
                find(AlertRule::QueueFull, "the delivery state has reached 80 % of its limit");
            }
            if let Some(error) = &led.activity.copy_error {
                find(AlertRule::QueueDeadLettersStuck, &format!("dead letters cannot be written: {error}"));
            }
            // Retention does not wake an idle queue to say that the hold has ended.
            led.activity.is_holding_long &= counts.first_unsettled_offset < counts.end_offset;
            if led.activity.is_holding_long {
                find(
                    AlertRule::QueueRetention,
                    "unsettled records have used half of retention_hold_ms, after which they become dead letters",
                );
            }

            if led.activity.is_reading {
                report.described.is_reading = true;
                report.described.read_fault = led.activity.read_fault.clone().or(report.described.read_fault);
            }
            report.described.partitions.push(counts);
            report.oldest.push((led.reader.clone(), led.dispatcher.status().oldest()));
        }

        report.described.members = members.into_values().collect();
        self.is_reported = true;
        self.watch_ends(ends);
        report
    }

    /// Waits until partitions pass the last stable offset or the high watermark of a report. A queue that has read
    /// enough would not notice that otherwise.
    fn watch_ends(&mut self, reported: Vec<(PartitionId, u64, u64)>) {
        for (number, stable, stored) in reported {
            let Some(led) = self.led.get_mut(&number).filter(|led| !led.activity.is_watching_end) else { continue };
            led.activity.is_watching_end = true;
            let mut last_stable_offset = led.last_stable_offset.clone();
            let mut high_watermark = led.group.high_watermark();
            self.start(number, async move {
                tokio::select! {
                    risen = last_stable_offset.wait_for(|end| end.get() > stable) => risen.is_ok().then_some(Done::Grown),
                    risen = high_watermark.wait_for(|end| end.get() > stored) => risen.is_ok().then_some(Done::Grown),
                }
            });
        }
    }
}

/// Records how long a record has waited for its first delivery, from the time at which it was due.
fn observe_wait(metrics: &Metrics, record: &QueuedRecord, now: Now) {
    let since_ms = record.terms.deliver_ms.unwrap_or(record.content.timestamp_ms);
    let seconds = Duration::from_millis(now.ms_since(since_ms)).as_secs_f64();
    metrics.queue_wait_seconds.observe(seconds);
    if record.terms.deliver_ms.is_some() {
        metrics.queue_schedule_lag_seconds.observe(seconds);
    }
}
