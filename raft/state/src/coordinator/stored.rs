//! Encoding of commands and of the coordinator's state.
//!
//! Decoding is strict, like the decoding of metadata: encoding the decoded value again must reproduce the input bytes.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use tidelog_log::LogIdentity;
use tidelog_proto::api::{Assignor, v1};
use tidelog_proto::group::{GroupId, MemberId, TransactionalId};
use tidelog_proto::ids::{ProducerId, RaftIndex, TopicId};

use self::messages::command::Change;
use super::{
    ClassicMember, ClassicRole, CommittedOffset, Committer, ConsumerGroup, CoordinatorCommand, CoordinatorState,
    EndedGeneration, Generation, GroupChange, GroupEpoch, Member, Owner, StagedBy, Transfer,
};
use crate::coordinator::staged::{StagedOffsets, staged_bytes};
use crate::coordinator::stored::messages::commit_latest::By as CommitBy;
use crate::coordinator::stored::messages::stage_offsets::By as StageBy;
use crate::coordinator::stored::messages::transaction::Step;
use crate::stored::{Stored, StoredEntry, StoredError, stored_entries, stored_field, stored_structs, stored_variants};
use crate::transactions::{
    ActiveTransaction, Begin, Decision, End, EndCause, Ledger, LedgerEntry, ProducerIdAndEpoch, TransactionCommand,
    TransactionStep, TransactionalProducer,
};

/// Messages of `raft/state/proto/coordinator.proto`.
#[allow(unreachable_pub, reason = "generated code")]
mod messages {
    include!("../generated/tidelog.coordinator.rs");
}

/// Maximum size of a command in bytes.
const COMMAND_BYTES_MAX: usize = 1024 * 1024;

/// Error from encoding or decoding a command or state. Permanent: do not retry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StoredGroupError {
    /// A command is too large.
    #[error("consumer group change of {bytes} bytes exceeds the maximum of {max}", max = COMMAND_BYTES_MAX)]
    TooLarge {
        /// Size of the command.
        bytes: usize,
    },
    /// The bytes are not an encoding that this release produces. A later release may have written them.
    #[error("consumer group state has an unknown encoding, possibly from a later release")]
    NotOurs,
}

impl From<StoredError> for StoredGroupError {
    fn from(_: StoredError) -> Self {
        Self::NotOurs
    }
}

impl CoordinatorCommand {
    /// Encodes the command. Equal commands have equal encodings.
    ///
    /// # Errors
    /// [`StoredGroupError::TooLarge`] if it exceeds 1 MiB. Split it into smaller commands.
    pub fn encode(&self) -> Result<Bytes, StoredGroupError> {
        let stored = self.stored();
        match stored.encoded_len() {
            bytes if bytes > COMMAND_BYTES_MAX => Err(StoredGroupError::TooLarge { bytes }),
            _ => Ok(stored.encode_to_vec().into()),
        }
    }

    /// Decodes a command. Safe for arbitrary bytes.
    ///
    /// # Errors
    /// Fails if the bytes are not exactly what [`CoordinatorCommand::encode`] returns.
    pub fn decode(bytes: &Bytes) -> Result<Self, StoredGroupError> {
        let command = Self::restored(decode(bytes)?, "command")?;
        if command.encode()? == *bytes { Ok(command) } else { Err(StoredGroupError::NotOurs) }
    }

    /// Combines encoded commands into one entry. They are applied in order.
    #[must_use]
    pub fn join(commands: Vec<Bytes>) -> Bytes {
        messages::Entry { commands }.encode_to_vec().into()
    }

    /// Decodes an entry made by [`CoordinatorCommand::join`].
    ///
    /// # Errors
    /// See [`CoordinatorCommand::decode`].
    pub fn decode_all(entry: &Bytes) -> Result<Vec<Self>, StoredGroupError> {
        let stored: messages::Entry = decode(entry)?;
        let commands = stored.commands.iter().map(Self::decode).collect();
        if Self::join(stored.commands) == *entry { commands } else { Err(StoredGroupError::NotOurs) }
    }
}

impl CoordinatorState {
    /// Encodes the state. Equal states have equal encodings.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        messages::Groups { groups: self.groups.stored(), ..self.stored_transactions() }.encode_to_vec().into()
    }

    /// Decodes a state made by [`CoordinatorState::encode`]. Safe for arbitrary bytes.
    ///
    /// # Errors
    /// Fails if the bytes are not exactly what this release writes, or if no sequence of commands leads to the state.
    pub fn decode(bytes: &Bytes) -> Result<Self, StoredGroupError> {
        let mut stored: messages::Groups = decode(bytes)?;
        let groups: BTreeMap<GroupId, Arc<ConsumerGroup>> =
            Stored::restored(std::mem::take(&mut stored.groups), "groups")?;
        let mut state = Self::restored_transactions(stored)?;
        state.bytes += groups.iter().map(|(group_id, group)| group_id.as_str().len() + group.bytes()).sum::<usize>();
        state.groups = groups;
        if state.encode() == *bytes { Ok(state) } else { Err(StoredGroupError::NotOurs) }
    }
}

// Encoding of a coordinator's transactional ids and staged offsets, and of the commands that change them.
impl CoordinatorState {
    /// Returns the snapshot without the groups.
    fn stored_transactions(&self) -> messages::Groups {
        let staged = self.staged.iter().flat_map(|(group_id, staged)| {
            staged.iter().map(|(producer_id, staged)| messages::Staged {
                group_id: group_id.stored(),
                producer_id: producer_id.stored(),
                epochs: staged.epochs.values().map(Stored::stored).collect(),
                offsets: staged.offsets.stored(),
            })
        });
        messages::Groups {
            groups: Vec::new(),
            transactions: self.transactions.all().map(|(id, state)| state.stored_entry(id)).collect(),
            ledger: self.ledger.encode(),
            staged: staged.collect(),
        }
    }

    /// Restores the state without the groups.
    fn restored_transactions(stored: messages::Groups) -> Result<Self, StoredError> {
        let ledger = Ledger::decode(&stored.ledger).map_err(|_| StoredError::NotOurs)?;
        let mut state = Self { ledger, ..Self::default() };
        for stored in stored.transactions {
            let (id, producer) = TransactionalProducer::restored_entry(stored)?;
            state.transactions.put(id, producer);
        }
        for messages::Staged { group_id, producer_id, offsets, epochs } in stored.staged {
            let group_id = GroupId::restored(group_id, "group_id")?;
            let producer_id = ProducerId::new(producer_id);
            state.ledger.open(producer_id).ok_or(StoredError::NotOurs)?;
            let mut staged = StagedOffsets { offsets: Stored::restored(offsets, "offsets")?, ..Default::default() };
            staged.epochs = staged.offsets.keys().copied().zip(Vec::restored(epochs, "epochs")?).collect();
            if staged.epochs.len() != staged.offsets.len() {
                return Err(StoredError::NotOurs);
            }
            state.bytes += staged_bytes(&group_id, &staged.offsets);
            state.staged.entry(group_id).or_default().insert(producer_id, staged);
        }
        Ok(state)
    }
}

fn decode<M: Message + Default>(bytes: &Bytes) -> Result<M, StoredGroupError> {
    M::decode(bytes.clone()).map_err(|_| StoredGroupError::NotOurs)
}

impl StoredEntry<GroupId, messages::Group> for Arc<ConsumerGroup> {
    fn stored_entry(&self, group_id: &GroupId) -> messages::Group {
        messages::Group {
            group_id: group_id.stored(),
            epoch: self.epoch.stored(),
            members: self.members.stored(),
            owners: self.owners.stored(),
            offsets: self.offsets.stored(),
            last_active_ms: self.last_active_ms,
            partition_counts: self.partition_counts.stored(),
            generation: self.generation().map(Generation::stored),
            ended: self.ended().map(EndedGeneration::stored),
            copied: self.copied.stored(),
        }
    }

    fn restored_entry(stored: messages::Group) -> Result<(GroupId, Self), StoredError> {
        let epoch = Stored::restored(stored.epoch, "epoch")?;
        let mut group = ConsumerGroup::new(epoch, stored.last_active_ms);
        for (member_id, member) in BTreeMap::restored(stored.members, "members")? {
            group.put_member(member_id, member);
        }
        for (partition, owner) in BTreeMap::<_, Owner>::restored(stored.owners, "owners")? {
            if group.member(&owner.member_id).is_none() {
                return Err(StoredError::NotOurs);
            }
            group.set_owner(partition, Some(owner));
        }
        for (partition, offset) in BTreeMap::restored(stored.offsets, "offsets")? {
            group.set_offset(partition, Some(offset));
        }
        for (topic_id, count) in BTreeMap::restored(stored.partition_counts, "partition_counts")? {
            group.note_partition_count(topic_id, count);
        }
        group.copied = Stored::restored(stored.copied, "copied")?;
        if group.copied.iter().any(|partition| group.offset(*partition).is_none()) {
            return Err(StoredError::NotOurs);
        }
        group.set_generation(Stored::restored(stored.generation, "generation")?);
        if group.member_count() == 0 {
            group.set_ended(Stored::restored(stored.ended, "ended")?);
        }
        let is_impossible = |generation: &Generation| generation.members.is_empty() || group.members().len() > 0;
        if group.is_over() || group.generation().is_some_and(is_impossible) {
            return Err(StoredError::NotOurs);
        }
        Ok((Stored::restored(stored.group_id, "group_id")?, Arc::new(group)))
    }
}

stored_variants! {
    GroupChange = Change {
        Leave { member_ids, time_ms }
        CopyOffsets { offsets }
        Assign { transfers, partition_counts }
        DeleteOffsets { partitions }
        Delete { inactive_since_ms }
        SetGeneration { generation, time_ms }
        EndGeneration { number, protocol_type, time_ms }
        CommitInGeneration { generation, offsets }
        StageOffsets { begin, by, offsets, time_ms }
        CommitLatest { by, offsets, keeps_higher }
        Upgrade { generation, members, transfers, partition_counts }
    }
    Self::Downgrade { epoch, generation } => {
        Change::Downgrade(messages::Downgrade { epoch: epoch.stored(), generation: Some(generation.stored()) })
    },
    Change::Downgrade(stored) => Self::Downgrade {
        epoch: Stored::restored(stored.epoch, "epoch")?,
        generation: Stored::restored(stored.generation.ok_or(StoredError::NotOurs)?, "generation")?,
    };
    Self::JoinLarge { member_id, member } => Change::JoinLarge(member.stored_entry(member_id)),
    Change::JoinLarge(stored) => {
        let (member_id, member) = Member::restored_entry(stored)?;
        Self::JoinLarge { member_id, member }
    };
    Self::Transaction(command) => Change::Transaction(command.stored()),
    Change::Transaction(stored) => Self::Transaction(Stored::restored(stored, "transaction")?);
    Self::Join { member_id, member } => Change::Join(member.stored_entry(member_id)),
    Change::Join(stored) => {
        let (member_id, member) = Member::restored_entry(stored)?;
        Self::Join { member_id, member }
    };
    Self::Commit { by, offsets } => Change::Commit(messages::Commit {
        member_id: by.as_ref().map(|by| by.member_id.stored()),
        epoch: by.as_ref().map_or(0, |by| by.epoch.stored()),
        offsets: offsets.stored(),
    }),
    Change::Commit(stored) => {
        let epoch = Stored::restored(stored.epoch, "epoch")?;
        let member_id: Option<MemberId> = Stored::restored(stored.member_id, "member_id")?;
        let by = member_id.map(|member_id| Committer { member_id, epoch });
        Self::Commit { by, offsets: Stored::restored(stored.offsets, "offsets")? }
    };
}

stored_structs! {
    CoordinatorCommand = Command { group_id, change }
    Generation = Generation { number, protocol_type, protocol, leader, members }
    EndedGeneration = EndedGeneration { number, protocol_type }
    ClassicRole = ClassicRole { generation, protocol }
    Transfer = Transfer { partition, from, to }
    LogIdentity = Partition { topic_id, partition }
}

stored_entries! {
    member_id: MemberId => Member = Member {
        instance_id, client_id, rack, topics, pattern, session_timeout_ms, rebalance_timeout_ms, assignor, classic
    }
    member_id: MemberId => ClassicMember = ClassicMember {
        instance_id, client_id, host, session_timeout_ms, rebalance_timeout_ms, subscription, assignment
    }
    partition: LogIdentity => Owner = Owner { member_id, since }
    partition: LogIdentity => CommittedOffset = Offset { offset, leader_epoch, metadata, time_ms }
}

stored_field!(GroupEpoch = u64: |epoch| epoch.get().get(), |stored| Some(Self::new(RaftIndex::new(stored))));
stored_field!(Assignor = i32: |assignor| v1::Assignor::from(*assignor).into(), |stored| Self::from_field(stored).ok());
// proto3 makes every message-typed field optional. The fields below are required, so decoding fails if one is absent.
stored_field!(GroupChange = Option<Change>: |change| Some(change.stored()),
    |stored| stored.and_then(|stored| Self::restored(stored, "change").ok()));
stored_field!(LogIdentity = Option<messages::Partition>: |partition| Some(partition.stored()),
    |stored| stored.and_then(|stored| Self::restored(stored, "partition").ok()));

/// The number of partitions of a topic.
impl StoredEntry<TopicId, messages::PartitionCount> for u32 {
    fn stored_entry(&self, topic_id: &TopicId) -> messages::PartitionCount {
        messages::PartitionCount { topic_id: topic_id.stored(), count: *self }
    }

    fn restored_entry(stored: messages::PartitionCount) -> Result<(TopicId, Self), StoredError> {
        Ok((Stored::restored(stored.topic_id, "topic_id")?, stored.count))
    }
}

stored_variants! {
    TransactionStep = Step {
        Init { timeout_ms, nonce, resume }
        Add { producer, participants, metadata_version }
        Decide { [outcome = commit] producer, number }
        Abort { number, cause }
        Finish { number }
        Remove { idle_since_ms }
    }
    Self::Apply(end) => Step::Apply(end.stored()), Step::Apply(end) => Self::Apply(Stored::restored(end, "apply")?);
}

stored_structs! {
    TransactionCommand = Transaction { time_ms, spare_producer_id, step }
    ProducerIdAndEpoch = Producer { id, epoch }
    End = Apply { [outcome = commit] producer_id, number }
    ActiveTransaction = Active { [outcome = commit] producer_id, began_ms, participants, metadata_version }
    Decision = Decision { [outcome = commit] producer, next, cause }
    Committer = Committer { member_id, epoch }
}

stored_entries! {
    transactional_id: TransactionalId => TransactionalProducer = TransactionalProducer {
        producer, resumable, timeout_ms, nonce, created, number, active, last, updated_ms
    }
}

stored_field!(EndCause = u32: |cause| *cause as u32, |number| Self::ALL.into_iter().find(|it| *it as u32 == number));

stored_field!(TransactionStep = Option<Step>: |step| Some(step.stored()),
    |stored| stored.and_then(|stored| Self::restored(stored, "step").ok()));

stored_field!(ProducerIdAndEpoch = Option<messages::Producer>: |producer| Some(producer.stored()),
    |stored| stored.and_then(|stored| Self::restored(stored, "producer").ok()));

stored_field!(Begin = Bytes: |begin| LedgerEntry::Begin(begin.clone()).encode(),
|bytes| match LedgerEntry::decode(&bytes) {
    Ok(LedgerEntry::Begin(begin)) => Some(begin),
    _ => None,
});

/// Two messages have the same `oneof`, for which two types are generated.
macro_rules! stored_consumer {
    ($by:ident) => {
        stored_field!(StagedBy = Option<$by>: |by| match by {
            Self::Outsider => None,
            Self::Member(committer) => Some($by::Member(committer.stored())),
            Self::Generation(number) => Some($by::Generation(*number)),
            Self::Unchecked => Some($by::Unchecked(true)),
            Self::CurrentMember(member_id) => Some($by::CurrentMember(member_id.stored())),
        }, |stored| match stored {
            None => Some(Self::Outsider),
            Some($by::Member(committer)) => Committer::restored(committer, "member").ok().map(Self::Member),
            Some($by::Generation(number)) => Some(Self::Generation(number)),
            Some($by::Unchecked(_)) => Some(Self::Unchecked),
            Some($by::CurrentMember(id)) => Stored::restored(id, "current_member").ok().map(Self::CurrentMember),
        });
    };
}

stored_consumer!(StageBy);

stored_consumer!(CommitBy);
