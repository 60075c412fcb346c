//! Notices the periods in which a broker did not run. The monotonic clock runs on meanwhile, so timers alone take them
//! for ordinary waiting.
//!
//! This broker stands still if its process or its virtual machine is paused. Another one counts as down while it is
//! unreachable in either direction.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::time::Duration;

use parking_lot::Mutex;
use tidelog_proto::ids::BrokerId;
use tokio::time::Instant;

use crate::cold::ColdError;

/// A longer gap between two signs of life is a standstill. The comparison of clocks gives four signs a second.
const GAP_MAX: Duration = Duration::from_secs(1);

/// The standstills of each broker that are remembered for tasks that wake up rarely.
const PERIODS_MAX: usize = 16;

/// A queue repeats a failed read within this time, even if the store is silent.
const READ_REPEATED_WITHIN: Duration = Duration::from_secs(6);

/// The latest standstills that this broker has seen.
#[derive(Debug, Default)]
pub(crate) struct OutageHistory(Mutex<Known>);

#[derive(Debug, Default)]
struct Known {
    last_running: Option<Instant>,
    own: Periods,
    /// When the other brokers were last checked.
    last_check: Option<Instant>,
    others: BTreeMap<BrokerId, Periods>,
    /// When the object store was last checked, and whether it had failed then.
    store_checked: Option<Instant>,
    is_store_down: bool,
    store: Periods,
    /// When any other broker could not read from the object store.
    store_of_others: Periods,
    /// When and why a queue has last failed to read from the store.
    failed_read: Option<(Instant, ColdError)>,
}

/// Oldest first.
#[derive(Debug, Default)]
struct Periods(VecDeque<Range<Instant>>);

impl OutageHistory {
    /// Notes that this broker runs at `now`. The first task to run after a standstill ends it.
    pub(crate) fn note_running(&self, now: Instant) {
        let mut known = self.0.lock();
        if let Some(last) = known.last_running.filter(|last| now > *last + GAP_MAX) {
            known.own.push(last..now);
        }
        known.last_running = known.last_running.max(Some(now));
    }

    /// Notes which other brokers are down. Each counts as down since the previous call.
    pub(crate) fn note_down(&self, brokers: impl IntoIterator<Item = BrokerId>, now: Instant) {
        let mut known = self.0.lock();
        let Some(last) = known.last_check.replace(now) else { return };
        for broker in brokers {
            known.others.entry(broker).or_default().push(last..now);
        }
    }

    /// Notes that another broker cannot read from the object store, since the last call of [`Self::note_down`].
    pub(crate) fn note_other_store_down(&self, now: Instant) {
        let mut known = self.0.lock();
        if let Some(last) = known.last_check {
            known.store_of_others.push(last..now);
        }
    }

    /// Notes a check of the object store. It counts as down from the check before a failure to the one after it.
    pub(crate) fn note_store(&self, is_down: bool, now: Instant) {
        let mut known = self.0.lock();
        let was_down = std::mem::replace(&mut known.is_store_down, is_down);
        if let Some(last) = known.store_checked.replace(now).filter(|_| is_down || was_down) {
            known.store.push(last..now);
        }
    }

    /// Adds an outage of the object store from before this broker's start. Older ones must come first.
    pub(crate) fn inherit_store(&self, outage: Range<Instant>, goes_on: bool) {
        let mut known = self.0.lock();
        known.store_checked = goes_on.then_some(outage.end);
        known.is_store_down = goes_on;
        known.store.push(outage);
    }

    pub(crate) fn note_failed_read(&self, error: ColdError, now: Instant) {
        self.0.lock().failed_read = Some((now, error));
    }

    /// Says why a queue cannot read its backlog. The check of the store reads another object, and may still pass.
    pub(crate) fn failing_read(&self, now: Instant) -> Option<ColdError> {
        let (at, error) = self.0.lock().failed_read.clone()?;
        (now < at + READ_REPEATED_WITHIN).then_some(error)
    }

    pub(crate) fn is_store_down(&self) -> bool {
        self.0.lock().is_store_down
    }

    /// Returns the outages of the object store, oldest first. With `has_failed`, it has failed since its last check.
    pub(crate) fn of_store(&self, has_failed: bool, now: Instant) -> Vec<Range<Instant>> {
        let known = self.0.lock();
        let current = known.store_checked.filter(|_| has_failed || known.is_store_down).map(|last| last..now);
        known.store.0.iter().cloned().chain(current).collect()
    }

    /// Returns the periods in which another broker could not read from the object store, oldest first.
    pub(crate) fn of_other_stores(&self) -> Vec<Range<Instant>> {
        self.0.lock().store_of_others.0.iter().cloned().collect()
    }

    /// Checks whether this broker's checks of the object store fail, or the reads of one of its queues.
    pub(crate) fn is_store_unreadable(&self, now: Instant) -> bool {
        self.is_store_down() || self.failing_read(now).is_some()
    }

    /// Returns the standstills of this broker after `since`, oldest first.
    pub(crate) fn own(&self, since: Instant) -> Vec<Range<Instant>> {
        self.0.lock().own.after(since)
    }

    /// Returns the standstills of another broker after `since`, oldest first.
    pub(crate) fn of(&self, broker: BrokerId, since: Instant) -> Vec<Range<Instant>> {
        self.0.lock().others.get(&broker).map_or_default(|periods| periods.after(since))
    }

    /// Returns the end of the latest standstill of another broker.
    pub(crate) fn last_down(&self) -> Option<Instant> {
        self.0.lock().others.values().filter_map(|periods| Some(periods.0.back()?.end)).max()
    }

    /// Returns the periods after `since` in which no majority of `brokers` was up, oldest first.
    pub(crate) fn without_majority(&self, brokers: &[BrokerId], since: Instant) -> Vec<Range<Instant>> {
        let periods: Vec<_> = brokers.iter().flat_map(|broker| self.of(*broker, since)).collect();
        let edges: BTreeSet<Instant> = periods.iter().flat_map(|period| [period.start, period.end]).collect();
        let down_at = |time: &Instant| periods.iter().filter(|period| period.contains(time)).count();
        let spans = edges.iter().zip(edges.iter().skip(1));
        spans.filter(|(start, _)| 2 * down_at(start) >= brokers.len()).map(|(start, end)| *start..*end).collect()
    }
}

impl Periods {
    fn push(&mut self, period: Range<Instant>) {
        if let Some(last) = self.0.back_mut().filter(|last| last.end == period.start) {
            last.end = period.end;
            return;
        }
        if self.0.len() == PERIODS_MAX {
            self.0.pop_front();
        }
        self.0.push_back(period);
    }

    fn after(&self, since: Instant) -> Vec<Range<Instant>> {
        self.0.iter().filter(|period| period.end > since).map(|period| period.start.max(since)..period.end).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_long_gap_is_a_standstill() {
        let standstills = OutageHistory::default();
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        for ms in [0, 1000, 500, 2000, 9000, 9250] {
            standstills.note_running(at(ms));
        }
        assert_eq!(standstills.own(start), [Range { start: at(2000), end: at(9000) }]);
        assert_eq!(standstills.own(at(9000)), []);
    }

    #[test]
    fn another_broker_stands_still_from_the_check_before_it_was_down() {
        let standstills = OutageHistory::default();
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let broker = BrokerId::new(2);
        for (ms, is_down) in [(0, false), (250, true), (500, true), (750, false), (1000, true)] {
            standstills.note_down(is_down.then_some(broker), at(ms));
        }
        assert_eq!(standstills.of(broker, at(100)), [at(100)..at(500), at(750)..at(1000)]);
        assert_eq!(standstills.of(BrokerId::new(3), start), []);
    }

    #[test]
    fn the_majority_is_lost_while_half_of_the_brokers_are_down() {
        let standstills = OutageHistory::default();
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        for (ms, down) in [(0, &[][..]), (250, &[2]), (500, &[2, 3]), (750, &[3]), (1000, &[])] {
            standstills.note_down(down.iter().copied().map(BrokerId::new), at(ms));
        }
        let brokers = [1, 2, 3, 4, 5].map(BrokerId::new);
        let lost = |count| standstills.without_majority(&brokers[..count], start);
        assert_eq!(lost(1), []);
        assert_eq!(lost(2), [Range { start, end: at(500) }]);
        assert_eq!(lost(3), [Range { start: at(250), end: at(500) }]);
        assert_eq!(lost(5), []);
        assert_eq!(standstills.last_down(), Some(at(750)));
    }
}
