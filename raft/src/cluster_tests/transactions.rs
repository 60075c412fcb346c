//! Every replica returns the same committed records, after restarts, clean-up and the installation of a snapshot.

use std::ops::Range;

use openraft::async_runtime::WatchReceiver;
use openraft::raft::AppendEntriesRequest;
use tidelog_log::storage::Durability;
use tidelog_log::{CleanupPolicy, LogConfig, ReadPlace};
use tidelog_proto::batch::{BatchBuilder, Compression, NewRecord, ProducerStamp, RecordBatch};
use tidelog_proto::group::TransactionalId;
use tidelog_proto::ids::{BrokerId, Offset, ProducerEpoch, ProducerId, Sequence};
use tidelog_state::ReplicaId;
use tidelog_state::transactions::Outcome::{self, Abort, Commit};
use tidelog_state::transactions::{Begin, End, ProducerIdAndEpoch, TransactionError, TransactionNumber};
use tokio::runtime::Handle;
use tokio::task::block_in_place;

use super::machines::{Broker, GROUP, Machines, fill, leader, reaches, reconnect, replicas, until};
use crate::consensus::entry::LogEntry;
use crate::partition::group::Group;
use crate::partition::group_tests::{append, clean_up};
use crate::replicated_log::{ProduceError, ReplicatedLog};

const EPOCH: ProducerEpoch = ProducerEpoch::new(0);
const NUMBER: TransactionNumber = TransactionNumber(1);

async fn alone() -> (Machines, Broker, [Group; 1]) {
    let machines = Machines::new(1);
    let broker = machines.start(1, None);
    let group = broker.open(&replicas([1])).await;
    (machines, broker, [group])
}

/// Creates the first batch of a producer. All have the same key.
fn batch(producer: u64) -> RecordBatch {
    let stamp = ProducerStamp { id: ProducerId::new(producer), epoch: EPOCH, base_sequence: Some(Sequence::new(0)) };
    let mut builder = BatchBuilder::new(Compression::None).transactional().producer(stamp);
    builder.push(&NewRecord { key: Some(b"key"), value: Some(b"value"), ..NewRecord::default() }).expect("it fits");
    builder.finish().expect("it has a record")
}

fn begin(id: u64) -> Begin {
    let producer = ProducerIdAndEpoch { id: ProducerId::new(id), epoch: EPOCH };
    Begin { transactional_id: TransactionalId::new("id").expect("a name"), producer, number: NUMBER }
}

/// Begins a transaction with one record.
async fn write(groups: &[Group], id: u64) {
    until("it begins", async || leader(groups).await.begin_transaction(begin(id)).await.is_ok()).await;
    until("it is appended", async || append(leader(groups).await, batch(id)).await.is_ok()).await;
}

async fn end(groups: &[Group], producer: u64, outcome: Outcome) {
    let end = End { producer_id: ProducerId::new(producer), number: NUMBER, outcome };
    until("it ends", async || leader(groups).await.end_transaction(end).await.is_ok()).await;
}

/// Commits offset 0, and aborts offset 1.
async fn commit_and_abort(groups: &[Group]) {
    for (producer, outcome) in [(10, Commit), (11, Abort)] {
        write(groups, producer).await;
        end(groups, producer, outcome).await;
    }
}

fn offsets(batches: &[RecordBatch]) -> Vec<u64> {
    let headers = batches.iter().map(RecordBatch::header).filter(|it| it.is_transactional() && it.record_count() > 0);
    headers.map(|header| header.base_offset().get()).collect()
}

/// Reads one batch at a time. Returns the offsets of the transactional records, and where the reader has stopped.
fn committed(group: &Group) -> (Vec<u64>, u64) {
    let (mut place, mut found) = (ReadPlace::at(group.reader().log_start_offset()), Vec::new());
    loop {
        let from = place.offset();
        found.extend(offsets(&group.read_committed(&mut place, Offset::MAX, 1).expect("it is readable").0.batches));
        if place.offset() == from {
            return (found, from.get());
        }
    }
}

fn ranges(group: &Group) -> usize {
    group.look_at_ledger(|ledger| ledger.aborted.count())
}

/// Compacts all sealed segments, until the replica has dropped its aborted ranges.
async fn compact(group: &Group) {
    let (cleanup_policy, min_cleanable_dirty_ratio) = (CleanupPolicy::Compact, 0.0);
    let config = LogConfig { segment_bytes: 4096, cleanup_policy, min_cleanable_dirty_ratio, ..LogConfig::default() };
    group.set_config(config.clone(), Durability::Synced).await.expect("it runs");
    let active = group.reader().segments().last().expect("a segment").name.base_index;
    let is_done = async || {
        clean_up(group, &config).await;
        group.reader().raft_start() >= active && ranges(group) == 0
    };
    until("it is compacted", is_done).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn committed_reads_skip_aborted_and_stray_batches_and_stop_at_an_open_one() {
    let (_machines, broker, mut groups) = alone().await;
    commit_and_abort(&groups).await;
    assert_eq!(append(&groups[0], batch(12)).await, Err(ProduceError::Transaction(TransactionError::NotOpen)));
    // The stray batch has not used up its sequence number.
    write(&groups, 12).await;
    write(&groups, 13).await;
    end(&groups, 13, Commit).await;
    // The second restart begins with the snapshot of a sealed segment.
    for sequences in [0..0, 0..30] {
        assert_eq!(committed(&groups[0]), (vec![0], 3));
        fill(&groups, sequences).await;
        groups[0].close().await.expect("it closes");
        groups = [broker.open(&replicas([1])).await];
        leader(&groups).await.trim_producers(0, 0).await.expect("it leads");
        assert_eq!(append(&groups[0], batch(12)).await.map(|it| it.is_duplicate), Ok(true), "it is never trimmed");
    }
    assert_eq!(committed(&groups[0]), (vec![0], 3));
    end(&groups, 12, Commit).await;
    assert_eq!(committed(&groups[0]), (vec![0, 3, 4], 35));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn first_batch_opens_its_transaction_unless_that_has_ended() {
    let (_machines, _broker, groups) = alone().await;
    let group = leader(&groups).await;
    let first = async |id| group.begin_with(begin(id), batch(id), None).await?.await.map(|it| it.is_duplicate);
    assert_eq!(tokio::join!(first(10), first(10)), (Ok(false), Ok(true)));
    assert!(group.has_open_transaction(&begin(10).transactional_id, begin(10).producer));
    assert_eq!(committed(group), (vec![], 0));
    end(&groups, 10, Commit).await;

    let not_open = Err(ProduceError::Transaction(TransactionError::NotOpen));
    end(&groups, 11, Abort).await;
    assert_eq!(first(11).await, not_open);
    assert_eq!(group.reader().log_end_offset().get(), 1, "the batch is not stored");
    // Here, the end is proposed but usually not applied when the batch arrives.
    let ending = group.end_transaction(End { producer_id: ProducerId::new(12), number: NUMBER, outcome: Commit });
    assert_eq!(tokio::join!(biased; ending, first(12)), (Ok(()), not_open));
    assert_eq!(committed(group), (vec![0], group.reader().log_end_offset().get()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retention_waits_for_an_open_transaction_but_an_operator_does_not() {
    let (_machines, _broker, groups) = alone().await;
    commit_and_abort(&groups).await;
    write(&groups, 12).await;
    fill(&groups, 0..30).await;
    let group = &groups[0];
    clean_up(group, &LogConfig { segment_bytes: 4096, retention_bytes: Some(1), ..LogConfig::default() }).await;
    assert_eq!((group.reader().log_start_offset(), ranges(group)), (Offset::new(2), 0));
    group.delete_records(Offset::new(9)).await.expect("it leads");
    assert_eq!(*group.last_stable_offset().borrow(), Offset::new(9));
    end(&groups, 12, Abort).await;
    assert_eq!(committed(group), (vec![], 33));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn read_that_overlaps_a_compaction_returns_no_aborted_batch() {
    let (_machines, _broker, groups) = alone().await;
    commit_and_abort(&groups).await;
    fill(&groups, 0..30).await;
    let mut earlier = ReadPlace::at(Offset::ZERO);
    groups[0].read_committed(&mut earlier, Offset::MAX, 1).expect("it is readable");
    let read = groups[0].without_aborted(&mut ReadPlace::at(Offset::ZERO), |place| {
        let read = groups[0].reader().read_on(place, Offset::new(2), 1 << 20);
        block_in_place(|| Handle::current().block_on(compact(&groups[0])));
        read
    });
    assert_eq!(offsets(&read.expect("it is readable").0.batches), [0]);
    let (resumed, _) = groups[0].read_committed(&mut earlier, Offset::MAX, 1 << 20).expect("it is readable");
    assert!(offsets(&resumed.batches).is_empty(), "a reader resumes in the replaced segment");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn late_replica_learns_open_and_aborted_transactions_from_a_snapshot() {
    let (machines, voters) = (Machines::new(3), replicas(1..=3));
    let brokers = machines.start_all();
    let groups = [brokers[0].open(&voters).await, brokers[1].open(&voters).await];
    commit_and_abort(&groups).await;
    fill(&groups, 0..30).await;
    write(&groups, 12).await;
    fill(&groups, 30..60).await;
    for group in &groups {
        reaches(group, 63).await;
        compact(group).await;
    }
    let late = brokers[2].open(&voters).await;
    until("it has the snapshot", async || late.last_stable_offset().borrow().get() > 0).await;
    assert_eq!(committed(&late), (vec![0], 32), "neither an aborted nor an open record supersedes");
    end(&groups, 12, Abort).await;
    until("it learns the outcome", async || late.last_stable_offset().borrow().get() == 63).await;
    assert_eq!(committed(&late), (vec![0], 63));
}

/// Appends filler, and compacts every replica. Before that, adds the new entries to `entries`.
async fn copy_and_compact(groups: &[Group], sequences: Range<u32>, entries: &mut Vec<LogEntry>) {
    fill(groups, sequences.clone()).await;
    let reader = leader(groups).await.reader();
    let from = entries.last().and_then(LogEntry::frame).map_or_default(|last| last.stamp().index.next());
    let frames = reader.read_entries(from, reader.committed_end(), u64::MAX).expect("it is readable");
    entries.extend(frames.into_iter().map(|frame| LogEntry::from_frame(frame).expect("it is valid")));
    for group in groups {
        reaches(group, u64::from(sequences.end) + 2).await;
        compact(group).await;
    }
}

/// Regression: the follower refused the snapshot, and the leader sent it again forever.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_with_aborted_batches_that_the_leader_has_compacted_catches_up() {
    catch_up(0, vec![0]).await;
}

/// Regression: the follower took the snapshot but kept its log start offset, and returned the aborted batch.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_with_aborted_batches_that_the_leader_has_deleted_returns_none() {
    catch_up(2, vec![]).await;
}

/// Gives a follower entries as if its answers were lost. The leader then sends a snapshot without their aborted ranges.
async fn catch_up(deleted: u64, expected: Vec<u64>) {
    let (machines, voters) = (Machines::new(3), replicas(1..=3));
    let brokers = machines.start_all();
    brokers[..2].iter().for_each(|broker| broker.host.peers().set_cuts([BrokerId::new(3)].into()));
    let (groups, mut entries) = ([brokers[0].open(&voters).await, brokers[1].open(&voters).await], Vec::new());
    commit_and_abort(&groups).await;
    until("it deletes", async || leader(&groups).await.delete_records(Offset::new(deleted)).await.is_ok()).await;
    copy_and_compact(&groups, 0..30, &mut entries).await;
    copy_and_compact(&groups, 30..60, &mut entries).await;
    fill(&groups, 60..61).await;

    let late = brokers[2].open(&voters).await;
    let find = |at: &Broker| at.host.peers().groups().find(GROUP, ReplicaId::new(at.id(), 1)).expect("it is open");
    let ((raft, log), vote) = (find(&brokers[2]), find(&brokers[0]).0.server_metrics().borrow_watched().vote);
    let last = entries.len() as u64 - 1;
    let request = AppendEntriesRequest { vote, prev_log_id: None, entries, leader_commit: None };
    drop(raft.append_entries(request).await.expect("it runs"));
    assert!(log.settled(last).await);
    // After a restart, it no longer knows that its entries match the leader's, so no heartbeat commits them.
    late.close().await.expect("it closes");
    let late = brokers[2].open(&voters).await;
    reconnect(&brokers);
    until("it catches up", async || late.last_stable_offset().borrow().get() == 63).await;
    assert_eq!(committed(&late), (expected, 63));
}
