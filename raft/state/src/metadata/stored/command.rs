//! Encoding of metadata commands in the log of the metadata group.

use bytes::Bytes;
use prost::Message;
use tidelog_proto::ids::BrokerId;

use super::messages::command::Verb;
use super::{decode, messages};
use crate::metadata::command::{
    Assignment, ConfigChange, CreateTopic, MetadataCommand, PutQueue, RegisterBroker, ReplicaMove,
};
use crate::replica_id::ReplicaId;
use crate::stored::{Stored, StoredError, stored_structs, stored_variants};

/// Maximum size of a command in bytes. This is three times what it takes to create the largest topic.
pub const COMMAND_BYTES_MAX: usize = 1024 * 1024;

impl MetadataCommand {
    /// Encodes the command. Equal commands have equal encodings.
    ///
    /// # Errors
    /// [`StoredError::TooLarge`] if the encoding exceeds 1 MiB.
    pub fn encode(&self) -> Result<Bytes, StoredError> {
        let stored = messages::Command { verb: Some(self.stored()) };
        let bytes = stored.encoded_len();
        if bytes > COMMAND_BYTES_MAX {
            return Err(StoredError::TooLarge { bytes, bytes_max: COMMAND_BYTES_MAX });
        }
        Ok(stored.encode_to_vec().into())
    }

    /// Decodes a command. Safe for arbitrary bytes, with memory bounded by [`COMMAND_BYTES_MAX`].
    ///
    /// # Errors
    /// Fails if the bytes are not exactly what [`MetadataCommand::encode`] returns. A committed entry that fails to
    /// decode was written by a later release. The caller must not skip such an entry, because replicas would diverge.
    pub fn decode(bytes: &Bytes) -> Result<Self, StoredError> {
        let stored: messages::Command = decode(bytes.clone(), COMMAND_BYTES_MAX)?;
        let command = Self::restored(stored.verb.ok_or(StoredError::NotOurs)?, "verb")?;
        if command.encode()? == *bytes { Ok(command) } else { Err(StoredError::NotOurs) }
    }
}

stored_variants! {
    MetadataCommand = Verb {
        FormatCluster { cluster_id, cluster_version }
        SetClusterVersion { cluster_version }
        SetListeners { broker_id, boot_id, listeners }
        AlterClusterConfigs { changes }
        ReportConfigs { broker_id, boot_id, configs }
        ReportStore { broker_id, boot_id, store_id }
        PlanPurge { topic_id, at_ms }
        FinishPurge { topic_id }
        RenewLease { from, to }
        NoteRetention { topic_id, from, to }
        OwnObjects { topic_id, homes }
        RestoreSchedule { queue, name, schedule }
        RestoreAccess { part }
        ChangeMirror { name, change }
        DeleteTopic { topic_id }
        AlterTopicConfigs { topic_id, changes }
        CreatePartitions { topic_id, first_partition, assignments }
        AllocateProducerIds { broker_id, count }
        ReplicaDataDeleted { broker_id, topic_id }
        AssignReplicas { [assignment = broker_ids] topic_id, partition }
        MoveReplicas { topic_id, moves, replication_factor }
        ReplicasMoved { topic_id, partition, replicas }
        ReplicaRemoved { [replica = replicas] topic_id, partition }
        ReplaceBroker { broker_id }
        ReplaceReplica { [replica = replicas] topic_id, partition }
        RecoverPartition { [broker_id = broker_ids] topic_id, partition }
        RemoveBroker { broker_id }
        DeleteQueue { name }
        SecurityIf { version, command }
        ChangeSchedule { queue, name, schedule }
        AdvanceSchedule { queue, name, from, to }
    }
    Self::RegisterBroker(command) => Verb::RegisterBroker(command.stored()),
    Verb::RegisterBroker(stored) => Self::RegisterBroker(Stored::restored(stored, "register_broker")?);
    Self::CreateTopic(command) => Verb::CreateTopic(command.stored()),
    Verb::CreateTopic(stored) => Self::CreateTopic(Stored::restored(stored, "create_topic")?);
    Self::RestoreTopic(command) => Verb::RestoreTopic(command.stored()),
    Verb::RestoreTopic(stored) => Self::RestoreTopic(Stored::restored(stored, "restore_topic")?);
    Self::ChangeShareGroup(command) => Verb::ChangeShareGroup(command.stored()),
    Verb::ChangeShareGroup(stored) => Self::ChangeShareGroup(Stored::restored(stored, "change_share_group")?);
    Self::PutQueue(command) => Verb::PutQueue(command.stored()),
    Verb::PutQueue(stored) => Self::PutQueue(Stored::restored(stored, "put_queue")?);
    Self::Security(command) => Verb::Security(command.stored()),
    Verb::Security(stored) => Self::Security(Stored::restored(stored, "security")?);
}

stored_structs! {
    RegisterBroker = RegisterBroker {
        broker_id, address, rack, directory_id, boot_counter, boot_id, cluster_version_max
    }
    CreateTopic = CreateTopic { topic_id, name, internal, assignments, configs, replicas_wanted }
    PutQueue = PutQueue { name, topic_id, starts, dead_letter_topic, configs, owner }
    Assignment = Assignment { [brokers = broker_ids] }
    ReplicaMove = ReplicaMove { partition, from, to }
    ConfigChange = Config { key, value }
}

/// The assignment of a single partition is stored as a plain list of broker IDs, not as a nested message.
impl Stored<Vec<u32>> for Assignment {
    fn stored(&self) -> Vec<u32> {
        self.brokers.stored()
    }

    fn restored(stored: Vec<u32>, field: &'static str) -> Result<Self, StoredError> {
        Ok(Self { brokers: Stored::restored(stored, field)? })
    }
}

/// Implements [`Stored`] for an ID that is stored as a one-element list. `restored` ignores further elements, but
/// decoding still rejects them when it re-encodes the command and compares the bytes.
macro_rules! stored_alone {
    ($name:ident, $number:ident) => {
        impl Stored<Vec<$number>> for $name {
            fn stored(&self) -> Vec<$number> {
                vec![self.stored()]
            }

            fn restored(stored: Vec<$number>, field: &'static str) -> Result<Self, StoredError> {
                Self::restored(*stored.first().ok_or(StoredError::NotOurs)?, field)
            }
        }
    };
}

stored_alone!(BrokerId, u32);
stored_alone!(ReplicaId, u64);
