//! A replica that is open on this broker.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use parking_lot::Mutex;
use tidelog_proto::ids::RaftIndex;
use tidelog_raft::Group;
use tidelog_raft::ReplicatedLog as _;
use tidelog_raft::tier::Row;

use super::feature::Attachment;
use crate::partitions::hosted::HostedPartition;

/// An open replica.
#[derive(Debug)]
pub struct OpenPartition {
    pub group: Arc<Group>,
    /// The handle through which produce and fetch calls use the replica. It also holds the topic configs in effect.
    pub(crate) hosted: Arc<HostedPartition>,
    pub(super) attachments: Vec<Attachment>,
    /// Whether the partition had other replicas when its configs were last applied. The log must be reconfigured when
    /// this changes, because a replicated partition must sync every commit.
    pub(crate) has_others: AtomicBool,
    /// The uploaded end in the newest manifest that this replica has seen as the leader.
    pub(crate) published_end: Mutex<RaftIndex>,
    /// The objects in which a verification has found damage, while the tail has their records.
    pub(crate) damaged_objects: Mutex<Vec<Row>>,
    /// What the leader's last sweep has missed in the object store, with the remedy.
    pub(crate) missing_objects: Mutex<Option<String>>,
    /// Why the last round of compaction has failed.
    pub(super) compaction_fault: Mutex<Option<String>>,
}

impl OpenPartition {
    /// Returns the state of this type that a feature has attached.
    pub(crate) fn attached<T: 'static>(&self) -> Option<&T> {
        self.attachments.iter().find_map(|attachment| attachment.downcast_ref())
    }

    /// Checks whether the log has entries that no replica can repair. A new replica cannot get past them.
    pub(crate) fn is_damaged_for_good(&self) -> bool {
        self.group.damaged_records().iter().any(|damaged| damaged.is_final)
    }

    /// Returns the size of the replica's segments.
    pub fn log_bytes(&self) -> u64 {
        self.group.reader().segments().iter().map(|segment| segment.log_bytes).sum()
    }
}
