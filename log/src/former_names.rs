//! Deprecated aliases for names from the first release, kept so that existing programs still compile.

use tidelog_proto::ids::Offset;

use crate::{ImportGuard, LogWriter, RepairError, SegmentImport, SegmentName, WriteError};

/// The former name of [`SegmentImport`].
#[deprecated = "use `SegmentImport`"]
pub type NewBeginning = SegmentImport;

/// The former name of [`ImportGuard`].
#[deprecated = "use `ImportGuard`"]
pub type BeginningHeld = ImportGuard;

impl LogWriter {
    /// The former name of [`reset_to`](Self::reset_to).
    ///
    /// # Errors
    /// See [`reset_to`](Self::reset_to).
    #[deprecated = "use `reset_to`"]
    pub fn start_anew(&mut self, start: SegmentName) -> Result<(), WriteError> {
        self.reset_to(start)
    }

    /// The former name of [`begin_import`](Self::begin_import).
    ///
    /// # Errors
    /// See [`begin_import`](Self::begin_import).
    #[deprecated = "use `begin_import`"]
    pub fn begin_with_others(&mut self, log_start_offset: Offset) -> Result<SegmentImport, RepairError> {
        self.begin_import(log_start_offset)
    }
}
