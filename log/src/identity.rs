//! The partition that a log belongs to, and the names of its files.

use std::cmp::Ordering;
use std::fmt;
use std::path::{Path, PathBuf};

use bytes::{Buf, BufMut};
use tidelog_proto::frame::FrameSeed;
use tidelog_proto::ids::{Offset, PartitionId, RaftIndex, TopicId};
use tidelog_proto::segment_header::SegmentHeader;

/// The partition that a log belongs to. Every file stores this identity, so that a file of another partition is
/// detected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct LogIdentity {
    /// The ID of the topic. A topic that is recreated under the same name gets a new ID, so it never reads the old
    /// files.
    pub topic_id: TopicId,
    /// The partition of the topic.
    pub partition: PartitionId,
}

/// Orders by topic, then by partition. Each entry looks up its log in several maps, and the derived order would call
/// `memcmp` for each key on the way.
impl Ord for LogIdentity {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        let key = |log: &Self| (u128::from_be_bytes(log.topic_id.get()), log.partition);
        key(self).cmp(&key(other))
    }
}

impl PartialOrd for LogIdentity {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl LogIdentity {
    /// Returns the seed of the frame checksums.
    #[must_use]
    pub fn seed(self) -> FrameSeed {
        FrameSeed::new(self.topic_id, self.partition)
    }

    /// Returns the log's directory below a data directory: `{topic-id}/{partition}`.
    #[must_use]
    pub fn dir(self, data_dir: &Path) -> PathBuf {
        data_dir.join(self.topic_id.to_string()).join(self.partition.to_string())
    }

    /// Parses a path that [`LogIdentity::dir`] built. Returns `None` for every other path.
    #[must_use]
    pub fn of_dir(dir: &Path) -> Option<Self> {
        let partition = dir.file_name()?.to_str()?;
        let topic_id = dir.parent()?.file_name()?.to_str()?;
        let identity = Self { topic_id: topic_id.parse().ok()?, partition: PartitionId::new(partition.parse().ok()?) };
        let is_exact = identity.topic_id.to_string() == topic_id && identity.partition.to_string() == partition;
        is_exact.then_some(identity)
    }

    pub(crate) fn segment_header(self, name: SegmentName) -> SegmentHeader {
        SegmentHeader {
            topic_id: self.topic_id,
            partition: self.partition,
            base_offset: name.base_offset,
            base_index: name.base_index,
        }
    }
}

impl fmt::Display for LogIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.topic_id, self.partition)
    }
}

/// The name of a segment's files: `{base_offset:020}-{base_raft_index}` and an extension.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SegmentName {
    /// Offset of the segment's first record, or of the next record if the segment starts with internal entries.
    pub base_offset: Offset,
    /// Raft index of the segment's first entry.
    pub base_index: RaftIndex,
}

/// Extension of the file that holds the frames.
pub(crate) const LOG_ENDING: &str = "log";
/// Extension of the offset index.
pub(crate) const OFFSET_INDEX_ENDING: &str = "index";
/// Extension of the time index.
pub(crate) const TIME_INDEX_ENDING: &str = "timeindex";
/// Extensions of all files of a segment.
pub(crate) const SEGMENT_ENDINGS: [&str; 3] = [LOG_ENDING, OFFSET_INDEX_ENDING, TIME_INDEX_ENDING];
/// Extension of a file that is still being written and will be renamed when complete. Opening a log removes such files.
pub(crate) const TEMPORARY_ENDING: &str = "tmp";
/// Temporary extension that a compacted segment has until its manifest is written.
pub(crate) const COMPACTED_ENDING: &str = "compacted";

impl SegmentName {
    /// The first segment of a new log.
    pub(crate) const FIRST: Self = Self { base_offset: Offset::ZERO, base_index: RaftIndex::ZERO };

    /// Appends the encoded name, 16 bytes.
    pub(crate) fn put_into(self, bytes: &mut impl BufMut) {
        bytes.put_u64_le(self.base_offset.get());
        bytes.put_u64_le(self.base_index.get());
    }

    /// Decodes a segment name from the start of `bytes` and advances past it. `bytes` must hold at least 16 bytes.
    pub(crate) fn take_from(bytes: &mut impl Buf) -> Self {
        Self { base_offset: Offset::new(bytes.get_u64_le()), base_index: RaftIndex::new(bytes.get_u64_le()) }
    }

    pub(crate) fn file_name(self, ending: &str) -> String {
        format!("{self}.{ending}")
    }

    pub(crate) fn path(self, dir: &Path, ending: &str) -> PathBuf {
        dir.join(self.file_name(ending))
    }

    /// Parses the name of a `.log` file. Returns `None` for every other name.
    #[must_use]
    pub fn parse_log(file_name: &str) -> Option<Self> {
        Self::parse_file(file_name).filter(|(_, ending)| *ending == LOG_ENDING).map(|(name, _)| name)
    }

    /// Returns the segments among the files of a directory, in the order of the log. That is not the order of their names
    /// as text, in which the Raft index 10 comes before 2.
    pub(crate) fn list(file_names: &[String]) -> Vec<Self> {
        let mut names: Vec<_> = file_names.iter().filter_map(|file_name| Self::parse_log(file_name)).collect();
        names.sort_unstable();
        names
    }

    /// Parses the name of any segment file into the segment name and the extension. Returns `None` for other files.
    pub(crate) fn parse_file(file_name: &str) -> Option<(Self, &str)> {
        let (stem, ending) = file_name.rsplit_once('.')?;
        let (offset, index) = stem.split_once('-')?;
        let name =
            Self { base_offset: Offset::new(offset.parse().ok()?), base_index: RaftIndex::new(index.parse().ok()?) };
        let is_valid = name.base_offset <= Offset::MAX && name.base_index <= RaftIndex::MAX && name.to_string() == stem;
        is_valid.then_some((name, ending))
    }
}

impl fmt::Display for SegmentName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:020}-{}", self.base_offset.get(), self.base_index.get())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_paths_of_log_directories_are_parsed() {
        let identity = LogIdentity { topic_id: TopicId::new([0xab; 16]), partition: PartitionId::new(7) };
        let dir = identity.dir(Path::new("/data"));
        assert_eq!(LogIdentity::of_dir(&dir), Some(identity));
        for wrong in ["07", "+7", "x", "", "4294967296"] {
            assert_eq!(LogIdentity::of_dir(&dir.with_file_name(wrong)), None, "{wrong}");
        }
        assert_eq!(LogIdentity::of_dir(Path::new("/data/topic/7")), None);
    }

    #[test]
    fn only_names_of_log_files_are_parsed() {
        let name = SegmentName { base_offset: Offset::new(42), base_index: RaftIndex::new(7) };
        assert_eq!(name.file_name(LOG_ENDING), "00000000000000000042-7.log");
        assert_eq!(SegmentName::parse_log("00000000000000000042-7.log"), Some(name));
        for wrong in [
            "42-7.log",
            "00000000000000000042-07.log",
            "00000000000000000042-7.index",
            "x",
            "-.log",
            ".log",
            "99999999999999999999-1.log",
            "00000000000000000042-+7.log",
        ] {
            assert_eq!(SegmentName::parse_log(wrong), None, "{wrong}");
        }
    }
}
