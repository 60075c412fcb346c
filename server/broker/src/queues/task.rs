//! The task that runs one queue on this broker. It delivers records from the partitions that the broker leads to the
//! queue's members.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::{BoxFuture, FutureExt as _};
use futures_util::stream::FuturesUnordered;
use tidelog_proto::ids::{Offset, PartitionId, RaftIndex};
use tidelog_raft::metadata::{MetadataState, Queue, QueuePolicy};
use tidelog_raft::queues::QueueChange;
use tidelog_raft::{ProduceError, TransferDelay};
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::{Instant, sleep_until};

use super::commands::QueueTasks;
use super::commands::{Command, Counters};
use super::dispatcher::{CleanUp, Holder, Now};
use super::members::Members;
use super::partition::{LedPartition, now};
use super::reader::{FoundRecords, NewRecords};
use crate::cold::ReadFailure;
use crate::replicas::Node;

mod answers;
mod commit;
mod dead_letters;
mod delivery;
mod leadership;
mod rate;
mod reading;
mod report;
mod settlements;
mod succession;
pub(crate) mod supervisor;

use answers::PendingAnswers;
use dead_letters::Copied;
use rate::RateLimit;
pub(super) use settlements::{REASON_BYTES_MAX, not_leader};
use succession::Succession;

/// Maximum number of commands and events that are handled before the results are sent.
const HANDLED_TOGETHER_MAX: usize = 256;

/// Delay before a failed log read or dead-letter write is retried.
const RETRY: Duration = Duration::from_secs(1);

/// If a queue has had no members for this long, retention deletes its unread records instead of dead-lettering them.
const ABANDONED_AFTER: Duration = Duration::from_secs(7 * 24 * 60 * 60);

/// Something that the task has waited for.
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
    led: BTreeMap<PartitionId, LedPartition>,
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
    /// Up to this time, the broker's standstills are part of the lost time.
    standstills_seen: Instant,
    /// Likewise for the periods in which a partition had no majority.
    outages_seen: Instant,
    /// The partition at which the next round-robin pass of deliveries starts.
    turn: PartitionId,
    rate: RateLimit,
    counters: Counters,
    /// Whether nothing has happened since the last report. Otherwise the monitor knows that it must ask again.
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
        let (mut timer, mut is_armed) = (std::pin::pin!(sleep_until(Instant::now())), false);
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
                let is_abandoned = is_abandoned && super::owner::may_write(&self.node, &self.queue.name);
                let (is_full, high_watermark) = (led.share.records_free() == 0, led.high_watermark());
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
        let (generation, mut alive) = (led.generation, led.alive.subscribe());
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
