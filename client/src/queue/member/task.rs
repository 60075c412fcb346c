//! The background task of a queue consumer: tracks the partition leaders, passes records to the consumer, and sends
//! settlements and flow control credit to the brokers.
//!
//! It keeps a stream to every replica of the topic, not only to the leaders. A new leader can then announce itself, and
//! the member reports its locks within one round trip, even if the former leader hangs.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::fmt::Display;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tidelog_proto::api::v1;
use tidelog_proto::api::v1::consume_request::Step;
use tidelog_proto::ids::{BrokerId, LeaderEpoch, PartitionId, TopicId};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep_until, timeout};

use super::credit::Credits;
use super::held::{Held, ROUNDS_PER_LOCK};
use super::streams::{EVENTS_MAX, Event, Streams};
use super::suspects::Suspects;
use crate::connection::former_leader::Unanswered;
use crate::queue::definition::Queue;
use crate::queue::error::QueueError;
use crate::queue::job::Job;
use crate::queue::job::command::Command;
use crate::queue::job::context::{DeliveryId, Interruption, JobContext};
use crate::session_thread::Stall;
use crate::{CallError, events};

/// How long a closing consumer waits for the brokers to answer its pending settlements.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a member waits for the brokers to confirm that it has left.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(1);

/// The shortest interval between lock renewals.
const RENEWAL_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// After this long without a retry, the backoff is reset to its initial delay.
const BACKOFF_RESET: Duration = Duration::from_secs(3);

/// The settings of a member.
#[derive(Clone, Debug)]
pub(crate) struct MemberSettings {
    pub(crate) member_id: String,
    pub(crate) client_id: String,
    pub(crate) prefetch: usize,
    /// The total size of unsettled records at which a broker pauses delivery; 0 selects the broker's default.
    pub(crate) bytes_max: u32,
    pub(crate) auto_renew: bool,
    pub(crate) priority: i32,
    /// Set for a proxy member: the number of records that it still waits for. It replaces the prefetch.
    pub(crate) requested: Option<usize>,
}

/// The timers of a member. None of them runs while the member is idle and the cluster is healthy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Timer {
    Renew,
    /// Refreshes the metadata, and resumes the paused partitions.
    Retry,
    Reconnect(BrokerId),
    FormerLeader(BrokerId),
    Close,
}

pub(crate) struct MemberTask {
    queue: Queue,
    settings: MemberSettings,
    /// The sender of this task's command channel, cloned into each new job. It is weak, so that the channel closes when
    /// the application has dropped the consumer and all jobs.
    commands: mpsc::WeakUnboundedSender<Command>,
    deliveries: mpsc::UnboundedSender<Result<Vec<Job>, QueueError>>,
    streams: Streams,
    credits: Credits,
    held: Held,
    suspects: Suspects,
    topic_id: Option<TopicId>,
    /// The last known leader of each partition.
    routes: Vec<Option<(BrokerId, LeaderEpoch)>>,
    /// The brokers in `routes`.
    leaders: BTreeSet<BrokerId>,
    /// The partitions whose settlements are held back after a retriable error.
    paused: HashSet<u32>,
    timers: BTreeMap<Timer, Instant>,
    /// For each timer, the number of consecutive retries and the time of the last retry.
    retries: BTreeMap<Timer, (u32, Instant)>,
    /// Set while a proxy member waits for the brokers to give back their credit.
    withdrawal: Option<oneshot::Sender<()>>,
    /// The brokers whose last stream has failed, until they answer again.
    failed: BTreeSet<BrokerId>,
    outage: events::Outage,
    /// While the application is stalled, the member asks for no records, and lets its locks expire.
    stall: Stall,
    is_stopped: bool,
    is_closing: bool,
}

impl MemberTask {
    pub(crate) fn new(
        queue: Queue,
        settings: MemberSettings,
        commands: mpsc::WeakUnboundedSender<Command>,
        deliveries: mpsc::UnboundedSender<Result<Vec<Job>, QueueError>>,
    ) -> Self {
        Self {
            streams: Streams::new(Arc::clone(&queue.cluster.connections)),
            stall: queue.cluster.watch_application(),
            queue,
            settings,
            commands,
            deliveries,
            credits: Credits::default(),
            held: Held::default(),
            suspects: Suspects::default(),
            topic_id: None,
            routes: Vec::new(),
            leaders: BTreeSet::new(),
            paused: HashSet::new(),
            timers: BTreeMap::new(),
            retries: BTreeMap::new(),
            withdrawal: None,
            failed: BTreeSet::new(),
            outage: events::Outage::default(),
            is_stopped: false,
            is_closing: false,
        }
    }

    /// Runs until the consumer is closed or dropped, or the queue is gone. Returns the result of closing it.
    pub(crate) async fn run(mut self, commands: mpsc::UnboundedReceiver<Command>) -> Result<(), QueueError> {
        let served = self.serve(commands).await;
        let count = self.held.unconfirmed();
        // Dropping the old `Held` marks the remaining jobs as revoked. Do that before leaving, because the brokers then
        // pass the records to other consumers.
        self.held = Held::default();
        if let Err(error) = &served {
            // Sending fails only if the application has stopped or dropped the consumer, so the failure is ignored.
            drop(self.deliveries.send(Err(error.clone())));
        }
        // A timeout can be ignored: the brokers then handle this consumer like one whose connection was lost.
        let _ = timeout(LEAVE_TIMEOUT, self.streams.leave()).await;
        served?;
        if count == 0 { Ok(()) } else { Err(QueueError::Unconfirmed { count }) }
    }

    async fn serve(&mut self, mut commands: mpsc::UnboundedReceiver<Command>) -> Result<(), QueueError> {
        let mut metadata = self.queue.cluster.metadata.changes();
        let mut alarm = pin!(sleep_until(Instant::now()));
        let mut has_handles = true;
        match self.queue.known_topic() {
            Ok(_) => self.refresh(None),
            Err(_) => drop(self.queue.current_topic().await?),
        }
        self.follow_metadata()?;
        loop {
            self.pass_suspect();
            self.send();
            self.warn_of_lost_locks();
            if self.is_closing && (self.held.is_settled() || !self.timers.contains_key(&Timer::Close)) {
                return Ok(());
            }
            let due = self.timers.values().min().copied();
            if let Some(due) = due.filter(|due| *due != alarm.deadline()) {
                alarm.as_mut().reset(due);
            }
            tokio::select! {
                biased;
                () = &mut alarm, if due.is_some() => self.expire_timers()?,
                Ok(()) = metadata.changed() => self.follow_metadata()?,
                command = commands.recv(), if has_handles => {
                    has_handles = command.is_some();
                    self.take_command(command);
                }
                Some(event) = self.streams.events.recv() => self.take_event(event)?,
                () = self.stall.changed() => self.renew_locks(),
            }
            for _ in 0..EVENTS_MAX {
                let Ok(event) = self.streams.events.try_recv() else { break };
                self.take_event(event)?;
            }
            while let Ok(command) = commands.try_recv() {
                self.take_command(Some(command));
            }
        }
    }

    /// Handles a command. `command` is `None` once the application has dropped the consumer and all jobs.
    fn take_command(&mut self, command: Option<Command>) {
        self.stall.activity.note();
        match command {
            Some(Command::Settle(settlement)) => self.held.settle(settlement),
            Some(Command::SettleAll(all)) => all.into_iter().for_each(|settlement| self.held.settle(settlement)),
            Some(Command::Request(records)) => *self.settings.requested.get_or_insert(0) += records,
            Some(Command::Forwarded(ids)) => self.held.note_forwarded(ids),
            Some(Command::Withdraw(reply)) => (self.settings.requested, self.withdrawal) = (Some(0), Some(reply)),
            Some(Command::Stop) => {
                self.is_stopped = true;
                self.held.count_refusals();
            }
            Some(Command::Close) | None => self.start_closing(),
        }
    }

    /// Starts a round of renewals, and schedules the next.
    fn renew_locks(&mut self) {
        if self.settings.auto_renew
            && !self.stall.is_stalled()
            && let Some(lock) = self.held.renew_all()
        {
            self.renew_within(lock);
        }
    }

    /// A proxy member does not warn, because its jobs are those of another client.
    fn warn_of_lost_locks(&mut self) {
        let count = self.held.take_lost();
        if count > 0 && self.settings.requested.is_none() {
            events::locks_lost(self.queue.name(), count);
        }
    }

    fn start_closing(&mut self) {
        self.is_closing = true;
        self.start_timer(Timer::Close, CLOSE_TIMEOUT);
    }

    /// Passes the next suspect to the consumer, if it is its turn.
    fn pass_suspect(&mut self) {
        if self.is_stopped {
            self.suspects.release();
        } else if let Some(job) = self.suspects.take_due(&self.held) {
            // Sending fails if the consumer is stopped. The job is then dropped, which releases its record.
            drop(self.deliveries.send(Ok(vec![job])));
        }
    }

    /// Sends the pending settlements, and then grants the brokers credit for the part of the prefetch that is now free.
    fn send(&mut self) {
        let wants_records = !self.is_stopped && !self.stall.is_stalled();
        let Self { streams, credits, held, routes, leaders, paused, .. } = self;
        // Dropping the sender answers.
        self.withdrawal.take_if(|_| !streams.brokers().into_iter().any(|broker| credits.has_unused(broker)));
        if !wants_records || self.settings.requested == Some(0) {
            // Take back the credit before the code below releases records. Otherwise the brokers could redeliver the
            // released records to this same consumer.
            credits.withdraw(|broker, step| streams.send(broker, step));
        }
        let route = |partition: u32| {
            let (leader, _) = (*routes.get(partition as usize)?)?;
            (streams.address(leader).is_some() && !paused.contains(&partition)).then_some(leader)
        };
        held.flush(route, |broker, message| streams.send(broker, Step::Settle(message)));
        if wants_records {
            let free = self.settings.prefetch.saturating_sub(held.used_slots());
            let slots = self.settings.requested.unwrap_or(free) as u64;
            credits.grant(slots, |broker| leaders.contains(&broker), |broker, step| streams.send(broker, step));
        }
    }

    /// Updates the routes, and opens the missing streams.
    fn follow_metadata(&mut self) -> Result<(), QueueError> {
        let snapshot = self.queue.cluster.metadata.current();
        if let Some(error) = snapshot.replacement() {
            return Err(error.clone().into());
        }
        let topic = self.queue.known_topic()?;
        if self.topic_id.replace(topic.id) != Some(topic.id) {
            self.held.reset_lock_ids();
        }
        self.routes.resize(topic.partitions.len(), None);
        for (number, partition) in (0_u32..).zip(&topic.partitions) {
            let route = partition.leader.map(|leader| (leader, partition.leader_epoch));
            if let Some((leader, _)) = route.filter(|_| route != self.routes[number as usize]) {
                self.routes[number as usize] = route;
                self.paused.remove(&number);
                self.held.renew(number);
                self.timers.remove(&Timer::Reconnect(leader));
            }
            if partition.leader.and_then(|leader| snapshot.address(leader)).is_none() {
                self.note_outage(&format_args!("waiting for the leader of {}/{number}", topic.name));
                self.back_off(Timer::Retry);
            }
        }
        let leaders: BTreeSet<BrokerId> = self.routes.iter().flatten().map(|(leader, _)| *leader).collect();
        for &former in self.leaders.iter().filter(|broker| !leaders.contains(broker)) {
            if let Some(grace) = Unanswered::RepeatableWrites.grace() {
                self.timers.insert(Timer::FormerLeader(former), Instant::now() + grace);
            }
        }
        self.leaders = leaders;
        for broker in self.streams.brokers() {
            if self.streams.address(broker) != snapshot.address(broker) {
                self.close_stream(broker);
            }
        }
        let mut brokers = self.leaders.clone();
        brokers.extend(topic.partitions.iter().flat_map(|partition| partition.replicas.iter().copied()));
        for broker in brokers {
            let is_due = self.streams.address(broker).is_none() && !self.timers.contains_key(&Timer::Reconnect(broker));
            if let Some(address) = snapshot.address(broker).filter(|_| is_due) {
                self.open_stream(broker, Arc::clone(address));
            }
        }
        self.end_outage_if_connected();
        Ok(())
    }

    /// Warns if the failures last. A proxy member does not, because a broker runs thousands of them.
    fn note_outage(&mut self, cause: &dyn Display) {
        if self.settings.requested.is_none() {
            self.outage.note_failure("queue member", cause);
        }
    }

    /// Ends an outage once each partition has a leader that works, so that brief outages do not add up to a long one.
    fn end_outage_if_connected(&mut self) {
        let works = |leader: &BrokerId| self.streams.address(*leader).is_some() && !self.failed.contains(leader);
        if self.routes.iter().all(Option::is_some) && self.leaders.iter().all(works) {
            self.outage.end("queue member");
        }
    }

    fn open_stream(&mut self, broker: BrokerId, address: Arc<str>) {
        let MemberSettings { member_id, client_id, prefetch, bytes_max, auto_renew, priority, .. } =
            self.settings.clone();
        // Renewals say which records are started. With a prefetch of 1, no record waits behind another.
        let reports_starts = auto_renew && prefetch > 1;
        let queue = self.queue.name().to_owned();
        let acquired = self.held.acquired();
        // The request that opens the stream reports the held locks, but the broker does not answer it. Renew the locks
        // as well, because the answer to a renewal shows which of them were lost while disconnected.
        for run in &acquired {
            if self.leader(run.partition) == Some(broker) {
                self.held.renew(run.partition);
            }
        }
        let open = v1::ConsumeOpen {
            queue,
            member_id,
            client_id,
            acquired,
            bytes_max,
            reports_starts,
            detached: false,
            priority,
        };
        self.streams.open(broker, address, open);
        self.credits.open(broker);
    }

    fn close_stream(&mut self, broker: BrokerId) {
        self.streams.close(broker);
        self.credits.close(broker);
        self.held.lose_stream(broker);
    }

    fn leader(&self, partition: u32) -> Option<BrokerId> {
        self.routes.get(partition as usize)?.map(|(leader, _)| leader)
    }

    fn take_event(&mut self, event: Event) -> Result<(), QueueError> {
        if !self.streams.is_current(&event) {
            return Ok(());
        }
        let broker = event.broker;
        match event.message {
            Ok(message) => {
                if self.failed.remove(&broker) {
                    self.end_outage_if_connected();
                }
                self.take_message(broker, message);
            }
            Err(error) => {
                if error.is_retriable() {
                    events::stream_lost("queue member", &error);
                }
                self.failed.insert(broker);
                self.close_stream(broker);
                self.back_off(Timer::Reconnect(broker));
                // Only an error from a leader can be fatal. A follower may refuse the stream merely because it has not
                // learned of a new queue yet.
                if self.leaders.contains(&broker) {
                    match error {
                        error if error.is_retriable() => {
                            self.note_outage(&error);
                            self.refresh(None);
                        }
                        CallError::Refused { error, .. } => return Err(QueueError::Refused(error)),
                        error => return Err(error.into()),
                    }
                }
            }
        }
        Ok(())
    }

    fn take_message(&mut self, broker: BrokerId, message: v1::ConsumeResponse) {
        self.credits.receive(broker, &message);
        let mut jobs = self.take_records(broker, message.records);
        if let Some(requested) = &mut self.settings.requested {
            *requested = requested.saturating_sub(jobs.len());
        } else if self.settings.auto_renew {
            // Without renewals, the lock of a waiting suspect would expire.
            self.suspects.hold_back(&mut jobs);
        }
        for (records, why) in [(message.revoked, Interruption::Revoked), (message.cancelled, Interruption::Cancelled)] {
            for v1::RevokedRecord { partition, offset, lock_id } in records {
                self.held.interrupt(DeliveryId { partition, offset, lock_id }, why);
            }
        }
        for result in message.settled {
            for (partition, error) in self.held.answered(broker, result) {
                if let Some(leader) = error.leader() {
                    self.queue.cluster.metadata.take_hint(&self.queue.topic, PartitionId::new(partition), leader);
                }
                if self.leader(partition) == Some(broker) {
                    self.paused.insert(partition);
                    self.back_off(Timer::Retry);
                }
            }
        }
        if message.leadership_changed {
            self.held.announce().into_iter().for_each(|locks| self.streams.send(broker, Step::Settle(locks)));
            self.paused.clear();
            self.refresh(Some(broker));
            // Schedule a second metadata refresh, because the broker may not know the new leaders yet.
            self.back_off(Timer::Retry);
        } else if message.has_available && !self.leaders.contains(&broker) {
            self.refresh(Some(broker));
        }
        if !jobs.is_empty() {
            // Sending fails if the consumer is stopped. The jobs are then dropped, which releases their records.
            drop(self.deliveries.send(Ok(jobs)));
        }
    }

    fn take_records(&mut self, broker: BrokerId, records: Vec<v1::DeliveredRecord>) -> Vec<Job> {
        // If the application has dropped the consumer and all jobs, ignore the records. This task is about to leave the
        // queue, which releases them.
        let Some(commands) = self.commands.upgrade() else { return Vec::new() };
        if let Some(lock_ms) = records.iter().map(|record| record.lock_ms).min() {
            self.renew_within(Duration::from_millis(lock_ms.into()));
        }
        let mut jobs = Vec::with_capacity(records.len());
        let mut is_misrouted = false;
        for mut record in records {
            // The record did not come from the cached leader, so either that broker is a former leader or the cache is
            // stale. Renew the lock, so that the current leader knows of it in both cases.
            if self.leader(record.partition) != Some(broker) {
                self.held.renew(record.partition);
                is_misrouted = true;
            }
            let content = record.record.as_mut().filter(|_| self.settings.requested.is_some()).map(|content| {
                Box::new(std::mem::replace(content, v1::Record { offset: content.offset, ..v1::Record::default() }))
            });
            let context = JobContext::new(&self.queue.topic, record);
            if self.held.deliver(broker, &context) {
                jobs.push(Job::new(context, content, commands.clone()));
            }
        }
        if is_misrouted {
            self.refresh(Some(broker));
            self.back_off(Timer::Retry);
        }
        jobs
    }

    fn expire_timers(&mut self) -> Result<(), QueueError> {
        let now = Instant::now();
        let expired: Vec<Timer> = self.timers.iter().filter(|(_, due)| **due <= now).map(|(timer, _)| *timer).collect();
        self.timers.retain(|_, due| *due > now);
        for timer in expired {
            match timer {
                Timer::Renew => self.renew_locks(),
                Timer::Retry => {
                    self.paused.clear();
                    self.refresh(None);
                }
                Timer::FormerLeader(broker) => {
                    let is_stuck = self.credits.has_unused(broker) || self.held.awaits(broker);
                    if is_stuck && !self.leaders.contains(&broker) {
                        self.close_stream(broker);
                    }
                }
                Timer::Reconnect(_) | Timer::Close => {}
            }
        }
        self.follow_metadata()
    }

    /// Schedules the renewal of all locks. `lock` is the lock duration.
    fn renew_within(&mut self, lock: Duration) {
        if self.settings.auto_renew {
            self.start_timer(Timer::Renew, (lock / ROUNDS_PER_LOCK).max(RENEWAL_INTERVAL_MIN));
        }
    }

    /// Sets a timer to fire after `delay`. If the timer is already set to fire earlier, it stays unchanged.
    fn start_timer(&mut self, timer: Timer, delay: Duration) {
        let due = Instant::now() + delay;
        let set = self.timers.entry(timer).or_insert_with(|| due);
        *set = due.min(*set);
    }

    /// Sets a timer to fire after its next backoff delay. Does nothing if the timer is already running.
    fn back_off(&mut self, timer: Timer) {
        self.timers.entry(timer).or_insert_with(|| {
            let recent = self.retries.get(&timer).filter(|(_, last)| last.elapsed() < BACKOFF_RESET);
            let retries = recent.map_or(1, |(retries, _)| retries.saturating_add(1));
            let due = Instant::now() + self.queue.cluster.backoff.random_delay(retries);
            self.retries.insert(timer, (retries, due));
            due
        });
    }

    /// Requests new metadata, preferably from the broker `from`, which has just sent a message.
    fn refresh(&self, from: Option<BrokerId>) {
        let address = from.and_then(|broker| self.streams.address(broker)).cloned();
        self.queue.cluster.metadata.refresh_soon_from((*self.queue.topic).clone(), address);
    }
}
