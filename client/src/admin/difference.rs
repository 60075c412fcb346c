//! The report of what applications will find changed after a promotion.

use tidelog_proto::api::v1;

/// Something that is otherwise in this cluster than in the one that it replaces.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Difference {
    /// A short name, such as `topic-config`, by which a caller accepts losses. Later releases add kinds.
    pub kind: String,
    /// The topics of this cluster that it concerns, ordered by name; empty if it concerns the whole cluster.
    pub topics: Vec<String>,
    /// The group or queue that it concerns.
    pub group: Option<String>,
    /// Whether records or jobs would be missing, skipped or dropped.
    pub is_loss: bool,
    /// What differs, in words. It names neither the topics nor the group.
    pub message: String,
    /// What an operator can do about it.
    pub remedy: String,
}

impl Difference {
    pub(super) fn read_all(all: Vec<v1::Difference>) -> Vec<Self> {
        let read = |v1::Difference { kind, topics, group, is_loss, message, remedy }| Self {
            kind,
            topics,
            group,
            is_loss,
            message,
            remedy,
        };
        all.into_iter().map(read).collect()
    }
}
