//! The error codes of replies.

/// The same request may succeed later or at another broker.
const RETRIABLE: bool = true;
/// Marks an error that is not retriable: the same request would fail again.
const FINAL: bool = false;

// Numbers of the gRPC status of a call that ends with the error.
const INVALID_ARGUMENT: i32 = 3;
const DEADLINE_EXCEEDED: i32 = 4;
const NOT_FOUND: i32 = 5;
const ALREADY_EXISTS: i32 = 6;
const PERMISSION_DENIED: i32 = 7;
const RESOURCE_EXHAUSTED: i32 = 8;
/// This status is also used when the request must go to another broker. UNAVAILABLE would be wrong there, because
/// generic gRPC clients retry it at the same broker.
const FAILED_PRECONDITION: i32 = 9;
const ABORTED: i32 = 10;
const OUT_OF_RANGE: i32 = 11;
const UNIMPLEMENTED: i32 = 12;
const UNAVAILABLE: i32 = 14;
const DATA_LOSS: i32 = 15;
const UNAUTHENTICATED: i32 = 16;

/// Defines the codes in one table, so that all lists of them match.
macro_rules! error_codes {
    ($(#[$attribute:meta])* enum $type:ident; $(
        $(#[doc = $meaning:literal])+
        $name:ident = $number:literal, $text:literal, $retriable:ident, $status:ident, $advice:literal;
    )*) => {
        $(#[$attribute])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        pub enum $type {
            $($(#[doc = $meaning])+ $name = $number,)*
        }

        impl $type {
            /// All codes.
            pub const ALL: &[Self] = &[$(Self::$name,)*];

            /// Returns the code with this number, if there is one.
            #[must_use]
            pub const fn from_number(number: u16) -> Option<Self> {
                match number {
                    $($number => Some(Self::$name),)*
                    _ => None,
                }
            }

            /// Returns the number of the code in messages.
            #[must_use]
            pub const fn number(self) -> u16 {
                self as u16
            }

            /// Returns the name of the code in replies and logs.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$name => $text,)*
                }
            }

            /// Checks whether the same request may succeed later or at another broker.
            #[must_use]
            pub const fn retriable(self) -> bool {
                match self {
                    $(Self::$name => $retriable,)*
                }
            }

            /// Returns the number of the gRPC status with which a call ends if it fails with this code.
            pub(crate) const fn grpc_status(self) -> i32 {
                match self {
                    $(Self::$name => $status,)*
                }
            }

            /// Returns the meaning of the code as a sentence.
            #[must_use]
            pub const fn meaning(self) -> &'static str {
                match self {
                    $(Self::$name => concat!($($meaning),+).trim_ascii(),)*
                }
            }

            /// Returns what to do about the error, as Markdown for `docs/reference/errors.md`.
            #[must_use]
            pub const fn advice(self) -> &'static str {
                match self {
                    $(Self::$name => $advice,)*
                }
            }
        }

        impl std::fmt::Display for $type {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(self.name())
            }
        }
    };
}

error_codes! {
    /// An error code in the body of a reply.
    ///
    /// Numbers below 1000 have the same meaning as in Kafka, so a listener for the Kafka protocol could return them
    /// unchanged. Numbers from 1000 on are Tidelog's own. Numbers are never reused. Kafka's 0 ("none") is not a
    /// code: a successful reply has no error.
    ///
    /// This enum is closed. Codes that were added after release 0.2.0 are in [`ExtendedErrorCode`].
    enum ErrorCode;

    /// The offset is below the log start or above the log end.
    OffsetOutOfRange = 1, "OFFSET_OUT_OF_RANGE", FINAL, OUT_OF_RANGE,
        "Continue within the range that the reply names. `retention_ms` and `retention_bytes` of the topic determine \
         how long records stay.";
    /// The checksum of the batch is wrong: the batch was damaged in transit (Kafka: CORRUPT_MESSAGE).
    CorruptBatch = 2, "CORRUPT_BATCH", RETRIABLE, DATA_LOSS,
        "Send the batch again. If it fails every time, the client computes the checksum incorrectly: use the CRC-32C \
         of all bytes from the attributes to the end of the batch.";
    /// The broker does not know the topic or partition. A new topic or partition may not have reached the broker yet.
    UnknownTopicOrPartition = 3, "UNKNOWN_TOPIC_OR_PARTITION", RETRIABLE, NOT_FOUND,
        "Check the name with `tidelog topic list`. All brokers know a new topic after a moment.";
    /// The partition has no leader.
    LeaderNotAvailable = 5, "LEADER_NOT_AVAILABLE", RETRIABLE, UNAVAILABLE,
        "Try again: a new leader is usually elected within tenths of a second after a broker exits, and within seconds \
         if it stops responding. If the error persists, `tidelog cluster health` shows which brokers are missing.";
    /// The broker does not lead the partition (Kafka: NOT_LEADER_OR_FOLLOWER).
    NotLeader = 6, "NOT_LEADER", RETRIABLE, FAILED_PRECONDITION,
        "Send the request to the leader that the reply names, or refresh the metadata.";
    /// The request timed out. It may have taken effect.
    RequestTimedOut = 7, "REQUEST_TIMED_OUT", RETRIABLE, DEADLINE_EXCEEDED,
        "Check whether the request took effect before you repeat it. An idempotent producer may send a batch again at \
         once: nothing is stored twice.";
    /// The batch is larger than its topic allows (Kafka: MESSAGE_TOO_LARGE).
    BatchTooLarge = 10, "BATCH_TOO_LARGE", FINAL, INVALID_ARGUMENT,
        "Send smaller batches, or raise `batch_bytes_max` of the topic.";
    /// The metadata of a committed offset is too long.
    OffsetMetadataTooLarge = 12, "OFFSET_METADATA_TOO_LARGE", FINAL, INVALID_ARGUMENT,
        "Store less metadata with the offset. The message names the limit.";
    /// The coordinator is still loading its state.
    CoordinatorLoadInProgress = 14, "COORDINATOR_LOAD_IN_PROGRESS", RETRIABLE, UNAVAILABLE,
        "Try again in a moment.";
    /// The group has no coordinator.
    CoordinatorNotAvailable = 15, "COORDINATOR_NOT_AVAILABLE", RETRIABLE, UNAVAILABLE,
        "Try again. If it lasts, `tidelog topic describe __coordinator` shows which partition has no leader.";
    /// The broker is not the coordinator of the group.
    NotCoordinator = 16, "NOT_COORDINATOR", RETRIABLE, FAILED_PRECONDITION,
        "Look up the coordinator of the group, and send the request there.";
    /// The name of the topic is invalid (Kafka: INVALID_TOPIC_EXCEPTION).
    InvalidTopic = 17, "INVALID_TOPIC", FINAL, INVALID_ARGUMENT,
        "Use 1 to 249 letters, digits, dots, underscores and hyphens. The names of internal topics, such as \
         `__coordinator`, are reserved.";
    /// Too few replicas are online to commit.
    NotEnoughReplicas = 19, "NOT_ENOUGH_REPLICAS", RETRIABLE, UNAVAILABLE,
        "Start the missing brokers. `tidelog cluster health` names them.";
    /// The name of the group is invalid.
    InvalidGroupId = 24, "INVALID_GROUP_ID", FINAL, INVALID_ARGUMENT,
        "Use 1 to 249 bytes without control characters.";
    /// The group does not know the member: its session expired.
    UnknownMemberId = 25, "UNKNOWN_MEMBER_ID", FINAL, NOT_FOUND,
        "Join again. If it happens often, raise `session_timeout` or `rebalance_timeout` of the consumer.";
    /// The session timeout is out of range.
    InvalidSessionTimeout = 26, "INVALID_SESSION_TIMEOUT", FINAL, INVALID_ARGUMENT,
        "Use a timeout within the range that the message names. The code also applies to rebalance timeouts.";
    /// The caller lacks a permission on the topic.
    TopicAuthorizationFailed = 29, "TOPIC_AUTHORIZATION_FAILED", FINAL, PERMISSION_DENIED,
        "Ask an admin to run the command that the message names. `tidelog acl check` shows which rule decides.";
    /// The caller lacks a permission on the consumer group or queue.
    GroupAuthorizationFailed = 30, "GROUP_AUTHORIZATION_FAILED", FINAL, PERMISSION_DENIED,
        "Ask an admin to run the command that the message names. `tidelog acl check` shows which rule decides.";
    /// The caller lacks a permission on `cluster` or `security`, or the call is only for brokers.
    ClusterAuthorizationFailed = 31, "CLUSTER_AUTHORIZATION_FAILED", FINAL, PERMISSION_DENIED,
        "Ask an admin to run the command that the message names. `tidelog acl check` shows which rule decides.";
    /// The timestamp of a record is too far in the future.
    InvalidTimestamp = 32, "INVALID_TIMESTAMP", FINAL, INVALID_ARGUMENT,
        "Compare the clocks of the producer and the brokers, or raise `timestamp_ahead_max_ms` of the topic.";
    /// The broker does not support this version of the request.
    UnsupportedVersion = 35, "UNSUPPORTED_VERSION", FINAL, UNIMPLEMENTED,
        "Upgrade the client or the broker, whichever is older.";
    /// A topic with this name exists.
    TopicAlreadyExists = 36, "TOPIC_ALREADY_EXISTS", FINAL, ALREADY_EXISTS,
        "Use this topic, or choose another name. An earlier request without a response may have created the topic.";
    /// The number of partitions is out of range, or lower than before.
    InvalidPartitions = 37, "INVALID_PARTITIONS", FINAL, INVALID_ARGUMENT,
        "Request more partitions than the topic has, up to the limit that the message names.";
    /// The request sets an explicit replication factor that is out of range or exceeds the number of brokers.
    InvalidReplicationFactor = 38, "INVALID_REPLICATION_FACTOR", FINAL, INVALID_ARGUMENT,
        "Request fewer replicas, or start more brokers.";
    /// The requested replicas are not a valid set of brokers.
    InvalidReplicaAssignment = 39, "INVALID_REPLICA_ASSIGNMENT", FINAL, INVALID_ARGUMENT,
        "Name brokers that `tidelog cluster members` lists, each once. A new leader must have a replica.";
    /// The key of a config is unknown, or its value is out of range.
    InvalidConfig = 40, "INVALID_CONFIG", FINAL, INVALID_ARGUMENT,
        "See [Configs](configs.md) for all keys and their allowed values.";
    /// The broker does not lead the metadata group.
    NotController = 41, "NOT_CONTROLLER", RETRIABLE, FAILED_PRECONDITION,
        "Try again: the broker looks up the leader.";
    /// The request is invalid.
    InvalidRequest = 42, "INVALID_REQUEST", FINAL, INVALID_ARGUMENT,
        "Correct the part that the message names.";
    /// The batch does not follow the producer's last one: a sequence is missing.
    OutOfOrderSequence = 45, "OUT_OF_ORDER_SEQUENCE", FINAL, ABORTED,
        "Send again from the missing batch, or start a new epoch. The Rust client does this automatically.";
    /// The batch was appended before, too long ago to report its offset.
    DuplicateSequence = 46, "DUPLICATE_SEQUENCE", FINAL, ABORTED,
        "Nothing: the batch is stored.";
    /// The epoch of the producer is outdated: its transaction has ended, or another producer has its id.
    InvalidProducerEpoch = 47, "INVALID_PRODUCER_EPOCH", FINAL, ABORTED,
        "Abort the transaction, if there is one. Otherwise stop this producer, or request a new producer id for it.";
    /// The transaction is not open, or has ended with the other outcome.
    InvalidTxnState = 48, "INVALID_TXN_STATE", FINAL, FAILED_PRECONDITION,
        "Abort the transaction, and repeat its work in the next one.";
    /// The broker cannot use its disk, or is shutting down (Kafka: KAFKA_STORAGE_ERROR).
    StorageError = 56, "STORAGE_ERROR", RETRIABLE, UNAVAILABLE,
        "Try again: another broker takes over. If the broker is not shutting down, look for the disk error in its log.";
    /// The credentials are missing, invalid or expired (Kafka: SASL_AUTHENTICATION_FAILED).
    AuthenticationFailed = 58, "AUTHENTICATION_FAILED", FINAL, UNAUTHENTICATED,
        "Run `tidelog login`, or give the program a valid token. The audit log has the exact reason.";
    /// The replicas of the partition are already moving.
    ReassignmentInProgress = 60, "REASSIGNMENT_IN_PROGRESS", FINAL, ABORTED,
        "Wait until `tidelog cluster health` shows no more moving replicas. A damaged replica cannot be rebuilt \
         until the move ends. A new reassignment need not wait: it replaces the move.";
    /// The group still has members, so it cannot be deleted, and its offsets cannot be reset.
    NonEmptyGroup = 68, "NON_EMPTY_GROUP", FINAL, FAILED_PRECONDITION,
        "Stop all consumers of the group, then try again. A consumer that crashed counts as a member until its session \
         timeout has passed.";
    /// The group does not exist.
    GroupIdNotFound = 69, "GROUP_ID_NOT_FOUND", FINAL, NOT_FOUND,
        "Check the name with `tidelog group list`.";
    /// The leader epoch of the request is older than the broker's.
    FencedLeaderEpoch = 74, "FENCED_LEADER_EPOCH", RETRIABLE, ABORTED,
        "Refresh the metadata, then send the request to the new leader.";
    /// The leader epoch of the request is newer than the broker's.
    UnknownLeaderEpoch = 75, "UNKNOWN_LEADER_EPOCH", RETRIABLE, ABORTED,
        "Try again: the broker does not know the new leader yet.";
    /// The broker does not support the compression codec of the batch.
    UnsupportedCompressionType = 76, "UNSUPPORTED_COMPRESSION_TYPE", FINAL, INVALID_ARGUMENT,
        "Compress with gzip or LZ4, or not at all.";
    /// The new leader does not know the high watermark yet.
    OffsetNotAvailable = 78, "OFFSET_NOT_AVAILABLE", RETRIABLE, UNAVAILABLE,
        "Try again in a moment.";
    /// Another member joined with the same instance id.
    FencedInstanceId = 82, "FENCED_INSTANCE_ID", FINAL, ABORTED,
        "Use a different instance id for each running member.";
    /// A record or its batch is malformed, or violates a rule of its topic.
    InvalidRecord = 87, "INVALID_RECORD", FINAL, INVALID_ARGUMENT,
        "Correct the record that the message names, or change the limit of the topic.";
    /// A quota is exceeded.
    ThrottlingQuotaExceeded = 89, "THROTTLING_QUOTA_EXCEEDED", RETRIABLE, RESOURCE_EXHAUSTED,
        "Try again later. The message names the quota.";
    /// The user, role, token or schedule does not exist.
    ResourceNotFound = 91, "RESOURCE_NOT_FOUND", FINAL, NOT_FOUND,
        "Check the name with `tidelog user list`, `role list`, `token list` or `queue schedule list`.";
    /// The user or role exists already.
    DuplicateResource = 92, "DUPLICATE_RESOURCE", FINAL, ALREADY_EXISTS,
        "Choose another name, or change the existing user or role.";
    /// The broker does not know the topic id. A new topic may not have reached it yet.
    UnknownTopicId = 100, "UNKNOWN_TOPIC_ID", RETRIABLE, NOT_FOUND,
        "Look up the topic by its name: it may have been deleted and created again.";
    /// The member no longer owns the partition.
    FencedMemberEpoch = 110, "FENCED_MEMBER_EPOCH", FINAL, ABORTED,
        "Stop processing the partition: another member reads it now.";
    /// The request has an older member epoch than the last heartbeat.
    StaleMemberEpoch = 113, "STALE_MEMBER_EPOCH", FINAL, ABORTED,
        "Try again with the epoch of the last reply.";
    /// Another member may have processed the record, or its lock is no longer valid.
    InvalidRecordState = 121, "INVALID_RECORD_STATE", FINAL, ABORTED,
        "Discard the result: the queue delivers the record again, or another member has settled it. If it happens \
         often, raise `lock_ms` of the queue.";

    /// The free space is below `disk_reserve_bytes`. The broker accepts no records until there is more.
    DiskFull = 1000, "DISK_FULL", RETRIABLE, RESOURCE_EXHAUSTED,
        "Free some space, see [Troubleshooting](../operate/troubleshoot.md#the-disk-is-full). Producers resume automatically.";
    /// The requested records are corrupt on this replica. Another replica has them.
    CorruptLog = 1001, "CORRUPT_LOG", RETRIABLE, DATA_LOSS,
        "Read from another replica. The brokers repair corrupt records automatically from an intact replica.";
    /// A `ProduceRecords` call timed out at a limit of bytes in flight, or a queue is busy or still starting.
    Overloaded = 1002, "OVERLOADED", RETRIABLE, RESOURCE_EXHAUSTED,
        "Try again after the time that the reply names. If it lasts, send less; for `ProduceRecords`, you can also \
         raise `in_flight_bytes_max` of the brokers. `Produce` streams wait instead of failing.";
    /// This follower has deleted the requested records. The leader may have them.
    FetchFromLeader = 1003, "FETCH_FROM_LEADER", RETRIABLE, FAILED_PRECONDITION,
        "Send the request to the leader that the reply names.";
    /// A queue of the topic has reached its `length_max`, or `ChangeRecords` would add a record to a full queue.
    QueueStateFull = 1004, "QUEUE_STATE_FULL", RETRIABLE, RESOURCE_EXHAUSTED,
        "Try again after members have settled records; producers do so by themselves. Otherwise raise `length_max` \
         or `unsettled_max` of the queue. A redrive or replay may exceed the latter by 2,000 records.";
    /// The credentials of an open call have expired or were revoked.
    SessionEnded = 1005, "SESSION_ENDED", RETRIABLE, UNAVAILABLE,
        "Make the call again with current credentials. The Rust client does so by itself.";
}

error_codes! {
    /// An error code that was added after release 0.2.0, with the same rules as an [`ErrorCode`]. A produced batch that
    /// fails with one of these codes is not stored.
    #[non_exhaustive]
    enum ExtendedErrorCode;

    /// The topic is read-only, because a mirror copies it.
    PolicyViolation = 44, "POLICY_VIOLATION", FINAL, FAILED_PRECONDITION,
        "Write to the source, or promote the topic, see [Mirrors](../migrate/mirrors.md#promote).";
    /// The coordinator does not know the transactional id: it has expired or was deleted.
    InvalidProducerIdMapping = 49, "INVALID_PRODUCER_ID_MAPPING", FINAL, NOT_FOUND,
        "Create a new transactional producer. An id expires after 7 days without a transaction.";
    /// The timeout of transactions is out of range.
    InvalidTransactionTimeout = 50, "INVALID_TRANSACTION_TIMEOUT", FINAL, INVALID_ARGUMENT,
        "Use a shorter timeout, or raise `transaction_timeout_max_ms` of the brokers.";
    /// The previous transaction of the id has not ended in all its partitions.
    ConcurrentTransactions = 51, "CONCURRENT_TRANSACTIONS", RETRIABLE, UNAVAILABLE,
        "Try again. If it lasts, `tidelog transaction describe` names the partitions.";
    /// The caller lacks a permission on the transactional id.
    TransactionalIdAuthorizationFailed = 53, "TRANSACTIONAL_ID_AUTHORIZATION_FAILED", FINAL, PERMISSION_DENIED,
        "Ask an admin to run the command that the message names. `tidelog acl check` shows which rule decides.";
    /// An open transaction has an offset of the group for this partition.
    UnstableOffsetCommit = 88, "UNSTABLE_OFFSET_COMMIT", RETRIABLE, UNAVAILABLE,
        "Try again when the transaction has ended. `tidelog transaction list` shows the open ones.";
    /// Another producer has taken over the transactional id.
    ProducerFenced = 90, "PRODUCER_FENCED", FINAL, ABORTED,
        "Stop this producer. Give each running producer its own id.";
    /// The transactional id does not exist.
    TransactionalIdNotFound = 105, "TRANSACTIONAL_ID_NOT_FOUND", FINAL, NOT_FOUND,
        "Check the id with `tidelog transaction list`.";
    /// The transaction cannot commit: it has timed out, was aborted by an operator, or exceeds a limit.
    TransactionAbortable = 120, "TRANSACTION_ABORTABLE", FINAL, ABORTED,
        "Abort the transaction, and repeat its work in the next one. The message names the cause.";
    /// The partition does not end at the expected offset. `offset_range` contains its end.
    OffsetMismatch = 1006, "OFFSET_MISMATCH", FINAL, FAILED_PRECONDITION,
        "Read the records that others have appended, then decide again.";
    /// The records are damaged on all replicas. The message names their offsets.
    RecordsDamaged = 1007, "RECORDS_DAMAGED", FINAL, DATA_LOSS,
        "Continue after these offsets, see [Troubleshooting](../operate/troubleshoot.md#records-are-damaged).";
}

/// Whether a produced batch or record is stored despite an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stored {
    /// The batch or record is not stored, so sending it again creates no duplicate.
    No,
    /// The batch or record is stored.
    Yes,
    /// The batch or record may already be stored, or may still be stored later. If it is sent again without a producer
    /// id, it may be stored twice.
    Unknown,
}

impl ErrorCode {
    /// Returns whether a produced batch or record with this error is stored. Must match the promises in `produce.proto`
    /// and `errors.proto`.
    #[must_use]
    pub const fn stored(self) -> Stored {
        match self {
            Self::RequestTimedOut | Self::StorageError => Stored::Unknown,
            Self::DuplicateSequence => Stored::Yes,
            _ => Stored::No,
        }
    }

    /// Returns whether the outcome of a produced batch is unknown after this error: it may or may not be stored.
    #[must_use]
    pub const fn leaves_open(self) -> bool {
        matches!(self.stored(), Stored::Unknown)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the comments of a `.proto` file as one line.
    fn prose(proto: &str) -> String {
        let lines = proto.lines().map(|line| line.trim_start().trim_start_matches("//").trim());
        lines.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn the_api_documents_what_is_stored_after_each_error() {
        let errors = include_str!("../tidelog/v1/errors.proto");
        for code in ErrorCode::ALL {
            let (before, _) =
                errors.split_once(&format!("  ERROR_CODE_{} = ", code.name())).expect("every code is published");
            let description = prose(before.rsplit_once("\n\n").expect("an empty line precedes each code").1);
            let says = |text: &str| description.contains(text);
            let promised = match (says("A produced batch may be stored."), says("A produced batch is stored.")) {
                (true, false) => Stored::Unknown,
                (false, true) => Stored::Yes,
                (false, false) => Stored::No,
                (true, true) => panic!("{code} says both"),
            };
            assert_eq!(promised, code.stored(), "{code}: {description}");
        }
        let names = |stored| {
            let codes = ErrorCode::ALL.iter().filter(|code| code.stored() == stored);
            codes.map(|code| code.name()).collect::<Vec<_>>().join(" and ")
        };
        let rule = format!(
            "After {} it is not known whether it is stored. After {} it is stored. After any other error it is not \
             stored.",
            names(Stored::Unknown),
            names(Stored::Yes)
        );
        let produce = prose(include_str!("../tidelog/v1/produce.proto"));
        assert_eq!(produce.matches(&rule).count(), 2, "once for batches and once for records: {rule}");
    }

    #[test]
    fn every_code_is_found_by_its_number() {
        for code in ErrorCode::ALL {
            assert_eq!(ErrorCode::from_number(code.number()), Some(*code));
        }
        assert_eq!(ErrorCode::from_number(0), None);
        assert_eq!(ErrorCode::from_number(u16::MAX), None);
    }

    #[test]
    fn published_numbers_do_not_change() {
        assert_eq!(ErrorCode::NotLeader.number(), 6);
        assert_eq!(ErrorCode::BatchTooLarge.number(), 10);
        assert_eq!(ErrorCode::DiskFull.number(), 1000);
    }

    #[test]
    fn names_match_the_variants() {
        for code in ErrorCode::ALL {
            let folded = code.name().replace('_', "").to_lowercase();
            assert_eq!(folded, format!("{code:?}").to_lowercase());
        }
    }
}
