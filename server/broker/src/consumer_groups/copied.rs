//! Keeps a copied group from expiring while its source may still have it. A source that is down lists no groups, and
//! that is when its standby needs them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tidelog_proto::group::GroupId;
use tidelog_proto::security::Name;
use tidelog_raft::coordinator::ConsumerGroup;
use tidelog_raft::metadata::Mirrors;

/// The groups that each mirror has found at its source in its last round, if that was complete.
#[derive(Clone, Debug, Default)]
pub(crate) struct SourceGroups(BTreeMap<Name, Arc<BTreeSet<GroupId>>>);

impl SourceGroups {
    pub(crate) fn note(&mut self, mirror: &Name, found: Option<Arc<BTreeSet<GroupId>>>) {
        self.0.remove(mirror);
        self.0.extend(found.map(|found| (mirror.clone(), found)));
    }

    /// Checks whether a group has an offset that awaits a promotion, and is not known to be gone at the source.
    pub(super) fn may_have(&self, mirrors: &Mirrors, group_id: &GroupId, group: &ConsumerGroup) -> bool {
        let copied = group.offsets().filter(|(log, _)| !group.has_own_offset(*log));
        let mut topics = copied.filter_map(|(log, _)| mirrors.read_only(log.topic_id));
        topics.any(|topic| self.0.get(&topic.mirror).is_none_or(|found| found.contains(group_id)))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests")]
mod tests {
    use tidelog_log::LogIdentity;
    use tidelog_proto::ids::{BrokerId, Offset, PartitionId, RaftIndex, TopicId, TopicName};
    use tidelog_raft::coordinator::{CommittedOffset, CoordinatorCommand, CoordinatorState, GroupChange};
    use tidelog_raft::metadata::{
        Assignment, ClusterVersion, CreateTopic, MetadataCommand, MetadataState, MirrorChange, MirrorDefinition,
        TopicConfigs,
    };

    use super::*;
    use crate::testing::{apply, cluster, registration};

    const TOPIC_ID: TopicId = TopicId::new([7; 16]);

    fn mirror() -> Name {
        Name::new("m").unwrap()
    }

    fn change(metadata: &mut MetadataState, change: MirrorChange) {
        apply(metadata, &MetadataCommand::ChangeMirror { name: mirror(), change });
    }

    fn standby() -> MetadataState {
        let mut metadata = cluster(ClusterVersion::NEWEST);
        apply(&mut metadata, &MetadataCommand::RegisterBroker(registration(1, None)));
        change(&mut metadata, MirrorChange::PutMirror { definition: MirrorDefinition::default(), is_new: true });
        let topic = CreateTopic {
            topic_id: TOPIC_ID,
            name: TopicName::new("t").unwrap(),
            internal: false,
            assignments: vec![Assignment { brokers: vec![BrokerId::new(1)] }],
            configs: Vec::new(),
            replicas_wanted: None,
        };
        let copy = MirrorChange::CopyTopic {
            topic,
            source_id: TOPIC_ID,
            origins: Vec::new(),
            starts: vec![Offset::ZERO],
            source_configs: TopicConfigs::default(),
        };
        change(&mut metadata, copy);
        metadata
    }

    fn copied_group(group_id: &GroupId) -> Arc<ConsumerGroup> {
        let log = LogIdentity { topic_id: TOPIC_ID, partition: PartitionId::new(0) };
        let offset = CommittedOffset { offset: Offset::ZERO, leader_epoch: None, metadata: String::new(), time_ms: 0 };
        let change = GroupChange::CopyOffsets { offsets: [(log, offset)].into() };
        let mut state = CoordinatorState::default();
        state.apply(RaftIndex::new(1), &CoordinatorCommand { group_id: group_id.clone(), change }).unwrap();
        state.snapshot(group_id).unwrap()
    }

    /// Regression test: the groups of a standby expired while its source was down.
    #[test]
    fn a_copied_group_can_expire_only_if_the_source_lacks_it_or_after_the_promotion() {
        let mut metadata = standby();
        let group_id = GroupId::new("g").unwrap();
        let group = copied_group(&group_id);
        let mut at_sources = SourceGroups::default();
        assert!(at_sources.may_have(metadata.mirrors(), &group_id, &group));
        for (found, is_kept) in [(Some([group_id.clone()].into()), true), (Some([].into()), false), (None, true)] {
            at_sources.note(&mirror(), found.map(Arc::new));
            assert_eq!(at_sources.may_have(metadata.mirrors(), &group_id, &group), is_kept);
        }
        change(&mut metadata, MirrorChange::BeginPromotion { topic_ids: Vec::new(), promoter: None });
        change(&mut metadata, MirrorChange::FinishPromotion { topic_id: TOPIC_ID, ends: vec![Offset::ZERO] });
        assert!(!at_sources.may_have(metadata.mirrors(), &group_id, &group));
    }
}
