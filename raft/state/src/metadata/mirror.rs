//! Mirrors, which copy topics from another cluster at the same offsets.
//!
//! The metadata holds no position: a leader continues at the end of its log.

mod change;

use std::collections::BTreeMap;
use std::sync::Arc;

use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::group::GroupId;
use tidelog_proto::ids::{Offset, PartitionId, TopicId, TopicName};
use tidelog_proto::security::Name;

pub use self::change::MirrorChange;
use super::shared_map::SharedMap;
use super::{Queue, QueueOwner, TopicConfigs};

/// All mirrors of the cluster, with their topics and queues.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Mirrors {
    pub(super) by_name: BTreeMap<Name, Mirror>,
    pub(super) topics: SharedMap<TopicId, MirroredTopic>,
    /// The source's queues, which the promotion of their topic creates. They have no number. During an import, each also
    /// exists as a queue that does not deliver yet.
    pub(super) resting: SharedMap<GroupId, Arc<Queue>>,
}

/// A mirror.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Mirror {
    /// What its user has chosen.
    pub definition: MirrorDefinition,
    /// Whether an operator has paused it.
    pub is_paused: bool,
    /// Whether it was promoted as a whole, so that it adds no more topics.
    pub is_promoted: bool,
    /// The user that has promoted a standby. It keeps its login, so that it can follow the promotion to its end.
    pub promoter: Option<Name>,
    /// Whether the promotion of a standby is complete.
    pub is_imported: bool,
    /// Whether that promotion has imported AMQP's topology.
    pub has_bindings: bool,
    /// What promotions could not import, as text for the operator.
    pub omissions: Vec<String>,
}

/// What a mirror copies, and from where. Only brokers interpret its patterns.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MirrorDefinition {
    /// The name of the file with the source's addresses and credentials.
    pub source: String,
    /// The ID of the source cluster. It never changes.
    pub source_cluster: String,
    /// The pattern of the topics to add.
    pub topics: String,
    /// The pattern of the topics to leave out.
    pub excluded_topics: String,
    /// The pattern of the groups and queues.
    pub groups: String,
    /// The replicas of new topics; `None` for the default.
    pub replication_factor: Option<u32>,
    /// Configs of new topics that take precedence over those of the source.
    pub configs: TopicConfigs,
    /// Whether retention applies here. Otherwise the log start follows that of the source.
    pub has_own_retention: bool,
    /// The most bytes that each broker fetches in a second.
    pub rate_bytes: Option<u64>,
    /// The user with whose permissions the mirror works; `None` if it was created without a login.
    pub owner: Option<QueueOwner>,
    /// Present if the cluster is the source's standby. The number is random, so that no later standby can import the
    /// logins that an earlier one has copied.
    pub standby_id: Option<u64>,
}

/// A topic that a mirror has created.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MirroredTopic {
    /// The mirror.
    pub mirror: Name,
    /// The topic's ID at the source.
    pub source_id: TopicId,
    /// The clusters through which its records arrive, the source last.
    pub origins: Vec<String>,
    /// The source's log start offsets when the topic was added. No later record may be missing.
    pub starts: Vec<Offset>,
    /// The source's configs as last seen. Only their changes are applied, so local changes stay.
    pub source_configs: TopicConfigs,
    /// The partitions that wait for an operator.
    pub stops: BTreeMap<PartitionId, Stop>,
    /// Who may write.
    pub phase: MirrorPhase,
    /// The end of each partition at the promotion; empty before it.
    pub ends: Vec<Offset>,
    /// Whether the source has removed the AMQP queue for which it created the topic. A standby then deletes the copy.
    pub is_removed: bool,
}

/// Who may write to a mirrored topic. The phase never goes back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MirrorPhase {
    /// Only the mirror writes.
    Copying,
    /// The leaders end their copies, and report their ends.
    Promoting,
    /// The copies have ended, and the queues get their state. The topic is still closed.
    Importing,
    /// Only producers write.
    Promoted,
}

/// Why the copy of a partition has stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stop {
    /// The cause.
    pub cause: StopCause,
    /// The first offset that is known to be affected.
    pub offset: Offset,
    /// Whether the loss is accepted, by an operator or for a first copy. The leader then passes it, and removes the stop
    /// once it has caught up.
    pub is_accepted: bool,
}

/// A fault of the source that does not pass.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopCause {
    /// The source has lost or replaced records that were copied.
    Diverged,
    /// The source has deleted records before their copy.
    RecordsDeleted,
    /// The source may have compacted tombstones before their copy.
    TombstonesDeleted,
}

/// Error from a command that conflicts with a mirror.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MirrorError {
    /// The mirror does not exist.
    #[error("there is no mirror {0}; to list the mirrors, run: tidelog mirror list")]
    Unknown(Name),
    /// Another definition has this name.
    #[error("mirror {0} already exists with other settings; to change them, run: tidelog mirror alter {0}")]
    Exists(Name),
    /// The new source is another cluster.
    #[error("mirror {0} copies from another cluster than this source names; create a new mirror")]
    OtherCluster(Name),
    /// The mirror has topics that are not promoted.
    #[error(
        "mirror {0} still copies topics; to keep them, first run: tidelog mirror promote {0}; to drop them, pause the \
         mirror and delete them"
    )]
    InUse(Name),
    /// The command was made for an earlier state.
    #[error("mirror {0} has changed meanwhile; try again")]
    Outdated(Name),
    /// Only the mirror changes the topic.
    #[error(
        "topic {topic} is read-only while mirror {mirror} copies it; to end that, run: tidelog mirror promote {mirror} {topic}"
    )]
    ReadOnly {
        /// The mirror.
        mirror: Name,
        /// The topic.
        topic: TopicName,
    },
    /// The name belongs to a resting queue.
    #[error("queue {queue} rests until mirror {mirror} is promoted; to start it, run: tidelog mirror promote {mirror}")]
    Resting {
        /// The mirror.
        mirror: Name,
        /// The queue.
        queue: GroupId,
    },
    /// The cluster is the standby of another source.
    #[error("this cluster is already a standby, by mirror {0}, and can take the logins of only one source")]
    OtherStandby(Name),
    /// A standby has one state for all its topics.
    #[error("a standby is promoted as a whole; run: tidelog mirror promote {0}")]
    PartOfStandby(Name),
    /// The promotion has begun.
    #[error("mirror {0} is promoted, at least in part, so --standby can no longer change")]
    Promoted(Name),
    /// The source's clients must not use the standby yet.
    #[error("this cluster is a standby until mirror {0} is promoted")]
    Standby(Name),
}

impl Mirror {
    /// Returns the ID of a standby whose promotion is not complete.
    #[must_use]
    pub fn standby_id(&self) -> Option<u64> {
        self.definition.standby_id.filter(|_| !self.is_imported)
    }
}

impl Mirrors {
    /// Returns a mirror by name.
    #[must_use]
    pub fn get(&self, name: &Name) -> Option<&Mirror> {
        self.by_name.get(name)
    }

    /// Lists the mirrors, ordered by name.
    pub fn all(&self) -> impl Iterator<Item = (&Name, &Mirror)> {
        self.by_name.iter()
    }

    /// Returns the mirror that makes this cluster a standby, until its promotion is complete.
    #[must_use]
    pub fn standby(&self) -> Option<(&Name, &Mirror)> {
        self.all().find(|(_, mirror)| mirror.standby_id().is_some())
    }

    /// Returns a topic of any mirror, even if it is promoted.
    #[must_use]
    pub fn topic(&self, topic_id: TopicId) -> Option<&MirroredTopic> {
        self.topics.get(&topic_id)
    }

    /// Returns a topic of any mirror, unless it is promoted.
    #[must_use]
    pub fn read_only(&self, topic_id: TopicId) -> Option<&MirroredTopic> {
        self.topic(topic_id).filter(|topic| topic.phase != MirrorPhase::Promoted)
    }

    /// Lists the topics of a mirror, ordered by ID.
    pub fn topics_of<'a>(&'a self, name: &'a Name) -> impl Iterator<Item = (TopicId, &'a MirroredTopic)> {
        self.topics.iter().filter(move |(_, topic)| topic.mirror == *name).map(|(id, topic)| (*id, topic))
    }

    /// Returns a queue that waits for the promotion of its topic.
    #[must_use]
    pub fn resting_queue(&self, name: &GroupId) -> Option<&Arc<Queue>> {
        self.resting.get(name)
    }

    /// Lists the resting queues, ordered by name.
    pub fn resting_queues(&self) -> impl Iterator<Item = &Arc<Queue>> {
        self.resting.values()
    }

    /// Checks that no resting queue has this name.
    ///
    /// # Errors
    /// [`MirrorError::Resting`] if one has.
    pub fn check_not_resting(&self, name: &GroupId) -> Result<(), MirrorError> {
        match self.resting.get(name).and_then(|queue| self.topic(queue.topic_id)) {
            Some(topic) => Err(MirrorError::Resting { mirror: topic.mirror.clone(), queue: name.clone() }),
            None => Ok(()),
        }
    }
}

impl MirrorError {
    pub(super) const fn code(&self) -> ErrorCode {
        match self {
            Self::Unknown(_) => ErrorCode::ResourceNotFound,
            Self::Outdated(_) => ErrorCode::Overloaded,
            Self::Exists(_)
            | Self::OtherCluster(_)
            | Self::InUse(_)
            | Self::ReadOnly { .. }
            | Self::Resting { .. }
            | Self::OtherStandby(_)
            | Self::PartOfStandby(_)
            | Self::Promoted(_)
            | Self::Standby(_) => ErrorCode::InvalidRequest,
        }
    }
}
