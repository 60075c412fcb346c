//! The manifest of a compaction. Once it is durable, the rewritten segment will be installed, even after a crash.
//!
//! A compacted or repaired segment replaces three files, which no file system renames in one step. So the rename of
//! this one file commits the change.

use std::path::PathBuf;

use bytes::{Buf, BufMut};

use crate::identity::SegmentName;
use crate::segment::SegmentContext;
use crate::small_file::{self, SmallFileError, SmallFileFault, SmallFileKind};

/// Name of the manifest in a log's directory. It exists only during an installation.
pub(super) const MANIFEST_FILE: &str = "compaction";

const NAME_BYTES: usize = 16;

/// Describes a rewritten segment that is being installed. It replaces all source segments and takes the name of the
/// first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Manifest {
    /// The names of the replaced segments, oldest first. Never empty.
    pub(crate) sources: Vec<SegmentName>,
    /// Length of the rewritten segment file.
    pub(crate) log_bytes: u64,
}

impl Manifest {
    pub(crate) fn path(context: &SegmentContext) -> PathBuf {
        context.dir.join(MANIFEST_FILE)
    }

    pub(super) fn write(&self, context: &SegmentContext) -> std::io::Result<()> {
        let mut payload = Vec::with_capacity(8 + self.sources.len() * NAME_BYTES);
        payload.put_u64_le(self.log_bytes);
        self.sources.iter().for_each(|source| source.put_into(&mut payload));
        let kind = SmallFileKind::CompactionManifest;
        small_file::write(context.environment.as_ref(), &Self::path(context), kind, &payload)
    }

    pub(crate) fn read(context: &SegmentContext) -> Result<Option<Self>, SmallFileError> {
        let path = Self::path(context);
        let kind = SmallFileKind::CompactionManifest;
        let Some(payload) = small_file::read(context.environment.as_ref(), &path, kind)? else { return Ok(None) };
        Self::decode(&payload).ok_or(SmallFileError::Damaged { path, fault: SmallFileFault::Content }).map(Some)
    }

    fn decode(mut payload: &[u8]) -> Option<Self> {
        let log_bytes = payload.try_get_u64_le().ok()?;
        if payload.is_empty() || !payload.len().is_multiple_of(NAME_BYTES) {
            return None;
        }
        let sources: Vec<_> = payload.chunks(NAME_BYTES).map(|mut name| SegmentName::take_from(&mut name)).collect();
        sources.is_sorted_by(|one, next| one < next).then_some(Self { sources, log_bytes })
    }
}
