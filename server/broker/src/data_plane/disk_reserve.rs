//! Counts what dead letters take of the reserves of full disks, so that they cannot use them up.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tidelog_log::LogIdentity;
use tidelog_proto::ids::Offset;
use tokio::time::Instant;

use super::DiskShortage;
use crate::partitions::hosted::HostedPartition;

/// After this time, the measured free space includes a write.
const MEASURED_WITHIN: Duration = Duration::from_secs(3);

/// A step on the way of a dead letter. Copies leave room for forwarding, without which they are never deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Stage {
    /// Into the dead-letter topic.
    Copy,
    /// From there into a queue of the dead-letter exchange.
    Forward,
}

/// What dead letters have taken of the reserves.
#[derive(Debug, Default)]
pub(crate) struct DiskReserve {
    /// The bytes that the last measurement of this broker's disk may lack.
    unmeasured_bytes: u64,
    last_write: Option<Instant>,
    loans: HashMap<(LogIdentity, Stage), Loan>,
}

/// The dead letters that a partition has sent to full followers.
#[derive(Debug, Default)]
struct Loan {
    partition: Weak<HostedPartition>,
    bytes: u64,
    /// The log end offset before the latest of them.
    offset: Offset,
}

impl DiskReserve {
    /// Takes room on this broker's disk. Returns `false` if too little would be left.
    pub(crate) fn take(&mut self, shortage: DiskShortage, stage: Stage, bytes: u64, now: Instant) -> bool {
        if self.last_write.is_some_and(|last| last + MEASURED_WITHIN <= now) {
            self.unmeasured_bytes = 0;
        }
        let kept_bytes = match stage {
            Stage::Copy => shortage.reserve_bytes / 2,
            Stage::Forward => shortage.reserve_bytes / 4,
        };
        let has_room = self.unmeasured_bytes + bytes <= shortage.free_bytes.saturating_sub(kept_bytes);
        if has_room {
            self.unmeasured_bytes += bytes;
            self.last_write = Some(now);
        }
        has_room
    }

    pub(crate) fn lent_bytes(&self, stage: Stage) -> u64 {
        self.loans.iter().filter(|((_, of), _)| *of == stage).map(|(_, loan)| loan.bytes).sum()
    }

    /// Counts a batch that is about to be sent to full followers.
    pub(crate) fn lend(&mut self, partition: &Arc<HostedPartition>, stage: Stage, bytes: u64) {
        let log = partition.log();
        let loan = self.loans.entry((log.identity(), stage)).or_default();
        loan.partition = Arc::downgrade(partition);
        loan.bytes += bytes;
        loan.offset = log.reader().log_end_offset();
    }

    /// Stops counting the dead letters that are deleted, or whose followers have room again.
    pub(crate) fn end_loans(&mut self) {
        self.loans.retain(|_, loan| {
            let Some(partition) = loan.partition.upgrade().filter(|it| !it.is_removed()) else { return false };
            partition.log().full_voters_needed().is_some() && partition.log().reader().log_start_offset() <= loan.offset
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_leave_half_of_the_reserve_and_forwarding_a_quarter() {
        let mut reserve = DiskReserve::default();
        let start = Instant::now();
        for (second, free_bytes, stage, bytes, is_taken) in [
            (0, 900, Stage::Copy, 400, true),
            (0, 900, Stage::Copy, 1, false),
            (0, 900, Stage::Forward, 250, true),
            (2, 900, Stage::Forward, 1, false),
            (3, 250, Stage::Forward, 1, false),
            (4, 900, Stage::Copy, 400, true),
        ] {
            let shortage = DiskShortage { free_bytes, reserve_bytes: 1000 };
            let now = start + Duration::from_secs(second);
            assert_eq!(reserve.take(shortage, stage, bytes, now), is_taken, "{stage:?} of {bytes} at {second}");
        }
    }
}
