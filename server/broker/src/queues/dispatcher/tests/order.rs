//! Tests per-key ordering, priorities and deduplication.

use tidelog_proto::api::v1::RecordAction::{DeadLetter, Redrive, Reset, Settle};
use tidelog_proto::api::v1::RecordState;
use tidelog_proto::ids::{PartitionId, ProducerId};
use tidelog_proto::queue::{DELIVER_AT, MESSAGE_ID, PRIORITY};
use tidelog_raft::queues::DeadLetterWriter;

use super::leader::{ACCEPT, Leader, REJECT, RETRY, START_MS, at, policy};
use crate::queues::dispatcher::{Changed, CleanUp, Settled};

#[test]
fn the_next_record_of_a_key_waits_until_the_previous_one_is_durably_settled() {
    let mut leader = Leader::new("order=key", &["k", "k", "other", "k"]);
    let first = leader.deliver(0).unwrap();
    assert_eq!(leader.drain(), [2]);
    leader.settle(first, ACCEPT);
    leader.propose();
    assert_eq!((leader.deliver(1), leader.drain()), (None, vec![1, 3]));
}

#[test]
fn the_backlog_of_a_failing_or_delayed_key_does_not_hide_other_keys() {
    let mut leader = Leader::new("order=key unsettled_max=10", &["failing"; 50]);
    leader.produce("delayed", &[(DELIVER_AT, START_MS + 1000)]);
    ["delayed", "other"].iter().for_each(|key| leader.produce(key, &[]));
    leader.process(RETRY);
    assert_eq!(leader.drain(), [52]);
    leader.fail_over();
    leader.pass(1000);
    assert_eq!(leader.drain(), Vec::from_iter(0..52));
}

#[test]
fn a_changed_order_applies_to_the_records_that_are_read_afterwards() {
    for (before, after, first, rest) in [("order=key", "", vec![2], vec![1]), ("", "order=key", vec![1, 2], vec![])] {
        let mut leader = Leader::new(before, &["k"; 2]);
        let held = leader.deliver(0).unwrap();
        leader.dispatcher.configure(policy(after), None);
        leader.produce("k", &[]);
        assert_eq!(leader.drain(), first);
        leader.finish(held, ACCEPT);
        assert_eq!(leader.drain(), rest);
    }
}

#[test]
fn a_dead_letter_blocks_its_key_until_it_is_redriven_or_settled() {
    for (action, delivered) in [(Redrive, vec![0, 1]), (Settle, vec![1])] {
        let mut leader = Leader::new("order=key on_dead_letter=block", &["k"; 2]);
        leader.process(REJECT);
        leader.copy_dead();
        assert_eq!((leader.deliver(0), leader.change(0, action)), (None, Changed::Yes));
        assert_eq!(leader.drain(), delivered);
    }
}

/// Regression test: a new leader settled a dead letter that it had not read yet. Not knowing the record's key, it
/// assumed that there was no key to block.
#[test]
fn a_dead_letter_blocks_its_key_although_the_new_leader_has_not_read_it() {
    let mut leader = Leader::new("order=key on_dead_letter=block unsettled_max=10", &[""; 9]);
    ["k", "k", ""].iter().for_each(|key| leader.produce(key, &[]));
    let held = [0; 10].map(|member| leader.deliver(member).unwrap());
    leader.fail_over();
    assert!(held.iter().all(|delivery| leader.settle(*delivery, REJECT) != Settled::Refused));
    leader.commit();
    leader.dispatcher.settle_dead_letters(10);
    leader.commit();
    leader.pass(250);
    assert_eq!(leader.drain(), [11]);
    assert!(leader.stored().unsettled.keys().eq([&at(9)]));
}

/// Regression test: a redriven dead letter became available immediately, although another record with the same key was
/// in progress.
#[test]
fn a_redriven_record_waits_for_the_record_that_holds_its_key() {
    let mut leader = Leader::new("order=key on_dead_letter=block", &["k"; 3]);
    let first = leader.deliver(0).unwrap();
    for action in [DeadLetter, Redrive] {
        leader.copy_dead();
        assert_eq!(leader.change(2, action), Changed::Yes);
    }
    leader.run();
    assert_eq!(leader.deliver(1), None);
    leader.finish(first, ACCEPT);
    assert_eq!(leader.drain(), [1, 2]);
}

/// Regression test: after a reset, a record stores no lock ID while it waits for its key. So a new leader adopted a
/// lock from before the reset, and a repeated `Accept` undid the reset.
#[test]
fn a_repeated_accept_does_not_undo_a_reset_that_waited_for_its_key() {
    let mut leader = Leader::new("order=key", &["k"; 2]);
    let first = leader.process(ACCEPT);
    leader.change(0, Reset);
    assert_eq!(leader.process(ACCEPT).offset, 1);
    leader.fail_over();
    assert_eq!(leader.settle(first, ACCEPT), Settled::Refused);
    leader.pass(250);
    assert_eq!(leader.drain(), [0]);
}

#[test]
fn higher_priorities_go_first_but_every_eighth_delivery_takes_the_oldest_record_unless_they_are_strict() {
    let by_priority = vec![3, 4, 5, 6, 7, 8, 9, 0, 10, 2, 1];
    let strict = ("priority=strict", vec![3, 4, 5, 6, 7, 8, 9, 10, 2, 0, 1]);
    for (configs, delivered) in [("priority=true", by_priority), strict, ("", Vec::from_iter(0..11))] {
        let mut leader = Leader::new(configs, &[""; 2]);
        [5].into_iter().chain([9; 8]).for_each(|priority| leader.produce("", &[(PRIORITY, priority)]));
        assert_eq!(leader.drain(), delivered);
    }
}

#[test]
fn failed_and_delayed_records_keep_their_priority_over_a_failover() {
    let mut leader = Leader::new("priority=true", &[""]);
    leader.produce("", &[(PRIORITY, 3)]);
    leader.produce("", &[(PRIORITY, 7), (DELIVER_AT, START_MS + 1000)]);
    leader.process(RETRY);
    leader.fail_over();
    leader.pass(1000);
    assert_eq!(leader.drain(), [2, 1, 0]);
}

#[test]
fn a_frontier_that_passes_many_records_needs_several_changes() {
    let mut leader = Leader::new("priority=true", &vec![""; 20_000]);
    leader.produce("", &[(PRIORITY, 9)]);
    assert_eq!(leader.process(ACCEPT).offset, 20_000);
    let stored = leader.stored();
    assert_eq!((stored.summary.frontier, stored.unsettled.len(), stored.summary.version), (at(20_001), 20_000, 2));
}

#[test]
fn a_message_id_is_delivered_once_within_its_window_also_over_a_failover() {
    let mut leader = Leader::new("dedup_window_ms=10s", &[]);
    [7, 8, 7].into_iter().for_each(|id| leader.produce("", &[(MESSAGE_ID, id)]));
    assert_eq!(leader.drain(), [0, 1]);
    leader.fail_over();
    for ms in [10_000, 1] {
        leader.pass(ms);
        leader.produce("", &[(MESSAGE_ID, 8)]);
    }
    assert_eq!((leader.drain(), leader.counts().duplicates), (vec![4], 2));
    assert_eq!(
        (leader.status(3).state(), leader.dispatcher.status().original(at(3))),
        (RecordState::Dropped, Some(at(1)))
    );
    assert_eq!(leader.stored().message_ids.len(), 1);
    leader.pass(10_001);
    leader.clean_up(CleanUp::default());
    leader.run();
    assert!(leader.stored().message_ids.is_empty());
}

/// Regression test: a message ID expired from the deduplication window before it was committed. The next leader then
/// lacked the ID, and could not detect the duplicate.
#[test]
fn a_message_id_is_committed_while_its_duplicate_is_pending() {
    let mut leader = Leader::new("dedup_window_ms=1s", &[]);
    leader.produce("", &[(MESSAGE_ID, 7)]);
    let first = leader.deliver(0).unwrap();
    leader.settle(first, ACCEPT);
    // `set_writer` is called only to force the following decisions into a separate commit.
    leader.dispatcher.set_writer(DeadLetterWriter { producer: ProducerId::new(1), partition: PartitionId::new(0) });
    for id in [7, 8] {
        leader.produce("", &[(MESSAGE_ID, id)]);
        leader.advance(2000);
    }
    leader.read_all();
    assert_eq!(leader.commit().unwrap().1, [0]);
    leader.fail_over();
    leader.pass(250);
    assert_eq!(leader.drain(), [2]);
}

#[test]
fn a_full_state_makes_room_by_forgetting_its_oldest_message_ids() {
    let mut leader = Leader::new("dedup_window_ms=1h", &[]);
    for id in 0..10 {
        leader.produce("", &[(MESSAGE_ID, id)]);
    }
    assert_eq!(leader.drain().len(), 10);
    let before = leader.dispatcher.bytes();
    leader.dispatcher.make_room();
    leader.commit().unwrap();
    assert!(leader.dispatcher.bytes() < before);
    for id in [0, 1] {
        leader.produce("", &[(MESSAGE_ID, id)]);
    }
    assert_eq!(leader.drain(), [10]);
}

#[test]
fn a_new_leader_keeps_the_order_of_the_steps_within_a_priority() {
    let mut leader = Leader::new("priority=strict", &[]);
    for step in [9, 3, 9, 3, 0] {
        leader.produce("", &[(tidelog_proto::queue::PRIORITY_STEP, step)]);
    }
    assert_eq!(leader.process(ACCEPT).offset, 4);
    leader.fail_over();
    leader.pass(1000);
    assert_eq!(leader.drain(), [1, 3, 0, 2]);
}
