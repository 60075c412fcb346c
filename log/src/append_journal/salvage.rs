//! Chooses the records for a log whose checkpoint is damaged, so that its key is unknown.
//!
//! Such a log does not open, but it may be the only replica. Its newest entries must reach its segment before the
//! journal is overwritten.

use std::collections::BTreeSet;
use std::io;

use tidelog_proto::ids::RaftIndex;

use super::record::Record;
use crate::environment::StorageFile;

/// Returns the records of the keys that change only zeros of the segment, ordered by position. Returns none if several
/// keys add to it, because it is then unknown which entries were truncated.
pub(super) fn select<'a>(
    segment: &dyn StorageFile,
    base_index: RaftIndex,
    records: &'a [Record],
) -> io::Result<Vec<&'a Record>> {
    let len_bytes = segment.len_bytes()?;
    let mut selected: Vec<_> = records.iter().filter(|record| record.header.base_index == base_index).collect();
    let mut adding = BTreeSet::new();
    let mut contradicting = BTreeSet::new();
    for record in &selected {
        let stored_bytes = len_bytes.min(record.end_bytes()).saturating_sub(record.start_bytes());
        let mut stored = vec![0; usize::try_from(stored_bytes).map_err(io::Error::other)?];
        if !stored.is_empty() {
            segment.read_exact_at(&mut stored, record.start_bytes())?;
        }
        let fits = stored.iter().zip(record.frames.iter()).all(|(old, new)| *old == 0 || old == new);
        if !fits {
            contradicting.insert(record.header.key.0);
        } else if stored != record.frames {
            adding.insert(record.header.key.0);
        }
    }
    if adding.difference(&contradicting).count() > 1 {
        return Ok(Vec::new());
    }
    // Records that the page cache shows stay selected: after a failed sync, the disk may lack them.
    selected.retain(|record| !contradicting.contains(&record.header.key.0));
    selected.sort_by_key(|record| record.start_bytes());
    Ok(selected)
}
