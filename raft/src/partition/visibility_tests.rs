//! A replica must have an entry in its own log before it shows the entry to readers or acknowledges it to the leader.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::async_runtime::WatchReceiver;
use openraft::entry::RaftEntry;
use openraft::raft::{AppendEntriesRequest, VoteRequest};
use openraft::storage::{IOFlushed, RaftLogStorage, RaftStateMachine};
use openraft::type_config::alias::SnapshotMetaOf;
use tidelog_log::environment::RealEnvironment;
use tidelog_log::environment::simulated::SimulatedEnvironment;
use tidelog_proto::api::peer::answer::Message as Reply;
use tidelog_proto::ids::{BrokerId, Offset};
use tidelog_state::ReplicaId;
use tokio::time::timeout;

use crate::cluster_tests::machines::{GROUP, Machines, PATIENCE, append_somewhere, replicas, sequenced, until};
use crate::consensus::conformance_tests::open_store;
use crate::consensus::entry::{LogEntry, Payload, Proposal};
use crate::consensus::term_starts::TermStarts;
use crate::consensus::type_config::{CommittedLeaderId, LogId, StoredMembership, TypeConfig, Vote};
use crate::partition::full_disk_tests::RunningMachine;
use crate::partition::group_tests::{append, batch};
use crate::peers::wire;
use crate::replicated_log::ReplicatedLog;
use crate::snapshot::files::StateFiles;
use crate::snapshot::format::{DataContent, StateContent, StoredState};
use crate::state_machine::data::DataMachine;
use crate::state_machine::kind::Machine;
use crate::state_machine::{GroupState, StateSnapshot};

fn log_id(term: u64, index: u64) -> LogId {
    LogId::new(CommittedLeaderId::new(term), index)
}

/// Regression: a replica published a snapshot's high watermark while its log still ended with a former leader's
/// entries. Waiting readers got records that were never committed.
#[tokio::test]
async fn snapshot_is_visible_only_after_the_log_restarts() {
    let (fixture, log, mut store) = open_store(GROUP, 0);
    let machine = DataMachine::new(&DataContent::empty(), Arc::clone(&log));
    let high_watermark = machine.partition().high_watermark.subscribe();
    let log_dir = GROUP.dir(fixture.dir.path());
    let files = StateFiles::open(Arc::new(RealEnvironment::new()), &log_dir).expect("a directory");
    let turns = Arc::new(tokio::sync::Semaphore::new(1));
    let mut state = GroupState::new(None, Machine::Data(machine), Arc::clone(&log), files, Arc::default(), turns, None);

    let uncommitted = (0..3).map(|index| {
        let batch = Proposal::Batch(batch(&["uncommitted"], None), None, None, None);
        LogEntry::new(log_id(1, index), Payload::Proposal(batch))
    });
    store.append(uncommitted, IOFlushed::noop()).await.expect("there is space");
    assert!(log.settled(2).await);
    assert_eq!(log.reader.log_end_offset(), Offset::new(3));

    let content = DataContent { high_watermark: Offset::new(10), ..DataContent::empty() };
    let (applied, content) = (log_id(2, 9), StateContent::Data(content));
    let snapshot =
        StoredState { applied, membership: StoredMembership::default(), terms: TermStarts::default(), content };
    let meta =
        SnapshotMetaOf::<TypeConfig> { last_log_id: Some(applied), last_membership: StoredMembership::default() };
    let bytes = Bytes::from(snapshot.encode());
    state.install_snapshot(&meta, StateSnapshot(bytes)).await.expect("it is sound");
    assert_eq!(*high_watermark.borrow(), Offset::ZERO, "the log still has the entries of the former leader");

    store.purge(applied).await.expect("there is space");
    assert_eq!((*high_watermark.borrow(), log.reader.log_start_offset()), (Offset::new(10), Offset::new(10)));
}

/// Regression: openraft takes a saved vote as proof that all earlier appends are flushed. After voting, a follower with
/// a full disk therefore acknowledged entries that existed only in memory.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_vote_does_not_acknowledge_unsynced_entries() {
    let machines = Machines::new(2);
    let disk = RunningMachine::new(SimulatedEnvironment::new(1));
    let first = machines.start(1, None);
    let second = machines.start_on(Arc::new(disk.machine.clone()), 2, Some(first.host.me().identity.cluster_id));
    let initial_voters = replicas(1..=2);
    let (leading, following) = (first.open(&initial_voters).await, second.open(&initial_voters).await);
    append_somewhere([&leading], 0, "first").await;
    let follower = ReplicaId::new(BrokerId::new(2), 1);
    let (raft, log) = second.host.peers().groups().find(GROUP, follower).expect("it is open");

    disk.machine.set_capacity_bytes(0);
    let mut last = None;
    for sequence in 1..1000 {
        if log.stalls.is_stalled() {
            break;
        }
        let mut appended = leading.append(sequenced(sequence, &"x".repeat(400))).await.expect("it leads");
        if timeout(Duration::from_millis(100), &mut appended).await.is_err() {
            last = Some(appended);
        }
    }
    let mut last = last.expect("the disk gets full");
    let (term, last_log) = {
        let (server, data) = (raft.server_metrics(), raft.data_metrics());
        (server.borrow_watched().vote.leader_id.term, data.borrow_watched().last_log)
    };
    let candidate = ReplicaId::new(BrokerId::new(9), 1);
    let mut ballot = VoteRequest::new(Vote::new(term + 1, candidate), last_log);
    ballot.leadership_transfer_from = Some(raft.server_metrics().borrow_watched().vote);
    let voted = timeout(PATIENCE, raft.vote(ballot)).await.expect("a vote needs no space").expect("it runs");
    assert!(voted.vote_granted);
    // A full disk rejects entries at once, but not a request that only asks how far the logs match.
    let vote = Vote::new_committed(term + 1, candidate);
    let probe = AppendEntriesRequest { vote, prev_log_id: last_log, entries: Vec::new(), leader_commit: None };
    let probe = wire::request(GROUP, follower, wire::append(&probe, Offset::ZERO, false, &TermStarts::default()));
    let link = first.host.peers().link(BrokerId::new(2));
    let reply = timeout(Duration::from_secs(1), link.bulk.ask(probe, PATIENCE)).await;
    assert!(!matches!(reply, Ok(Some(Reply::Matched(_)))), "the follower has the entry only in memory: {reply:?}");
    let confirmed = timeout(Duration::from_millis(500), &mut last).await;
    assert!(!matches!(confirmed, Ok(Ok(_))), "the follower has the entry only in memory: {confirmed:?}");

    disk.machine.set_capacity_bytes(1 << 40);
    let after = || batch(&["after"], None);
    let is_resumed = async || append(&leading, after()).await.is_ok() || append(&following, after()).await.is_ok();
    until("there is space", is_resumed).await;
}
