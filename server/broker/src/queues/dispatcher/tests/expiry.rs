//! Which time counts against a record, and by whose clock.

use std::time::Duration;

use tidelog_proto::queue::{DELIVER_AT, EXPIRES_AT, MESSAGE_ID, TTL};
use tidelog_raft::RunningTime;

use super::leader::{ACCEPT, Leader, START_MS, certain};
use crate::queues::dispatcher::{CleanUp, LostTime, Now, Outcome};

const DAY_MS: i64 = 86_400_000;
const LOST_FROM_MS: i64 = START_MS + 3000;
const DROPPING: &str = "ttl_ms=10s on_expiry=drop";

/// Checks that the only record expires after exactly this time.
#[track_caller]
fn assert_expires_in(leader: &mut Leader, ms: u64) {
    leader.run();
    leader.pass(ms - 1);
    assert_eq!(leader.counts().expired, 0, "too early");
    leader.pass(1);
    assert_eq!(leader.counts().expired, 1, "too late");
}

#[test]
fn the_earliest_of_deadline_and_times_to_live_decides_the_expiry() {
    for (headers, ms) in [
        (&[][..], 10_000),
        (&[(EXPIRES_AT, START_MS + 9999)], 9999),
        (&[(EXPIRES_AT, START_MS + 10_001)], 10_000),
        (&[(TTL, 500)], 10_000),
        (&[(EXPIRES_AT, START_MS - 1), (TTL, 500)], 500),
        (&[(EXPIRES_AT, START_MS), (TTL, 500), (DELIVER_AT, START_MS + 200)], 700),
        (&[(EXPIRES_AT, START_MS), (TTL, i64::MAX)], 10_000),
    ] {
        let mut leader = Leader::new(DROPPING, &[]);
        leader.produce("", headers);
        assert_expires_in(&mut leader, ms);
    }
}

/// A leader whose clock was a day ahead for three seconds dropped all new records.
#[test]
fn nothing_expires_by_a_time_that_no_majority_confirms() {
    let mut leader = Leader::new(DROPPING, &[]);
    leader.produce("", &[(EXPIRES_AT, START_MS + 5000)]);
    leader.produce("", &[(MESSAGE_ID, 7)]);
    let right = leader.now;
    leader.now = Now { ms: START_MS + 86_400_000, confirmed: None, ..right };
    // The first record may be past its deadline, so it waits, but holds up no other.
    assert_eq!(leader.drain(), [1]);
    leader.clean_up(CleanUp::default());
    leader.now = right;
    leader.produce("", &[(MESSAGE_ID, 7)]);
    leader.pass(1000);
    assert_eq!(leader.drain(), [0]);
}

/// A record that was read while clocks disagreed held up its delay queue for as long as one had been ahead.
#[test]
fn a_time_to_live_starts_at_the_latest_when_a_wrong_clock_is_corrected() {
    let mut leader = Leader::new(DROPPING, &[]);
    let right = leader.now;
    leader.now = Now { ms: right.ms + 86_400_000, ..right };
    leader.produce("", &[]);
    leader.run();
    leader.dispatcher.note_time(leader.now);
    leader.now = right;
    leader.dispatcher.note_time(right);
    assert_expires_in(&mut leader, 10_000);
}

#[test]
fn a_jump_forwards_ends_a_backoff_at_once() {
    let mut leader = Leader::new("", &[""]);
    leader.process(Outcome::Retry { delay: Some(Duration::from_secs(3600)), reason: None });
    leader.dispatcher.note_time(leader.now);
    for (jump_ms, due) in [(1_800_000, &[][..]), (1_800_000, &[0])] {
        leader.now = certain(leader.now.instant, leader.now.ms + jump_ms);
        leader.dispatcher.note_time(leader.now);
        leader.pass(0);
        assert_eq!(leader.drain(), due);
    }
}

#[test]
fn a_time_to_live_starts_when_the_record_becomes_readable() {
    let mut leader = Leader::new(DROPPING, &[]);
    leader.dispatcher.note_reading(true, false);
    leader.produce("", &[]);
    leader.advance(60_000);
    assert_expires_in(&mut leader, 10_000);
}

#[test]
fn a_waiting_member_gets_a_record_once_however_slow_the_queue_is_but_not_after_a_deadline() {
    let mut leader = Leader::new(DROPPING, &[""]);
    leader.produce("", &[(EXPIRES_AT, START_MS + 5000)]);
    leader.dispatcher.note_demand(true, leader.now);
    leader.pass(60_000);
    assert_eq!(leader.process(Outcome::Release).offset, 0);
    assert_eq!(leader.counts().expired, 2);
}

#[test]
fn a_member_that_comes_too_late_gets_no_expired_record() {
    let mut leader = Leader::new(DROPPING, &[""]);
    leader.advance(10_000);
    leader.dispatcher.note_demand(true, leader.now);
    assert_eq!(leader.deliver(0), None);
}

#[test]
fn time_without_a_leader_counts_against_no_record() {
    let mut leader = Leader::new(DROPPING, &[""]);
    let mut lost = LostTime::default();
    for _ in 0..20 {
        leader.advance(100);
        lost.note(true, leader.now.instant);
        leader.advance(60_000);
        lost.note(false, leader.now.instant);
    }
    leader.fail_over();
    leader.dispatcher.inherit_lost_time(lost);
    leader.dispatcher.await_members(leader.now);
    leader.pass(5000);
    leader.dispatcher.note_demand(false, leader.now);
    assert_expires_in(&mut leader, 8000);
}

#[test]
fn a_commit_that_holds_up_deliveries_counts_against_no_record() {
    let mut leader = Leader::new(DROPPING, &[""; 2]);
    let delivery = leader.deliver(0).unwrap();
    leader.settle(delivery, ACCEPT);
    leader.propose();
    leader.advance(1000);
    leader.dispatcher.note_demand(true, leader.now);
    leader.pass(60_000);
    leader.dispatcher.note_demand(false, leader.now);
    assert_expires_in(&mut leader, 9000);
}

/// Regression: a member with a prefetch of 1 had no room while its accept could not commit, so the outage counted.
#[test]
fn a_commit_that_holds_up_a_member_without_room_counts_against_no_record() {
    let mut leader = Leader::new(DROPPING, &[""; 2]);
    leader.dispatcher.note_members(true);
    let delivery = leader.deliver(0).unwrap();
    leader.settle(delivery, ACCEPT);
    leader.propose();
    leader.advance(100);
    leader.step();
    let due = leader.dispatcher.next_due(leader.now).unwrap();
    assert_eq!((due - leader.now.instant).as_millis(), 400);
    leader.advance(400);
    leader.dispatcher.note_demand(false, leader.now);
    leader.pass(60_000);
    leader.dispatcher.note_demand(false, leader.now);
    assert_expires_in(&mut leader, 9500);
}

#[test]
fn an_outage_counts_once_however_it_overlaps_other_lost_time() {
    for lost_ms in [0..0, 500..1000, 500..2000, 2000..3000, 60_000..62_000, 61_500..62_000] {
        let mut leader = Leader::new(DROPPING, &[""]);
        let start = leader.now.instant;
        let at = |ms| start + std::time::Duration::from_millis(ms);
        let mut lost = LostTime::default();
        lost.note(true, at(lost_ms.start));
        lost.note(false, at(lost_ms.end));
        leader.dispatcher.inherit_lost_time(lost);
        leader.advance(62_000);
        leader.dispatcher.note_outage(at(1000)..at(61_000));
        let outside_ms = lost_ms.filter(|ms| !(1000..61_000).contains(ms)).count() as u64;
        assert_expires_in(&mut leader, 8000 + outside_ms);
    }
}

/// Lets time pass in steps of a second, while the cluster has lost a day from `LOST_FROM_MS` on.
fn pass_after_a_lost_day(leader: &mut Leader, seconds: u32) {
    for _ in 0..seconds {
        let running = RunningTime::assumed(leader.now.ms, Some(LOST_FROM_MS..LOST_FROM_MS + DAY_MS));
        leader.dispatcher.note_cluster_time(Some(running), START_MS);
        leader.pass(1000);
    }
}

#[test]
fn a_time_to_live_stands_still_while_the_cluster_is_down() {
    let mut leader = Leader::new(DROPPING, &[""]);
    let start = leader.now.instant;
    leader.advance(3000 + DAY_MS.unsigned_abs());
    // The broker has noticed most of that day as an outage too.
    leader.dispatcher.note_outage(start + Duration::from_secs(4)..leader.now.instant);
    pass_after_a_lost_day(&mut leader, 6);
    assert_eq!(leader.counts().expired, 0);
    pass_after_a_lost_day(&mut leader, 1);
    assert_eq!(leader.counts().expired, 1);
}

#[test]
fn a_time_to_live_that_ends_in_a_dead_letter_runs_on_while_the_cluster_is_down() {
    let mut leader = Leader::new("ttl_ms=10s", &[""]);
    leader.dispatcher.note_dead_letter_topic(true);
    leader.advance(3000 + DAY_MS.unsigned_abs());
    pass_after_a_lost_day(&mut leader, 1);
    leader.run();
    leader.copy_dead();
    assert_eq!(leader.counts().first_unsettled_offset, 1);
}

#[test]
fn a_deadline_in_lost_time_stops_deliveries_at_once_and_drops_its_record_after_ten_minutes() {
    let mut leader = Leader::new("on_expiry=drop", &[]);
    leader.produce("", &[(EXPIRES_AT, START_MS + 3_600_000)]);
    leader.advance(3000 + DAY_MS.unsigned_abs());
    pass_after_a_lost_day(&mut leader, 599);
    assert_eq!(leader.deliver(0), None);
    assert_eq!(leader.counts().expired, 0);
    pass_after_a_lost_day(&mut leader, 7);
    assert_eq!(leader.counts().expired, 1);
}

#[test]
fn a_deadline_survives_a_jump_that_is_corrected() {
    let mut leader = Leader::new("on_expiry=drop", &[]);
    leader.produce("", &[(EXPIRES_AT, START_MS + 3_600_000)]);
    leader.now = certain(leader.now.instant, LOST_FROM_MS + DAY_MS);
    pass_after_a_lost_day(&mut leader, 3);
    leader.now = certain(leader.now.instant, START_MS + 6000);
    leader.dispatcher.note_cluster_time(Some(RunningTime::assumed(leader.now.ms, [])), START_MS);
    leader.pass(5000);
    assert_eq!(leader.drain(), [0]);
}

#[test]
fn a_new_leader_gives_time_only_to_records_that_may_have_been_alive_at_the_failure() {
    let mut leader = Leader::new(DROPPING, &[""]);
    leader.advance(1);
    leader.produce("", &[]);
    leader.advance(12_999);
    let mut lost = LostTime::default();
    lost.note(true, leader.now.instant);
    leader.advance(60_000);
    leader.fail_over();
    leader.dispatcher.inherit_lost_time(lost);
    leader.dispatcher.await_members(leader.now);
    leader.pass(2000);
    leader.dispatcher.note_demand(true, leader.now);
    assert_eq!(leader.drain(), [1]);
}

#[test]
fn an_outage_of_the_cluster_revives_no_record_that_had_expired_before() {
    let mut leader = Leader::new("ttl_ms=3s on_expiry=drop", &[""]);
    leader.advance(2000);
    leader.produce("", &[]);
    leader.advance(1000 + DAY_MS.unsigned_abs());
    pass_after_a_lost_day(&mut leader, 1);
    assert_eq!(leader.drain(), [1]);
}

#[test]
fn records_expire_and_overflow_although_the_leader_changes_every_two_seconds() {
    for (configs, has_member) in [(DROPPING, false), ("length_max=1", false), ("length_max=1", true)] {
        let mut leader = Leader::new(configs, &[""; 2]);
        for _ in 0..20 {
            let lost = leader.dispatcher.lost_time();
            leader.fail_over();
            leader.dispatcher.inherit_lost_time(lost);
            leader.dispatcher.await_members(leader.now);
            leader.dispatcher.note_demand(has_member, leader.now);
            for _ in 0..4 {
                leader.dispatcher.note_demand(false, leader.now);
                leader.pass(500);
            }
        }
        leader.copy_dead();
        assert_ne!(leader.counts().first_unsettled_offset, 0, "{configs}, {has_member}");
    }
}
