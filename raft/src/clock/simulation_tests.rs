//! Clusters of clocks under jumps, suspends, pauses, kills and replaced disks. `TIDELOG_SEED` repeats one run.
//!
//! Each broker stamps a record in every step, with its time alone, as on an idle log. No broker may ever find a record
//! older than it truly is, less 2 s for each fault since. Once the faults have ended, all records must age.

use std::sync::Arc;
use std::time::Duration;

use tidelog_log::environment::Environment as _;
use tidelog_log::environment::simulated::{Rng, SimulatedEnvironment};

use super::{ClusterClock, Comparison, LostTime, STEP_MAX_MS};

const STEP: Duration = Duration::from_secs(1);
const STEP_MS: i64 = 1000;
const HOUR_MS: i64 = 3_600_000;
const MONTH_MS: i64 = 720 * HOUR_MS;

/// The ages by which brokers delete.
const RETENTIONS_MS: [i64; 3] = [20_000, HOUR_MS, 7 * 24 * HOUR_MS];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Process {
    Running,
    /// By SIGSTOP, so that the monotonic clock runs on.
    Stopped,
    /// With its machine, whose monotonic clock stands still.
    Suspended,
    Down,
}

struct Broker {
    machine: SimulatedEnvironment,
    clock: ClusterClock,
    process: Process,
    /// How far the wall clock is ahead.
    error_ms: i64,
    stored: Option<LostTime>,
    stored_digest: Option<u32>,
    /// How many records it has replicated. It gets them over the links that also carry the heartbeats.
    record_count: usize,
}

struct Record {
    stamp_ms: i64,
    true_ms: i64,
    faults_before: i64,
}

struct Cluster {
    brokers: Vec<Broker>,
    records: Vec<Record>,
    true_ms: i64,
    faults: i64,
    seed: u64,
}

impl Broker {
    fn new() -> Self {
        let machine = SimulatedEnvironment::new(1);
        let clock = ClusterClock::new(Arc::new(machine.clone()));
        Self {
            machine,
            clock,
            process: Process::Running,
            error_ms: 0,
            stored: None,
            stored_digest: None,
            record_count: 0,
        }
    }

    fn resume(&mut self) {
        if self.process == Process::Down {
            self.clock = ClusterClock::new(Arc::new(self.machine.clone()));
            self.clock.recall(self.stored.clone());
            self.stored_digest = None;
        }
        self.process = Process::Running;
    }
}

impl Cluster {
    /// Returns a cluster that has run for years.
    fn new(count: usize, seed: u64) -> Self {
        let true_ms = 50 * 12 * MONTH_MS;
        let old = |_| Broker { stored: Some(LostTime::none_until(true_ms)), process: Process::Down, ..Broker::new() };
        let mut cluster =
            Self { brokers: (0..count).map(old).collect(), records: Vec::new(), true_ms, faults: 0, seed };
        cluster.brokers.iter_mut().for_each(Broker::resume);
        cluster.run(3);
        cluster
    }

    fn pass(&mut self, ms: i64) {
        self.true_ms += ms;
        for broker in &self.brokers {
            if broker.process != Process::Suspended {
                broker.machine.advance(Duration::from_millis(ms.unsigned_abs()));
            }
            broker.machine.set_now_ms(self.true_ms + broker.error_ms);
        }
    }

    fn running(&self) -> Vec<usize> {
        (0..self.brokers.len()).filter(|id| self.brokers[*id].process == Process::Running).collect()
    }

    fn has_majority(&self) -> bool {
        2 * self.running().len() > self.brokers.len()
    }

    fn run(&mut self, steps: u64) {
        for _ in 0..steps {
            self.pass(STEP_MS);
            self.check();
            self.exchange_heartbeats();
            self.check();
            for id in self.running() {
                self.stamp_and_store(id);
            }
            if self.has_majority() {
                for id in self.running() {
                    self.brokers[id].record_count = self.records.len();
                }
            }
        }
    }

    fn exchange_heartbeats(&self) {
        let running = self.running();
        let heartbeat = |id: &usize| (*id, self.brokers[*id].machine.now_ms(), self.brokers[*id].clock.lost_time());
        let heartbeats: Vec<_> = running.iter().map(heartbeat).collect();
        let agreed: Vec<_> = running.iter().map(|id| (*id, self.brokers[*id].clock.agreed_ms())).collect();
        for id in running {
            let clock = &self.brokers[id].clock;
            let agreed_ms = agreed.iter().filter(|(from, _)| *from != id).filter_map(|(_, time_ms)| *time_ms);
            let others = || heartbeats.iter().filter(|(from, ..)| *from != id);
            clock.compare(Comparison {
                origins: others().map(|(_, time_ms, _)| clock.origin_of(*time_ms)).collect(),
                agreed_origins: agreed_ms.map(|time_ms| clock.origin_of(time_ms)).collect(),
                lists: others().filter_map(|(.., list)| LostTime::decode(&list.encode())).collect(),
                broker_count: self.brokers.len(),
                is_serving: true,
                requires_lost_time: true,
            });
        }
    }

    fn stamp_and_store(&mut self, id: usize) {
        let has_majority = self.has_majority();
        let broker = &mut self.brokers[id];
        if has_majority {
            let stamp_ms = broker.clock.now_ms();
            self.records.push(Record { stamp_ms, true_ms: self.true_ms, faults_before: self.faults });
        }
        let digest = broker.clock.lost_time_digest();
        if digest.is_some() && (digest != broker.stored_digest || self.true_ms / STEP_MS % 5 == 0) {
            broker.stored = Some(broker.clock.lost_time());
            broker.stored_digest = digest;
        }
    }

    /// Checks each broker that could commit a deletion now.
    fn check(&self) {
        let running = self.running();
        if !self.has_majority() {
            return;
        }
        for broker in running.iter().map(|id| &self.brokers[*id]) {
            let Some(now) = broker.clock.running() else { continue };
            for retention_ms in RETENTIONS_MS {
                let due_ms = now.before(Duration::from_millis(retention_ms.unsigned_abs()));
                for record in self.records[..broker.record_count].iter().filter(|record| record.stamp_ms < due_ms) {
                    let slack_ms = STEP_MAX_MS.cast_signed() * (self.faults - record.faults_before + 1);
                    let age_ms = self.true_ms - record.true_ms;
                    assert!(age_ms + slack_ms >= retention_ms, "seed {}: {age_ms} of {retention_ms} ms", self.seed);
                }
            }
        }
    }

    fn inject(&mut self, rng: &mut Rng) {
        self.faults += 1;
        let count = self.brokers.len();
        let first = rng.index(count);
        let affected = if rng.percent(50) { 1 } else { 1 + rng.index(count) };
        let error_ms = [0, 0, 4000, -4000, HOUR_MS, -HOUR_MS, MONTH_MS, -MONTH_MS][rng.index(8)];
        let fault = rng.below(8);
        println!("{}: fault {fault} for {affected} of {count} from {first}, error {error_ms} ms", self.true_ms);
        for id in (first..first + affected).map(|id| id % count) {
            let others_running = self.running().iter().filter(|other| **other != id).count();
            let broker = &mut self.brokers[id];
            match fault {
                0 | 1 => broker.error_ms = error_ms,
                2 => broker.process = Process::Down,
                3 if broker.process == Process::Running => broker.process = Process::Stopped,
                4 if broker.process == Process::Running => broker.process = Process::Suspended,
                // The others must have a majority to take in a new replica.
                5 if id == first && 2 * others_running > count => {
                    *broker = Broker { error_ms: broker.error_ms, ..Broker::new() }
                }
                _ => broker.resume(),
            }
        }
        if self.running().is_empty() {
            self.pass([0, 3000, HOUR_MS, MONTH_MS][rng.index(4)]);
        }
    }

    fn heal(&mut self) {
        self.faults += 1;
        for broker in &mut self.brokers {
            broker.error_ms = 0;
            broker.resume();
        }
    }

    /// Returns for each broker how much of the last `age` is lost.
    fn lost_ms(&self, age: Duration) -> Vec<i64> {
        let age_ms = i64::try_from(age.as_millis()).unwrap();
        let lost_ms = |broker: &Broker| self.true_ms - age_ms - broker.clock.running().unwrap().before(age);
        self.brokers.iter().map(lost_ms).collect()
    }
}

#[test]
fn no_record_ages_faster_than_the_true_time_and_all_age_after_the_faults() {
    let chosen = std::env::var("TIDELOG_SEED").ok().map(|seed| seed.parse::<u64>().unwrap());
    for seed in chosen.map_or(0..2000, |seed| seed..seed + 1) {
        let mut rng = Rng::new(seed);
        let mut cluster = Cluster::new([1, 2, 3, 3, 3, 5][rng.index(6)], seed);
        for _ in 0..12 {
            cluster.inject(&mut rng);
            cluster.run(rng.below(8));
        }
        cluster.heal();
        cluster.run(25);
        assert!(cluster.brokers.iter().all(|broker| broker.clock.now_ms() == cluster.true_ms), "seed {seed}");
        assert!(cluster.lost_ms(20 * STEP).iter().all(|lost_ms| *lost_ms == 0), "seed {seed}");
    }
}

#[test]
fn no_time_is_lost_that_a_majority_has_seen() {
    for process in [Process::Stopped, Process::Suspended, Process::Down] {
        let mut cluster = Cluster::new(3, 0);
        for id in 0..3 {
            cluster.brokers[id].process = process;
            cluster.run(20);
            cluster.heal();
            cluster.run(2);
        }
        cluster.brokers[0] = Broker::new();
        cluster.run(2);
        assert_eq!(cluster.lost_ms(3600 * STEP), [0; 3]);
    }
}

#[test]
fn after_a_month_without_power_every_record_has_the_time_left_that_it_had() {
    let mut cluster = Cluster::new(3, 0);
    cluster.brokers.iter_mut().for_each(|broker| broker.process = Process::Down);
    cluster.pass(MONTH_MS);
    cluster.heal();
    cluster.run(2);
    let is_month = |lost_ms: &i64| (MONTH_MS..=MONTH_MS + 6 * STEP_MS).contains(lost_ms);
    assert!(cluster.lost_ms(3600 * STEP).iter().all(is_month));
}

#[test]
fn a_clock_that_steps_every_30_s_delays_ages_by_the_steps_only() {
    let mut cluster = Cluster::new(1, 0);
    for _ in 0..10 {
        cluster.brokers[0].process = Process::Suspended;
        cluster.pass(4000);
        cluster.heal();
        cluster.run(30);
        assert_eq!(cluster.brokers[0].clock.now_ms(), cluster.true_ms);
    }
    // The step of the simulation that contains a jump is lost with it.
    assert_eq!(cluster.lost_ms(3600 * STEP), [10 * (4000 + STEP_MS)]);
}
