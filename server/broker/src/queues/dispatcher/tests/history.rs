//! Random histories of two queues in one partition, checked against the model.
//!
//! `TIDELOG_QUEUE_SEED` is the first seed, and `TIDELOG_QUEUE_SEEDS` the number of seeds.

use std::panic::catch_unwind;
use std::time::Duration;

use fastrand::Rng;
use tidelog_proto::api::v1::RecordAction::{self, Cancel, DeadLetter, Redrive, Reset, Settle};
use tidelog_proto::ids::{PartitionId, ProducerId};
use tidelog_raft::metadata::QueuePolicy;
use tidelog_raft::queues::{DeadLetterWriter, FailureCause, PartitionQueues, QueueChange, QueueNumber};
use tidelog_raft::transactions;

use super::leader::{ACCEPT, Delivery, Leader, REJECT, RETRY, START_MS, at, certain, policy};
use super::model::{FILTER, Model, Produced};
use crate::queues::dispatcher::{CleanUp, Outcome};

const STEPS: usize = 300;

/// The producers that accept records in transactions.
const PRODUCERS: [ProducerId; 2] = [ProducerId::new(1), ProducerId::new(2)];

/// A function that applies one random event to the queue with the given index.
type Event = fn(&mut History, usize);

/// The events that occur in every test run, each with its relative frequency.
const ROUTINE: [(usize, Event); 9] = [
    (4, History::produce),
    (8, History::read),
    (8, History::deliver),
    (10, History::settle),
    (3, History::renew),
    (2, |history, queue| history.queues[queue].leader.propose()),
    (6, |history, queue| _ = history.commit(queue)),
    (3, History::pass_time),
    (3, |history, queue| history.queues[queue].copy_dead(history.rng.usize(1..4), history.rng.u8(..4) > 0)),
];

/// Each test run enables a random half of these events, because some events would hide bugs that others expose.
const OPTIONAL: [(usize, Event); 17] = [
    (4, History::work_until_idle),
    (1, History::fail_over),
    (4, History::fail_over),
    (1, History::hand_over),
    (1, History::fail_over_to_another_clock),
    (1, |history, queue| history.queues[queue].fail_over(true)),
    (1, |history, queue| history.queues[queue].end_member(history.rng.usize(..3), history.rng.bool())),
    (5, |history, queue| history.change(queue, &[Reset, Redrive])),
    (4, |history, queue| history.change(queue, &[Cancel, Settle, DeadLetter])),
    (1, History::seek),
    (1, History::configure),
    (1, History::delete),
    (1, History::compact),
    (1, History::evict),
    (2, |history, queue| history.queues[queue].clean_up(CleanUp::default())),
    (3, History::end_change),
    (12, History::transact),
];

const CONFIGS: [(&str, &[&str]); 15] = [
    ("attempts_max", &["1", "2", "5", "none"]),
    ("backoff_ms", &["0", "100", "1s"]),
    ("backoff_max_ms", &["1s", "1m"]),
    ("dedup_window_ms", &["0", "300", "5m"]),
    ("filter", &["none", FILTER]),
    ("lock_ms", &["1s", "3s"]),
    ("lock_max_ms", &["1s", "4s"]),
    ("on_dead_letter", &["continue", "block"]),
    ("on_expiry", &["dead_letter", "drop"]),
    ("order", &["none", "key", "key"]),
    ("priority", &["false", "true"]),
    ("reconnect_timeout_ms", &["0", "2s"]),
    ("result_retention_ms", &["0", "1h"]),
    ("ttl_ms", &["none", "none", "3s"]),
    ("unsettled_max", &["10", "1000"]),
];

struct History {
    rng: Rng,
    queues: [Model; 2],
    /// For each queue, the deliveries that members believe they hold. Their locks may have ended.
    deliveries: [Vec<Delivery>; 2],
    /// A replica that applies the encoded changes of both queues, and restarts from snapshots.
    follower: PartitionQueues,
    /// The true time, from which the clock of a leader may differ.
    true_ms: i64,
    keys: u8,
    /// Each header that controls delivery is set on about one in this many records.
    header_rarity: u8,
}

#[test]
fn random_histories_agree_with_the_model() {
    let number = |name, default: u64| std::env::var(name).map_or(default, |number| number.parse().unwrap());
    let first = number("TIDELOG_QUEUE_SEED", 0);
    let seeds = first..first + number("TIDELOG_QUEUE_SEEDS", 200);
    let failed: Vec<u64> = seeds.filter(|seed| catch_unwind(|| History::new(*seed).run()).is_err()).take(5).collect();
    assert!(failed.is_empty(), "failed seeds: {failed:?}");
}

fn pick<T: Clone>(rng: &mut Rng, choices: &[T]) -> T {
    choices[rng.usize(..choices.len())].clone()
}

impl History {
    fn new(seed: u64) -> Self {
        let mut rng = Rng::with_seed(seed);
        let queues = [1, 2].map(|number| {
            let configs = CONFIGS.map(|(key, values)| format!("{key}={}", pick(&mut rng, values))).join(" ");
            Model::new(Leader::of(QueueNumber::new(number), policy(&configs)))
        });
        let (keys, header_rarity) = (pick(&mut rng, &[3, 12]), pick(&mut rng, &[3, 8, 100]));
        let (deliveries, follower) = Default::default();
        Self { rng, queues, deliveries, follower, true_ms: START_MS, keys, header_rarity }
    }

    fn run(mut self) {
        let events = ROUTINE.into_iter().chain(OPTIONAL.into_iter().filter(|_| self.rng.bool()));
        let events: Vec<Event> = events.flat_map(|(weight, event)| vec![event; weight]).collect();
        self.produce(0);
        for _ in 0..STEPS {
            let (event, queue) = (pick(&mut self.rng, &events), usize::from(self.rng.u8(..4) == 0));
            self.queues[queue].step();
            event(&mut self, queue);
        }
        (0..2).for_each(|queue| self.drain(queue));
    }

    fn produce(&mut self, _: usize) {
        for _ in 0..self.rng.u8(1..4) {
            let (rng, append_ms) = (&mut self.rng, self.true_ms);
            let mut header = |values| (rng.u8(..self.header_rarity) == 0).then(|| rng.i64(values));
            let produced = Produced {
                append_ms,
                deliver_ms: header(append_ms - 100..append_ms + 3000),
                expires_ms: header(append_ms - 100..append_ms + 5000),
                message_id: header(0..3),
                is_excluded: header(0..4) == Some(0),
                defect: header(0..4)
                    .filter(|kind| *kind == 0)
                    .map(|_| pick(rng, &[FailureCause::InvalidHeader, FailureCause::Undecodable])),
                key: (rng.u8(..5) > 0).then(|| rng.u8(..self.keys)),
                priority: rng.i64(0..3),
            };
            self.queues.iter_mut().for_each(|model| model.produce(produced));
        }
    }

    fn read(&mut self, queue: usize) {
        self.queues[queue].leader.read(self.rng.usize(1..12));
    }

    fn deliver(&mut self, queue: usize) {
        for _ in 0..self.rng.u8(1..4) {
            self.deliveries[queue].extend(self.queues[queue].deliver(self.rng.usize(..3)));
        }
    }

    fn settle(&mut self, queue: usize) {
        let Some(delivery) = self.rng.choice(&self.deliveries[queue]).copied() else {
            return;
        };
        let with_result = Outcome::Accept { result: Some("done".into()) };
        let with_delay = Outcome::Retry { delay: Some(Duration::from_millis(30)), reason: Some("busy".into()) };
        let outcome = pick(&mut self.rng, &[ACCEPT, ACCEPT, with_result, RETRY, with_delay, Outcome::Release, REJECT]);
        self.queues[queue].settle(delivery, outcome);
        // One time in three, keep the delivery as if the response had been lost, so that the member settles it again.
        if self.rng.u8(..3) > 0 {
            self.deliveries[queue].retain(|known| *known != delivery);
        }
    }

    fn transact(&mut self, queue: usize) {
        let (producer, model) = (pick(&mut self.rng, &PRODUCERS), &mut self.queues[queue]);
        match (self.rng.u8(..6), self.rng.choice(&self.deliveries[queue])) {
            (0, _) => model.end_transaction(producer, transactions::Outcome::of(self.rng.bool())),
            (1 | 2, _) | (_, None) => model.visit(),
            (_, Some(delivery)) => model.accept_in(producer, *delivery),
        }
    }

    fn renew(&mut self, queue: usize) {
        let member = self.rng.usize(..3);
        let held = self.deliveries[queue].iter().filter(|delivery| delivery.member == member);
        held.for_each(|delivery| self.queues[queue].renew(*delivery));
    }

    fn commit(&mut self, queue: usize) -> bool {
        let Some(change) = self.queues[queue].commit() else {
            return false;
        };
        let (decoded, index) = (QueueChange::decode(&change.encode()).unwrap(), self.queues[queue].leader.index);
        assert!(self.follower.apply(&decoded, index) && !self.follower.apply(&decoded, index), "Q10: applied once");
        if self.rng.u8(..8) == 0 {
            self.follower = PartitionQueues::decode(&self.follower.encode()).unwrap();
        }
        for (number, state) in self.queues.iter().flat_map(|model| model.leader.replicated.iter()) {
            assert_eq!(self.follower.get(number), Some(state), "Q10, Q12");
        }
        true
    }

    /// Forces later decisions into a separate commit, as if the size limit of a change had been reached. `set_writer`
    /// has that side effect.
    fn end_change(&mut self, queue: usize) {
        let writer = DeadLetterWriter { producer: ProducerId::new(1), partition: PartitionId::new(0) };
        self.queues[queue].leader.dispatcher.set_writer(writer);
    }

    fn work_until_idle(&mut self, queue: usize) {
        for _ in 0..1000 {
            let model = &mut self.queues[queue];
            model.step();
            if !model.leader.read(usize::MAX) && !self.commit(queue) {
                return self.queues[queue].check_idle();
            }
        }
        panic!("Q8: the dispatcher never rests");
    }

    fn pass_time(&mut self, _: usize) {
        let ms = pick(&mut self.rng, &[1, 20, 50, 250, 250, 400, 1000, 2000]);
        self.advance(ms);
    }

    fn advance(&mut self, ms: u64) {
        self.true_ms += ms.cast_signed();
        self.queues.iter_mut().for_each(|model| model.leader.advance(ms));
    }

    fn fail_over(&mut self, _: usize) {
        for queue in 0..2 {
            if self.rng.bool() {
                self.commit(queue);
            }
            self.queues[queue].fail_over(false);
            for _ in 0..self.rng.u8(..3) {
                self.renew(queue);
            }
        }
        // A new leader pauses deliveries for 250 ms. Skip the pause half of the time, or runs with many failovers would
        // hardly deliver anything.
        if self.rng.bool() {
            self.advance(250);
        }
    }

    fn fail_over_to_another_clock(&mut self, _: usize) {
        let clock_ms = self.true_ms + pick(&mut self.rng, &[0, 0, 700, -700, 3_600_000, -3_600_000]);
        for model in &mut self.queues {
            model.leader.now = certain(model.leader.now.instant, clock_ms);
            model.knows_all_ids = false;
            model.fail_over(false);
        }
    }

    /// Prepares a planned transfer of the leadership, which may then fail.
    fn hand_over(&mut self, _: usize) {
        for queue in 0..2 {
            self.queues[queue].hand_over();
            while self.commit(queue) {}
            self.queues[queue].check_stored_locks(Duration::ZERO);
        }
        if self.rng.u8(..4) > 0 {
            self.fail_over(0);
        }
    }

    /// Picks a random offset in the log, preferring recent ones.
    fn offset(&mut self) -> u64 {
        let end = self.queues[0].leader.log_end;
        let from = end.saturating_sub(pick(&mut self.rng, &[6, end]));
        self.rng.u64(from..end)
    }

    fn change(&mut self, queue: usize, actions: &[RecordAction]) {
        let offset = self.offset();
        self.queues[queue].change(offset, pick(&mut self.rng, actions));
    }

    fn seek(&mut self, queue: usize) {
        let leader = &mut self.queues[queue].leader;
        leader.dispatcher.seek(at(self.rng.u64(leader.log_start..=leader.log_end)));
    }

    fn configure(&mut self, queue: usize) {
        let (rng, model) = (&mut self.rng, &mut self.queues[queue]);
        model.configure(QueuePolicy {
            attempts_max: pick(rng, &[Some(1), Some(3), None]),
            blocks_on_dead_letter: rng.bool(),
            has_priority: rng.bool(),
            is_paused: rng.u8(..5) == 0,
            unsettled_max: pick(rng, &[10, 1000]),
            ..QueuePolicy::clone(&model.policy())
        });
    }

    fn delete(&mut self, _: usize) {
        let log_start = self.offset().min(self.offset());
        for model in &mut self.queues {
            model.leader.delete_below(log_start);
            model.knows_all_ids = false;
        }
    }

    fn compact(&mut self, _: usize) {
        let offset = self.offset();
        for model in &mut self.queues {
            model.leader.log.remove(&offset);
            model.knows_all_ids = false;
        }
    }

    fn evict(&mut self, queue: usize) {
        let (evict_below, results_before) = (at(self.offset().min(self.offset())), self.queues[queue].leader.index);
        let (is_abandoned, is_full) = (self.rng.u8(..4) == 0, self.rng.u8(..4) == 0);
        self.queues[queue].clean_up(CleanUp {
            evict_below,
            is_abandoned,
            results_before,
            is_full,
            ..CleanUp::default()
        });
    }

    /// Accepts all remaining records. Time passes only if the dispatcher has set a timer.
    fn drain(&mut self, queue: usize) {
        let model = &mut self.queues[queue];
        for producer in PRODUCERS {
            model.end_transaction(producer, transactions::Outcome::of(self.rng.bool()));
        }
        model.visit();
        model.configure(QueuePolicy { is_paused: false, ..QueuePolicy::clone(&model.policy()) });
        for _ in 0..1000 {
            self.work_until_idle(queue);
            let model = &mut self.queues[queue];
            let ticket = model.leader.dispatcher.ticket();
            while let Some(delivery) = model.deliver(0) {
                model.settle(delivery, ACCEPT);
            }
            model.copy_dead(usize::MAX, true);
            for offset in model.leader.stored().unsettled.keys() {
                if model.leader.dispatcher.status().is_blocking(*offset) {
                    model.change(offset.get(), pick(&mut self.rng, &[Settle, Redrive]));
                    model.change(offset.get(), Settle);
                }
            }
            if model.leader.dispatcher.ticket() == ticket {
                let Some(due) = model.leader.dispatcher.next_due(model.leader.now) else {
                    break;
                };
                model.leader.advance((due - model.leader.now.instant).as_millis().try_into().unwrap());
            }
        }
        self.queues[queue].leader.advance(86_400_000);
        self.queues[queue].clean_up(CleanUp::default());
        while self.commit(queue) {}
        self.queues[queue].check_drained();
    }
}
