//! The checkpoint of a log: its durable end, its start, and whether it was shut down cleanly.

use std::io;
use std::path::Path;

use bytes::{Buf, BufMut};
use tidelog_proto::ids::{Offset, PartitionId, RaftIndex, TopicId};

use crate::environment::Environment;
use crate::identity::{LogIdentity, SegmentName};
use crate::small_file::{self, SmallFileError, SmallFileFault, SmallFileKind};

/// Name of the checkpoint in a log's directory.
pub(crate) const CHECKPOINT_FILE: &str = "checkpoint";

const HAS_CLEAN_END: u8 = 1;
const STARTS_ANEW: u8 = 2;
const HAS_JOURNAL_KEY: u8 = 4;
/// The size of the payload without a journal key.
const PAYLOAD_BYTES: usize = 16 + 4 + 7 * 8 + 1;

/// A random number that is stored with a checkpoint. The records of the append journal that have it belong to the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct JournalKey(pub(crate) u64);

/// The checkpoint of a log. The log is synced before its checkpoint is written, so every entry below `durable_end` is
/// on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Checkpoint {
    /// The partition that the log belongs to.
    pub identity: LogIdentity,
    /// Every entry below this index is durable. To truncate such entries, the writer must first store a checkpoint with
    /// a lower value.
    pub durable_end: RaftIndex,
    /// First offset that is kept. It never decreases, and a new value is durable before any record below it is deleted.
    pub log_start_offset: Offset,
    /// The first entry that Raft can read. Earlier entries may be deleted or compacted. It never decreases.
    pub raft_start: RaftIndex,
    /// First dirty offset: all records below it have been compacted.
    pub compacted_to: Offset,
    /// Where the log ended at its clean shutdown. `None` if there was none, or the log has since been opened for
    /// writing.
    pub clean_end: Option<CleanEnd>,
    /// A reset of the log is in progress: recovery deletes the old segments and starts the log at `raft_start`.
    pub starts_anew: bool,
}

/// The end of a log at a clean shutdown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CleanEnd {
    /// The last segment.
    pub last_segment: SegmentName,
    /// End of the last frame, which is also the length of the segment file.
    pub position_bytes: u64,
}

impl Checkpoint {
    pub(crate) fn new(identity: LogIdentity, start: SegmentName) -> Self {
        Self {
            identity,
            durable_end: start.base_index,
            log_start_offset: start.base_offset,
            raft_start: start.base_index,
            compacted_to: start.base_offset,
            clean_end: None,
            starts_anew: false,
        }
    }

    /// Returns a copy of this checkpoint, adjusted for segments imported from another replica. `log_start_offset` is
    /// the log start offset of that replica.
    pub(crate) fn with_import(self, log_start_offset: Offset) -> Self {
        Self { log_start_offset, compacted_to: log_start_offset, ..self }
    }

    /// Returns the name that the first segment gets if an empty log starts from this checkpoint.
    pub(crate) fn start(&self) -> SegmentName {
        SegmentName { base_offset: self.log_start_offset, base_index: self.raft_start }
    }

    /// Replaces the checkpoint of the log in `dir`. Durable when it returns.
    pub(crate) fn write(&self, environment: &dyn Environment, dir: &Path, key: Option<JournalKey>) -> io::Result<()> {
        let version = if key.is_some() { small_file::KEYED_CHECKPOINT_VERSION } else { small_file::VERSION };
        let path = dir.join(CHECKPOINT_FILE);
        small_file::write_version(environment, &path, SmallFileKind::Checkpoint, version, &self.encode(key))
    }

    /// Reads the checkpoint of the log in `dir`, and its journal key. Returns `None` if it does not exist.
    ///
    /// # Errors
    /// An I/O error, a damaged checkpoint, or a checkpoint of another partition.
    pub(crate) fn read(
        environment: &dyn Environment,
        dir: &Path,
        identity: LogIdentity,
    ) -> Result<Option<(Self, Option<JournalKey>)>, SmallFileError> {
        let path = dir.join(CHECKPOINT_FILE);
        let Some(payload) = small_file::read(environment, &path, SmallFileKind::Checkpoint)? else { return Ok(None) };
        Self::decode(&payload)
            .filter(|(checkpoint, _)| checkpoint.identity == identity)
            .ok_or(SmallFileError::Damaged { path, fault: SmallFileFault::Content })
            .map(Some)
    }

    /// Reads the checkpoint at `path` without checking which partition it belongs to. Used by offline tools.
    pub(crate) fn read_any(environment: &dyn Environment, path: &Path) -> Result<Option<Self>, SmallFileError> {
        let Some(payload) = small_file::read(environment, path, SmallFileKind::Checkpoint)? else { return Ok(None) };
        let damaged = || SmallFileError::Damaged { path: path.to_owned(), fault: SmallFileFault::Content };
        Self::decode(&payload).ok_or_else(damaged).map(|(checkpoint, _)| Some(checkpoint))
    }

    /// Checks whether `dir` has an intact checkpoint with a journal key, of any partition.
    pub(crate) fn has_journal_key(environment: &dyn Environment, dir: &Path) -> bool {
        let payload = small_file::read(environment, &dir.join(CHECKPOINT_FILE), SmallFileKind::Checkpoint);
        payload.ok().flatten().and_then(|payload| Self::decode(&payload)).is_some_and(|(_, key)| key.is_some())
    }

    fn encode(&self, key: Option<JournalKey>) -> Vec<u8> {
        let nowhere = CleanEnd { last_segment: SegmentName::FIRST, position_bytes: 0 };
        let clean_end = self.clean_end.unwrap_or(nowhere);
        let mut payload = Vec::with_capacity(PAYLOAD_BYTES);
        payload.put_slice(self.identity.topic_id.as_bytes());
        payload.put_u32_le(self.identity.partition.get());
        payload.put_u64_le(self.durable_end.get());
        payload.put_u64_le(self.log_start_offset.get());
        payload.put_u64_le(self.raft_start.get());
        payload.put_u64_le(self.compacted_to.get());
        clean_end.last_segment.put_into(&mut payload);
        payload.put_u64_le(clean_end.position_bytes);
        let flags = match (self.clean_end, self.starts_anew) {
            (Some(_), _) => HAS_CLEAN_END,
            (None, true) => STARTS_ANEW,
            (None, false) => 0,
        };
        match key {
            None => payload.put_u8(flags),
            Some(key) => {
                payload.put_u8(flags | HAS_JOURNAL_KEY);
                payload.put_u64_le(key.0);
            }
        }
        payload
    }

    fn decode(payload: &[u8]) -> Option<(Self, Option<JournalKey>)> {
        let (mut payload, rest) = payload.split_at_checked(PAYLOAD_BYTES)?;
        let flags = *payload.last()?;
        let key = match flags & HAS_JOURNAL_KEY {
            0 if rest.is_empty() => None,
            0 => return None,
            _ => Some(JournalKey(u64::from_le_bytes(rest.try_into().ok()?))),
        };
        let mut topic_id = [0; 16];
        payload.copy_to_slice(&mut topic_id);
        // The fields are read in the order in which they are stored.
        let checkpoint = Self {
            identity: LogIdentity {
                topic_id: TopicId::new(topic_id),
                partition: PartitionId::new(payload.get_u32_le()),
            },
            durable_end: RaftIndex::new(payload.get_u64_le()),
            log_start_offset: Offset::new(payload.get_u64_le()),
            raft_start: RaftIndex::new(payload.get_u64_le()),
            compacted_to: Offset::new(payload.get_u64_le()),
            clean_end: Some(CleanEnd {
                last_segment: SegmentName::take_from(&mut payload),
                position_bytes: payload.get_u64_le(),
            }),
            starts_anew: false,
        };
        match flags {
            HAS_CLEAN_END => Some((checkpoint, key)),
            0 | STARTS_ANEW | HAS_JOURNAL_KEY => {
                Some((Self { clean_end: None, starts_anew: flags == STARTS_ANEW, ..checkpoint }, key))
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checkpoint_survives_encoding() {
        let identity = LogIdentity { topic_id: TopicId::new([9; 16]), partition: PartitionId::new(2) };
        let name = SegmentName { base_offset: Offset::new(5), base_index: RaftIndex::new(6) };
        let mut checkpoint = Checkpoint::new(identity, name);
        assert_eq!(Checkpoint::decode(&checkpoint.encode(None)), Some((checkpoint, None)));
        checkpoint.clean_end = Some(CleanEnd { last_segment: name, position_bytes: 77 });
        assert_eq!(Checkpoint::decode(&checkpoint.encode(None)), Some((checkpoint, None)));
        checkpoint = Checkpoint { clean_end: None, starts_anew: true, ..checkpoint };
        assert_eq!(Checkpoint::decode(&checkpoint.encode(None)), Some((checkpoint, None)));
        assert_eq!(Checkpoint::decode(&checkpoint.encode(None)[1..]), None);
        assert_eq!(Checkpoint::decode(&[checkpoint.encode(None), vec![0; 8]].concat()), None);

        let checkpoint = Checkpoint::new(identity, name);
        let key = Some(JournalKey(7));
        assert_eq!(Checkpoint::decode(&checkpoint.encode(key)), Some((checkpoint, key)));
        assert_eq!(Checkpoint::decode(&checkpoint.encode(key)[..PAYLOAD_BYTES]), None);
    }
}
