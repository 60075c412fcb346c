//! Advice for each broker error code, usually a `tidelog` command to run next.

use tidelog_client::ErrorCode;

/// Returns the remedy for an error code; `None` if the broker's message already names it.
pub(crate) const fn next_step(code: ErrorCode) -> Option<&'static str> {
    Some(match code {
        ErrorCode::UnknownTopicOrPartition => "to list all topics, run: tidelog topic list",
        ErrorCode::UnknownTopicId => {
            "set other offsets with --to, or restore them from a backup with tidelog restore --groups"
        }
        ErrorCode::OffsetOutOfRange => "to see the valid offsets, run: tidelog topic describe",
        ErrorCode::TopicAlreadyExists => {
            "choose another name; topic create accepts an existing topic with --if-not-exists"
        }
        ErrorCode::InvalidReplicationFactor => {
            "choose at least one replica, and at most one for each broker; to list them, run: tidelog cluster members"
        }
        ErrorCode::InvalidReplicaAssignment => "to list the brokers, run: tidelog cluster members",
        ErrorCode::InvalidConfig => "to list all configs, run: tidelog config print-default",
        ErrorCode::ReassignmentInProgress => "wait until tidelog cluster health reports no moving partition",
        ErrorCode::NonEmptyGroup => {
            "stop its members, or wait until their sessions expire; to list them, run: tidelog group describe"
        }
        ErrorCode::GroupIdNotFound => "to list all groups, run: tidelog group list",
        ErrorCode::LeaderNotAvailable
        | ErrorCode::NotEnoughReplicas
        | ErrorCode::CoordinatorNotAvailable
        | ErrorCode::NotController
        | ErrorCode::StorageError
        | ErrorCode::RequestTimedOut => "to find missing brokers, run: tidelog cluster health",
        ErrorCode::DiskFull => "free disk space on the broker, or delete records with tidelog topic delete-records",
        ErrorCode::UnsupportedVersion => "upgrade this program or the brokers, whichever is older",
        _ => return None,
    })
}
