//! Delays and expiry.

use std::time::Duration;

use tidelog_proto::api::v1::RecordState;
use tidelog_proto::queue::{DELIVER_AT, EXPIRES_AT};
use tidelog_raft::queues::FailureCause;

use super::leader::{ACCEPT, Leader, RECORD_BYTES, RETRY, START_MS, at, policy};
use crate::queues::dispatcher::Outcome;
use crate::queues::record::{QueuedRecord, Terms};

#[test]
fn delayed_records_are_delivered_on_time_in_the_order_of_their_times() {
    let mut leader = Leader::new("", &[]);
    [3000, 2000, 1000, 2000, 0].into_iter().for_each(|ms| leader.produce("", &[(DELIVER_AT, START_MS + ms)]));
    assert_eq!(leader.drain(), [4]);
    leader.fail_over();
    assert_eq!(leader.dispatcher.next_due(leader.now), Some(leader.now.instant + Duration::from_secs(1)));
    for (ms, delivered) in [(999, vec![]), (1, vec![2]), (5000, vec![1, 3, 0])] {
        leader.pass(ms);
        assert_eq!(leader.drain(), delivered);
    }
}

#[test]
fn records_that_are_due_together_are_a_backlog_within_the_limit() {
    let mut leader = Leader::new("unsettled_max=10", &[]);
    (0..50).for_each(|_| leader.produce("", &[(DELIVER_AT, START_MS + 1000)]));
    leader.run();
    leader.produce("", &[]);
    leader.pass(1000);
    assert_eq!((leader.stored().unsettled.len(), leader.drain()), (10, Vec::from_iter(0..51)));
}

#[test]
fn scheduled_records_with_keys_do_not_stop_other_keys() {
    let mut leader = Leader::new("order=key unsettled_max=10", &[]);
    (0..30).for_each(|key| leader.produce(&key.to_string(), &[(DELIVER_AT, START_MS + 9000)]));
    ["0", "other"].into_iter().for_each(|key| leader.produce(key, &[]));
    leader.run();
    leader.fail_over();
    leader.pass(1000);
    assert_eq!((leader.counts().is_full, leader.drain()), (false, vec![31]));
    leader.pass(8000);
    assert_eq!((leader.drain(), leader.dispatcher.records().scheduled()), (Vec::from_iter(0..31), 0));
}

#[test]
fn a_snooze_delays_a_record_across_leaders_and_is_never_a_failed_attempt() {
    let mut leader = Leader::new("attempts_max=1", &[""]);
    for _ in 0..110 {
        assert_eq!(leader.process(Outcome::Snooze { delay: Duration::from_secs(5) }).attempt, 1);
        leader.fail_over();
        leader.pass(4999);
        assert_eq!(leader.deliver(0), None);
        leader.pass(1);
    }
    assert_eq!(leader.drain(), [0]);
}

#[test]
fn a_lock_that_cannot_be_renewed_further_names_its_limit() {
    let mut leader = Leader::new("lock_ms=2s lock_max_ms=3s", &[""]);
    let delivery = leader.deliver(0).unwrap();
    leader.pass(1500);
    assert!(leader.renew(delivery));
    leader.advance(1500);
    leader.step();
    let (change, _) = leader.commit().unwrap();
    assert_eq!(change.failures[0].reason.as_deref(), Some("the job ran longer than lock_max_ms"));
}

#[test]
fn a_full_state_still_delivers_its_delayed_records() {
    let mut leader = Leader::new("", &[]);
    (0..100).for_each(|_| leader.produce("", &[(DELIVER_AT, START_MS + 1000)]));
    leader.run();
    leader.advance(1000);
    leader.dispatcher.wake(leader.now, false);
    assert_eq!(leader.commit().unwrap().1, Vec::from_iter(0..64));
}

#[test]
fn a_queue_without_members_reads_on_when_its_records_have_expired() {
    let mut leader = Leader::new("ttl_ms=1s on_expiry=drop", &[""; 3]);
    leader.read(2);
    leader.dispatcher.unload();
    assert_eq!(leader.dispatcher.next_due(leader.now), Some(leader.now.instant + Duration::from_secs(1)));
    leader.advance(1000);
    leader.step();
    assert_eq!(leader.run(), [0, 1, 2]);
}

#[test]
fn a_queue_without_members_reads_a_bounded_backlog_and_keeps_no_contents() {
    let mut leader = Leader::new("", &[""; 5000]);
    while leader.dispatcher.wanted(false) > 0 {
        leader.read(leader.dispatcher.wanted(false));
    }
    let cached = leader.dispatcher.bytes().1;
    leader.dispatcher.unload();
    assert!(leader.dispatcher.bytes().1 <= cached - 1023 * RECORD_BYTES);
    assert_eq!((leader.counts().undelivered, leader.counts().unread), (5000, 5000 - 1024));
}

#[test]
fn expired_records_are_dead_or_dropped_unless_they_are_acquired() {
    for (on_expiry, state, dead) in [("dead_letter", RecordState::Dead, 4), ("drop", RecordState::Dropped, 0)] {
        let mut leader = Leader::new(&format!("order=key ttl_ms=1s on_expiry={on_expiry}"), &["k", "k", "", ""]);
        leader.produce("", &[(DELIVER_AT, START_MS + 9000), (EXPIRES_AT, START_MS + 500)]);
        let delivery = leader.deliver(0).unwrap();
        leader.process(RETRY);
        leader.pass(1000);
        leader.finish(delivery, ACCEPT);
        assert!(leader.copy_dead().iter().map(|(_, cause)| *cause).eq(vec![FailureCause::Expired; dead]));
        assert_eq!(leader.states(), [RecordState::Done, state, state, state, state]);
    }
}

#[test]
fn a_record_that_is_delayed_beyond_retention_is_dead_at_once() {
    let mut leader = Leader::new("", &[]);
    leader.dispatcher.configure(policy("retention_hold_ms=1s"), Some(Duration::from_secs(2)));
    [START_MS + 3000, START_MS + 3001, i64::MAX].into_iter().for_each(|ms| leader.produce("", &[(DELIVER_AT, ms)]));
    assert_eq!(leader.copy_dead(), [1, 2].map(|offset| (offset, FailureCause::Retention)));
}

/// The environment variable `TIDELOG_QUEUE_DELAYED` sets how many delayed records the test creates.
#[test]
fn a_delayed_record_takes_less_than_16_bytes() {
    let count = std::env::var("TIDELOG_QUEUE_DELAYED").map_or(50_000, |count| count.parse().unwrap());
    let (mut leader, mut rng) = (Leader::new("", &[]), fastrand::Rng::with_seed(1));
    for from in (0..count).step_by(4096) {
        let end = u64::min(count, from + 4096);
        let records = (from..end).map(|offset| {
            let terms = Terms { deliver_ms: Some(START_MS + rng.i64(1..30 * 86_400_000)), ..Terms::default() };
            let mut record = QueuedRecord { terms, ..QueuedRecord::default() };
            record.content.offset = offset;
            record
        });
        leader.dispatcher.admit(records.collect(), at(end), leader.now);
        leader.run();
    }
    let (encoded_max, memory) = leader.dispatcher.bytes();
    let encoded = leader.replicated.encode().len();
    println!("{count} delayed records: {encoded} bytes encoded, at most {memory} in memory");
    assert_eq!(leader.counts().delayed, count);
    assert!(encoded <= encoded_max && (memory as u64) < 16 * count);
}
