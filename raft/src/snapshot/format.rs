//! Encoding of snapshots, for files and for transfer to other replicas.

use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use tidelog_proto::ids::{Offset, ProducerEpoch, ProducerId, RaftIndex, Sequence};
use tidelog_state::coordinator::{CoordinatorState, StoredGroupError};
use tidelog_state::metadata::{MetadataState, SnapshotError, StoredError};
use tidelog_state::queues::{PartitionQueues, StoredQueueError};
use tidelog_state::snapshot as messages;
use tidelog_state::snapshot::state::Content;
use tidelog_state::tier::TierState;
use tidelog_state::transactions::{Ledger, StoredLedgerError};

use crate::consensus::membership::{MembershipError, decode_membership, encode_membership};
use crate::consensus::term_starts::{TermStart, TermStarts};
use crate::consensus::type_config::{CommittedLeaderId, LogId, StoredMembership};
use crate::producers::{BATCHES_MAX, ProducedBatch, Producer, Producers, ProducersConfig};

/// Snapshot of a group.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct StoredState {
    /// Last applied entry.
    pub(crate) applied: LogId,
    /// The membership in effect at the last applied entry.
    pub(crate) membership: StoredMembership,
    /// The latest terms up to the last applied entry.
    pub(crate) terms: TermStarts,
    /// State of the group's state machine.
    pub(crate) content: StateContent,
}

/// State of a group's state machine, by kind of group.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum StateContent {
    Data(DataContent),
    /// Metadata of the cluster.
    Metadata(MetadataState),
    Coordinator(CoordinatorState),
}

/// State of a partition.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct DataContent {
    /// The offset after the last record that the snapshot covers.
    pub(crate) high_watermark: Offset,
    /// The first offset that brokers keep.
    pub(crate) log_start_offset: Offset,
    /// Idempotent producers.
    pub(crate) producers: Producers,
    /// Delivery state of the queues.
    pub(crate) queues: PartitionQueues,
    /// Open and aborted transactions.
    pub(crate) ledger: Ledger,
    /// The objects, and the log start offset that clients see.
    pub(crate) tier: Arc<TierState>,
}

/// Returns the offset at which committed reads stop. Records of an open transaction may have been deleted.
pub(crate) fn last_stable_offset(first_unstable: Option<Offset>, log_start: Offset, high_watermark: Offset) -> Offset {
    first_unstable.map_or(high_watermark, |first| first.max(log_start).min(high_watermark))
}

impl StateContent {
    /// Returns the offset of the next record.
    pub(crate) fn next_offset(&self) -> Offset {
        match self {
            Self::Data(content) => content.high_watermark,
            Self::Metadata(_) | Self::Coordinator(_) => Offset::ZERO,
        }
    }
}

impl DataContent {
    /// Creates the state of an empty partition.
    pub(crate) fn empty() -> Self {
        let producers = Producers::new(ProducersConfig::default());
        let queues = PartitionQueues::default();
        let ledger = Ledger::default();
        Self {
            high_watermark: Offset::ZERO,
            log_start_offset: Offset::ZERO,
            producers,
            queues,
            ledger,
            tier: Arc::default(),
        }
    }

    pub(crate) fn last_stable_offset(&self) -> Offset {
        last_stable_offset(self.ledger.first_unstable_offset(), self.log_start_offset, self.high_watermark)
    }
}

impl StoredState {
    /// Encodes the snapshot.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let content = match &self.content {
            StateContent::Data(content) => Content::Data(content.stored()),
            StateContent::Metadata(state) => Content::Metadata(state.encode()),
            StateContent::Coordinator(groups) => Content::Coordinator(groups.encode()),
        };
        messages::State {
            applied: Some(entry_id(&self.applied)),
            members_at: self.membership.log_id().as_ref().map(entry_id),
            members: encode_membership(self.membership.membership()).into(),
            content: Some(content),
            term_starts: self.terms.iter().map(stored_start).collect(),
        }
        .encode_to_vec()
    }

    /// Decodes bytes written by [`StoredState::encode`].
    ///
    /// # Errors
    /// Fails if the bytes are not exactly what this release writes, or if they are inconsistent.
    pub(crate) fn decode(bytes: Bytes) -> Result<Self, StateError> {
        let state = messages::State::decode(bytes.clone()).map_err(|_| StateError::Encoding)?;
        // Reject unknown fields. prost drops them silently, so the next snapshot would lose them.
        if state.encode_to_vec() != bytes {
            return Err(StateError::NotOurs);
        }
        let membership = match state.members_at {
            Some(at) => StoredMembership::new(Some(log_id(at)), decode_membership(&state.members)?),
            None => StoredMembership::default(),
        };
        let content = match state.content.ok_or(StateError::Encoding)? {
            Content::Data(data) => StateContent::Data(DataContent::restored(data)?),
            Content::Metadata(bytes) => StateContent::Metadata(MetadataState::decode(bytes)?),
            Content::Coordinator(bytes) => StateContent::Coordinator(CoordinatorState::decode(&bytes)?),
        };
        let terms = state.term_starts.into_iter().map(term_start).collect();
        Ok(Self { applied: state.applied.map(log_id).ok_or(StateError::NotOurs)?, membership, terms, content })
    }
}

fn stored_start(TermStart { term, index, append_time_ms }: TermStart) -> messages::TermStart {
    messages::TermStart { term, index, append_time_ms }
}

fn term_start(messages::TermStart { term, index, append_time_ms }: messages::TermStart) -> TermStart {
    TermStart { term, index, append_time_ms }
}

fn entry_id(log_id: &LogId) -> messages::EntryId {
    messages::EntryId { term: **log_id.committed_leader_id(), index: log_id.index() }
}

fn log_id(entry_id: messages::EntryId) -> LogId {
    LogId::new(CommittedLeaderId::new(entry_id.term), entry_id.index)
}

impl DataContent {
    fn stored(&self) -> messages::Data {
        let batch = |batch: &ProducedBatch| messages::Batch {
            base_sequence: batch.base_sequence.get(),
            offset_count: batch.offset_count,
            base_offset: batch.base_offset.get(),
        };
        let producers = self.producers.iter().map(|(id, producer)| messages::Producer {
            id: id.get(),
            epoch: producer.epoch.get().into(),
            last_index: producer.last_index.get(),
            last_append_time_ms: producer.last_append_time_ms,
            batches: producer.batches.iter().map(batch).collect(),
            stored_before: producer.stored_before,
        });
        messages::Data {
            high_watermark: self.high_watermark.get(),
            log_start_offset: self.log_start_offset.get(),
            producers: producers.collect(),
            queues: self.queues.encode(),
            ledger: self.ledger.encode(),
            tier: self.tier.encode(),
        }
    }

    fn restored(stored: messages::Data) -> Result<Self, StateError> {
        let mut content = Self::empty();
        content.high_watermark = offset(stored.high_watermark)?;
        content.log_start_offset = offset(stored.log_start_offset)?;
        let tier = TierState::decode(&stored.tier).map_err(|_| StateError::NotOurs)?;
        content.tier = Arc::new(tier.unwrap_or_else(|| TierState::new(content.log_start_offset)));
        content.queues = PartitionQueues::decode(&stored.queues)?;
        content.ledger = Ledger::decode(&stored.ledger)?;
        content.ledger.all_open().for_each(|(id, _)| content.producers.set_in_transaction(*id, true));
        for stored in stored.producers {
            content.producers.restore(ProducerId::new(stored.id), producer(stored)?);
        }
        Ok(content)
    }
}

fn producer(stored: messages::Producer) -> Result<Producer, StateError> {
    let out_of_bounds = || StateError::Producer { id: stored.id };
    let epoch = ProducerEpoch::new(u16::try_from(stored.epoch).map_err(|_| out_of_bounds())?);
    if stored.batches.is_empty() || stored.batches.len() > BATCHES_MAX {
        return Err(out_of_bounds());
    }
    let mut producer = Producer::new(epoch);
    producer.last_index = RaftIndex::new(stored.last_index);
    producer.last_append_time_ms = stored.last_append_time_ms;
    producer.stored_before = stored.stored_before;
    for batch in stored.batches {
        let base_sequence = Sequence::new(batch.base_sequence);
        if base_sequence > Sequence::MAX || batch.offset_count == 0 {
            return Err(out_of_bounds());
        }
        let base_offset = offset(batch.base_offset)?;
        producer.note(epoch, ProducedBatch { base_sequence, offset_count: batch.offset_count, base_offset });
    }
    Ok(producer)
}

fn offset(number: u64) -> Result<Offset, StateError> {
    Some(Offset::new(number)).filter(|offset| *offset <= Offset::MAX).ok_or(StateError::Offset(number))
}

/// Error from decoding a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StateError {
    /// The bytes are not a snapshot.
    #[error("group snapshot cannot be decoded")]
    Encoding,
    /// The snapshot has fields that this release does not write, possibly from a later release.
    #[error("group snapshot has unknown fields, possibly from a later release")]
    NotOurs,
    /// The membership is invalid.
    #[error(transparent)]
    Membership(#[from] MembershipError),
    /// The metadata is invalid.
    #[error(transparent)]
    Metadata(#[from] SnapshotError),
    /// The consumer groups are invalid.
    #[error(transparent)]
    Coordinator(#[from] StoredGroupError),
    /// The delivery state of the queues is from a later release.
    #[error(transparent)]
    Queues(#[from] StoredQueueError),
    /// The transactions are from a later release.
    #[error(transparent)]
    Transactions(#[from] StoredLedgerError),
    /// An offset is out of bounds.
    #[error("offset {0} in group snapshot is above {max}", max = Offset::MAX)]
    Offset(u64),
    /// A field of this producer is out of bounds.
    #[error("producer {id} in group snapshot has a field out of bounds")]
    Producer {
        /// Producer ID.
        id: u64,
    },
}

impl StateError {
    /// Checks whether the snapshot is intact but from a later release. The file's checksum has been verified, so
    /// unknown fields are not damage.
    pub(crate) fn is_of_later_release(&self) -> bool {
        match self {
            Self::NotOurs
            | Self::Membership(MembershipError::NotOurs)
            | Self::Coordinator(StoredGroupError::NotOurs)
            | Self::Queues(_)
            | Self::Transactions(_)
            | Self::Metadata(
                SnapshotError::Format { .. }
                | SnapshotError::ClusterVersion { .. }
                | SnapshotError::Stored(StoredError::NotOurs),
            ) => true,
            Self::Encoding
            | Self::Membership(MembershipError::Encoding | MembershipError::Members)
            | Self::Coordinator(StoredGroupError::TooLarge { .. })
            | Self::Metadata(SnapshotError::Stored(_) | SnapshotError::Checksum | SnapshotError::Contradiction(_))
            | Self::Offset(_)
            | Self::Producer { .. } => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use tidelog_state::queues::{QueueChange, QueueNumber};

    use super::*;

    #[test]
    fn a_partition_without_queues_has_the_snapshot_of_cluster_version_1() {
        // A snapshot as cluster version 1 writes it: last applied entry 9 in term 2, no members, high watermark 5, log
        // start offset 2.
        let version_1 = Bytes::from_static(b"\x0a\x04\x08\x02\x10\x09\x22\x04\x08\x05\x10\x02");
        let mut state = StoredState::decode(version_1.clone()).expect("the snapshot is valid");
        let StateContent::Data(content) = &mut state.content else { panic!("the snapshot is of a partition") };
        assert!(content.queues.is_empty());
        let queue = QueueNumber::new(3);
        let creation = QueueChange { queue, ..QueueChange::default() };
        assert!(content.queues.apply(&creation, RaftIndex::new(7)) && !content.queues.is_empty());
        assert!(content.queues.apply(&QueueChange::deletion(queue), RaftIndex::new(8)));
        assert_eq!(state.encode(), version_1);
    }

    /// Simulates a later release by adding an unknown field 15 to `State`, `Data` and `Producer` in turn. Regression:
    /// prost ignored such a field, so the replica started and wrote its next snapshot without it.
    #[test]
    fn unknown_field_from_a_later_release_is_rejected_at_every_level() {
        let mut content = DataContent::empty();
        let mut producer = Producer::new(ProducerEpoch::new(1));
        let batch = ProducedBatch { base_sequence: Sequence::new(0), offset_count: 1, base_offset: Offset::ZERO };
        producer.note(ProducerEpoch::new(1), batch);
        content.producers.restore(ProducerId::new(7), producer);
        let applied = LogId::new(CommittedLeaderId::new(2), 9);
        let content = StateContent::Data(content);
        let state =
            StoredState { applied, membership: StoredMembership::default(), terms: TermStarts::default(), content };
        let bytes = state.encode();
        assert_eq!(StoredState::decode(bytes.clone().into()), Ok(state));

        let field = [0x78, 0x01];
        let stored = messages::State::decode(&bytes[..]).expect("the snapshot was just encoded");
        let Some(Content::Data(data)) = &stored.content else { panic!("the snapshot is of a partition") };
        let (producer, data) = (data.producers[0].encode_to_vec(), data.encode_to_vec());
        for level in [&bytes, &data, &producer] {
            let changed = with_field(&bytes, level, &field);
            let error = StoredState::decode(changed.into()).expect_err("the field is unknown");
            assert_eq!(error, StateError::NotOurs);
            assert!(error.is_of_later_release());
        }
    }

    /// Appends `field` to `inner`, a nested message at the end of `outer`. Corrects the lengths of the enclosing
    /// messages.
    fn with_field(outer: &[u8], inner: &[u8], field: &[u8]) -> Vec<u8> {
        assert!(outer.ends_with(inner));
        let mut changed = [outer, field].concat();
        let added = u8::try_from(field.len()).expect("the field is short");
        let ends_with = |at: usize| usize::from(outer[at]) == outer.len() - at - 1;
        // Each enclosing message is preceded by a one-byte length. Increase those lengths by the size of the new field.
        for at in 0..=outer.len() - inner.len() {
            if at > 0 && ends_with(at - 1) {
                changed[at - 1] += added;
            }
        }
        changed
    }
}
