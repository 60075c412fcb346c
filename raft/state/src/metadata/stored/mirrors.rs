//! Encoding of mirrors.

use tidelog_proto::group::GroupId;
use tidelog_proto::ids::{Offset, PartitionId, TopicId};
use tidelog_proto::security::Name;

use super::messages;
use super::messages::change_mirror::Change;
use crate::metadata::{Mirror, MirrorChange, MirrorDefinition, MirrorPhase, MirroredTopic, Queue, Stop, StopCause};
use crate::stored::{
    Stored, StoredEntry, StoredError, stored_entries, stored_field, stored_required, stored_structs, stored_variants,
};

/// The phases, by their stored numbers.
const PHASES: [MirrorPhase; 4] =
    [MirrorPhase::Copying, MirrorPhase::Promoting, MirrorPhase::Promoted, MirrorPhase::Importing];

stored_variants! {
    MirrorChange = Change {
        PutMirror { definition, is_new }
        PauseMirror { is_paused, accepts_loss }
        DeleteMirror { source_cluster }
        CopyTopic { topic, source_id, origins, starts, source_configs }
        CopyPartitions { topic_id, first_partition, assignments }
        CopyConfigs { topic_id, source_configs }
        CopyQueue { queue }
        ForgetQueue { name }
        SetStop { topic_id, partition, stop }
        BeginPromotion { topic_ids, promoter }
        FinishPromotion { topic_id, ends }
        BeginImport { topic_id, ends, positions }
        FinishImport { topic_ids, has_bindings, omissions }
        CopyLogins { part }
        WithdrawLogins { part }
        MarkRemoved { topic_id }
        DropTopic { topic_id }
    }
}

impl Stored<Option<Change>> for MirrorChange {
    fn stored(&self) -> Option<Change> {
        Some(self.stored())
    }

    fn restored(stored: Option<Change>, field: &'static str) -> Result<Self, StoredError> {
        Self::restored(stored.ok_or(StoredError::NotOurs)?, field)
    }
}

stored_structs! {
    MirrorDefinition = MirrorDefinition {
        source, source_cluster, topics, excluded_topics, groups, replication_factor, configs, has_own_retention,
        rate_bytes, owner, standby_id
    }
    Stop = Stop { cause, offset, is_accepted }
}

stored_entries! {
    name: Name => Mirror = Mirror {
        definition, is_paused, is_promoted, promoter, is_imported, has_bindings, omissions
    }
    topic_id: TopicId => MirroredTopic = MirroredTopic {
        mirror, source_id, origins, starts, source_configs, stops, phase, ends, is_removed
    }
}

impl StoredEntry<PartitionId, messages::PartitionStop> for Stop {
    fn stored_entry(&self, partition: &PartitionId) -> messages::PartitionStop {
        messages::PartitionStop { partition: partition.get(), stop: Some(self.stored()) }
    }

    fn restored_entry(stored: messages::PartitionStop) -> Result<(PartitionId, Self), StoredError> {
        Ok((PartitionId::new(stored.partition), Self::restored(stored.stop.ok_or(StoredError::NotOurs)?, "stop")?))
    }
}

impl StoredEntry<GroupId, messages::QueuePosition> for Vec<Offset> {
    fn stored_entry(&self, name: &GroupId) -> messages::QueuePosition {
        messages::QueuePosition { name: name.stored(), offsets: self.stored() }
    }

    fn restored_entry(stored: messages::QueuePosition) -> Result<(GroupId, Self), StoredError> {
        Ok((Stored::restored(stored.name, "name")?, Stored::restored(stored.offsets, "offsets")?))
    }
}

stored_required!(MirrorDefinition = MirrorDefinition, Queue = Queue);
stored_field!(MirrorPhase = u32: |phase| (0..).zip(PHASES).find(|(_, known)| known == phase).map_or(0, |(number, _)| number),
    |number| PHASES.get(number as usize).copied());
stored_field!(StopCause = u32: |cause| *cause as u32,
    |number| [Self::Diverged, Self::RecordsDeleted, Self::TombstonesDeleted].get(number as usize).copied());
