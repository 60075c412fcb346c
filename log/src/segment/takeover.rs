//! The takeover file lists the segments imported from another replica. It exists until a log reset installs them.

use std::io;

use bytes::{Buf, BufMut};
use tidelog_proto::ids::Offset;

use crate::environment::remove_if_there;
use crate::identity::SegmentName;
use crate::segment::SegmentContext;
use crate::segment::builder::{install_waiting, remove_waiting};
use crate::small_file::{self, SmallFileError, SmallFileKind};

/// Name of the file in the log's directory.
pub(crate) const TAKEOVER_FILE: &str = "takeover";

/// Imported segments that will be installed when the log is reset to `start`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Takeover {
    pub(crate) start: SegmentName,
    pub(crate) log_start_offset: Offset,
    /// The imported segments, in ascending order.
    pub(crate) segments: Vec<SegmentName>,
}

impl Takeover {
    /// Reads the takeover file. A damaged file counts as missing, so that the import is repeated.
    pub(crate) fn read(context: &SegmentContext) -> io::Result<Option<Self>> {
        let path = context.dir.join(TAKEOVER_FILE);
        match small_file::read(context.environment.as_ref(), &path, SmallFileKind::Takeover) {
            Ok(payload) => Ok(payload.and_then(|payload| Self::decode(&payload))),
            Err(SmallFileError::Damaged { .. }) => Ok(None),
            Err(SmallFileError::Io { error, .. }) => Err(error),
        }
    }

    /// Removes the takeover file and the segments that it lists.
    pub(crate) fn forget(context: &SegmentContext) -> io::Result<()> {
        let Some(takeover) = Self::read(context)? else { return Self::done(context) };
        Self::done(context)?;
        takeover.segments.iter().try_for_each(|name| remove_waiting(context, *name))
    }

    /// Removes the takeover file.
    pub(crate) fn done(context: &SegmentContext) -> io::Result<()> {
        remove_if_there(context.environment.as_ref(), &context.dir.join(TAKEOVER_FILE))?;
        context.environment.sync_dir(&context.dir)
    }

    /// Renames the segments to their final names. Idempotent.
    pub(crate) fn apply(&self, context: &SegmentContext) -> io::Result<()> {
        self.segments.iter().try_for_each(|name| install_waiting(context, *name))?;
        context.environment.sync_dir(&context.dir)
    }

    pub(crate) fn write(&self, context: &SegmentContext) -> io::Result<()> {
        let mut payload = Vec::new();
        self.start.put_into(&mut payload);
        payload.put_u64_le(self.log_start_offset.get());
        self.segments.iter().for_each(|name| name.put_into(&mut payload));
        let path = context.dir.join(TAKEOVER_FILE);
        small_file::write(context.environment.as_ref(), &path, SmallFileKind::Takeover, &payload)
    }

    fn decode(mut payload: &[u8]) -> Option<Self> {
        if payload.len() < 24 || payload.len() % 16 != 8 {
            return None;
        }
        let start = SegmentName::take_from(&mut payload);
        let log_start_offset = Offset::new(payload.get_u64_le());
        let segments = payload.chunks(16).map(|mut name| SegmentName::take_from(&mut name)).collect();
        Some(Self { start, log_start_offset, segments })
    }
}
