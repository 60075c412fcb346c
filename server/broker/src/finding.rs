//! The content of an alert: its rule, and the values that made it fire.

/// A condition that the broker checks periodically. Each rule raises its own kind of alert.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum AlertRule {
    Certificate,
    CleanUpPaused,
    ClockSkew,
    ClusterLimit,
    CompactionFailed,
    ConfigMismatch,
    DamagedLog,
    DiskSpace,
    ForeignCluster,
    GroupLag,
    HealBlocked,
    JwtKeys,
    LogConflict,
    MirrorBehind,
    MirrorGroupSplit,
    MirrorOrphaned,
    MirrorSourceInUse,
    MirrorStopped,
    MirrorWaiting,
    OldReplica,
    OpenAccess,
    OpenFiles,
    QueueDeadLetters,
    QueueDeadLettersStuck,
    QueueFull,
    QueueMissed,
    QueueRetention,
    QueueSchedule,
    QueueStalled,
    QueueSuspended,
    SlowSync,
    TierDamaged,
    TierLimit,
    TierStore,
    TierUpload,
    TransactionBlocking,
    TransactionFenced,
    TransactionLimit,
    TransactionStuck,
    UnderReplicated,
    WithoutLeader,
}

impl AlertRule {
    /// Returns whether the rule's alert fires as soon as one check finds a violation. That is the case for problems
    /// that do not disappear by themselves.
    pub const fn fires_at_once(self) -> bool {
        matches!(
            self,
            Self::Certificate
                | Self::ClockSkew
                | Self::DamagedLog
                | Self::ClusterLimit
                | Self::LogConflict
                | Self::OpenFiles
                | Self::MirrorStopped
                | Self::QueueMissed
                | Self::QueueSuspended
                | Self::TierDamaged
        )
    }

    /// Returns whether the cluster is not healthy while the alert fires and its cause lasts. The health check finds
    /// problems of replication and of disks by itself.
    pub const fn affects_health(self) -> bool {
        matches!(
            self,
            Self::CleanUpPaused
                | Self::ClockSkew
                | Self::CompactionFailed
                | Self::DamagedLog
                | Self::LogConflict
                | Self::ForeignCluster
                | Self::MirrorStopped
                | Self::MirrorWaiting
                | Self::QueueSchedule
                | Self::TierDamaged
                | Self::TierStore
                | Self::TierUpload
                | Self::TransactionBlocking
                | Self::TransactionStuck
        )
    }

    /// Returns the rule's name as used in metrics, logs and the API.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Certificate => "certificate",
            Self::CleanUpPaused => "clean-up-paused",
            Self::ClockSkew => "clock-skew",
            Self::ClusterLimit => "cluster-limit",
            Self::CompactionFailed => "compaction-failed",
            Self::ConfigMismatch => "config-mismatch",
            Self::DamagedLog => "damaged-log",
            Self::DiskSpace => "disk-space",
            Self::ForeignCluster => "foreign-cluster",
            Self::GroupLag => "group-lag",
            Self::HealBlocked => "heal-blocked",
            Self::JwtKeys => "jwt-keys",
            Self::LogConflict => "log-conflict",
            Self::MirrorBehind => "mirror-behind",
            Self::MirrorGroupSplit => "mirror-group-split",
            Self::MirrorOrphaned => "mirror-orphaned",
            Self::MirrorSourceInUse => "mirror-source-in-use",
            Self::MirrorStopped => "mirror-stopped",
            Self::MirrorWaiting => "mirror-waiting",
            Self::OldReplica => "old-replica",
            Self::OpenAccess => "open-access",
            Self::OpenFiles => "open-files",
            Self::QueueDeadLetters => "queue-dead-letters",
            Self::QueueDeadLettersStuck => "queue-dead-letters-stuck",
            Self::QueueFull => "queue-full",
            Self::QueueMissed => "queue-missed",
            Self::QueueRetention => "queue-retention",
            Self::QueueSchedule => "queue-schedule",
            Self::QueueStalled => "queue-stalled",
            Self::QueueSuspended => "queue-suspended",
            Self::SlowSync => "slow-sync",
            Self::TierDamaged => "tier-damaged",
            Self::TierLimit => "tier-limit",
            Self::TierStore => "tier-store",
            Self::TierUpload => "tier-upload",
            Self::TransactionBlocking => "transaction-blocking",
            Self::TransactionFenced => "transaction-fenced",
            Self::TransactionLimit => "transaction-limit",
            Self::TransactionStuck => "transaction-stuck",
            Self::UnderReplicated => "under-replicated",
            Self::WithoutLeader => "without-leader",
        }
    }
}

/// A violation of a rule, as found by one check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    pub rule: AlertRule,
    /// The consumer group or queue that violates the rule; `None` if the broker itself does.
    pub group: Option<String>,
    /// Describes the violation, with the measured value and the limit.
    pub message: String,
}
