//! Deliveries, locks and outcomes.

use std::collections::BTreeSet;
use std::time::Duration;

use tidelog_proto::api::v1::RecordState;
use tidelog_proto::ids::{PartitionId, ProducerId, RaftIndex};
use tidelog_raft::queues::{DeadLetterWriter, FailureCause};

use super::leader::{ACCEPT, Delivery, Leader, RECORD_BYTES, REJECT, RETRY, UNDECODABLE, at, policy};
use crate::queues::dispatcher::{CleanUp, Outcome, Settled};

#[test]
fn new_records_are_delivered_in_order_without_a_commit() {
    let mut leader = Leader::new("", &[""; 2]);
    let (first, second) = (leader.deliver(0).unwrap(), leader.deliver(0).unwrap());
    assert_eq!((first.offset, second.offset, first.attempt, second.lock_id), (0, 1, 1, first.lock_id + 1));
    assert_eq!((leader.deliver(0), leader.commit()), (None, None));
    assert_eq!(leader.members[0].bytes(), 2 * RECORD_BYTES);
}

#[test]
fn a_lowered_attempt_limit_applies_to_records_that_have_failed_before() {
    let mut leader = Leader::new("", &[""]);
    leader.process(RETRY);
    leader.dispatcher.configure(policy("attempts_max=1"), None);
    leader.pass(1000);
    assert_eq!((leader.deliver(0), leader.copy_dead()), (None, vec![(0, FailureCause::Retry)]));
}

#[test]
fn an_accepted_record_is_durable_after_the_commit_and_never_delivered_again() {
    let mut leader = Leader::new("", &[""; 2]);
    let (first, second) = (leader.deliver(0).unwrap(), leader.deliver(0).unwrap());
    assert_eq!(leader.settle(second, ACCEPT), Settled::Pending { held_ms: Some(0) });
    let ticket = leader.dispatcher.ticket();
    leader.propose();
    assert!(!leader.dispatcher.is_committed(ticket));
    assert_eq!(leader.run(), [1]);
    assert!(leader.dispatcher.is_committed(ticket));

    // Committing the outcome of the second record also committed the lock on the first, so that lock must survive the
    // failover.
    leader.fail_over();
    assert_eq!(leader.states(), [RecordState::Acquired, RecordState::Done]);
    leader.finish(first, ACCEPT);
    leader.fail_over();
    leader.pass(1000);
    assert_eq!((leader.deliver(1), leader.counts().accepted), (None, 2));
}

#[test]
fn a_failed_record_is_delivered_after_its_backoff_and_is_dead_after_its_last_attempt() {
    let mut leader = Leader::new("attempts_max=4 backoff_max_ms=2s", &[""]);
    for (attempt, backoff_ms) in [(1, 1000), (2, 2000), (3, 2000)] {
        assert_eq!(leader.process(RETRY).attempt, attempt);
        let delay_ms = leader.status(0).due_ms.unwrap().abs_diff(leader.now.ms);
        assert!((backoff_ms / 2..=backoff_ms).contains(&delay_ms), "{delay_ms}");
        leader.fail_over();
        leader.pass(delay_ms - 1);
        assert_eq!(leader.deliver(0), None);
        leader.pass(1);
    }
    let (last, previous) = (leader.deliver(0).unwrap(), Some(leader.index));
    leader.settle(last, Outcome::Retry { delay: None, reason: Some("full".into()) });
    let failure = leader.commit().unwrap().0.failures.remove(0);
    assert_eq!((failure.reason, failure.member, failure.previous), (Some("full".into()), Some("a".into()), previous));
    let dead = leader.dispatcher.records().dead().next().unwrap();
    assert_eq!((dead.number, dead.attempts, dead.cause), (0, 4, FailureCause::Retry));
    assert_eq!(dead.last_failure, Some(leader.index));
}

#[test]
fn the_delay_of_a_retry_overrides_the_backoff() {
    let mut leader = Leader::new("", &[""]);
    leader.process(Outcome::Retry { delay: Some(Duration::from_secs(7)), reason: None });
    assert_eq!(leader.dispatcher.next_due(leader.now), Some(leader.now.instant + Duration::from_secs(7)));
}

#[test]
fn a_released_record_is_available_at_once_and_counts_as_an_attempt_after_100_releases() {
    let mut leader = Leader::new("", &[""]);
    for _ in 0..101 {
        assert_eq!((leader.process(Outcome::Release).attempt, leader.members[0].bytes()), (1, 0));
    }
    assert_eq!((leader.status(0).state(), leader.status(0).attempts), (RecordState::Backoff, 1));
}

#[test]
fn a_rejected_record_is_dead_although_it_has_attempts_left() {
    let mut leader = Leader::new("attempts_max=none", &[""]);
    let delivery = leader.process(REJECT);
    assert_eq!(leader.copy_dead(), [(0, FailureCause::Rejected)]);
    assert_eq!(
        (leader.settle(delivery, REJECT), leader.settle(delivery, ACCEPT)),
        (Settled::Already, Settled::Refused)
    );
    assert_eq!((leader.states(), leader.counts().dead_letters), (vec![RecordState::Dead], 1));
}

#[test]
fn a_lock_can_be_renewed_until_its_maximum_also_over_a_failover() {
    for fails_over in [false, true] {
        let mut leader = Leader::new("lock_max_ms=100s", &[""]);
        let delivery = leader.deliver(0).unwrap();
        for renewal in 0..9 {
            leader.pass(11_111);
            if fails_over && renewal == 4 {
                leader.fail_over();
            }
            assert!(leader.renew(delivery));
        }
        leader.pass(1);
        assert_eq!((leader.notices(), leader.renew(delivery)), (vec![(0, false)], false));
    }
}

#[test]
fn an_expired_lock_is_revoked_and_counts_as_an_attempt() {
    let mut leader = Leader::new("attempts_max=2", &[""]);
    let first = leader.deliver(0).unwrap();
    leader.pass(20_000);
    assert!(leader.renew(first));
    leader.pass(29_999);
    assert_eq!(leader.notices(), []);
    leader.pass(1);
    assert_eq!(leader.notices(), [(0, false)]);
    leader.fail_over();
    leader.pass(1000);
    assert_eq!(leader.deliver(1).unwrap().attempt, 2);
    leader.pass(30_000);
    assert_eq!(leader.copy_dead(), [(0, FailureCause::Timeout)]);
}

#[test]
fn a_record_that_crashes_its_members_exhausts_its_attempts() {
    let mut leader = Leader::new("attempts_max=2", &[""]);
    for (member, attempt) in [(0, 1), (1, 2)] {
        assert_eq!(leader.deliver(member).unwrap().attempt, attempt);
        leader.lose(member);
        leader.pass(1000);
    }
    assert_eq!(leader.copy_dead(), [(0, FailureCause::MemberLost)]);
}

#[test]
fn the_records_of_a_member_that_leaves_are_released_without_an_attempt() {
    let mut leader = Leader::new("", &[""; 3]);
    let [_, kept, other] = [0, 0, 1].map(|member| leader.deliver(member).unwrap());
    leader.dispatcher.release_all(&leader.members[0], &BTreeSet::from([at(kept.offset)]));
    assert_eq!(leader.run(), [0]);
    assert_eq!(leader.deliver(2).unwrap().attempt, 1);
    assert!(leader.renew(kept) && leader.renew(other));
}

#[test]
fn late_work_counts_until_the_next_delivery() {
    for (later_ms, state) in [(0, RecordState::Backoff), (1000, RecordState::Available)] {
        let mut leader = Leader::new("", &[""]);
        let delivery = leader.deliver(0).unwrap();
        leader.pass(30_000);
        leader.pass(later_ms);
        assert_eq!(leader.states(), [state]);
        leader.finish(delivery, ACCEPT);
        assert_eq!(leader.states(), [RecordState::Done]);
    }
}

#[test]
fn only_the_current_lock_and_its_member_can_settle_or_renew_a_record() {
    let mut leader = Leader::new("", &[""; 2]);
    let first = leader.process(Outcome::Release);
    let second = leader.deliver(1).unwrap();
    leader.pass(50);
    let invented = [
        Delivery { member: 0, ..second },
        Delivery { offset: 1, lock_id: 0, ..first },
        Delivery { offset: 9, ..second },
    ];
    for delivery in invented.into_iter().chain([first]) {
        assert_eq!([ACCEPT, RETRY].map(|outcome| leader.settle(delivery, outcome)), [Settled::Refused; 2]);
        assert!(!leader.renew(delivery));
    }
    leader.pass(29_950);
    assert_eq!(leader.notices(), [(0, false)], "the valid lock has kept its timer");
    leader.finish(second, ACCEPT);
}

#[test]
fn a_repeated_accept_waits_for_the_commit_and_then_succeeds() {
    let mut leader = Leader::new("", &[""]);
    let delivery = leader.deliver(0).unwrap();
    leader.settle(delivery, ACCEPT);
    assert_eq!(leader.settle(delivery, ACCEPT), Settled::Later);
    leader.run();
    assert_eq!(leader.settle(delivery, ACCEPT), Settled::Already);
    leader.fail_over();
    assert_eq!((leader.settle(delivery, ACCEPT), leader.counts().accepted), (Settled::Already, 1));
}

/// Regression: the first member got a confirmation, although the second one had settled the record.
#[test]
fn a_late_outcome_is_refused_after_another_delivery_has_settled_the_record() {
    let mut leader = Leader::new("", &[""]);
    let late = leader.process(Outcome::Release);
    let second = leader.process(ACCEPT);
    assert_eq!([ACCEPT, REJECT].map(|outcome| leader.settle(late, outcome)), [Settled::Refused; 2]);
    assert_eq!(leader.settle(second, ACCEPT), Settled::Already);
}

#[test]
fn a_repeated_failure_counts_once() {
    let mut leader = Leader::new("", &[""]);
    let delivery = leader.process(RETRY);
    assert_eq!(leader.settle(delivery, RETRY), Settled::Already);
    leader.pass(2000);
    assert_eq!(leader.settle(delivery, RETRY), Settled::Already, "also after the delay");
    assert_eq!(leader.deliver(0).unwrap().attempt, 2);
}

#[test]
fn a_lock_does_not_expire_while_its_accept_is_in_flight() {
    let mut leader = Leader::new("", &[""]);
    let delivery = leader.deliver(0).unwrap();
    leader.pass(29_999);
    leader.settle(delivery, ACCEPT);
    leader.propose();
    leader.pass(1);
    assert_eq!((leader.notices(), leader.states()), (vec![], vec![RecordState::Done]));
}

#[test]
fn a_dead_record_stays_until_its_copy_is_written_while_others_proceed() {
    let mut leader = Leader::new("", &[""; 3]);
    leader.process(REJECT);
    leader.process(REJECT);
    let writer = DeadLetterWriter { producer: ProducerId::new(7), partition: PartitionId::new(1) };
    assert!(leader.dispatcher.lacks_writer());
    leader.dispatcher.set_writer(writer);
    assert_eq!(leader.dispatcher.writer(), None, "a copy needs a committed writer");
    leader.pass(3_600_000);
    assert_eq!(leader.drain(), [2]);

    let numbers = |leader: &Leader| leader.dispatcher.records().dead().map(|dead| dead.number).collect::<Vec<_>>();
    leader.dispatcher.settle_dead_letters(1);
    assert_eq!(numbers(&leader), [1]);
    leader.fail_over();
    assert_eq!((leader.dispatcher.writer(), numbers(&leader)), (Some(writer), vec![0, 1]), "the copy is repeated");
    leader.copy_dead();
    assert!(leader.stored().unsettled.is_empty());
}

#[test]
fn a_replaced_writer_is_not_used_and_the_new_one_only_after_its_commit() {
    let mut leader = Leader::new("", &[]);
    let [first, second] =
        [7, 8].map(|id| DeadLetterWriter { producer: ProducerId::new(id), partition: PartitionId::new(0) });
    leader.dispatcher.set_writer(first);
    leader.propose();
    leader.dispatcher.set_writer(second);
    leader.commit();
    assert_eq!((leader.dispatcher.writer(), leader.dispatcher.lacks_writer()), (None, false));
    leader.commit();
    assert_eq!([leader.dispatcher.writer(), leader.stored().summary.dead_letter_writer], [Some(second); 2]);
}

#[test]
fn an_undecodable_record_is_dead_and_the_queue_continues() {
    let mut leader = Leader::new("", &[]);
    leader.produce("", &[(UNDECODABLE, 1)]);
    leader.produce("", &[]);
    assert_eq!((leader.drain(), leader.copy_dead()), (vec![1], vec![(0, FailureCause::Undecodable)]));
}

#[test]
fn large_results_take_several_changes_and_are_found_until_they_expire() {
    let mut leader = Leader::new("", &[""; 6]);
    for delivery in [0; 6].map(|member| leader.deliver(member).unwrap()).into_iter().rev() {
        leader.settle(delivery, Outcome::Accept { result: Some(vec![0; 64 * 1024].into()) });
    }
    assert_eq!(leader.commit().unwrap().1, [5, 4, 3, 2]);
    assert_eq!((leader.stored().unsettled.len(), leader.run()), (2, vec![1, 0]));
    leader.fail_over();
    let entries =
        |leader: &Leader| [0, 5].map(|offset| leader.dispatcher.status().result_entry(at(offset)).map(RaftIndex::get));
    assert_eq!(entries(&leader), [Some(2), Some(1)]);
    leader.clean_up(CleanUp { results_before: RaftIndex::new(2), ..CleanUp::default() });
    leader.run();
    assert_eq!(entries(&leader), [Some(2), None]);
}

#[test]
fn only_unsettled_records_count_towards_the_limit() {
    let mut leader = Leader::new("unsettled_max=10", &[""; 50]);
    let held = [0; 10].map(|member| leader.deliver(member).unwrap());
    assert_eq!((leader.deliver(0), leader.counts().is_full), (None, true));
    leader.finish(held[9], ACCEPT);
    assert_eq!(leader.drain(), Vec::from_iter(10..50));
}
