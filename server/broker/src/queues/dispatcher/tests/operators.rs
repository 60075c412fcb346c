//! Tests operator actions, retention and compaction.

use tidelog_proto::api::v1::RecordAction::{Cancel, DeadLetter, Redrive, Reset, Settle};
use tidelog_proto::api::v1::RecordState;
use tidelog_proto::queue::{DELIVER_AT, EXPIRES_AT};
use tidelog_raft::queues::FailureCause;

use super::leader::{ACCEPT, Delivery, Leader, REJECT, RETRY, START_MS, at, policy};
use crate::queues::dispatcher::{Changed, CleanUp, Outcome, Settled};

/// Returns a leader with one record in each state: acquired, failed, blocked, available, delayed and unread.
fn in_every_state() -> (Leader, Delivery) {
    let mut leader = Leader::new("order=key", &["", "k", "k", ""]);
    leader.produce("", &[(DELIVER_AT, START_MS + 9000)]);
    let delivery = leader.deliver(0).unwrap();
    leader.process(RETRY);
    leader.produce("", &[]);
    (leader, delivery)
}

#[test]
fn counts_and_listings_show_every_state() {
    use RecordState::{Acquired, Available, Backoff, Blocked, Delayed};
    let (leader, _) = in_every_state();
    assert_eq!(leader.states(), [Acquired, Backoff, Blocked, Available, Delayed, Available]);
    let counts = leader.counts();
    assert_eq!([counts.acquired, counts.backoff, counts.blocked, counts.delayed, counts.unread], [1; 5]);
    assert_eq!((counts.undelivered, leader.status(1).blocks), (2, 1));
    assert_eq!(leader.dispatcher.status().candidates(at(0)..at(6), &[Backoff, Blocked], None, 9), [at(1), at(2)]);
    assert_eq!(leader.dispatcher.status().candidates(at(0)..at(6), &[], Some("a"), 9), [at(0)]);
}

#[test]
fn a_seek_revokes_all_locks_and_delivers_the_records_as_new_ones() {
    let mut leader = Leader::new("", &[""; 4]);
    let [_, held] = [0; 2].map(|member| leader.deliver(member).unwrap());
    leader.process(ACCEPT);
    leader.process(RETRY);
    assert!(leader.dispatcher.seek(at(1)) && !leader.dispatcher.seek(at(2)));
    leader.run();
    assert_eq!(leader.notices(), [(0, false), (1, false)]);
    for _ in 0..2 {
        assert_eq!((leader.settle(held, ACCEPT), leader.renew(held)), (Settled::Refused, false));
        leader.fail_over();
    }
    leader.pass(250);
    assert_eq!((leader.status(3).attempts, leader.drain()), (0, vec![1, 2, 3]));
}

#[test]
fn a_reset_record_starts_again_and_refuses_earlier_locks() {
    for (action, outcome) in [(Reset, ACCEPT), (Reset, RETRY), (Redrive, REJECT)] {
        let mut leader = Leader::new("", &[""]);
        let first = leader.process(outcome.clone());
        leader.copy_dead();
        assert_eq!((leader.change(0, action), leader.run()), (Changed::Yes, vec![0]));
        leader.fail_over();
        assert_eq!(leader.settle(first, outcome), Settled::Refused);
        leader.pass(250);
        assert_eq!((leader.process(ACCEPT).attempt, leader.change(0, Redrive)), (1, Changed::No));
    }
}

#[test]
fn a_reset_lifts_the_delay_and_the_expiry() {
    let mut leader = Leader::new("", &[]);
    leader.produce("", &[(DELIVER_AT, START_MS + 9000)]);
    leader.produce("", &[(EXPIRES_AT, START_MS)]);
    leader.copy_dead();
    assert_eq!([leader.change(0, Reset), leader.change(1, Redrive)], [Changed::Yes; 2]);
    assert_eq!(leader.drain(), [0, 1]);
}

#[test]
fn records_in_every_state_can_be_cancelled_settled_or_dead_lettered() {
    for (action, state) in
        [(Cancel, RecordState::Cancelled), (Settle, RecordState::Done), (DeadLetter, RecordState::Dead)]
    {
        let (mut leader, delivery) = in_every_state();
        assert!((0..6).all(|offset| leader.change(offset, action) == Changed::Yes));
        assert_eq!(leader.notices(), [(0, action == Cancel)]);
        leader.settle(delivery, Outcome::Release);
        leader.copy_dead();
        leader.fail_over();
        leader.pass(60_000);
        assert_eq!((leader.deliver(0), leader.states()), (None, vec![state; 6]));
        assert_eq!(leader.change(3, action), Changed::No);
    }
}

#[test]
fn the_holder_of_a_cancelled_record_is_notified_and_settles_it() {
    for (outcome, state) in [(ACCEPT, RecordState::Done), (RETRY, RecordState::Cancelled)] {
        let mut leader = Leader::new("", &[""]);
        let delivery = leader.deliver(0).unwrap();
        leader.change(0, Cancel);
        leader.run();
        leader.fail_over();
        assert_eq!((leader.renew(delivery), leader.notices()), (true, vec![(0, true)]));
        leader.finish(delivery, outcome);
        assert_eq!(leader.states(), [state]);
    }
}

#[test]
fn a_paused_queue_takes_outcomes_and_delivers_nothing() {
    let mut leader = Leader::new("", &[""; 2]);
    let delivery = leader.deliver(0).unwrap();
    leader.dispatcher.configure(policy("paused=true"), None);
    leader.finish(delivery, ACCEPT);
    assert_eq!(leader.deliver(0), None);
    leader.dispatcher.configure(policy(""), None);
    assert_eq!(leader.drain(), [1]);
}

#[test]
fn records_that_retention_reaches_become_dead_letters_unless_they_are_acquired() {
    for (is_abandoned, end) in [(false, 6), (true, 5)] {
        let (mut leader, delivery) = in_every_state();
        leader.clean_up(CleanUp { evict_below: at(6), is_abandoned, ..CleanUp::default() });
        let mut dead = leader.copy_dead();
        dead.sort_by_key(|(offset, _)| *offset);
        assert!(dead.into_iter().eq((1..end).map(|offset| (offset, FailureCause::Retention))));
        leader.finish(delivery, ACCEPT);
        assert_eq!((leader.counts().first_unsettled_offset, leader.counts().missed), (6, 6 - end));
    }
}

#[test]
fn deleted_records_are_counted_as_missed() {
    let (mut leader, delivery) = in_every_state();
    leader.delete_below(6);
    leader.finish(delivery, Outcome::Release);
    assert_eq!((leader.counts().missed, leader.change(0, Reset)), (6, Changed::Missing));
    assert!(leader.stored().unsettled.is_empty());
}

#[test]
fn a_compacted_record_is_settled_and_the_next_one_of_its_key_proceeds() {
    let mut leader = Leader::new("order=key", &["k"; 3]);
    leader.log.remove(&0);
    assert_eq!(leader.process(RETRY).offset, 1);
    leader.log.remove(&1);
    leader.pass(1000);
    assert_eq!((leader.drain(), leader.counts().compacted), (vec![2], 1));
    assert!(leader.stored().unsettled.is_empty());
}

#[test]
fn skipped_records_need_no_state_and_do_not_hold_retention() {
    let mut leader = Leader::new(r#"filter=key=="a""#, &["b", "a", "b"]);
    assert_eq!(leader.drain(), [1]);
    leader.clean_up(CleanUp::default());
    leader.run();
    assert_eq!(leader.states(), [RecordState::Skipped, RecordState::Done, RecordState::Skipped]);
    assert_eq!((leader.stored().summary.frontier, leader.stored().summary.endings.len()), (at(3), 0));
}
