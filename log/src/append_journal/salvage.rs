//! Chooses the records for a log whose checkpoint is damaged, so that its key is unknown.
//!
//! Such a log does not open, but it may be the only replica. Its newest entries must reach its segment before the
//! journal is overwritten.

use std::io;

use tidelog_proto::ids::RaftIndex;

use super::record::Record;
use crate::environment::StorageFile;

/// Returns the records that only fill zeros of the segment, ordered by position. Returns none if they have several
/// keys, because it is then unknown which of them were truncated.
pub(super) fn select<'a>(
    segment: &dyn StorageFile,
    base_index: RaftIndex,
    records: &'a [Record],
) -> io::Result<Vec<&'a Record>> {
    let len_bytes = segment.len_bytes()?;
    let mut selected: Vec<&Record> = Vec::new();
    for record in records.iter().filter(|record| record.header.base_index == base_index) {
        let stored_bytes = len_bytes.min(record.end_bytes()).saturating_sub(record.start_bytes());
        let mut stored = vec![0; usize::try_from(stored_bytes).map_err(io::Error::other)?];
        if !stored.is_empty() {
            segment.read_exact_at(&mut stored, record.start_bytes())?;
        }
        let fits = stored.iter().zip(record.frames.iter()).all(|(old, new)| *old == 0 || old == new);
        if fits && stored != record.frames {
            selected.push(record);
        }
    }
    if selected.windows(2).any(|pair| pair[0].header.key != pair[1].header.key) {
        return Ok(Vec::new());
    }
    selected.sort_by_key(|record| record.start_bytes());
    Ok(selected)
}
