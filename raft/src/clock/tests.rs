//! The clock of one broker, with made-up clocks of the others.

use tidelog_log::environment::simulated::SimulatedEnvironment;

use super::*;

const DAY_MS: i64 = 86_400_000;
const DAY: Duration = Duration::from_secs(86_400);

/// A broker's clock. All times are given as their distance from the true time.
struct Broker {
    machine: SimulatedEnvironment,
    clock: ClusterClock,
    broker_count: usize,
}

impl Broker {
    fn one_of(broker_count: usize) -> Self {
        let machine = SimulatedEnvironment::new(1);
        Self { clock: ClusterClock::new(Arc::new(machine.clone())), machine, broker_count }
    }

    fn true_ms(&self) -> i64 {
        -self.clock.origin_of(0)
    }

    fn comparison(&self, others_ms: &[i64]) -> Comparison {
        Comparison {
            origins: others_ms.to_vec(),
            agreed_origins: Vec::new(),
            lists: Vec::new(),
            broker_count: self.broker_count,
            is_serving: true,
            requires_lost_time: true,
        }
    }

    /// Returns the confirmed time after a comparison.
    fn compare(&self, own_ms: i64, others_ms: &[i64]) -> Option<i64> {
        self.machine.set_now_ms(self.true_ms() + own_ms);
        self.clock.compare(self.comparison(others_ms));
        self.clock.confirmed().map(|time| time.ms() - self.true_ms())
    }

    /// Returns by how much the last day is extended.
    fn lost_ms(&self) -> u64 {
        self.clock.running().unwrap().extended_ms(DAY_MS.unsigned_abs()) - DAY_MS.unsigned_abs()
    }

    /// Returns a broker that has always run until now.
    fn restarted(broker_count: usize) -> Self {
        let broker = Self::one_of(broker_count);
        broker.clock.recall(Some(LostTime::none_until(broker.true_ms())));
        broker
    }
}

#[test]
fn no_time_is_confirmed_without_a_majority() {
    let broker = Broker::one_of(5);
    assert_eq!(broker.compare(DAY_MS, &[DAY_MS]), None);
    assert_eq!(broker.clock.doubt(), Some(ClockDoubt::NoMajority));
    assert_eq!(broker.compare(DAY_MS, &[DAY_MS, 0, 0, 0]), Some(0));
    assert_eq!(broker.clock.local_deviation_ms(), DAY_MS);
}

#[test]
fn of_two_clocks_the_one_nearest_to_the_last_agreed_time_counts() {
    for (own_ms, other_ms) in [(DAY_MS, 0), (0, DAY_MS), (-DAY_MS, 0), (0, -DAY_MS)] {
        let broker = Broker::restarted(3);
        broker.machine.advance(DAY / 4);
        assert_eq!(broker.compare(own_ms, &[other_ms]), Some(0));
        assert_eq!(broker.clock.doubt(), Some(ClockDoubt::Disagreement { by_ms: DAY_MS.unsigned_abs() }));
        assert_eq!(broker.compare(own_ms, &[other_ms, 0]), Some(0));
        assert_eq!(broker.clock.doubt(), None);
    }
}

#[test]
fn a_new_broker_takes_the_last_agreed_time_from_another_or_else_the_earlier_clock() {
    assert_eq!(Broker::one_of(3).compare(DAY_MS, &[0]), Some(0));

    let broker = Broker::one_of(3);
    broker.machine.set_now_ms(broker.true_ms() - DAY_MS);
    let lists = vec![LostTime::none_until(broker.true_ms())];
    broker.clock.compare(Comparison { lists, ..broker.comparison(&[0]) });
    assert_eq!(broker.clock.now_ms(), broker.true_ms());
}

/// Regression: behind a cut, a leader stamped records by the earlier clock, while the others counted that time as age.
#[test]
fn a_broker_in_doubt_follows_one_that_hears_a_majority() {
    let broker = Broker::one_of(3);
    assert_eq!(broker.compare(0, &[-DAY_MS]), Some(-DAY_MS));
    assert_eq!(broker.clock.agreed_ms(), None);

    broker.clock.compare(Comparison { agreed_origins: vec![0], ..broker.comparison(&[-DAY_MS]) });
    assert_eq!(broker.clock.now_ms(), broker.true_ms());
    assert_eq!(broker.compare(0, &[0]), Some(0));
    assert_eq!(broker.clock.agreed_ms(), Some(broker.true_ms()));
}

#[test]
fn one_clock_never_moves_a_confirmed_time() {
    for wrong_ms in [DAY_MS, -DAY_MS, 1_000] {
        let broker = Broker::one_of(3);
        broker.compare(0, &[0, 0]);
        broker.machine.set_now_ms(broker.true_ms() + wrong_ms);
        assert_eq!(broker.clock.now_ms(), broker.true_ms(), "before the next comparison");
        for others_ms in [&[0, 0][..], &[0], &[]] {
            assert_eq!(broker.compare(wrong_ms, others_ms), Some(0));
            broker.machine.advance(DAY);
        }
        assert_eq!(broker.compare(0, &[wrong_ms]), Some(0));
    }
}

#[test]
fn a_jump_of_the_majority_is_followed_at_once_reported_and_lost() {
    let broker = Broker::restarted(1);
    let jumps = broker.clock.jumps();
    broker.compare(0, &[]);
    assert_eq!(broker.compare(900, &[]), Some(900));
    assert_eq!((broker.lost_ms(), jumps.has_changed().unwrap()), (0, false), "a small step");

    assert_eq!(broker.compare(900 + DAY_MS, &[]), Some(900 + DAY_MS));
    assert_eq!(broker.clock.doubt(), Some(ClockDoubt::Jump { by_ms: DAY_MS }));
    assert_eq!((broker.lost_ms(), jumps.has_changed().unwrap()), (DAY_MS.unsigned_abs(), true));

    assert_eq!(broker.compare(900, &[]), Some(900));
    assert_eq!(broker.lost_ms(), 0, "the correction takes the lost time back");
}

#[test]
fn a_pause_is_lost_before_the_next_comparison_and_so_is_the_time_without_a_majority() {
    let broker = Broker::restarted(3);
    broker.compare(0, &[0, 0]);
    broker.machine.advance(Duration::from_secs(60));
    assert_eq!(broker.lost_ms(), 60_000);
    broker.compare(0, &[]);
    broker.machine.advance(Duration::from_secs(1));
    broker.compare(0, &[0]);
    assert_eq!(broker.lost_ms(), 61_000);
}

#[test]
fn a_missing_list_keeps_all_records_unless_the_broker_was_just_upgraded() {
    for (requires_lost_time, kept_ms) in [(true, i64::MIN), (false, -DAY_MS - UPGRADE_DOWNTIME_MS)] {
        let broker = Broker::one_of(1);
        broker.machine.set_now_ms(0);
        broker.clock.recall(None);
        broker.clock.compare(Comparison { requires_lost_time, ..broker.comparison(&[]) });
        assert_eq!(broker.clock.running().unwrap().before(DAY), kept_ms);
    }
}
