//! Decides how often and when a record is delivered again.

use std::sync::Arc;
use std::time::Duration;

use tidelog_raft::metadata::QueuePolicy;
use tidelog_raft::queues::{FailureCause, RecordPhase, UnsettledRecord};

/// How many times a record can be released before further releases count as failed attempts. The limit keeps a record
/// from being redelivered forever.
const RELEASES_FREE: u32 = 100;

/// The most losses that isolate a record. Members also crash for unrelated reasons, and one such crash should
/// not make their records wait for each other.
const LOSSES_MAX: u32 = 3;

/// How often a record fails beside others in the polls of share consumers, if its queue allows any number of attempts.
const SHARED_ATTEMPTS_MAX: u32 = 4;

/// A delivery that counts against the attempts of its record.
#[derive(Debug)]
pub(super) struct FailedAttempt {
    pub(super) cause: FailureCause,
    pub(super) member: Option<Arc<str>>,
    pub(super) reason: Option<Arc<str>>,
    /// The delay that the member has asked for, instead of the backoff.
    pub(super) delay: Option<Duration>,
}

/// Computes the delays after failed attempts.
#[derive(Debug)]
pub(super) struct Backoff {
    jitter: fastrand::Rng,
}

impl Backoff {
    pub(super) fn new(jitter_seed: u64) -> Self {
        Self { jitter: fastrand::Rng::with_seed(jitter_seed) }
    }

    /// Returns the delay of a record that has just failed, after `earlier_attempts` other failures. It doubles with
    /// each failure. Up to half of it is taken off at random, so that records that fail together do not return
    /// together.
    pub(super) fn delay(&mut self, earlier_attempts: u32, policy: &QueuePolicy) -> Duration {
        let backoff = policy.backoff.saturating_mul(1 << earlier_attempts.min(30)).min(policy.backoff_max);
        backoff.mul_f64(0.5 + self.jitter.f64() / 2.0)
    }
}

/// Checks whether a record with this many failed attempts must not be delivered again.
pub(super) fn is_exhausted(attempts: u32, policy: &QueuePolicy) -> bool {
    policy.attempts_max.is_some_and(|max| attempts >= max)
}

/// Checks whether a record can still be released without a failed attempt.
pub(super) const fn has_free_releases(state: &UnsettledRecord) -> bool {
    state.releases < RELEASES_FREE
}

/// Returns the state of a record that is released (`Available`) or snoozed (`Waiting`).
pub(super) fn released(state: UnsettledRecord, phase: RecordPhase) -> UnsettledRecord {
    // A job may snooze forever, and must still have free releases.
    let is_counted = phase == RecordPhase::Available || state.releases < RELEASES_FREE / 2;
    UnsettledRecord { phase, releases: state.releases.saturating_add(is_counted.into()), ..state }
}

/// Returns how many deliveries without an outcome isolate a record.
pub(super) fn losses_max(policy: &QueuePolicy) -> u32 {
    // A queue that allows few attempts allows few uncounted ones too.
    policy.attempts_max.map_or(LOSSES_MAX, |max| LOSSES_MAX.min(max.saturating_sub(1)))
}

/// Returns after how many failed attempts a share consumer gets a record in a poll of its own.
pub(super) fn shared_attempts_max(policy: &QueuePolicy) -> u32 {
    policy.attempts_max.map_or(SHARED_ATTEMPTS_MAX, |max| max.saturating_sub(1).max(1))
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::queues::dispatcher::tests::leader::policy;

    #[test]
    fn the_backoff_doubles_up_to_its_maximum_and_loses_at_most_half_to_jitter() {
        let policy = policy("backoff_ms=1s backoff_max_ms=5s");
        let mut backoff = Backoff::new(1);

        for (attempts, full_ms) in [(0, 1000), (1, 2000), (2, 4000), (3, 5000), (u32::MAX, 5000)] {
            let delay_ms = backoff.delay(attempts, &policy).as_millis();
            assert!((full_ms / 2..=full_ms).contains(&delay_ms), "{delay_ms} ms after {attempts} attempts");
        }
    }

    #[test]
    fn snoozes_never_use_up_the_free_releases() {
        let repeat = |phase| (0..RELEASES_FREE).fold(UnsettledRecord::default(), |state, _| released(state, phase));

        assert!(has_free_releases(&repeat(RecordPhase::Waiting { due_ms: 0 })));
        assert!(!has_free_releases(&repeat(RecordPhase::Available)));
    }
}
