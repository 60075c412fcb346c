//! Keeps the limits of a queue from dropping jobs that a mirror has copied.
//!
//! A promoted queue whose state was not copied resumes at its first unsettled job, so later jobs that the source has
//! settled wait again. If they counted towards a limit, they would push out the job that is really open.

use tidelog_proto::ids::Offset;
use tidelog_raft::metadata::QueuePolicy;

use crate::queues::record::QueuedRecord;

/// What a dispatcher has read of a copy, and after it.
#[derive(Debug, Default)]
pub(super) struct MirroredRecords {
    /// The offset after the last copied record; zero if there is none.
    end: Offset,
    /// The offset after the last record that was noted. Counting and tracking read the same records.
    noted_end: Offset,
    later_records: usize,
    later_bytes: u64,
}

impl MirroredRecords {
    /// Checks whether the queue has read copied jobs, and the records after them are within its limits.
    pub(super) fn are_protected(&self, policy: &QueuePolicy) -> bool {
        self.end > Offset::ZERO
            && policy.length_max.is_none_or(|max| self.later_records <= max)
            && policy.length_bytes_max.is_none_or(|max| self.later_bytes <= max)
    }

    pub(super) fn note(&mut self, records: &[QueuedRecord]) {
        for QueuedRecord { content, terms, .. } in records {
            if content.offset < self.noted_end.get() || terms.is_excluded {
                continue;
            }
            self.noted_end = Offset::new(content.offset + 1);
            if terms.is_copy {
                self.end = self.noted_end;
            } else {
                self.later_records += 1;
                self.later_bytes += u64::from(terms.value_bytes);
            }
        }
    }
}
