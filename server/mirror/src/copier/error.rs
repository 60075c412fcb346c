//! Why a partition is not being copied, and what can end that.

use tidelog_broker::mirrors::{ChangeError, UnreadableCopy};
use tidelog_proto::ids::Offset;
use tidelog_raft::ProduceError;

use crate::batches::Uncopyable;
use crate::compare::CompareError;
use crate::progress::{MAY_HAVE_DIVERGED, Problem};
use crate::source::error::SourceError;

/// A failure of the copy of one partition. The copier keeps trying after each one.
#[derive(Debug, thiserror::Error)]
pub(super) enum CopyError {
    #[error(transparent)]
    Source(#[from] SourceError),
    #[error(transparent)]
    Uncopyable(#[from] Uncopyable),
    #[error(transparent)]
    Compare(#[from] CompareError),
    #[error("{MAY_HAVE_DIVERGED}: it ends at offset {source_end}, and the copy at {end}")]
    SourceShorter { source_end: Offset, end: Offset },
    /// The last copied batch, with which a session begins, cannot be found.
    #[error(transparent)]
    LastBatch(UnreadableCopy),
    #[error("the copy cannot be written: {0}")]
    Write(ProduceError),
    /// A disk lacks its reserve. The message is the one that a producer would get.
    #[error("{message}")]
    DiskFull { message: String },
    #[error("the mirror is suspended: {0}")]
    Suspended(ChangeError),
    #[error("the new leader cannot read this cluster's metadata: {0}")]
    OutdatedMetadata(ChangeError),
    #[error("the copy cannot continue at offset {offset}, nor record why: {error}")]
    StopNotStored { offset: Offset, error: ChangeError },
    /// The copy has caught up after an accepted loss, but the metadata still has its stop.
    #[error(transparent)]
    StopNotCleared(ChangeError),
}

/// What is likely to end a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Recovery {
    /// The next attempt, such as after an election. The partition is reported as waiting.
    Retry,
    /// The same, but the cause lasts longer, so quick attempts would be wasted.
    RetryLater,
    /// An operator. The partition is reported as stopped.
    Operator,
}

impl CopyError {
    pub(super) const fn recovery(&self) -> Recovery {
        match self {
            Self::Uncopyable(_) | Self::Source(SourceError::OtherCluster { .. } | SourceError::OtherTopic) => {
                Recovery::Operator
            }
            Self::LastBatch(_) | Self::DiskFull { .. } => Recovery::RetryLater,
            // The source's file is read for each new connection, so the copy resumes by itself once that is corrected.
            Self::Source(
                SourceError::NoDirectory(_)
                | SourceError::Name(_)
                | SourceError::File { .. }
                | SourceError::Unreachable { .. }
                | SourceError::Login { .. }
                | SourceError::Malformed { .. }
                | SourceError::TooOld(_)
                | SourceError::Refused { .. },
            )
            | Self::Compare(_)
            | Self::SourceShorter { .. }
            | Self::Write(_)
            | Self::Suspended(_)
            | Self::OutdatedMetadata(_)
            | Self::StopNotStored { .. }
            | Self::StopNotCleared(_) => Recovery::Retry,
        }
    }

    /// Returns the failure as reports and alerts show it.
    pub(super) fn to_problem(&self) -> Problem {
        Problem { text: self.to_string(), needs_operator: self.recovery() == Recovery::Operator }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replaced_source_stops_the_copy_but_an_outage_or_a_full_disk_only_makes_it_wait() {
        let unreachable = SourceError::Unreachable { address: "kafka:9092".into(), reason: "refused".into() };
        let replaced = SourceError::OtherCluster { expected: "a".into(), found: "b".into() };

        for (error, needs_operator) in [
            (CopyError::Source(replaced), true),
            (CopyError::Source(SourceError::OtherTopic), true),
            (CopyError::Uncopyable(Uncopyable::OldFormat(Offset::ZERO, 1)), true),
            (CopyError::Source(unreachable), false),
            (CopyError::DiskFull { message: "the disk is full".into() }, false),
        ] {
            assert_eq!(error.to_problem().needs_operator, needs_operator, "{error}");
        }
    }

    /// A standby recognizes this problem by its first words in the reports of other brokers.
    #[test]
    fn a_shorter_source_is_reported_as_possibly_diverged() {
        let error = CopyError::SourceShorter { source_end: Offset::new(3), end: Offset::new(7) };

        let text = "the source may have diverged: it ends at offset 3, and the copy at 7";
        assert_eq!(error.to_problem(), Problem { text: text.into(), needs_operator: false });
    }
}
