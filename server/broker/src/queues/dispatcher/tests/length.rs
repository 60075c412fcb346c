//! The maximum length.

use tidelog_proto::api::v1::RecordAction;
use tidelog_proto::batch::Record;
use tidelog_proto::queue::{DELIVER_AT, MESSAGE_ID};
use tidelog_raft::queues::FailureCause::Overflow;

use super::leader::{ACCEPT, Leader, RETRY, START_MS, at, record};

fn produce(leader: &mut Leader, key: &str, value_bytes: usize) {
    leader.append(Record { value: Some(vec![0; value_bytes].into()), ..record(key, &[("size", value_bytes)]) });
}

#[test]
fn the_oldest_waiting_records_overflow_unless_they_are_not_due() {
    let mut leader = Leader::new("length_max=3 order=key", &["held", "failed"]);
    let held = leader.deliver(1).unwrap();
    leader.process(RETRY);
    leader.produce("", &[(DELIVER_AT, START_MS + 60_000)]);
    leader.produce("held", &[]);
    assert_eq!(leader.copy_dead(), []);
    ["a", "b", "c"].into_iter().for_each(|key| leader.produce(key, &[]));
    assert_eq!(leader.copy_dead(), [(1, Overflow), (3, Overflow)]);
    leader.finish(held, ACCEPT);
    assert_eq!(leader.drain(), [4, 5, 6]);
    leader.pass(60_000);
    assert_eq!(leader.drain(), [2]);
}

#[test]
fn only_the_newest_matching_records_of_a_long_backlog_stay_through_a_failover() {
    let mut leader = Leader::new(r#"length_max=2000 filter=key=="a""#, &["a", "b"].repeat(6000));
    leader.run();
    leader.fail_over();
    while !leader.copy_dead().is_empty() {}
    let counts = leader.counts();
    assert_eq!((counts.undelivered, counts.dead_letters, counts.first_unsettled_offset), (2000, 4000, 8000));
}

#[test]
fn a_refusing_queue_drops_nothing_and_makes_room_by_delivering() {
    let mut leader = Leader::new("length_max=2 on_overflow=refuse", &[""; 3]);
    assert_eq!(leader.dispatcher.full_at(), Some(at(2)));
    assert_eq!((leader.copy_dead(), leader.dispatcher.full_at()), (vec![], Some(at(3))));
    for (member, full_at) in [(0, 3), (1, 4)] {
        leader.deliver(member).unwrap();
        assert_eq!(leader.dispatcher.full_at(), Some(at(full_at)));
    }
}

#[test]
fn delayed_records_beyond_the_length_reach_a_waiting_member() {
    let mut leader = Leader::new("length_max=2", &[""]);
    (0..5).for_each(|_| leader.produce("", &[(DELIVER_AT, START_MS + 1000)]));
    assert_eq!(leader.copy_dead(), []);
    leader.dispatcher.note_demand(true, leader.now);
    leader.pass(1000);
    assert_eq!(leader.drain(), [1, 2, 3, 4, 5, 0]);
}

#[test]
fn a_new_leader_drops_nothing_until_its_members_have_had_time_to_arrive_and_catch_up() {
    let mut leader = Leader::new("length_max=2", &[""; 3]);
    leader.fail_over();
    leader.dispatcher.await_members(leader.now);
    for is_wanted in [false, true, false] {
        leader.pass(1000);
        leader.dispatcher.note_demand(is_wanted, leader.now);
        assert_eq!(leader.copy_dead(), []);
    }
    leader.pass(4000);
    assert_eq!(leader.copy_dead(), [(0, Overflow)]);
}

#[test]
fn a_length_beyond_the_tracked_records_is_exact_through_a_failover() {
    let mut leader = Leader::new("length_max=100001 unsettled_max=10", &vec![""; 100_001]);
    assert_eq!(leader.copy_dead(), []);
    leader.fail_over();
    (0..25).for_each(|_| leader.produce("", &[]));
    while !leader.copy_dead().is_empty() {}
    assert_eq!((leader.counts().undelivered, leader.counts().first_unsettled_offset), (100_001, 25));
    assert_eq!(leader.dispatcher.records().tracked().len(), 10);
}

#[test]
fn a_new_leader_reads_the_sizes_of_records_in_backoff_and_spares_held_ones() {
    let mut leader = Leader::new("length_bytes_max=100", &[]);
    produce(&mut leader, "held", 100);
    leader.deliver(1).unwrap();
    produce(&mut leader, "failed", 60);
    leader.process(RETRY);
    leader.fail_over();
    produce(&mut leader, "", 40);
    assert_eq!(leader.copy_dead(), []);
    produce(&mut leader, "", 1);
    assert_eq!(leader.copy_dead(), [(1, Overflow)]);
}

#[test]
fn unread_records_that_are_excluded_cancelled_or_deleted_push_out_no_others() {
    let mut leader = Leader::new(r#"length_bytes_max=3000 unsettled_max=10 filter=key=="a""#, &[]);
    ["a", "b"].repeat(3000).into_iter().for_each(|key| produce(&mut leader, key, 1));
    assert_eq!(leader.copy_dead(), []);
    leader.change(5000, RecordAction::Cancel);
    produce(&mut leader, "a", 1);
    assert_eq!(leader.copy_dead(), []);
    produce(&mut leader, "a", 2);
    assert_eq!(leader.copy_dead(), [(0, Overflow), (2, Overflow)]);
    leader.delete_below(204);
    produce(&mut leader, "a", 100);
    assert_eq!(leader.copy_dead(), []);
    assert_eq!(leader.drain().len(), 2900);
    assert_eq!(leader.counts().length.map(|length| (length.records, length.bytes)), Some((0, 0)));
}

#[test]
fn a_queue_over_its_bytes_can_refuse_or_only_alert() {
    for (action, full_at) in [("refuse", Some(at(1))), ("alert", None)] {
        let mut leader = Leader::new(&format!("length_bytes_max=5 on_overflow={action}"), &[]);
        produce(&mut leader, "", 6);
        assert_eq!(leader.copy_dead(), []);
        assert_eq!((leader.dispatcher.full_at(), leader.dispatcher.is_overfull()), (full_at, full_at.is_none()));
        assert_eq!(leader.drain(), [0]);
        assert_eq!((leader.dispatcher.full_at(), leader.dispatcher.is_overfull()), (None, false));
    }
}

/// A busy queue counted a burst before it read it, and dropped its ready records for the duplicates in it.
#[test]
fn duplicates_that_are_counted_before_they_are_read_push_out_no_records() {
    let mut leader = Leader::new("length_bytes_max=100", &[]);
    produce(&mut leader, "", 10);
    leader.run();
    for _ in 0..50 {
        leader.append(Record { value: Some(vec![0; 10].into()), ..record("", &[(MESSAGE_ID, "same")]) });
    }
    let burst: Vec<_> = (1..51).filter_map(|offset| leader.queued(offset)).collect();
    leader.dispatcher.count(at(1), &burst, at(51), leader.now);
    assert_eq!(leader.copy_dead(), []);
    assert_eq!(leader.drain(), [0, 1]);
}

/// Duplicates counted until the queue had room to read them.
#[test]
fn duplicates_beyond_the_tracked_records_do_not_count() {
    let mut leader = Leader::new("length_bytes_max=200 unsettled_max=10", &[]);
    for id in (0..20).flat_map(|id| [id, id]).chain(0..20) {
        leader.append(Record { value: Some(vec![0; 10].into()), ..record("", &[(MESSAGE_ID, id)]) });
    }
    assert_eq!(leader.copy_dead(), []);
    leader.fail_over();
    assert_eq!(leader.copy_dead(), []);
    for oldest in [0, 2, 4] {
        produce(&mut leader, "", 10);
        assert_eq!(leader.copy_dead(), [(oldest, Overflow)]);
    }
}

/// Only the first record of each key counted.
#[test]
fn blocked_records_count_towards_the_bytes_through_a_failover() {
    let mut leader = Leader::new("length_bytes_max=100 order=key", &["a"]);
    leader.deliver(1).unwrap();
    (0..11).for_each(|_| produce(&mut leader, "a", 10));
    assert_eq!(leader.copy_dead(), [(1, Overflow)]);
    leader.fail_over();
    assert_eq!(leader.copy_dead(), []);
    produce(&mut leader, "b", 11);
    assert_eq!(leader.copy_dead(), [(2, Overflow), (3, Overflow)]);

    let mut leader = Leader::new("length_bytes_max=100 order=key on_overflow=refuse", &[]);
    (0..10).for_each(|_| produce(&mut leader, "a", 10));
    leader.run();
    assert_eq!(leader.dispatcher.full_at(), Some(at(10)));
    assert_eq!(leader.drain().len(), 10);
    assert_eq!(leader.counts().length.map(|length| length.bytes), Some(0));
}
