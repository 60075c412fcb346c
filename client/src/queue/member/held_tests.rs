//! Tests of the records that a member holds.

use std::sync::Arc;

use tidelog_proto::api::v1;
use tidelog_proto::api::v1::settlement::Outcome;
use tokio::sync::oneshot;

use super::held::Held;
use crate::queue::job::command::{BatchReply, Reply, Settlement};
use crate::queue::job::outcome::{ACCEPT, RELEASE, RELEASE_UNSEEN, RENEW, RENEW_WAITING, accept};
use crate::{BrokerId, ErrorCode, Interruption, JobContext, SettleError, TopicName};

const OLD: BrokerId = BrokerId::new(1);
const NEW: BrokerId = BrokerId::new(2);

fn job(offset: u64, lock_id: u64) -> JobContext {
    let record = Some(v1::Record { offset, ..Default::default() });
    let delivered = v1::DeliveredRecord { record, lock_id, lock_ms: 30_000, ..Default::default() };
    JobContext::new(&Arc::new(TopicName::new("t").unwrap()), delivered)
}

fn holding(count: u64) -> (Held, Vec<JobContext>) {
    let (mut held, jobs) = (Held::default(), (0..count).map(|offset| job(offset, 100 + offset)).collect::<Vec<_>>());
    assert!(jobs.iter().all(|job| held.deliver(OLD, job)));
    (held, jobs)
}

fn settle(held: &mut Held, job: &JobContext, outcome: Outcome) -> oneshot::Receiver<Result<(), SettleError>> {
    let (reply, answer) = oneshot::channel();
    held.settle(Settlement::new(job.id(), outcome, Reply::One(reply)));
    answer
}

fn flush(held: &mut Held, leader: BrokerId) -> Vec<v1::Settlements> {
    let mut messages = Vec::new();
    held.flush(|_| Some(leader), |_, message| messages.push(message));
    messages
}

fn runs(messages: &[v1::Settlements]) -> Vec<(u64, u32, Outcome)> {
    let items = messages.iter().flat_map(|message| &message.items);
    items.map(|item| (item.offset, item.count, item.outcome.clone().unwrap())).collect()
}

/// Returns a broker's answer to `message`. If `code` is set, the answer refuses the settlement of offset 0 with that
/// error.
fn answer(message: &v1::Settlements, code: Option<ErrorCode>) -> v1::SettlementResult {
    let refuse = |code| v1::RefusedSettlement { partition: 0, offset: 0, error: Some(v1::Error::new(code, "refused")) };
    v1::SettlementResult { sequence: message.sequence, refused: code.map(refuse).into_iter().collect() }
}

#[test]
fn consecutive_records_share_an_item_and_free_their_slots_before_the_answer() {
    let (mut held, jobs) = holding(5);
    [2, 0, 4, 1].into_iter().for_each(|index| drop(settle(&mut held, &jobs[index], ACCEPT)));
    held.flush(|_| None, |_, _| panic!("there is no leader"));
    assert_eq!(held.used_slots(), 5);
    assert_eq!(runs(&flush(&mut held, OLD)), [(0, 3, ACCEPT), (4, 1, ACCEPT)]);
    assert_eq!((held.used_slots(), held.is_settled()), (1, false));
}

#[test]
fn equal_results_have_their_own_items_in_messages_of_bounded_size() {
    let (mut held, jobs) = holding(40);
    let outcome = accept(Some(vec![0; 64 * 1024].into())).unwrap();
    jobs.iter().for_each(|job| drop(settle(&mut held, job, outcome.clone())));
    assert_eq!(flush(&mut held, OLD).iter().map(|message| message.items.len()).collect::<Vec<_>>(), [16, 16, 8]);
}

#[test]
fn a_new_leader_receives_the_locks_and_then_the_unanswered_outcomes() {
    let (mut held, jobs) = holding(2);
    let mut accepted = settle(&mut held, &jobs[0], ACCEPT);
    let first = flush(&mut held, OLD);
    assert_eq!(runs(&held.announce()), [(0, 1, RENEW), (1, 1, RENEW_WAITING)], "the second job has not started");
    assert!(jobs[1].start());
    assert_eq!(runs(&held.announce()), [(0, 2, RENEW)]);
    assert_eq!(held.answered(OLD, answer(&first[0], Some(ErrorCode::NotLeader))).len(), 1);
    assert_eq!(runs(&flush(&mut held, NEW)), [(0, 2, RENEW), (0, 1, ACCEPT)]);
    held.lose_stream(NEW);
    assert_eq!(held.acquired(), [v1::AcquiredRecords { partition: 0, offset: 0, count: 2, lock_id: 100 }]);
    assert!(accepted.try_recv().is_err());
    for message in flush(&mut held, NEW) {
        held.answered(NEW, answer(&message, None));
    }
    assert_eq!((accepted.try_recv(), held.is_settled()), (Ok(Ok(())), true));
}

#[test]
fn two_deliveries_of_a_record_get_separate_answers() {
    let ((mut held, jobs), again) = (holding(1), job(0, 200));
    held.deliver(OLD, &again);
    let (mut late, mut current) = (settle(&mut held, &jobs[0], ACCEPT), settle(&mut held, &again, ACCEPT));
    let messages = flush(&mut held, OLD);
    held.answered(OLD, answer(&messages[0], Some(ErrorCode::InvalidRecordState)));
    held.answered(OLD, answer(&messages[1], None));
    assert!(matches!((late.try_recv(), current.try_recv()), (Ok(Err(SettleError::Refused(_))), Ok(Ok(())))));
}

#[test]
fn a_delivery_of_a_former_leader_is_released() {
    let mut held = Held::default();
    assert!(held.deliver(NEW, &job(0, 200)));
    assert!(!held.deliver(OLD, &job(1, 101)));
    assert_eq!(runs(&flush(&mut held, NEW)), [(1, 1, RELEASE_UNSEEN)]);
}

#[test]
fn interrupted_prefetched_jobs_never_start_and_keep_their_slots_until_they_are_skipped() {
    let (mut held, jobs) = holding(2);
    held.interrupt(jobs[0].id(), Interruption::Revoked);
    held.interrupt(jobs[1].id(), Interruption::Cancelled);
    assert_eq!(runs(&flush(&mut held, OLD)), [(1, 1, RELEASE)]);
    assert_eq!((held.used_slots(), held.renew_all()), (2, None));
    for job in &jobs {
        assert!(!job.start());
        held.settle(Settlement::new(job.id(), RELEASE, Reply::None));
    }
    assert_eq!((held.used_slots(), flush(&mut held, OLD).len()), (0, 0));
}

#[test]
fn a_refused_renewal_revokes_the_job() {
    let (mut held, jobs) = holding(2);
    held.renew_all();
    let renewals = flush(&mut held, OLD);
    held.answered(OLD, answer(&renewals[0], Some(ErrorCode::InvalidRecordState)));
    assert_eq!((jobs[0].interruption(), jobs[1].interruption()), (Some(Interruption::Revoked), None));
}

#[test]
fn a_batch_reports_its_first_error_after_its_last_answer() {
    let (sender, mut answer) = oneshot::channel();
    let batch = BatchReply::new(2, sender);
    Reply::Batch(Arc::clone(&batch)).send(Err(SettleError::Closed));
    assert!(answer.try_recv().is_err());
    Reply::Batch(batch).send(Ok(()));
    assert_eq!(answer.try_recv(), Ok(Err(SettleError::Closed)));
}
