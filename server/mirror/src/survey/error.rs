//! Why a survey does not copy something. The survey reports each of these, and tries again in its next round.

use tidelog_broker::mirrors::ChangeError;
use tidelog_proto::group::GroupNameError;
use tidelog_proto::ids::TopicNameError;

use crate::image::ImageError;
use crate::source::configs::ConfigsError;
use crate::source::error::SourceError;
use crate::source::native::NativeError;

/// Why a round ends early, or does not copy a queue.
#[derive(Debug, thiserror::Error)]
pub(super) enum SurveyError {
    #[error(transparent)]
    Source(#[from] SourceError),
    #[error(transparent)]
    Native(#[from] NativeError),
    #[error(transparent)]
    Change(#[from] ChangeError),
    #[error(transparent)]
    Image(#[from] ImageError),
    #[error("the mirror is suspended: {0}")]
    Suspended(ChangeError),
    #[error("the standby is suspended: {0}")]
    StandbySuspended(ChangeError),
    #[error("the source lists no broker")]
    NoBroker,
}

/// Why a topic is not created, or does not follow a change at the source.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TopicError {
    #[error(transparent)]
    Source(#[from] SourceError),
    #[error(transparent)]
    Configs(#[from] ConfigsError),
    #[error(transparent)]
    Change(#[from] ChangeError),
    #[error("the source does not describe its configs")]
    NoConfigs,
    #[error("a topic with this name exists here; delete it, leave it out by --exclude, or see --replace")]
    NameTaken,
    #[error(
        "the source copies it from this cluster, so the mirror would form a loop; promote it there first, or leave it \
         out by --exclude"
    )]
    Loop,
}

/// Why a share group is not copied, or gets no dead-letter topic.
#[derive(Debug, thiserror::Error)]
pub(super) enum ShareGroupError {
    #[error(transparent)]
    Source(#[from] SourceError),
    #[error(transparent)]
    Change(#[from] ChangeError),
    #[error(transparent)]
    Name(#[from] GroupNameError),
    #[error(transparent)]
    DeadLetterTopicName(#[from] TopicNameError),
    /// Every name that the group's queue could get is in use here.
    #[error("its names are taken")]
    NamesTaken,
}
