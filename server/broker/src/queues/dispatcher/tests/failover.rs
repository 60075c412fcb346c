//! Tests leader changes and failed commits.

use std::time::Duration;

use tidelog_proto::api::v1::RecordState;

use super::leader::{ACCEPT, Leader};
use crate::queues::dispatcher::locks::LOCK_BLOCK;
use crate::queues::dispatcher::{Outcome, Settled};

#[test]
fn after_a_refused_proposal_members_repeat_their_outcomes() {
    let mut leader = Leader::new("", &[""; 2]);
    let delivery = leader.deliver(0).unwrap();
    leader.settle(delivery, ACCEPT);
    leader.propose();
    leader.resume();
    assert_eq!(leader.states(), [RecordState::Available; 2]);
    leader.finish(delivery, ACCEPT);
    leader.pass(250);
    let next = leader.deliver(0).unwrap();
    assert!(next.offset == 1 && next.lock_id > delivery.lock_id, "{next:?}");
}

#[test]
fn a_member_keeps_its_records_over_a_change_of_the_leader() {
    for (held_ms, committed_locks) in [(49, 0), (50, 1)] {
        let mut leader = Leader::new("", &[""; 2]);
        let delivery = leader.deliver(0).unwrap();
        leader.pass(held_ms);
        assert_eq!(leader.stored().unsettled.len(), committed_locks);
        leader.fail_over();
        leader.pass(249);
        assert_eq!(leader.deliver(1), None, "members report their records first");
        assert!(leader.renew(delivery));
        leader.pass(29_999);
        assert_eq!((leader.drain(), leader.notices()), (vec![1], vec![]));
        leader.finish(delivery, ACCEPT);
    }
}

#[test]
fn a_lock_that_no_member_reports_ends_without_an_attempt() {
    let mut leader = Leader::new("", &[""]);
    leader.deliver(0).unwrap();
    leader.pass(50);
    leader.fail_over();
    leader.pass(4999);
    assert_eq!(leader.deliver(1), None);
    leader.pass(1);
    assert_eq!(leader.deliver(1).unwrap().attempt, 1);
}

/// Regression: the reject was confirmed, although the record had no dead letter.
#[test]
fn a_reject_with_an_uncommitted_lock_is_refused_once_another_member_has_accepted() {
    let mut leader = Leader::new("", &[""]);
    let stale = leader.deliver(0).unwrap();
    leader.fail_over();
    leader.pass(250);
    let valid = leader.deliver(1).unwrap();
    leader.finish(valid, ACCEPT);
    assert_eq!(leader.settle(stale, Outcome::Reject { reason: None }), Settled::Refused);
}

#[test]
fn a_repeated_reject_is_confirmed_by_the_next_leader() {
    let mut leader = Leader::new("", &[""]);
    let delivery = leader.process(Outcome::Reject { reason: None });
    leader.copy_dead();
    leader.run();
    leader.fail_over();
    assert_eq!(leader.settle(delivery, Outcome::Reject { reason: None }), Settled::Already);
}

#[test]
fn an_accept_of_an_unread_record_settles_no_other_record() {
    let mut leader = Leader::new("", &[""; 3]);
    let [_, second, _] = [0; 3].map(|member| leader.deliver(member).unwrap());
    leader.fail_over();
    leader.settle(second, ACCEPT);
    assert_eq!(leader.commit().unwrap().1, [1]);
    leader.fail_over();
    leader.pass(250);
    assert_eq!(leader.drain(), [0, 2]);
}

#[test]
fn a_planned_transfer_stops_deliveries_and_commits_all_locks() {
    let mut leader = Leader::new("", &[""; 2]);
    let delivery = leader.deliver(0).unwrap();
    leader.dispatcher.hand_over(leader.now.instant + Duration::from_secs(1));
    leader.run();
    assert_eq!(leader.deliver(1), None);
    leader.fail_over();
    leader.pass(1000);
    assert_eq!(leader.drain(), [1]);
    leader.finish(delivery, ACCEPT);
}

#[test]
fn a_leader_that_cannot_commit_stops_delivering() {
    let mut leader = Leader::new("", &[""; 2]);
    let delivery = leader.deliver(0).unwrap();
    leader.settle(delivery, ACCEPT);
    leader.propose();
    leader.advance(500);
    assert_eq!((leader.deliver(0), leader.drain()), (None, vec![1]));
}

#[test]
fn lock_ids_increase_after_a_leader_that_has_used_several_blocks() {
    let mut leader = Leader::new("", &[""]);
    leader.take_over(leader.takeover.epoch, leader.dispatcher.last_lock() + 3 * LOCK_BLOCK);
    leader.pass(1000);
    let first = leader.process(Outcome::Release);
    leader.fail_over();
    leader.pass(250);
    assert!(leader.deliver(0).unwrap().lock_id > first.lock_id);
}
