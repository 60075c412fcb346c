//! Members that are lost while they hold several records.

use tidelog_proto::api::v1::{RecordAction, RecordState};
use tidelog_raft::queues::FailureCause;

use super::leader::{ACCEPT, Delivery, Leader, at};
use crate::queues::dispatcher::Holder;

/// Delivers all available records to member 0.
fn prefetch(leader: &mut Leader) -> Vec<Delivery> {
    leader.pass(600_000);
    std::iter::from_fn(|| leader.deliver(0)).collect()
}

#[test]
fn only_the_record_that_crashes_a_member_becomes_a_dead_letter() {
    for (attempts_max, crashes_expected) in [(1, 2), (2, 3), (5, 8)] {
        let (mut leader, mut crashes) = (Leader::new(&format!("attempts_max={attempts_max}"), &[""; 4]), 0);
        while let held @ [_, ..] = &prefetch(&mut leader)[..] {
            if held.iter().any(|delivery| delivery.offset == 1) {
                crashes += 1;
                leader.lose(0);
            } else {
                assert!(held.iter().all(|delivery| delivery.attempt == 1), "{held:?}");
                held.iter().for_each(|delivery| leader.finish(*delivery, ACCEPT));
            }
        }
        assert_eq!((leader.copy_dead(), crashes), (vec![(1, FailureCause::MemberLost)], crashes_expected));
        assert_eq!(leader.counts().accepted, 3);
    }
}

#[test]
fn isolated_records_wait_for_each_other_but_delay_no_other_record() {
    let offsets = |held: Vec<Delivery>| held.iter().map(|delivery| delivery.offset).collect::<Vec<_>>();
    let mut leader = Leader::new("", &[""; 4]);
    for _ in 0..3 {
        assert_eq!(offsets(prefetch(&mut leader)), [0, 1, 2, 3]);
        leader.lose(0);
    }
    leader.produce("", &[]);
    assert_eq!(offsets(prefetch(&mut leader)), [0, 4]);
    for offset in [1, 0] {
        leader.change(offset, RecordAction::Settle);
    }
    leader.run();
    assert_eq!((leader.deliver(1).map(|delivery| delivery.offset), leader.deliver(1)), (Some(2), None));
}

/// A broker sees only a part of a member's records, so holding a single one there proves nothing.
#[test]
fn a_member_that_reports_starts_fails_only_the_records_that_it_has_started() {
    for is_lost in [true, false] {
        let mut leader = Leader::new("attempts_max=1", &[""]);
        leader.members[0] = Holder::new("a", "test", true, false);
        for is_started in [false, false, true] {
            assert_eq!(prefetch(&mut leader).len(), 1);
            if is_started {
                leader.dispatcher.note_start(at(0));
            }
            if is_lost {
                leader.lose(0);
            }
            leader.pass(30_000);
            assert_eq!(leader.states(), [if is_started { RecordState::Dead } else { RecordState::Available }]);
        }
    }
}

/// Regression test: a long job was charged for every crash that a record from another broker caused.
#[test]
fn a_started_record_is_not_charged_for_a_loss_before_it_is_isolated() {
    let mut leader = Leader::new("", &[""]);
    leader.members[0] = Holder::new("a", "test", true, false);
    for attempt in [1, 1, 1, 1, 2] {
        assert_eq!(prefetch(&mut leader)[0].attempt, attempt);
        leader.dispatcher.note_start(at(0));
        leader.lose(0);
    }
}

#[test]
fn uncounted_losses_are_limited_even_if_leaders_forget_their_isolated_records() {
    let mut leader = Leader::new("attempts_max=1", &[""; 2]);
    for _ in 0..=100 {
        assert_eq!(prefetch(&mut leader).len(), 2);
        leader.lose(0);
        leader.run();
        leader.fail_over();
    }
    assert_eq!(leader.copy_dead().len(), 2);
}
