//! Delivers available records to the members that have asked for more.

use std::collections::VecDeque;
use std::time::Duration;

use tidelog_proto::api::v1;
use tidelog_proto::ids::{Offset, PartitionId};
use tidelog_raft::ReplicatedLog as _;
use tokio::time::Instant;

use super::QueueTask;
use crate::metrics::Metrics;
use crate::queues::dispatcher::{Notice, Now};
use crate::queues::record::QueuedRecord;

/// Maximum number of records that one member receives before the next member's turn. Members get runs of records
/// because they can settle consecutive offsets with a single item.
const TURN_RECORDS_MAX: usize = 128;

impl QueueTask {
    /// Delivers available records, round-robin over partitions and members. Returns the partitions with records that no
    /// member can take. If the rate limit stopped the deliveries, also returns when they can resume.
    pub(super) fn deliver(&mut self, now: Now) -> (Vec<PartitionId>, Option<Instant>) {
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
                        // Otherwise, the backlog of another partition could begin every pull.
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
                    let (partition, lock_id, bytes) = (number.get(), state.lock_id, record.bytes);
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
    pub(super) fn is_wanted(&self) -> bool {
        (self.members.has_room() || self.members.has_waiting_fetch()) && self.rate.allows()
    }

    /// Tells the dispatchers whether members wait, and lets them expire the records that none waits for.
    pub(super) fn note_demand(&mut self, now: Now) {
        let is_wanted = self.is_wanted();
        for led in self.led.values_mut() {
            led.dispatcher.note_demand(is_wanted, now);
            led.dispatcher.deliverable(now);
        }
    }

    /// Passes new lost time to the dispatchers. Call it before anything can expire at `now`.
    pub(super) fn note_standstills(&mut self, now: Now) {
        let running = self.node.clock().running();
        for led in self.led.values_mut() {
            led.dispatcher.note_cluster_time(running.clone(), led.group.reader().last_append_time_ms());
        }
        self.node.standstills.note_running(now.instant);
        for period in self.node.standstills.own(self.standstills_seen) {
            self.standstills_seen = period.end;
            self.led.values_mut().for_each(|led| led.dispatcher.note_outage(period.clone()));
            self.succession.note_broker_outage(&period);
        }
        self.note_outages();
    }

    /// Counts the new periods in which a partition had no majority as lost time. An isolated leader notices them in no
    /// other way, unless it has members.
    pub(super) fn note_outages(&mut self) {
        let Some(until) = self.node.standstills.last_down().filter(|until| *until > self.outages_seen) else { return };
        let since = std::mem::replace(&mut self.outages_seen, until);
        let metadata = self.metadata.borrow().clone();
        let partitions = metadata.topic(self.queue.topic_id).into_iter().flat_map(|topic| topic.partitions());
        for (identity, partition) in partitions.filter(|(identity, _)| self.watched.contains(&identity.partition)) {
            // During a move and after a forced recovery, the voters are not the assigned replicas.
            let brokers: Vec<_> = match self.led.get(&identity.partition) {
                Some(led) => led.group.voters().iter().map(|voter| voter.broker()).collect(),
                None => partition.replicas.iter().map(|replica| replica.broker()).collect(),
            };
            for period in self.node.standstills.without_majority(&brokers, since) {
                match self.led.get_mut(&identity.partition) {
                    Some(led) => led.dispatcher.note_outage(period),
                    None => self.succession.note_outage(identity.partition, period),
                }
            }
        }
    }

    /// Passes the revocations and cancellations of a partition to the members.
    pub(super) fn send_notices(&mut self, number: PartitionId) {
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

fn observe_wait(metrics: &Metrics, record: &QueuedRecord, now: Now) {
    let since_ms = record.terms.deliver_ms.unwrap_or(record.content.timestamp_ms);
    let seconds = Duration::from_millis(now.ms_since(since_ms)).as_secs_f64();
    metrics.queue_wait_seconds.observe(seconds);
    if record.terms.deliver_ms.is_some() {
        metrics.queue_schedule_lag_seconds.observe(seconds);
    }
}
