//! Decides when groups without members expire. The caller passes the current time.

use std::collections::BTreeMap;
use std::time::Duration;

use tidelog_proto::group::GroupId;
use tidelog_raft::RunningTime;
use tokio::time::Instant;

/// A coordinator must see a group idle for this long before it also counts idle time from before it took over. That
/// earlier time comes from the wall clock, which may be wrong.
const WATCHED_MIN: Duration = Duration::from_secs(24 * 60 * 60);

/// How long a group is kept that has neither members nor offsets, as in Kafka. Tools make up a group for each run.
const WITHOUT_OFFSETS: Duration = Duration::from_secs(10 * 60);

/// The groups without members that this coordinator has seen in its periodic cleanups.
///
/// The wall clock alone never expires a group, as a clock that is briefly ahead would expire all of them. At first,
/// only the idle time that this coordinator has measured on the monotonic clock counts. Once that reaches a day, the
/// idle time under earlier coordinators or before a restart counts too.
#[derive(Debug, Default)]
pub(crate) struct IdleGroups(BTreeMap<GroupId, Idle>);

#[derive(Clone, Copy, Debug)]
struct Idle {
    /// When the group was last active, by the wall clock of the broker that coordinated it then.
    last_active_ms: i64,
    /// When this coordinator first saw the group idle. Reset whenever `last_active_ms` changes.
    since: Instant,
    has_offsets: bool,
}

impl IdleGroups {
    /// Returns the groups that have been idle for `retention`. `idle` lists every group that is idle at `now`, with the
    /// time of its last activity and whether it has offsets.
    pub(crate) fn expired(
        &mut self,
        idle: impl Iterator<Item = (GroupId, i64, bool)>,
        retention: Duration,
        running: &RunningTime,
        now: Instant,
    ) -> BTreeMap<GroupId, i64> {
        let before = std::mem::take(&mut self.0);
        let known = |(group_id, last_active_ms, has_offsets): (GroupId, i64, bool)| {
            let known = before.get(&group_id).copied().filter(|known| known.last_active_ms == last_active_ms);
            (group_id, Idle { last_active_ms, since: known.map_or(now, |known| known.since), has_offsets })
        };
        self.0 = idle.map(known).collect();

        let is_over = |idle: &Idle| {
            let watched = now - idle.since;
            let retention = if idle.has_offsets { retention } else { retention.min(WITHOUT_OFFSETS) };
            watched >= retention || (watched >= WATCHED_MIN && idle.last_active_ms <= running.before(retention))
        };
        let over = self.0.iter().filter(|(_, idle)| is_over(idle));
        over.map(|(group_id, idle)| (group_id.clone(), idle.last_active_ms)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(60 * 60);
    const WEEK: Duration = Duration::from_secs(7 * 24 * 60 * 60);

    /// Runs one check at hour `hours`, with the wall clock `ahead` hours too fast. Returns how many groups expired.
    fn count_expired(groups: &mut IdleGroups, start: Instant, hours: u32, ahead: u32, last_active_ms: i64) -> usize {
        let wall_ms = i64::try_from((HOUR * (hours + ahead)).as_millis()).expect("it fits");
        let idle = [(GroupId::new("g").expect("a name"), last_active_ms, true)];
        groups.expired(idle.into_iter(), WEEK, &RunningTime::assumed(wall_ms, []), start + HOUR * hours).len()
    }

    /// Regression: a clock that was 8 days ahead for 40 s expired every idle group.
    #[test]
    fn clock_that_is_ahead_for_hours_expires_no_group() {
        let mut groups = IdleGroups::default();
        let start = Instant::now();
        let over: Vec<usize> = (0..24).map(|hours| count_expired(&mut groups, start, hours, 8 * 24, 0)).collect();
        assert_eq!(over, [0; 24]);
        assert_eq!(count_expired(&mut groups, start, 25, 0, 0), 0);
        assert_eq!(count_expired(&mut groups, start, 7 * 24, 0, 0), 1);
    }

    #[test]
    fn group_without_offsets_expires_after_minutes() {
        let mut groups = IdleGroups::default();
        let start = Instant::now();
        let over = [0, 9, 10].map(|minutes| {
            let idle = [(GroupId::new("g").expect("a name"), 0, false)];
            groups
                .expired(
                    idle.into_iter(),
                    WEEK,
                    &RunningTime::assumed(0, []),
                    start + Duration::from_secs(60 * minutes),
                )
                .len()
        });
        assert_eq!(over, [0, 0, 1]);
    }

    #[test]
    fn idle_time_under_other_coordinators_counts_after_a_day() {
        let mut groups = IdleGroups::default();
        let start = Instant::now();
        let six_days_ago = -6 * 24 * 3_600_000;
        assert_eq!(count_expired(&mut groups, start, 0, 0, six_days_ago), 0);
        assert_eq!(count_expired(&mut groups, start, 23, 0, six_days_ago), 0);
        assert_eq!(count_expired(&mut groups, start, 24, 0, six_days_ago), 1);
    }

    #[test]
    fn activity_restarts_the_retention_even_if_it_lies_in_the_future() {
        let mut groups = IdleGroups::default();
        let start = Instant::now();
        let in_a_year = 365 * 24 * 3_600_000;
        assert_eq!(count_expired(&mut groups, start, 0, 0, 0), 0);
        assert_eq!(count_expired(&mut groups, start, 100, 0, in_a_year), 0);
        assert_eq!(count_expired(&mut groups, start, 7 * 24, 0, in_a_year), 0);
        assert_eq!(count_expired(&mut groups, start, 7 * 24 + 100, 0, in_a_year), 1);
    }
}
