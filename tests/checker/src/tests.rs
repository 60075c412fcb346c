//! Tests each rule with two short, similar histories: one violates the rule, and the other does not.

use std::collections::BTreeMap;

use crate::anomalies::Rule;
use crate::history::{Action, Event, FaultState, History, HistoryError, Kind, ROLLING_RESTART, Value};
use crate::verdict::{Status, Verdict};

const PARTITION: &str = "t/0";
const GROUP: &str = "g";

/// Builds a history. Each step takes one second.
#[derive(Clone, Default)]
struct Story(Vec<Event>);

impl Story {
    fn event(mut self, process: u64, kind: Kind, action: Action) -> Self {
        let time = self.0.len() as u64 * 1_000_000_000;
        self.0.push(Event { time, process, kind, broker: None, action });
        self
    }

    fn send(self, process: u64, kind: Kind, records: &[(Value, Option<u64>)]) -> Self {
        self.event(process, kind, Action::Send { partition: PARTITION.to_owned(), records: records.to_vec() })
    }

    /// Sends records that are acknowledged with their offsets.
    fn sent(self, process: u64, records: &[(Value, u64)]) -> Self {
        let unknown: Vec<_> = records.iter().map(|(value, _)| (*value, None)).collect();
        let known: Vec<_> = records.iter().map(|(value, offset)| (*value, Some(*offset))).collect();
        self.send(process, Kind::Invoke, &unknown).send(process, Kind::Ok, &known)
    }

    /// Sends one record. The send ends with the outcome `kind`.
    fn sent_and(self, process: u64, value: Value, kind: Kind) -> Self {
        self.send(process, Kind::Invoke, &[(value, None)]).send(process, kind, &[(value, None)])
    }

    fn poll(self, process: u64, kind: Kind, records: &[(Value, u64)]) -> Self {
        let polled = |records: &[(Value, u64)]| Action::Poll {
            records: BTreeMap::from([(PARTITION.to_owned(), records.to_vec())]),
        };
        self.event(process, Kind::Invoke, polled(&[])).event(process, kind, polled(records))
    }

    fn polled(self, process: u64, records: &[(Value, u64)]) -> Self {
        self.poll(process, Kind::Ok, records)
    }

    fn assigned(self, process: u64, from: Option<u64>) -> Self {
        self.event(process, Kind::Ok, Action::Assign { partitions: one(from) })
    }

    fn listed(self, process: u64, start: u64, end: u64) -> Self {
        let list = |start, end| Action::ListOffsets { partition: PARTITION.to_owned(), start, end };
        self.event(process, Kind::Invoke, list(0, 0)).event(process, Kind::Ok, list(start, end))
    }

    fn drained(self, process: u64, until: u64) -> Self {
        self.event(process, Kind::Ok, Action::Drained { partitions: one(until) })
    }

    fn drained_at(mut self, broker: u32, process: u64, until: u64) -> Self {
        self = self.drained(process, until);
        self.0.last_mut().unwrap().broker = Some(broker);
        self
    }

    fn fault(self, state: FaultState) -> Self {
        self.event(99, Kind::Ok, Action::Fault { name: "kill".to_owned(), state })
    }

    fn restart(self, state: FaultState) -> Self {
        self.event(99, Kind::Ok, Action::Fault { name: ROLLING_RESTART.to_owned(), state })
    }

    fn owns(self, process: u64, epoch: u64, from: Option<u64>) -> Self {
        self.event(process, Kind::Ok, Action::Own { group: GROUP.to_owned(), epoch, partitions: one(from) })
    }

    fn commit(self, process: u64, kind: Kind, epoch: u64, offset: u64) -> Self {
        self.event(process, kind, Action::Commit { group: GROUP.to_owned(), epoch, offsets: one(offset) })
    }

    fn committed(self, process: u64, epoch: u64, offset: u64) -> Self {
        self.commit(process, Kind::Invoke, epoch, offset).commit(process, Kind::Ok, epoch, offset)
    }

    fn fetched(self, process: u64, offset: Option<u64>) -> Self {
        let fetch = |offset| Action::FetchCommitted { group: GROUP.to_owned(), offsets: one(offset) };
        self.event(process, Kind::Invoke, fetch(None)).event(process, Kind::Ok, fetch(offset))
    }

    fn verdict(self) -> Verdict {
        Verdict::of(&History::of(self.0).unwrap())
    }

    #[track_caller]
    fn breaks(self, rules: &[Rule]) {
        let verdict = self.verdict();
        assert_eq!(verdict.anomalies.rules(), rules, "{verdict}");
        assert_eq!(verdict.status(), Status::Invalid);
    }

    #[track_caller]
    fn breaks_nothing(self) {
        let verdict = self.verdict();
        assert!(verdict.anomalies.rules().is_empty(), "{verdict}");
    }
}

fn one<T>(value: T) -> BTreeMap<String, T> {
    BTreeMap::from([(PARTITION.to_owned(), value)])
}

fn story() -> Story {
    Story::default()
}

#[test]
fn every_record_was_sent_by_a_client() {
    story().polled(2, &[(10, 0)]).breaks(&[Rule::Phantom]);
    story().sent(1, &[(10, 0)]).polled(2, &[(10, 0)]).breaks_nothing();
    // A record may be read although its send ended with an unknown outcome.
    story().sent_and(1, 10, Kind::Info).polled(2, &[(10, 0)]).breaks_nothing();
    // A record may be read while its send is still in flight.
    story().send(1, Kind::Invoke, &[(10, None)]).polled(2, &[(10, 0)]).breaks_nothing();
}

#[test]
fn an_offset_holds_one_record() {
    let sent = story().sent_and(1, 10, Kind::Info).sent_and(2, 11, Kind::Info);
    sent.clone().polled(3, &[(10, 0)]).polled(4, &[(11, 0)]).breaks(&[Rule::InconsistentOffset]);
    // Records are checked even if the poll that returned them failed later.
    sent.clone().polled(3, &[(10, 0)]).poll(4, Kind::Info, &[(11, 0)]).breaks(&[Rule::InconsistentOffset]);
    sent.polled(3, &[(10, 0)]).polled(4, &[(10, 0)]).breaks_nothing();
}

#[test]
fn a_record_has_one_offset() {
    let sent = story().sent_and(1, 10, Kind::Info);
    sent.clone().polled(2, &[(10, 0), (10, 1)]).breaks(&[Rule::Duplicate, Rule::InnerNonmonotonicPoll]);
    sent.clone().polled(2, &[(10, 0)]).polled(3, &[(10, 5)]).breaks(&[Rule::Duplicate]);
    sent.polled(2, &[(10, 5)]).polled(3, &[(10, 5)]).breaks_nothing();
}

#[test]
fn a_failed_send_stores_nothing() {
    story().sent_and(1, 10, Kind::Fail).polled(2, &[(10, 0)]).breaks(&[Rule::AbortedRead]);
    story().sent_and(1, 10, Kind::Fail).polled(2, &[]).breaks_nothing();
}

#[test]
fn consumers_do_not_skip_acknowledged_records() {
    let sent = story().sent(1, &[(10, 0)]).sent(1, &[(11, 1)]).sent(1, &[(12, 2)]);
    sent.clone().polled(2, &[(10, 0), (12, 2)]).breaks(&[Rule::LostWrite, Rule::InnerPollSkip]);
    // Record 12 does not count as lost, because no consumer has read as far as its offset.
    sent.clone().polled(2, &[(10, 0), (11, 1)]).breaks_nothing();
    sent.polled(3, &[(12, 2)]).polled(2, &[(10, 0), (11, 1)]).breaks_nothing();
}

#[test]
fn the_final_read_returns_every_acknowledged_record() {
    let sent = story().sent(1, &[(10, 0)]).sent(1, &[(11, 1)]).polled(2, &[(10, 0)]);
    sent.clone().drained(2, 2).breaks(&[Rule::Unseen]);
    sent.clone().drained(2, 1).breaks(&[Rule::Unseen]);
    sent.clone().polled(2, &[(11, 1)]).drained(2, 2).breaks_nothing();
    // The final read may miss record 11 at offset 1, because the log start offset has moved to 2.
    sent.clone().listed(3, 2, 2).drained(2, 2).breaks_nothing();
    // Record 12 is acknowledged without an offset, as can happen to a retried send. The final read must still return
    // it.
    let repeated = sent.polled(2, &[(11, 1)]).sent_and(1, 12, Kind::Ok);
    repeated.clone().drained(2, 2).breaks(&[Rule::Unseen]);
    repeated.polled(2, &[(12, 2)]).drained(2, 3).breaks_nothing();
}

#[test]
fn every_broker_has_every_record_in_the_end() {
    let sent = story().sent(1, &[(10, 0)]).sent(1, &[(11, 1)]).polled(2, &[(10, 0), (11, 1)]).drained_at(1, 2, 2);
    sent.clone().polled(3, &[(10, 0)]).drained_at(2, 3, 2).breaks(&[Rule::LostOnBroker]);
    sent.clone().polled(3, &[(10, 0), (11, 1)]).drained_at(2, 3, 2).breaks_nothing();
    // A read that does not name its broker cannot show that a particular broker lacks a record.
    sent.polled(3, &[(10, 0)]).drained(3, 1).breaks_nothing();
}

/// Returns a history with records at offsets 0, 4 and 5, which one consumer has already read.
fn three() -> Story {
    story().sent(1, &[(10, 0), (11, 4), (12, 5)]).polled(2, &[(10, 0), (11, 4), (12, 5)])
}

#[test]
fn a_consumer_skips_no_record() {
    three().polled(3, &[(10, 0)]).polled(3, &[(12, 5)]).breaks(&[Rule::PollSkip]);
    three().polled(3, &[(10, 0), (12, 5)]).breaks(&[Rule::InnerPollSkip]);
    // Moving from offset 0 to offset 4 skips nothing, because there are no records in between.
    three().polled(3, &[(10, 0)]).polled(3, &[(11, 4)]).polled(3, &[]).polled(3, &[(12, 5)]).breaks_nothing();
    // A new consumer may start at any offset. A consumer may also jump ahead if it is assigned an explicit offset.
    three().polled(3, &[(12, 5)]).breaks_nothing();
    three().polled(3, &[(10, 0)]).assigned(3, Some(5)).polled(3, &[(12, 5)]).breaks_nothing();
    three().polled(3, &[(10, 0)]).assigned(3, None).polled(3, &[(12, 5)]).breaks(&[Rule::PollSkip]);
}

#[test]
fn a_consumer_may_skip_deleted_records() {
    three().polled(3, &[(10, 0)]).listed(4, 5, 6).polled(3, &[(12, 5)]).breaks_nothing();
    // The consumer skips offset 4 before that record is known to be deleted, which is a violation.
    three().polled(3, &[(10, 0)]).polled(3, &[(12, 5)]).listed(4, 5, 6).breaks(&[Rule::PollSkip]);
    three().polled(3, &[(10, 0)]).listed(4, 4, 6).polled(3, &[(12, 5)]).breaks(&[Rule::PollSkip]);
}

#[test]
fn a_consumer_reads_no_record_twice() {
    three().polled(3, &[(10, 0), (11, 4)]).polled(3, &[(11, 4)]).breaks(&[Rule::NonmonotonicPoll]);
    three().polled(3, &[(11, 4), (10, 0)]).breaks(&[Rule::InnerNonmonotonicPoll]);
    // Records of a failed poll may be returned again.
    three().poll(3, Kind::Info, &[(10, 0)]).polled(3, &[(10, 0)]).breaks_nothing();
    three().polled(3, &[(11, 4)]).assigned(3, Some(0)).polled(3, &[(10, 0)]).breaks_nothing();
    three().polled(3, &[(11, 4)]).event(3, Kind::Ok, Action::Crash).polled(3, &[(10, 0)]).breaks_nothing();
}

#[test]
fn records_of_a_process_are_stored_in_order() {
    let read = |story: Story| story.polled(2, &[(11, 0), (10, 1)]);
    read(story().sent_and(1, 10, Kind::Info).sent_and(1, 11, Kind::Info)).breaks(&[Rule::NonmonotonicSend]);
    let both = [(10, None), (11, None)];
    read(story().send(1, Kind::Invoke, &both)).breaks(&[Rule::InnerNonmonotonicSend]);
    read(story().sent_and(1, 11, Kind::Info).sent_and(1, 10, Kind::Info)).breaks_nothing();
    read(story().sent_and(1, 10, Kind::Info).sent_and(3, 11, Kind::Info)).breaks_nothing();
}

#[test]
fn a_later_record_has_a_higher_offset_than_an_acknowledged_one() {
    story().sent(1, &[(10, 5)]).sent(2, &[(11, 3)]).breaks(&[Rule::OffsetRealtime]);
    story().sent(1, &[(10, 5)]).sent(2, &[(11, 6)]).breaks_nothing();
    // Both requests were in flight at the same time, so their records may be stored in either order.
    let begun = story().send(2, Kind::Invoke, &[(11, None)]);
    begun.sent(1, &[(10, 5)]).send(2, Kind::Ok, &[(11, Some(3))]).breaks_nothing();
}

#[test]
fn an_offset_is_acknowledged_once() {
    let begun = story().send(2, Kind::Invoke, &[(11, None)]).sent(1, &[(10, 5)]);
    begun.clone().send(2, Kind::Ok, &[(11, Some(5))]).breaks(&[Rule::InconsistentOffset, Rule::OffsetReuse]);
    begun.send(2, Kind::Ok, &[(11, Some(6))]).breaks_nothing();
}

#[test]
fn a_rolling_restart_stalls_no_send() {
    let sent_in = |mut story: Story, seconds: u64| {
        story = story.sent(1, &[(10, 0)]);
        story.0.last_mut().unwrap().time += (seconds - 1) * 1_000_000_000;
        story
    };
    let restarting = story().restart(FaultState::Begun);
    sent_in(restarting.clone(), 13).breaks(&[Rule::RestartStall]);
    sent_in(restarting.clone(), 12).breaks_nothing();
    sent_in(restarting.clone().fault(FaultState::Begun), 13).breaks_nothing();
    sent_in(restarting.restart(FaultState::Healed), 13).breaks_nothing();
}

#[test]
fn partition_offsets_only_grow() {
    story().sent(1, &[(10, 5)]).listed(2, 0, 5).breaks(&[Rule::EndStale]);
    story().sent(1, &[(10, 5)]).listed(2, 0, 6).breaks_nothing();
    story().listed(2, 0, 6).listed(3, 0, 5).breaks(&[Rule::EndStale]);
    story().listed(2, 3, 6).listed(3, 2, 6).breaks(&[Rule::StartStale]);
    story().listed(2, 3, 6).listed(3, 4, 7).breaks_nothing();
    // A `ListOffsets` request that started before a record was acknowledged may return an end offset that excludes the
    // record.
    let list = |end| Action::ListOffsets { partition: PARTITION.to_owned(), start: 0, end };
    let asked = story().event(2, Kind::Invoke, list(0)).sent(1, &[(10, 5)]);
    asked.event(2, Kind::Ok, list(0)).breaks_nothing();
}

#[test]
fn a_partition_has_one_owner_in_an_epoch() {
    story().owns(1, 7, None).owns(2, 7, None).breaks(&[Rule::DoubleOwner]);
    story().owns(1, 7, None).owns(1, 7, None).owns(2, 8, None).breaks_nothing();
}

#[test]
fn a_replaced_member_reads_nothing() {
    let owned = story().sent(3, &[(1, 0), (2, 1)]).owns(1, 7, Some(0)).polled(1, &[(1, 0)]);
    owned.clone().polled(1, &[(2, 1)]).breaks_nothing();
    let replaced = owned.clone().owns(2, 8, Some(0));
    replaced.clone().polled(1, &[(2, 1)]).breaks(&[Rule::ZombieRead]);
    replaced.polled(1, &[]).polled(2, &[(1, 0)]).breaks_nothing();
    // A poll that started before the rebalance may still return records to the old owner.
    let poll =
        |records: &[(Value, u64)]| Action::Poll { records: BTreeMap::from([(PARTITION.to_owned(), records.to_vec())]) };
    let polling = owned.clone().event(1, Kind::Invoke, poll(&[])).owns(2, 8, Some(0));
    polling.event(1, Kind::Ok, poll(&[(2, 1)])).breaks_nothing();
    // A member must not read a partition that it has given up, even if the partition has no new owner yet.
    let own_nothing = Action::Own { group: GROUP.to_owned(), epoch: 7, partitions: BTreeMap::new() };
    owned.event(1, Kind::Ok, own_nothing).polled(1, &[(2, 1)]).breaks(&[Rule::ZombieRead]);
}

#[test]
fn a_replaced_member_commits_nothing() {
    let replaced = story().owns(1, 7, Some(0)).owns(2, 8, Some(0));
    replaced.clone().committed(1, 7, 0).breaks(&[Rule::ZombieCommit]);
    replaced.clone().commit(1, Kind::Invoke, 7, 0).commit(1, Kind::Fail, 7, 0).breaks_nothing();
    replaced.committed(2, 8, 0).breaks_nothing();
    // A commit by the old owner may succeed if it started before the rebalance.
    let committing = story().owns(1, 7, Some(0)).commit(1, Kind::Invoke, 7, 0).owns(2, 8, Some(0));
    committing.commit(1, Kind::Ok, 7, 0).breaks_nothing();
}

#[test]
fn clients_receive_the_last_committed_offset() {
    let committed = story().committed(1, 1, 3).committed(1, 1, 5);
    committed.clone().fetched(2, Some(3)).breaks(&[Rule::LostCommit]);
    committed.clone().fetched(2, None).breaks(&[Rule::LostCommit]);
    committed.clone().fetched(2, Some(4)).breaks(&[Rule::LostCommit]);
    committed.clone().fetched(2, Some(5)).breaks_nothing();
    // A member that takes over the partition must start at the last committed offset, 5.
    committed.clone().owns(2, 2, Some(3)).breaks(&[Rule::LostCommit]);
    committed.clone().owns(2, 2, Some(5)).breaks_nothing();
    // The commit of offset 7 has an unknown outcome, so a fetch may return 5 or 7, but not the older offset 3.
    let unsure = committed.commit(1, Kind::Invoke, 1, 7).commit(1, Kind::Info, 1, 7);
    unsure.clone().fetched(2, Some(5)).fetched(2, Some(7)).breaks_nothing();
    unsure.fetched(2, Some(3)).breaks(&[Rule::LostCommit]);
    story().fetched(2, Some(3)).breaks(&[Rule::LostCommit]);
    story().fetched(2, None).owns(1, 1, Some(0)).breaks_nothing();
}

#[test]
fn concurrent_commits_take_effect_in_any_order() {
    let both = story().commit(1, Kind::Invoke, 1, 3).committed(2, 1, 5).commit(1, Kind::Ok, 1, 3);
    both.clone().fetched(3, Some(3)).breaks_nothing();
    both.clone().fetched(3, Some(5)).breaks_nothing();
    both.committed(1, 1, 8).fetched(3, Some(5)).breaks(&[Rule::LostCommit]);
}

#[test]
fn a_group_receives_every_record_before_its_committed_offset() {
    let member = three().owns(5, 1, Some(0));
    member.clone().polled(5, &[(10, 0)]).committed(5, 1, 5).breaks(&[Rule::GroupSkip]);
    member.clone().polled(5, &[(10, 0), (11, 4)]).committed(5, 1, 5).breaks_nothing();
    // The group skips nothing if one member reads offset 0 and its successor reads offset 4.
    let other = member.polled(5, &[(10, 0)]).committed(5, 1, 1).owns(6, 2, Some(1));
    other.polled(6, &[(11, 4)]).committed(6, 2, 5).breaks_nothing();
    // The group starts at offset 5, so it does not have to read the records before that offset.
    three().owns(5, 1, Some(5)).polled(5, &[(12, 5)]).committed(5, 1, 6).breaks_nothing();
}

/// A history with enough operations to judge.
fn grounded() -> Story {
    let records: Vec<(Value, u64)> = (0..10).map(|number| (100 + number, number)).collect();
    let sent = records.iter().fold(story(), |story, record| story.sent(1, &[*record]));
    sent.polled(2, &records).drained(2, 10)
}

#[test]
fn a_history_with_too_little_proves_nothing() {
    let status = |story: Story| story.verdict().status();
    assert_eq!(status(grounded()), Status::Valid);
    assert_eq!(status(story()), Status::Unknown, "no operations");
    assert_eq!(status(three().drained(2, 6)), Status::Unknown, "too few operations");
    assert_eq!(
        status(grounded().sent(1, &[(200, 10)])),
        Status::Unknown,
        "the final read stopped before the last record"
    );
    assert_eq!(status(grounded().polled(3, &[(1, 1)])), Status::Invalid, "an anomaly counts in a short history too");
}

#[test]
fn faults_need_an_effect_that_clients_notice() {
    let status = |story: Story| story.verdict().status();
    let felt = grounded().fault(FaultState::Begun).sent_and(1, 200, Kind::Info);
    assert_eq!(status(felt.clone()), Status::Unknown);
    assert_eq!(status(felt.fault(FaultState::Acted)), Status::Valid);
    assert_eq!(status(grounded().fault(FaultState::Begun).fault(FaultState::Acted)), Status::Unknown);
}

#[test]
fn a_handover_needs_load_but_no_failed_operation() {
    let status = |story: Story| story.sent(1, &[(200, 10)]).polled(2, &[(200, 10)]).drained(2, 11).verdict().status();
    let transfer =
        |story: Story, state| story.event(99, Kind::Ok, Action::Fault { name: "transfer".to_owned(), state });
    let active = transfer(transfer(grounded(), FaultState::Begun), FaultState::Acted);
    assert_eq!(status(active.clone()), Status::Valid);
    assert_eq!(status(transfer(active.clone(), FaultState::Healed)), Status::Unknown, "the send came too late");
    assert_eq!(
        status(active.fault(FaultState::Begun).fault(FaultState::Acted)),
        Status::Unknown,
        "a kill is no handover"
    );
}

#[test]
fn operations_succeed_while_there_is_no_fault() {
    let status = |story: Story| story.verdict().status();
    let unsure =
        |story: Story| (0..5).fold(story, |story, number| story.sent_and(10 + number, 300 + number, Kind::Info));
    assert_eq!(status(unsure(grounded())), Status::Unknown);
    let broken = grounded().fault(FaultState::Begun).fault(FaultState::Acted);
    assert_eq!(status(unsure(broken.clone())), Status::Valid);
    // A few seconds after a fault has healed, operations must succeed again. The sends below still do not succeed, so
    // the history is inconclusive.
    let healed = broken.sent_and(1, 200, Kind::Info).fault(FaultState::Healed);
    assert_eq!(status(unsure(healed.polled(4, &[]).polled(4, &[]).polled(4, &[]))), Status::Unknown);
}

#[test]
fn errors_name_the_line_of_the_history() {
    let lines = r#"{"time":1,"process":1,"kind":"invoke","action":"send","partition":"t/0","records":[[10,null]]}
{"time":2,"process":1,"kind":"ok","action":"send","partition":"t/0","records":[[10,0]]}
{"time":3,"process":2,"kind":"invoke","action":"poll","records":{}}
{"time":4,"process":2,"kind":"ok","broker":3,"action":"poll","records":{"t/0":[[11,0]]}}
{"time":5,"process":2,"kind":"ok","action":"crash"}"#;
    let verdict = Verdict::of(&History::read(lines.as_bytes()).unwrap());
    assert_eq!(verdict.anomalies.rules(), [Rule::Phantom, Rule::InconsistentOffset, Rule::LostWrite]);
    assert_eq!(verdict.to_json()["verdict"], "invalid");
    let refused = |lines: &str| History::read(lines.as_bytes()).unwrap_err();
    assert!(matches!(refused("{}"), HistoryError::Malformed { line: 1, .. }));
    let (first, _) = lines.split_once('\n').unwrap();
    assert!(matches!(refused(&format!("{first}\n{first}")), HistoryError::OutOfTurn { line: 2, process: 1 }));
}
