//! Errors of `tidelog backup` and `tidelog restore`.

use std::path::PathBuf;

use crate::views::text::listed;

#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    #[error("{dir} exists; choose a new directory for the backup")]
    Exists { dir: PathBuf },
    #[error("{cause}; the backup in {dir} is incomplete: delete the directory, and run the same command again")]
    Unfinished { dir: PathBuf, cause: String },
    #[error("there is no directory {path}; name a directory that tidelog backup created")]
    NoDirectory { path: PathBuf },
    #[error("{path} is a file, but a backup is a directory with a backup.json; if it is an archive, unpack it first")]
    NotADirectory { path: PathBuf },
    #[error("the backup in {dir} is incomplete or missing: there is no backup.json in it")]
    NotWhole { dir: PathBuf },
    #[error("{dir} holds {} backups; name one of {}", .within.len(), listed(.within.iter().map(|path| path.display())))]
    Several { dir: PathBuf, within: Vec<PathBuf> },
    #[error("{path}: the description of the backup cannot be read: {reason}")]
    Description { path: PathBuf, reason: String },
    #[error(
        "checksum mismatch: the records in {dir} differ from the backed-up ones; copy the backup again from its source"
    )]
    OtherRecords { dir: PathBuf },
    /// The restore failed, and the partly restored topic was deleted.
    #[error("{cause}; the incomplete topic {topic} was deleted")]
    Unrestored { topic: String, cause: String },
    /// The restore failed, and the partly restored topic could not be deleted.
    #[error("{cause}; topic {topic} is incomplete and could not be deleted: run tidelog topic delete {topic}")]
    Left { topic: String, cause: String },
    #[error(
        "the backup holds no committed offsets of consumer groups: they could not be listed, or an \
         older version made it; restore topic {topic} without --groups"
    )]
    NoGroups { topic: String },
    #[error(
        "the backup holds no queues: they could not be saved, or an older version made it; \
         restore topic {topic} without --queues"
    )]
    NoQueues { topic: String },
    #[error("queue {queue} exists, so nothing was restored; delete it, or restore without --queues")]
    QueueExists { queue: String },
    #[error("nothing was restored, because {}; stop the consumers, or restore without --groups", listed(.reasons))]
    GroupsInUse { reasons: Vec<String> },
    #[error(
        "topic {topic} was restored, but not the committed offsets of all groups; remove the cause, then run: tidelog \
         restore {topic} {dir} --only-groups {}",
        .groups.join(",")
    )]
    GroupsNotRestored { topic: String, dir: PathBuf, groups: Vec<String> },
    #[error("the backup holds no committed offsets of group {group}")]
    UnknownGroup { group: String },
    #[error("{topic}/{partition} is no complete restore of this backup, so no offsets were set")]
    OtherTopic { topic: String, partition: u32 },
    #[error("{dir} is the backup of a cluster; restore it with --cluster {dir}, or one topic from {dir}/topics/TOPIC")]
    OfCluster { dir: PathBuf },
    #[error("{dir} is the backup of one topic; to restore it, run: tidelog restore TOPIC {dir}")]
    OfTopic { dir: PathBuf },
    #[error("{dir} is no complete backup of a cluster: there is no cluster.json in it")]
    NoCluster { dir: PathBuf },
    #[error("user {user} may not see the whole cluster, because {reason}; nothing was copied")]
    Hidden { user: String, reason: String },
    #[error("the configs of topic {topic} are hidden; you need the permission describe-configs on topic:{topic}")]
    HiddenConfigs { topic: String },
    #[error("the restore of a cluster needs the role admin, so nothing was restored")]
    NotAdmin,
    #[error("topic {topic} was deleted and created again during the backup")]
    Replaced { topic: String },
    #[error("records have been unreadable for a minute: {cause}; see tidelog cluster health")]
    Unreadable { cause: String },
    #[error(
        "topic {topic} has changed during a copy that took longer than its delete_retention_ms, so deleted keys could \
         come back; raise that config"
    )]
    Overtaken { topic: String },
    #[error(
        "nothing was restored, because the cluster has {found}; restore into a new cluster, or one topic at a time"
    )]
    NotEmpty { found: String },
    #[error("nothing was restored, because these groups have members: {groups}; stop their consumers")]
    Consumers { groups: String },
    #[error("the cluster has an unfinished restore; resume that, or give it up with: tidelog topic delete {journal}")]
    Restoring { journal: String },
    #[error("{cause}; the cluster is partly restored: keep its clients stopped, and run the same command again")]
    PartlyRestored { cause: String },
    #[error(
        "topic {topic} has other records than the backup; stop its producers, and run: tidelog topic delete {topic}"
    )]
    ForeignRecords { topic: String },
    #[error("the leaders of topic {topic} have not applied its configs in time")]
    ConfigsPending { topic: String },
    #[error("the AMQP definitions cannot be restored: {problem}")]
    Definitions { problem: String },
}
