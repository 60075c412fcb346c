//! Compares the records of a copy with those of its source.

use std::cmp::Ordering;
use std::ops::Range;

use tidelog_broker::mirrors::{Target, UnreadableCopy};
use tidelog_broker::replicas::Node;
use tidelog_proto::batch::{BatchError, Record, RecordBatch};
use tidelog_proto::ids::Offset;

use crate::batches::{Committed, DECODE_LIMITS};

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Comparison {
    /// The offset up to which the two sides were compared.
    pub(crate) next_offset: Offset,
    /// The number of records that both sides have, with the same content.
    pub(crate) equal: u64,
    /// The number of records that only one side has in a compacted topic. They are no difference, because each side
    /// compacts in its own time.
    pub(crate) compacted: u64,
    /// The first difference.
    pub(crate) difference: Option<(Offset, &'static str)>,
}

/// Why the two sides could not be compared. It says nothing about whether they differ.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CompareError {
    #[error(transparent)]
    Read(#[from] UnreadableCopy),
    #[error("the records before offset {end} cannot be compared: {error}")]
    Undecodable { end: Offset, error: BatchError },
    #[error("the broker is shutting down")]
    ShuttingDown,
}

/// Compares `theirs`, the source's response to a fetch at the start of `offsets`, with the copy. It may cover only a
/// part of `offsets`; `next_offset` says where to continue.
pub(crate) async fn with_copy(
    node: &Node,
    target: &Target,
    theirs: Committed,
    offsets: Range<Offset>,
    is_compacted: bool,
) -> Result<Comparison, CompareError> {
    let end = offsets.end.min(theirs.next_offset);
    let mut ours = Vec::new();
    let mut reached = offsets.start;
    // The number of reads is bounded, because a small response of a compacted source can span a large part of the copy.
    for _ in 0..4 {
        if reached < end {
            let read = target.read(node, reached..end).await?;
            reached = read.next_offset.min(end);
            ours.extend(read.batches);
        }
    }

    let compared = node.plane.blocking.run(move || compare(ours, theirs.batches, offsets.start..reached, is_compacted));
    let compared = compared.await.ok_or(CompareError::ShuttingDown)?;
    compared.map_err(|error| CompareError::Undecodable { end: reached, error })
}

fn compare(
    mut ours: Vec<RecordBatch>,
    mut theirs: Vec<RecordBatch>,
    offsets: Range<Offset>,
    is_compacted: bool,
) -> Result<Comparison, BatchError> {
    let mut result = Comparison { next_offset: offsets.end, equal: 0, compacted: 0, difference: None };
    // Most batches are the same byte for byte, and need no decoding.
    let base = |batch: &RecordBatch| batch.header().base_offset();
    let mut same = Vec::new();
    for batch in ours.iter().filter(|it| offsets.start <= base(it) && it.header().next_offset() <= offsets.end) {
        let other = theirs.binary_search_by_key(&base(batch), base).map(|index| &theirs[index]);
        if other
            .is_ok_and(|it| it.header().crc() == batch.header().crc() && it.records_bytes() == batch.records_bytes())
        {
            result.equal += u64::from(batch.header().record_count());
            same.push(base(batch));
        }
    }
    for side in [&mut ours, &mut theirs] {
        side.retain(|batch| base(batch) < offsets.end && same.binary_search(&base(batch)).is_err());
    }

    let mut ours = records(&ours, &offsets);
    let mut theirs = records(&theirs, &offsets);
    let mut own = ours.next().transpose()?;
    let mut other = theirs.next().transpose()?;
    while result.difference.is_none() && (own.is_some() || other.is_some()) {
        let [own_offset, other_offset] =
            [&own, &other].map(|record| record.as_ref().map_or(offsets.end, |it| it.offset));
        let order = own_offset.cmp(&other_offset);
        match order {
            Ordering::Equal if own == other => result.equal += 1,
            Ordering::Equal => result.difference = Some((own_offset, "the records differ")),
            _ if is_compacted => result.compacted += 1,
            Ordering::Less => result.difference = Some((own_offset, "only the copy has a record")),
            Ordering::Greater => result.difference = Some((other_offset, "only the source has a record")),
        }
        if order.is_le() {
            own = ours.next().transpose()?;
        }
        if order.is_ge() {
            other = theirs.next().transpose()?;
        }
    }
    Ok(result)
}

/// Lists the records within `offsets`, and decompresses one batch at a time.
fn records(batches: &[RecordBatch], offsets: &Range<Offset>) -> impl Iterator<Item = Result<Record, BatchError>> {
    let all = batches.iter().flat_map(|batch| {
        let (records, error) =
            batch.records(DECODE_LIMITS).map_or_else(|it| (None, Some(Err(it))), |it| (Some(it), None));
        records.into_iter().flatten().chain(error)
    });
    all.filter(|record| record.as_ref().map_or(true, |record| offsets.contains(&record.offset)))
}

#[cfg(test)]
mod tests {
    use tidelog_proto::batch::{BatchBuilder, Compression, NewRecord};
    use tidelog_proto::ids::LeaderEpoch;

    use super::*;

    /// Returns a log with one record for each letter. A space is an offset without a record.
    fn log(letters: &str) -> Vec<RecordBatch> {
        let batch = |(offset, letter)| {
            let mut builder = BatchBuilder::new(Compression::None);
            builder.push(&NewRecord { value: Some(&[letter]), ..NewRecord::default() }).unwrap();
            builder.finish().unwrap().assigned(Offset::new(offset), LeaderEpoch::new(1)).unwrap()
        };
        (0..).zip(letters.bytes()).filter(|(_, letter)| *letter != b' ').map(batch).collect()
    }

    #[test]
    fn only_compaction_excuses_a_missing_record_and_nothing_a_changed_one() {
        let compared = |ours, theirs, is_compacted| {
            let it = compare(log(ours), log(theirs), Offset::ZERO..Offset::new(3), is_compacted).unwrap();
            it.difference.map_or(Ok((it.equal, it.compacted)), |(offset, what)| Err((offset.get(), what)))
        };
        assert_eq!(compared("a c", "a cd", false), Ok((2, 0)));
        assert_eq!(compared("ab ", " bc", true), Ok((1, 2)));
        assert_eq!(compared("abc", "ab", false), Err((2, "only the copy has a record")));
        assert_eq!(compared("a c", "abc", false), Err((1, "only the source has a record")));
        assert_eq!(compared("abc", " xc", true), Err((1, "the records differ")));
    }
}
