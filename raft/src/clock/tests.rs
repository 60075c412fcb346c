//! The guarded clock of one broker, with made-up clocks of the others.

use tidelog_log::environment::simulated::SimulatedEnvironment;

use super::*;

const DAY_MS: i64 = 86_400_000;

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

    /// Returns the confirmed time, and the time for stamps.
    fn read(&self) -> (Option<i64>, i64) {
        (self.clock.confirmed().map(|time| time.ms() - self.true_ms()), self.clock.now_ms() - self.true_ms())
    }

    fn compare(&self, own_ms: i64, others_ms: &[i64]) -> (Option<i64>, i64) {
        self.machine.set_now_ms(self.true_ms() + own_ms);
        self.clock.compare(others_ms.to_vec(), &[], self.broker_count);
        self.read()
    }
}

#[test]
fn no_time_is_confirmed_without_a_majority() {
    let broker = Broker::one_of(5);
    assert_eq!(broker.clock.confirmed(), None);
    assert_eq!(broker.compare(DAY_MS, &[DAY_MS]), (None, DAY_MS));
    assert_eq!(broker.compare(DAY_MS, &[DAY_MS, 0, 0, 0]), (Some(0), 0));
    assert_eq!(broker.clock.local_deviation_ms(), DAY_MS);
}

#[test]
fn one_against_one_deletes_by_the_earlier_clock_and_stamps_by_the_later() {
    for (own_ms, other_ms) in [(DAY_MS, 0), (0, DAY_MS), (-DAY_MS, 0), (0, -DAY_MS)] {
        let broker = Broker::one_of(3);
        assert_eq!(broker.compare(own_ms, &[other_ms]), (Some(own_ms.min(other_ms)), own_ms.max(other_ms)));
        assert_eq!(broker.clock.doubt(), Some(ClockDoubt::Disagreement { by_ms: DAY_MS.unsigned_abs() }));
        assert_eq!(broker.compare(own_ms, &[other_ms, 0]), (Some(0), 0));
        assert_eq!(broker.clock.doubt(), None);
    }
}

#[test]
fn one_clock_never_moves_a_confirmed_time() {
    for wrong_ms in [DAY_MS, -DAY_MS, 1_000] {
        let broker = Broker::one_of(3);
        broker.compare(0, &[0, 0]);
        broker.machine.set_now_ms(broker.true_ms() + wrong_ms);
        assert_eq!(broker.read(), (Some(0), 0), "before the next comparison");
        for others_ms in [&[0, 0][..], &[0], &[]] {
            assert_eq!(broker.compare(wrong_ms, others_ms), (Some(0), 0));
            broker.machine.advance(DOUBT);
        }
        assert_eq!(broker.compare(0, &[wrong_ms]), (Some(0), 0));
    }
}

#[test]
fn outvoted_time_does_not_return_when_a_broker_goes_down() {
    let broker = Broker::one_of(3);
    broker.compare(DAY_MS, &[DAY_MS, 0]);
    assert_eq!(broker.compare(DAY_MS, &[0, 0]), (Some(0), DAY_MS));
    assert_eq!(broker.compare(DAY_MS, &[0]), (Some(0), DAY_MS));
}

#[test]
fn clocks_that_are_wrong_in_turn_confirm_no_wrong_time() {
    let broker = Broker::one_of(3);
    for (own_ms, other_ms) in [(0, DAY_MS), (DAY_MS, DAY_MS), (DAY_MS, 0), (0, 0)] {
        assert_eq!(broker.compare(own_ms, &[other_ms]), (Some(0), DAY_MS));
    }
    broker.machine.advance(SETTLING);
    assert_eq!(broker.compare(0, &[0]), (Some(0), 0));
}

#[test]
fn starting_broker_doubts_a_jump_that_the_others_have_not_followed() {
    for jump_ms in [DAY_MS, -DAY_MS] {
        let broker = Broker::one_of(3);
        broker.compare(jump_ms, &[]);
        broker.clock.compare(vec![jump_ms, 0], &[0, 0], 3);
        assert_eq!(broker.read(), (Some(jump_ms.min(0)), jump_ms.max(0)));
        assert_eq!(broker.clock.trusted_ms(), Some(broker.true_ms()));
        broker.machine.advance(DOUBT);
        for _ in 0..2 {
            broker.clock.compare(vec![jump_ms, 0], &[0, 0], 3);
            assert_eq!(broker.read(), (Some(jump_ms), jump_ms), "it does so only once");
        }
    }
}

#[test]
fn trusted_time_of_another_broker_ends_no_disagreement() {
    for trusted_ms in [DAY_MS, 2 * DAY_MS] {
        let broker = Broker::one_of(3);
        broker.compare(0, &[]);
        broker.clock.compare(vec![DAY_MS], &[trusted_ms], 3);
        assert_eq!(broker.read(), (Some(0), DAY_MS));
    }
}

#[test]
fn first_broker_passes_on_its_time_only_after_a_majority_has_agreed() {
    for own_ms in [0, DAY_MS] {
        let mut broker = Broker::one_of(1);
        broker.compare(own_ms, &[]);
        assert_eq!(broker.clock.trusted_ms(), None);
        broker.broker_count = 3;
        broker.compare(own_ms, &[0, 0]);
        assert_eq!(broker.clock.trusted_ms(), (own_ms == 0).then(|| broker.true_ms()));
    }
}

#[test]
fn single_broker_passes_on_the_time_before_its_jump() {
    let broker = Broker::one_of(1);
    broker.compare(0, &[]);
    broker.compare(DAY_MS, &[]);
    assert_eq!(broker.clock.trusted_ms(), Some(broker.true_ms()));
}

/// Returns a single broker that has restarted after a jump, with a wall clock that is then `own_ms` ahead.
fn restarted(jump_ms: i64, downtime: Duration, own_ms: i64) -> Broker {
    let mut broker = Broker::one_of(1);
    broker.compare(0, &[]);
    broker.compare(jump_ms, &[]);
    let reading = broker.clock.during_jump().expect("the clock doubts the jump");
    broker.machine.advance(downtime);
    broker.machine.set_now_ms(broker.true_ms() + own_ms);
    broker.clock = ClusterClock::new(Arc::new(broker.machine.clone()));
    broker.clock.recall(reading);
    broker
}

#[test]
fn restart_does_not_end_the_wait_after_a_jump() {
    for jump_ms in [DAY_MS, -DAY_MS] {
        let broker = restarted(jump_ms, DOUBT / 2, jump_ms);
        assert_eq!(broker.clock.trusted_ms(), Some(broker.true_ms()), "the first heartbeat passes it on");
        assert_eq!(broker.compare(jump_ms, &[]), (Some(jump_ms.min(0)), jump_ms.max(0)));
        broker.machine.advance(DOUBT);
        assert_eq!(broker.compare(jump_ms, &[]), (Some(jump_ms), jump_ms));
    }
}

#[test]
fn correction_of_a_small_jump_is_not_taken_for_downtime() {
    for jump_ms in [300_000, -300_000] {
        assert_eq!(restarted(jump_ms, SETTLING, 0).compare(0, &[]), (Some(0), 0));
    }
}

#[test]
fn jump_stays_in_doubt_while_the_brokers_stop_one_by_one() {
    for own_ms in [0, DAY_MS] {
        let broker = Broker::one_of(3);
        broker.compare(0, &[0, 0]);
        for others_ms in [&[DAY_MS - own_ms, DAY_MS][..], &[DAY_MS - own_ms], &[]] {
            assert_eq!(broker.compare(own_ms, others_ms), (Some(0), DAY_MS));
            assert!(broker.clock.during_jump().is_some());
        }
        assert_eq!(broker.compare(0, &[0]), (Some(0), 0));
    }
}

#[test]
fn large_jump_of_the_local_clock_is_stored_without_a_majority() {
    let broker = Broker::one_of(3);
    broker.compare(0, &[0, 0]);
    for (own_ms, is_stored) in [(DAY_MS, true), (-DAY_MS, true), (90_000, false), (0, false)] {
        assert_eq!(broker.compare(own_ms, &[0]), (Some(0), 0));
        assert_eq!(broker.clock.has_jumped(), is_stored);
    }
}

#[test]
fn small_step_back_during_the_downtime_is_no_correction() {
    let own_ms = 29 * DAY_MS;
    assert_eq!(restarted(30 * DAY_MS, Duration::ZERO, own_ms).compare(own_ms, &[]), (Some(0), own_ms));
}

#[test]
fn jump_that_was_corrected_or_outlasted_during_the_downtime_is_not_recalled() {
    for jump_ms in [DAY_MS, -DAY_MS] {
        assert_eq!(restarted(jump_ms, DOUBT / 2, 0).compare(0, &[]), (Some(0), 0));
        assert_eq!(restarted(jump_ms, DOUBT, jump_ms).compare(jump_ms, &[]), (Some(jump_ms), jump_ms));
    }
}

#[test]
fn jump_of_the_majority_is_followed_after_ten_minutes() {
    for jump_ms in [DAY_MS, -DAY_MS] {
        let broker = Broker::one_of(1);
        broker.compare(0, &[]);
        broker.compare(jump_ms / 2, &[]);
        for _ in 0..2 {
            broker.machine.advance(DOUBT / 2);
            assert_eq!(broker.compare(jump_ms, &[]), (Some(jump_ms.min(0)), jump_ms.max(0)));
        }
        broker.machine.advance(DOUBT / 2);
        assert_eq!(broker.compare(jump_ms, &[]), (Some(jump_ms), jump_ms));
        assert_eq!(broker.compare(jump_ms + 900, &[]), (Some(jump_ms + 900), jump_ms + 900), "a small step");
    }
}
