//! Tracks the records that a queue consumer holds, and keeps each settlement until a broker has answered it. Does no
//! I/O and reads no clock.

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::time::Duration;

use tidelog_proto::api::v1;
use tidelog_proto::api::v1::settlement::Outcome;
use tidelog_proto::ids::BrokerId;

use crate::BrokerError;
use crate::queue::error::SettleError;
use crate::queue::job::command::{Reply, Settlement};
use crate::queue::job::context::{DeliveryId, Interruption, JobContext};
use crate::queue::job::outcome::{ACCEPT, RELEASE, RELEASE_UNSEEN, RENEW, RENEW_FORWARDED, RENEW_WAITING};

/// The maximum number of records in one settlement message: half of what brokers accept.
const MESSAGE_RECORDS_MAX: usize = 5_000;

/// A settlement message is full once the task results in it reach this total size.
const MESSAGE_RESULT_BYTES: usize = 1024 * 1024;

/// The maximum number of held records that a consumer may report in the first request of a stream.
const REPORTED_MAX: usize = 100_000;

/// How often a lock is renewed while it lasts: early enough to retry once before it expires.
pub(super) const ROUNDS_PER_LOCK: u32 = 3;

#[derive(Debug, Default)]
pub(super) struct Held {
    /// The jobs that are not settled yet. A prefetched job whose lock was revoked stays here, and counts against the
    /// prefetch, until the application skips it. Otherwise a stuck application would keep receiving records, let their
    /// locks expire, and use up their attempts.
    jobs: BTreeMap<DeliveryId, JobContext>,
    /// Settlements that are not sent yet, or must be sent again.
    unsent: Vec<Settlement>,
    /// The partitions whose locks still need renewing, once their leader is reachable.
    unrenewed: HashSet<u32>,
    /// The settlements in each unanswered message, with its broker and sequence number, oldest first.
    sent: VecDeque<((BrokerId, u64), Vec<Settlement>)>,
    last_sequence: u64,
    /// For each partition, the highest lock ID seen so far and the broker that issued it.
    newest: BTreeMap<u32, (u64, BrokerId)>,
    /// For each partition, the rounds of renewals that have started since its leader last confirmed or delivered a
    /// record. A partition without such rounds has no entry.
    unconfirmed_rounds: BTreeMap<u32, u32>,
    /// The number of refused outcomes whose answer the application did not ask for. `None` until the consumer stops,
    /// because an occasional lost lock in a long run is no failure of its shutdown.
    refused: Option<usize>,
    /// The number of started jobs whose locks were lost since [`Held::take_lost`].
    lost: usize,
}

impl Held {
    /// Returns how many records count against the prefetch. A record counts until its settlement is sent.
    pub(super) fn used_slots(&self) -> usize {
        self.jobs.len() + self.unsent.len()
    }

    /// Checks whether all settlements are answered.
    pub(super) fn is_settled(&self) -> bool {
        self.unsent.is_empty() && self.sent.is_empty()
    }

    /// Checks whether a delivery is unsettled, or its settlement is unanswered.
    pub(super) fn contains(&self, id: DeliveryId) -> bool {
        self.jobs.contains_key(&id) || self.unanswered().any(|settlement| settlement.id == id)
    }

    /// Returns and resets the number of jobs whose work does not count, because their locks were lost.
    pub(super) fn take_lost(&mut self) -> usize {
        std::mem::take(&mut self.lost)
    }

    /// Starts to count refused outcomes for [`Held::unconfirmed`].
    pub(super) fn count_refusals(&mut self) {
        self.refused.get_or_insert(0);
    }

    /// Returns the number of accepts, retries and rejections that are unanswered, or count as refused.
    pub(super) fn unconfirmed(&self) -> usize {
        self.unanswered().filter(|settlement| settlement.is_verdict()).count() + self.refused.unwrap_or(0)
    }

    /// Checks whether any settlement message sent to `broker` is still unanswered.
    pub(super) fn awaits(&self, broker: BrokerId) -> bool {
        self.sent.iter().any(|((to, _), _)| *to == broker)
    }

    /// Adds a delivered record. Returns `false`, and releases the record, if it comes from a former leader.
    pub(super) fn deliver(&mut self, broker: BrokerId, job: &JobContext) -> bool {
        let id = job.id();
        let newest = self.newest.entry(id.partition).or_insert((id.lock_id, broker));
        // A lower lock ID from a different broker means that the record comes from a former leader. Each broker
        // delivers in order, so a lower ID from the same broker means that the queue was recreated. Such a record is
        // valid.
        if id.lock_id < newest.0 && broker != newest.1 {
            self.unsent.push(Settlement::new(id, RELEASE_UNSEEN, Reply::None));
            return false;
        }
        *newest = (id.lock_id, broker);
        self.unconfirmed_rounds.remove(&id.partition);
        self.jobs.insert(id, job.clone());
        true
    }

    /// Forgets the lock IDs seen so far. Called when the topic has been deleted and created again.
    pub(super) fn reset_lock_ids(&mut self) {
        self.newest.clear();
    }

    /// Queues a settlement, to be sent to the partition's leader with the next message.
    pub(super) fn settle(&mut self, settlement: Settlement) {
        if !matches!(settlement.outcome, Outcome::Renew(_)) {
            let is_lost = self.jobs.remove(&settlement.id).is_none_or(|job| job.is_revoked());
            if is_lost && matches!(settlement, Settlement { outcome: Outcome::Release(_), reply: Reply::None, .. }) {
                return;
            }
        }
        self.unsent.push(settlement);
    }

    /// Queues a notice for the leaders that these records, unless they are settled, no longer take memory here.
    pub(super) fn note_forwarded(&mut self, ids: Vec<DeliveryId>) {
        let unsettled = ids.into_iter().filter(|id| self.jobs.contains_key(id));
        self.unsent.extend(unsettled.map(|id| Settlement::new(id, RENEW_FORWARDED, Reply::None)));
    }

    /// Interrupts a job, unless it is already settled.
    pub(super) fn interrupt(&mut self, id: DeliveryId, interruption: Interruption) {
        let Some(job) = self.jobs.get(&id).filter(|job| !job.is_revoked()) else { return };
        match (interruption, job.interrupt(interruption)) {
            (Interruption::Revoked, true) => {
                self.jobs.remove(&id);
                self.lost += 1;
            }
            // The application has not started this job and will skip it. Release the record now, so that the
            // cancellation completes without waiting for the application.
            (Interruption::Cancelled, false) => {
                job.interrupt(Interruption::Revoked);
                self.unsent.push(Settlement::new(id, RELEASE, Reply::None));
            }
            _ => {}
        }
    }

    /// Schedules the locks in a partition for renewal at the next `flush`. A renewal also informs a new leader of the
    /// locks.
    pub(super) fn renew(&mut self, partition: u32) {
        self.unrenewed.insert(partition);
    }

    /// Starts a round of renewals: schedules all locks for the next `flush`. Returns the shortest lock duration; `None`
    /// if no locks are held.
    ///
    /// Revokes the jobs whose locks must have expired, because no renewal was confirmed for as long as they last.
    /// Another member may be running them by now.
    pub(super) fn renew_all(&mut self) -> Option<Duration> {
        let locked = || self.jobs.iter().filter(|(_, job)| !job.is_revoked());
        let shortest = locked().map(|(_, job)| job.lock_duration()).min()?;
        let before = std::mem::take(&mut self.unconfirmed_rounds);
        let mut expired = Vec::new();
        for (id, job) in locked() {
            let rounds = before.get(&id.partition).copied().unwrap_or(0);
            self.unconfirmed_rounds.insert(id.partition, rounds.saturating_add(1));
            if shortest.saturating_mul(rounds) >= job.lock_duration() * ROUNDS_PER_LOCK {
                expired.push(*id);
            }
        }
        expired.into_iter().for_each(|id| self.interrupt(id, Interruption::Revoked));
        self.unrenewed.extend(self.jobs.keys().map(|id| id.partition));
        Some(shortest)
    }

    /// Sends the pending renewals and settlements. Skips partitions for which `route` returns no broker.
    pub(super) fn flush(
        &mut self,
        route: impl Fn(u32) -> Option<BrokerId>,
        mut send: impl FnMut(BrokerId, v1::Settlements),
    ) {
        let due: HashSet<u32> = self.unrenewed.extract_if(|partition| route(*partition).is_some()).collect();
        let renewals = if due.is_empty() { Vec::new() } else { self.renewals(|partition| due.contains(&partition)) };
        let mut ready = std::mem::take(&mut self.unsent);
        self.unsent.extend(ready.extract_if(.., |it| route(it.id.partition).is_none()));
        // Send the renewals first. A new leader learns of a lock from its renewal, and must know the lock before the
        // record is settled.
        for mut left in [renewals, ready] {
            sort(&mut left);
            while let Some(broker) = left.first().and_then(|first| route(first.id.partition)) {
                let settlements = take_message(&mut left, |partition| route(partition) == Some(broker));
                send(broker, self.message(&settlements));
                self.sent.push_back(((broker, self.last_sequence), settlements));
            }
        }
    }

    /// Returns messages that renew all held locks, to inform a broker that may have become a leader. The messages are
    /// not tracked, so the broker's answers are ignored.
    pub(super) fn announce(&mut self) -> Vec<v1::Settlements> {
        self.renewals(|_| true).chunks(MESSAGE_RECORDS_MAX).map(|renewals| self.message(renewals)).collect()
    }

    /// Returns all held locks, to be reported when a stream is opened. The broker ignores partitions that it does not
    /// lead.
    pub(super) fn acquired(&self) -> Vec<v1::AcquiredRecords> {
        let mut locks = self.renewals(|_| true);
        locks.truncate(REPORTED_MAX);
        let convert = |v1::Settlement { partition, offset, count, lock_id, .. }| v1::AcquiredRecords {
            partition,
            offset,
            count,
            lock_id,
        };
        items(&locks).into_iter().map(convert).collect()
    }

    /// Handles the answer of a broker. Returns the partitions with a retriable error; their settlements are sent again.
    pub(super) fn answered(&mut self, broker: BrokerId, result: v1::SettlementResult) -> BTreeMap<u32, BrokerError> {
        let refused = result.refused.into_iter();
        let mut refused: HashMap<(u32, u64), BrokerError> =
            refused.map(|item| ((item.partition, item.offset), item.error.unwrap_or_default().into())).collect();
        // A message is sorted by partition, so each insertion appends.
        let mut retried = BTreeMap::new();
        let place = self.sent.iter().position(|(message, _)| *message == (broker, result.sequence));
        let Some((_, settlements)) = place.and_then(|place| self.sent.remove(place)) else { return retried };
        for settlement in settlements {
            let id = settlement.id;
            // Most answers refuse nothing, and then no key is hashed.
            let error = if refused.is_empty() { None } else { refused.remove(&(id.partition, id.offset)) };
            match error {
                None => {
                    self.unconfirmed_rounds.remove(&id.partition);
                    settlement.reply.send(Ok(()));
                }
                Some(error) if error.is_retriable() => {
                    retried.insert(id.partition, error);
                    self.resend(settlement);
                }
                Some(error) => {
                    self.interrupt(id, Interruption::Revoked);
                    // The refusal may be about the transaction. The record must not wait for its lock to expire then.
                    if settlement.transaction.is_some() {
                        self.unsent.push(Settlement::new(id, RELEASE, Reply::None));
                    }
                    let is_unnoticed = settlement.is_verdict() && matches!(settlement.reply, Reply::None);
                    self.lost += usize::from(is_unnoticed);
                    self.refused = self.refused.map(|count| count + usize::from(is_unnoticed));
                    settlement.reply.send(Err(SettleError::Refused(error)));
                }
            }
        }
        retried
    }

    /// Handles the loss of the stream to `broker`: queues its unanswered settlements to be sent again.
    pub(super) fn lose_stream(&mut self, broker: BrokerId) {
        for ((to, sequence), settlements) in std::mem::take(&mut self.sent) {
            if to == broker {
                settlements.into_iter().for_each(|settlement| self.resend(settlement));
            } else {
                self.sent.push_back(((to, sequence), settlements));
            }
        }
    }

    fn unanswered(&self) -> impl Iterator<Item = &Settlement> {
        self.unsent.iter().chain(self.sent.iter().flat_map(|(_, sent)| sent))
    }

    fn resend(&mut self, settlement: Settlement) {
        self.renew(settlement.id.partition);
        if settlement.outcome == RENEW_FORWARDED {
            self.note_forwarded(vec![settlement.id]);
        } else if !matches!(settlement, Settlement { outcome: Outcome::Renew(_), reply: Reply::None, .. }) {
            self.unsent.push(settlement);
        }
    }

    /// Returns a renewal for each held lock in the partitions that `includes` selects, ordered by partition and offset.
    fn renewals(&self, includes: impl Fn(u32) -> bool) -> Vec<Settlement> {
        let jobs = self.jobs.iter().filter(|(_, job)| !job.is_revoked()).map(|(id, _)| *id);
        // Also renew a record's lock while its accept is in flight: the accept may have gone to a former leader that
        // never answers. Skip records with another outcome in flight, such as a release: if that outcome has taken
        // effect, a renewal could lock the record again.
        let accepted =
            self.sent.iter().flat_map(|(_, sent)| sent).filter(|sent| matches!(sent.outcome, Outcome::Accept(_)));
        let all = jobs.chain(self.unsent.iter().chain(accepted).map(|settlement| settlement.id));
        let ids = all.filter(|id| includes(id.partition));
        let outcome = |id| if self.jobs.get(&id).is_some_and(|job| !job.is_started()) { RENEW_WAITING } else { RENEW };
        let mut renewals: Vec<_> = ids.map(|id| Settlement::new(id, outcome(id), Reply::None)).collect();
        sort(&mut renewals);
        renewals.dedup_by_key(|it| it.id);
        renewals
    }

    fn message(&mut self, settlements: &[Settlement]) -> v1::Settlements {
        self.last_sequence += 1;
        v1::Settlements { sequence: self.last_sequence, items: items(settlements) }
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        for job in self.jobs.values() {
            job.interrupt(Interruption::Revoked);
        }
    }
}

/// Sorts settlements by delivery. Those of the same delivery keep their order. The rejects of a partition come last, and
/// keep their order too, which is that of their dead letters.
fn sort(settlements: &mut [Settlement]) {
    settlements.sort_by_key(|it| (it.id.partition, is_reject(it), (!is_reject(it)).then_some(it.id)));
}

const fn is_reject(settlement: &Settlement) -> bool {
    matches!(settlement.outcome, Outcome::Reject(_))
}

/// Removes and returns as many settlements from the sorted list `left` as fit into one message. Takes only the
/// partitions that `includes` selects.
fn take_message(left: &mut Vec<Settlement>, includes: impl Fn(u32) -> bool) -> Vec<Settlement> {
    let mut count = 0;
    let mut bytes = 0;
    let mut last = None;
    // Without rejects, the settlements of a record are neighbours, and no key is hashed.
    let mut taken = left.iter().any(is_reject).then(HashSet::new);
    let is_deferred = |it: &mut Settlement| {
        let record = Some((it.id.partition, it.id.offset));
        // A second settlement of the same record waits for the next message. The broker's answer identifies settlements
        // only by partition and offset, so it could not tell the two apart.
        if count == MESSAGE_RECORDS_MAX || bytes >= MESSAGE_RESULT_BYTES || record == last || !includes(it.id.partition)
        {
            return true;
        }
        if taken.as_mut().is_some_and(|taken| !taken.insert(record)) {
            return true;
        }
        if let Outcome::Accept(v1::Accept { result: Some(result) }) = &it.outcome {
            bytes += result.len();
        }
        count += 1;
        last = record;
        false
    };
    let deferred = left.extract_if(.., is_deferred).collect();
    std::mem::replace(left, deferred)
}

/// Converts settlements to message items. A run with consecutive offsets, consecutive lock IDs and the same outcome
/// becomes one item. An accept that carries a task result always gets its own item.
fn items(settlements: &[Settlement]) -> Vec<v1::Settlement> {
    let continues = |last: &Settlement, next: &Settlement| {
        let DeliveryId { partition, offset, lock_id } = last.id;
        next.id == DeliveryId { partition, offset: offset.wrapping_add(1), lock_id: lock_id.wrapping_add(1) }
            && next.outcome == last.outcome
            && next.transaction == last.transaction
            && (next.outcome == ACCEPT || !matches!(next.outcome, Outcome::Accept(_)))
    };
    let item = |run: &[Settlement]| {
        let DeliveryId { partition, offset, lock_id } = run[0].id;
        let count = u32::try_from(run.len()).unwrap_or(u32::MAX);
        let transaction = run[0].transaction.as_deref().cloned();
        v1::Settlement { partition, offset, count, lock_id, outcome: Some(run[0].outcome.clone()), transaction }
    };
    settlements.chunk_by(continues).map(item).collect()
}
