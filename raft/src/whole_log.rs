//! A replica's log together with the list of its objects, for answers that need no download.

use std::sync::Arc;

use tidelog_log::{LogConfig, LogReader, ReadError};
use tidelog_proto::ids::Offset;
use tidelog_state::tier::TierState;

/// All records of a partition: those on this broker, and those that are only in the store.
#[derive(Clone, Debug)]
pub struct WholeLog {
    /// The entries on this broker.
    pub local: LogReader,
    /// The objects at one moment; `None` if the partition has never been tiered.
    pub tier: Option<Arc<TierState>>,
}

impl WholeLog {
    /// Returns the log start offset.
    #[must_use]
    pub fn log_start_offset(&self) -> Offset {
        self.tier.as_ref().map_or_else(|| self.local.log_start_offset(), |tier| tier.log_start)
    }

    /// Returns the size of the segments of which nothing is uploaded.
    #[must_use]
    pub fn waiting_bytes(&self) -> u64 {
        let uploaded = self.tier.as_ref().map_or_default(|tier| tier.uploaded.index);
        let waiting = self.local.segments().into_iter().filter(|segment| segment.name.base_index >= uploaded);
        waiting.map(|segment| segment.log_bytes).sum()
    }

    /// Like [`LogReader::may_need_retention`], for the whole log.
    #[must_use]
    pub fn may_need_retention(&self, config: &LogConfig, now_ms: i64) -> bool {
        self.local.may_need_retention(config, now_ms) || self.start_of_objects(config, now_ms).is_some()
    }

    /// Like [`LogReader::retention_start`], for the whole log. May read from the disk.
    #[must_use]
    pub fn retention_start(&self, config: &LogConfig, now_ms: i64) -> Option<Offset> {
        // All records before a segment that is due are due too, whether by age or by size.
        self.local.retention_start(config, now_ms).max(self.start_of_objects(config, now_ms))
    }

    /// Like [`LogReader::append_time_ms`]. The time of a record that is only in the store is an estimate.
    ///
    /// # Errors
    /// Damage and I/O errors.
    pub fn append_time_ms(&self, offset: Offset, limit: Offset) -> Result<Option<i64>, ReadError> {
        let offset = offset.max(self.log_start_offset());
        match &self.tier {
            Some(tier) if offset < self.local.log_start_offset().min(limit) => Ok(tier.estimated_append_ms(offset)),
            _ => self.local.append_time_ms(offset, limit),
        }
    }

    fn start_of_objects(&self, config: &LogConfig, now_ms: i64) -> Option<Offset> {
        self.tier.as_ref()?.retention_start(config, now_ms, self.waiting_bytes())
    }
}
