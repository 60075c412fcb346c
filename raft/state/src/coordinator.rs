//! State of consumer groups: their members, partition assignments and committed offsets. A coordinator also holds
//! [transactional ids](crate::transactions), and the offsets of open transactions.
//!
//! A pure state machine, like [`crate::metadata`]: every replica of a coordinator applies the same commands and reaches
//! the same [`CoordinatorState`]. It enforces what must hold under any leader: a partition has one owner, only the
//! owner commits its offsets, and late commits are rejected. The leader computes the assignments and proposes them.
//!
//! ```
//! use std::collections::BTreeMap;
//!
//! use tidelog_log::LogIdentity;
//! use tidelog_proto::group::{GroupId, MemberId};
//! use tidelog_proto::ids::{Offset, PartitionId, RaftIndex, TopicId, TopicName};
//! use tidelog_state::coordinator::{
//!     CommittedOffset, Committer, CoordinatorCommand, CoordinatorState, GroupChange, GroupOutcome, Member, Transfer,
//! };
//!
//! let group_id = GroupId::new("billing")?;
//! let member_id = MemberId::new("a")?;
//! let partition = LogIdentity { topic_id: TopicId::new([4; 16]), partition: PartitionId::new(0) };
//! let mut state = CoordinatorState::default();
//! let mut apply = |index, change| -> Result<GroupOutcome, Box<dyn std::error::Error>> {
//!     let command = CoordinatorCommand { group_id: group_id.clone(), change };
//!     Ok(state.apply(RaftIndex::new(index), &CoordinatorCommand::decode(&command.encode()?)?)?)
//! };
//!
//! apply(1, GroupChange::Join { member_id: member_id.clone(), member: Member::of([TopicName::new("orders")?]) })?;
//! let transfer = Transfer { partition, from: None, to: Some(member_id.clone()) };
//! let partition_counts = BTreeMap::from([(partition.topic_id, 1)]);
//! let assign = GroupChange::Assign { transfers: vec![transfer], partition_counts };
//! let GroupOutcome::Changed(epoch) = apply(2, assign)? else { panic!("the partition has a new owner") };
//!
//! let reached = CommittedOffset { offset: Offset::new(7), leader_epoch: None, metadata: String::new(), time_ms: 0 };
//! let by = Some(Committer { member_id, epoch });
//! apply(3, GroupChange::Commit { by, offsets: BTreeMap::from([(partition, reached)]) })?;
//! let group = state.group(&group_id).expect("the group has a member");
//! assert_eq!(group.offset(partition).expect("an offset is committed").offset, Offset::new(7));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod apply;
mod classic;
mod command;
mod convert;
mod error;
mod group;
mod staged;
mod state;
mod stored;

#[cfg(test)]
mod tests;

pub use classic::{ClassicMember, ClassicRole, EndedGeneration, Generation};
pub use command::{Committer, CoordinatorCommand, GroupChange, GroupOutcome, StagedBy, Transfer};
pub use error::{GroupError, GroupLimit};
pub use group::{CommittedOffset, ConsumerGroup, GroupEpoch, Member, Owner};
pub use state::CoordinatorState;
pub use stored::StoredGroupError;
