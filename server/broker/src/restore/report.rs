//! Reports what is not as it was after a restore. `docs/reference/restores.md` lists the kinds.

use tidelog_proto::api::v1;

/// The kind of a difference.
#[derive(Clone, Copy)]
pub(super) struct Kind {
    name: &'static str,
    /// Whether records or jobs are missing, skipped or dropped.
    is_loss: bool,
}

pub(super) const RECORDS: Kind = Kind { name: "records", is_loss: true };
pub(super) const TOPICS: Kind = Kind { name: "topics", is_loss: true };
pub(super) const AMQP_QUEUES: Kind = Kind { name: "amqp-queues", is_loss: true };
pub(super) const OLDER_STATE: Kind = Kind { name: "older-state", is_loss: false };
pub(super) const RETENTION: Kind = Kind { name: "retention", is_loss: false };
pub(super) const GROUP_OFFSETS: Kind = Kind { name: "group-offsets", is_loss: false };
pub(super) const QUEUE_STATE: Kind = Kind { name: "queue-state", is_loss: false };
pub(super) const CLUSTER_CONFIGS: Kind = Kind { name: "cluster-configs", is_loss: false };
pub(super) const LOGINS: Kind = Kind { name: "logins", is_loss: false };
pub(super) const UNSAVED: Kind = Kind { name: "unsaved", is_loss: false };

impl Kind {
    /// Adds sentences about the whole cluster to a response.
    pub(super) fn add(self, response: &mut v1::RestoreFromTierResponse, sentences: impl IntoIterator<Item = String>) {
        self.add_about(response, &[], sentences);
    }

    /// Adds sentences as differences, and as the warnings that released clients print. A remedy follows a semicolon.
    pub(super) fn add_about(
        self,
        response: &mut v1::RestoreFromTierResponse,
        topics: &[String],
        sentences: impl IntoIterator<Item = String>,
    ) {
        for sentence in sentences {
            let (message, remedy) = sentence.rsplit_once("; ").unwrap_or((&sentence, ""));
            response.differences.push(v1::Difference {
                kind: self.name.to_owned(),
                topics: topics.to_vec(),
                group: None,
                is_loss: self.is_loss,
                message: message.to_owned(),
                remedy: remedy.to_owned(),
            });
            response.warnings.push(sentence);
        }
    }
}
