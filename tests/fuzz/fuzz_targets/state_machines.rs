//! Applies commands and snapshots to the replicated state machines: cluster metadata, consumer groups and queues.
//!
//! Two replicas apply the same commands, and one of them is restored from a snapshot in between. Both must return the
//! same results and end in the same state. A snapshot of arbitrary bytes with a valid checksum is refused, or works
//! like any other snapshot.

#![no_main]
#![forbid(unsafe_code)]

use std::fmt::Debug;

use bytes::Bytes;
use libfuzzer_sys::fuzz_target;
use tidelog_fuzz::checksums::seal_snapshot;
use tidelog_fuzz::input::Input;
use tidelog_proto::ids::RaftIndex;
use tidelog_state::coordinator::{CoordinatorCommand, CoordinatorState, GroupError, GroupOutcome};
use tidelog_state::metadata::{ClusterVersion, MetadataCommand, MetadataError, MetadataOutcome, MetadataState};
use tidelog_state::queues::{PartitionQueues, QueueChange};

/// The maximum number of consecutive unsettled records in one run of a `QueueChange`. On a real leader, `unsettled_max`
/// provides such a limit. Without one, the state could outgrow the maximum snapshot size.
const RUN_RECORDS_MAX: u64 = 64;

fuzz_target!(|bytes: &[u8]| {
    let mut input = Input::new(bytes);
    match input.byte() % 5 {
        0 => follow(MetadataState::new(), 0, &mut input),
        1 => follow(CoordinatorState::default(), 0, &mut input),
        2 => {
            let snapshot_bytes = usize::from(input.u16());
            let snapshot = seal_snapshot(input.take(snapshot_bytes));
            let Ok(state) = MetadataState::decode(snapshot.into()) else { return };
            let version = state.metadata_version().get();
            follow(state, version, &mut input);
        }
        3 => {
            let snapshot_bytes = usize::from(input.u16());
            let snapshot = Bytes::copy_from_slice(input.take(snapshot_bytes));
            let Ok(state) = CoordinatorState::decode(&snapshot) else { return };
            follow(state, u64::from(u32::MAX), &mut input);
        }
        _ => follow(PartitionQueues::default(), 0, &mut input),
    }
});

/// A state that depends only on the commands applied to it.
trait StateMachine: Clone + Debug + PartialEq {
    type Command;
    type Answer: Debug + PartialEq;

    fn command(bytes: &Bytes) -> Option<Self::Command>;
    fn apply_at(&mut self, index: RaftIndex, command: &Self::Command) -> Self::Answer;
    /// Takes a snapshot of this state, and returns a copy restored from it.
    fn restored(&self) -> Self;
}

impl StateMachine for MetadataState {
    type Command = MetadataCommand;
    type Answer = Result<MetadataOutcome, MetadataError>;

    fn command(bytes: &Bytes) -> Option<Self::Command> {
        let command = MetadataCommand::decode(bytes).ok()?;
        match command {
            // Skip commands that set a cluster version of a later release: this release would refuse to restore the
            // resulting snapshot.
            MetadataCommand::FormatCluster { cluster_version, .. }
            | MetadataCommand::SetClusterVersion { cluster_version }
                if cluster_version > ClusterVersion::NEWEST =>
            {
                None
            }
            _ => Some(command),
        }
    }

    fn apply_at(&mut self, index: RaftIndex, command: &Self::Command) -> Self::Answer {
        let expected = self.validate(command).err();
        let answer = self.apply(index, command);
        assert_eq!(answer.as_ref().err(), expected.as_ref(), "a dry run returns another result");
        answer
    }

    fn restored(&self) -> Self {
        Self::decode(self.encode()).expect("its own snapshot is valid")
    }
}

impl StateMachine for CoordinatorState {
    type Command = CoordinatorCommand;
    type Answer = Result<GroupOutcome, GroupError>;

    fn command(bytes: &Bytes) -> Option<Self::Command> {
        CoordinatorCommand::decode(bytes).ok()
    }

    fn apply_at(&mut self, index: RaftIndex, command: &Self::Command) -> Self::Answer {
        self.apply(index, command)
    }

    fn restored(&self) -> Self {
        Self::decode(&self.encode()).expect("its own snapshot is valid")
    }
}

impl StateMachine for PartitionQueues {
    type Command = QueueChange;
    type Answer = bool;

    fn command(bytes: &Bytes) -> Option<Self::Command> {
        QueueChange::decode(bytes).ok().filter(|change| change.unsettled.iter().all(|run| run.count <= RUN_RECORDS_MAX))
    }

    fn apply_at(&mut self, index: RaftIndex, command: &Self::Command) -> Self::Answer {
        // A queue ignores a change whose version differs from its own. A fuzzed version would almost never match, so
        // replace it with the current one.
        let version = self.get(command.queue).map_or(0, |state| state.summary.version);
        self.apply(&QueueChange { version, ..command.clone() }, index)
    }

    fn restored(&self) -> Self {
        Self::decode(&self.encode()).expect("its own snapshot is valid")
    }
}

/// Applies commands to a state whose last applied index is `last`. For each command, the input holds its length, the
/// number of Raft indexes to skip, and its bytes.
fn follow<S: StateMachine>(state: S, last: u64, input: &mut Input<'_>) {
    let restored_after = input.byte();
    let (mut always_there, mut came_later) = (state, None);
    let mut index = last;
    let mut count = 0;
    while !input.is_empty() {
        let command_bytes = usize::from(input.u16());
        // No log reaches the largest index, so overflow needs no test.
        let Some(next) = index.checked_add(1 + u64::from(input.byte())) else { return };
        index = next;
        let Some(command) = S::command(&Bytes::copy_from_slice(input.take(command_bytes))) else { continue };
        if count == restored_after {
            came_later = Some(always_there.restored());
        }
        count = count.saturating_add(1);
        let answer = always_there.apply_at(RaftIndex::new(index), &command);
        if let Some(other) = &mut came_later {
            assert_eq!(other.apply_at(RaftIndex::new(index), &command), answer);
        }
    }
    assert_eq!(always_there.restored(), always_there);
    if let Some(other) = came_later {
        assert_eq!(other, always_there);
    }
}
