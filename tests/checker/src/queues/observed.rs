//! Collects the events of a history by queue, record and member.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fmt;

use super::timeline::Point;
use crate::anomalies::{Anomalies, Rule};
use crate::history::{Action, History, Operation, Outcome, Value};
use crate::logs::Logs;
use crate::queue_events::{Content, Delivered, Description, Policy, QueueEvent, Settle, Status, Verb};

/// A queue as all clients observed it.
#[derive(Debug)]
pub(super) struct Queue<'a> {
    pub(super) policy: &'a Policy,
    /// All records of the queue's topic, by partition and offset.
    pub(super) records: BTreeMap<(&'a str, u64), Record<'a>>,
    /// The members of the queue, by process ID.
    pub(super) members: BTreeMap<u64, Member>,
    /// The counts that the queue reported for its partitions, each paired with the leader that reported them.
    pub(super) descriptions: Vec<(Option<u32>, &'a Description)>,
    /// For each partition and leader epoch, a point in the history at which that leader was certainly still in charge.
    /// The point is when the producer sent the newest record that this leader delivered.
    led_until: HashMap<(&'a str, u64), Point>,
}

/// A record in one queue.
#[derive(Debug)]
pub(super) struct Record<'a> {
    queue: &'a str,
    pub(super) partition: &'a str,
    pub(super) offset: u64,
    pub(super) content: &'a Content,
    pub(super) sent: Point,
    /// When the producer received the acknowledgement; `None` if it received none.
    pub(super) acked: Option<Point>,
    pub(super) admission: Admission,
    /// The deliveries of the record, sorted by lock ID. That is the order in which leaders issued them.
    pub(super) deliveries: Vec<Delivery<'a>>,
    pub(super) dead_letters: Vec<&'a Content>,
    pub(super) status: Option<&'a Status>,
}

/// Whether a queue has to deliver a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Admission {
    Wanted,
    Filtered,
    Malformed,
    Duplicate,
}

#[derive(Debug)]
pub(super) struct Delivery<'a> {
    pub(super) event: &'a Delivered,
    pub(super) member: u64,
    pub(super) received: Point,
    pub(super) settlement: Option<Settlement<'a>>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Settlement<'a> {
    pub(super) event: &'a Settle,
    pub(super) begun: Point,
    /// When the queue confirmed the settlement; `None` if the queue refused it or did not answer.
    pub(super) confirmed: Option<Point>,
    is_refused: bool,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Member {
    pub(super) prefetch: usize,
    pub(super) renews: bool,
    pub(super) joined: Point,
    /// When the member crashed or began to leave.
    pub(super) ended: Option<Point>,
    pub(super) has_crashed: bool,
}

impl<'a> Record<'a> {
    /// Iterates over the settlements with this verb that may have had an effect.
    ///
    /// A refused settlement is included unless it is an accept. If a response is lost, the client resends the
    /// settlement, and the queue may refuse the copy although the original took effect. It never refuses the copy of a
    /// successful accept.
    pub(super) fn settlements(&self, verb: Verb) -> impl Iterator<Item = Settlement<'a>> {
        let all = self.deliveries.iter().filter_map(|delivery| delivery.settlement);
        all.filter(move |it| it.event.verb == verb && !(it.is_refused && verb == Verb::Accept))
    }

    /// Iterates over the accepts and rejects that may have had an effect.
    pub(super) fn final_settlements(&self) -> impl Iterator<Item = Settlement<'a>> {
        self.settlements(Verb::Accept).chain(self.settlements(Verb::Reject))
    }

    /// Returns when the first accept or reject was confirmed.
    pub(super) fn finished(&self) -> Option<Point> {
        self.final_settlements().filter_map(|it| it.confirmed).min()
    }

    pub(super) fn is_confirmed(&self, verb: Verb) -> bool {
        self.settlements(verb).any(|it| it.confirmed.is_some())
    }

    /// Iterates over the pairs of consecutive deliveries of this record.
    pub(super) fn redeliveries(&self) -> impl Iterator<Item = (&Delivery<'a>, &Delivery<'a>)> {
        self.deliveries.iter().zip(self.deliveries.iter().skip(1))
    }

    /// Returns the final state; empty if it was not recorded.
    pub(super) fn state(&self) -> &'a str {
        self.status.map_or("", |status| &status.state)
    }

    pub(super) fn cause(&self) -> Option<&'a str> {
        self.status?.cause.as_deref()
    }

    /// Returns whether the record had expired by the end of the run.
    pub(super) fn has_expired(&self) -> bool {
        self.content.expires_at().is_some_and(|at| self.status.is_none_or(|status| at <= status.clock_ms))
    }
}

impl fmt::Display for Record<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "queue {}, {}@{}", self.queue, self.partition, self.offset)
    }
}

impl fmt::Display for Delivery<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "attempt {} in line {}", self.event.attempt, self.received.line + 1)
    }
}

impl<'a> Queue<'a> {
    /// Returns whether the history has the final states and all dead letters.
    pub(super) fn is_inspected(&self) -> bool {
        !self.descriptions.is_empty()
    }

    /// Returns whether a delivery arrived after `point`, and came from a leader that knew every commit up to `point`.
    ///
    /// The arrival time alone does not prove this, because a deposed leader may still deliver. So the leader must also
    /// have delivered a record that was produced after `point`. A leader that was deposed before `point` could not have
    /// committed such a record.
    pub(super) fn follows(&self, delivery: &Delivery<'a>, point: Point) -> bool {
        let led_until = self.led_until.get(&(delivery.event.partition.as_str(), delivery.event.epoch));
        delivery.received > point && led_until.is_some_and(|until| *until > point)
    }

    /// Returns the time until which the member certainly holds the lock of this delivery, unless there is a fault.
    pub(super) fn locked_until_ms(&self, delivery: &Delivery<'_>) -> u64 {
        let Policy { lock_ms, lock_max_ms, reconnect_timeout_ms, latency_max_ms, .. } = *self.policy;
        let Some(member) = self.members.get(&delivery.member) else { return 0 };
        let after = |ms: u64| (delivery.received.ms + ms).saturating_sub(latency_max_ms);
        let expiry_ms = after(if member.renews { lock_max_ms } else { lock_ms });
        expiry_ms.min(match member.ended {
            None => u64::MAX,
            Some(crash) if member.has_crashed => {
                (crash.ms + reconnect_timeout_ms).saturating_sub(latency_max_ms).min(after(lock_ms)).max(crash.ms)
            }
            Some(leave) => leave.ms,
        })
    }

    /// Returns the settlement of a delivery if the queue confirmed it before the lock could expire.
    pub(super) fn timely_settlement(&self, delivery: &Delivery<'a>) -> Option<Settlement<'a>> {
        delivery.settlement.filter(|it| it.confirmed.is_some_and(|at| at.ms < self.locked_until_ms(delivery)))
    }

    /// Groups the records into sequences that the queue must deliver in order. An ordered queue has one sequence per
    /// key. Any other record is a sequence of its own.
    pub(super) fn sequences(&self) -> Vec<Vec<&Record<'a>>> {
        let (mut single, mut by_key) = (Vec::new(), BTreeMap::<_, Vec<_>>::new());
        for record in self.records.values().filter(|record| record.admission == Admission::Wanted) {
            match record.content.key.as_deref().filter(|_| self.policy.is_ordered) {
                Some(key) => by_key.entry((record.partition, key)).or_default().push(record),
                None => single.push(vec![record]),
            }
        }
        single.extend(by_key.into_values());
        single
    }

    /// Adds an event. Returns `None` if it names a record or a delivery that does not exist.
    fn add(&mut self, operation: &Operation, event: &'a QueueEvent) -> Option<()> {
        let (name, process, now) = (&self.policy.queue, operation.process, Point::start(operation));
        match event {
            QueueEvent::Join { queue, prefetch, renews } if queue == name => {
                let member =
                    Member { prefetch: *prefetch, renews: *renews, joined: now, ended: None, has_crashed: false };
                self.members.insert(process, member);
            }
            QueueEvent::Leave => self.end_member(operation, false),
            QueueEvent::Deliver(event) if event.queue == *name => {
                let record = self.records.get_mut(&(event.partition.as_str(), event.offset))?;
                let place = record.deliveries.partition_point(|other| other.event.lock <= event.lock);
                record.deliveries.insert(place, Delivery { event, member: process, received: now, settlement: None });
                let until = self.led_until.entry((record.partition, event.epoch)).or_insert(record.sent);
                *until = record.sent.max(*until);
            }
            QueueEvent::Settle(event) if event.queue == *name => {
                let record = self.records.get_mut(&(event.partition.as_str(), event.offset))?;
                let delivery = record.deliveries.iter_mut().find(|delivery| delivery.event.lock == event.lock)?;
                let is_refused = operation.outcome == Outcome::Fail;
                delivery.settlement =
                    Some(Settlement { event, begun: now, confirmed: confirmed(operation), is_refused });
            }
            QueueEvent::DeadLetter { queue, content } if queue == name => {
                let (partition, offset) = content.header("tidelog-dlq-source")?.split_once('@')?;
                self.records.get_mut(&(partition, offset.parse().ok()?))?.dead_letters.push(content);
            }
            QueueEvent::Status(status) if status.queue == *name => {
                self.records.get_mut(&(status.partition.as_str(), status.offset))?.status = Some(status);
            }
            QueueEvent::Describe(event) if event.queue == *name => self.descriptions.push((operation.broker, event)),
            _ => {}
        }
        Some(())
    }

    fn end_member(&mut self, operation: &Operation, has_crashed: bool) {
        if let Some(member) = self.members.get_mut(&operation.process) {
            (member.ended, member.has_crashed) = (Some(Point::start(operation)), has_crashed);
        }
    }
}

/// Iterates over the events of all queues.
pub(super) fn events(history: &History) -> impl Iterator<Item = &QueueEvent> {
    history.operations.iter().filter_map(|operation| match &operation.action {
        Action::Queue(event) => Some(&**event),
        _ => None,
    })
}

/// Returns the contents of all sent records, by partition and value.
pub(super) fn submitted(history: &History) -> HashMap<(&str, Value), &Content> {
    let contents = events(history).filter_map(|event| match event {
        QueueEvent::Submit { partition, value, content } => Some(((partition.as_str(), *value), content)),
        _ => None,
    });
    contents.collect()
}

/// Collects the state of each queue from a history.
pub(super) fn gather<'a>(history: &'a History, logs: &Logs<'a>, anomalies: &mut Anomalies) -> Vec<Queue<'a>> {
    let mut queues = Vec::new();
    for event in events(history) {
        let QueueEvent::Create(policy) = event else { continue };
        let records = records(history, logs, policy);
        let mut queue =
            Queue { policy, records, members: BTreeMap::new(), descriptions: Vec::new(), led_until: HashMap::new() };
        // Unless every partition was read in full at the end of the run, a stored record may have no known offset.
        let is_complete = logs.values().all(|log| log.drained.is_some());
        for operation in &history.operations {
            if let Action::Crash = operation.action {
                queue.end_member(operation, true);
            } else if let Action::Queue(event) = &operation.action
                && queue.add(operation, event).is_none()
                && is_complete
            {
                let line = operation.begun + 1;
                anomalies
                    .add(Rule::QueuePhantom, || format!("queue {}: line {line} names no stored record", policy.queue));
            }
        }
        queues.push(queue);
    }
    queues
}

/// Lists the records of a queue's topic.
fn records<'a>(history: &'a History, logs: &Logs<'a>, policy: &'a Policy) -> BTreeMap<(&'a str, u64), Record<'a>> {
    let (contents, mut records) = (submitted(history), BTreeMap::new());
    for (&partition, log) in logs.iter().filter(|(name, _)| name.split('/').next() == Some(&policy.topic)) {
        let mut message_ids = HashSet::new();
        for &(offset, value) in &log.places {
            let Some((&content, send)) = contents.get(&(partition, value)).zip(log.sent.get(&value)) else { continue };
            let send = &history.operations[*send];
            let record = Record {
                queue: &policy.queue,
                partition,
                offset,
                content,
                sent: Point::start(send),
                acked: confirmed(send),
                admission: admit(policy, content, &mut message_ids),
                deliveries: Vec::new(),
                dead_letters: Vec::new(),
                status: None,
            };
            records.insert((partition, offset), record);
        }
    }
    records
}

/// Decides whether the queue has to deliver the next record of a partition. `message_ids` holds the IDs seen so far.
/// Assumes that the queue's deduplication window covers the whole history.
fn admit<'a>(policy: &Policy, content: &'a Content, message_ids: &mut HashSet<&'a str>) -> Admission {
    let is_match = policy.filter.as_ref().is_none_or(|(name, value)| content.header(name) == Some(value));
    // A record with the header `tidelog-only-for-queue` goes to the named queue only, regardless of the filter.
    if !content.header("tidelog-only-for-queue").map_or(is_match, |queue| queue == policy.queue) {
        Admission::Filtered
    } else if content.is_malformed() {
        Admission::Malformed
    } else if content.header("tidelog-message-id").is_some_and(|id| !message_ids.insert(id)) {
        Admission::Duplicate
    } else {
        Admission::Wanted
    }
}

fn confirmed(operation: &Operation) -> Option<Point> {
    (operation.outcome == Outcome::Ok).then(|| Point::end(operation))
}
