//! Tests of the objects that a restore finds by their footers.

use super::*;

fn manifest_of(count: u64) -> Manifest {
    let state = with_objects(count);
    let Point { offset, index } = state.uploaded;
    let queues = PartitionQueues::default();
    Manifest { state, epoch: LeaderEpoch::new(1), end_index: index, high_watermark: offset, saved_ms: 0, queues }
}

/// Offers the rows as a restore does, two at a time. Returns the result, and how many footers were read.
fn follow(manifest: Option<Manifest>, mut rows: Vec<Row>) -> (Option<Manifest>, usize) {
    rows.sort_by_key(|row| row.name);
    let mut chain = Chain::new(manifest, &rows.iter().map(|row| row.name).collect::<Vec<_>>());
    let mut read = 0;
    while !rows.is_empty() {
        let wanted: Vec<_> = std::iter::from_fn(|| rows.pop()).filter(|row| chain.wants(row.name)).take(2).collect();
        read += wanted.len();
        chain.offer(wanted);
    }
    (chain.finish(), read)
}

/// Returns the number of each object that can be read.
fn readable(manifest: &Manifest) -> Vec<u64> {
    manifest.state.rows.iter().filter(|row| row.span.bytes > 0).map(|row| row.span.start.offset.get() / 10).collect()
}

fn of_recovery(recovery: u32, row: Row) -> Row {
    Row { name: ObjectName { recovery, ..row.name }, ..row }
}

#[test]
fn any_subset_of_objects_continues_a_manifest_up_to_its_first_gap() {
    for (named, subset) in (0..=5).flat_map(|named| (0..32_u32).map(move |subset| (named, subset))) {
        let has = |number: &u64| subset & (1 << number) != 0;
        let manifest = follow(Some(manifest_of(named)), (0..5).filter(has).map(row).collect()).0.unwrap();
        let end = (named..5).find(|number| !has(number)).unwrap_or(5);
        assert_eq!(manifest.state.rows, with_objects(end).rows);
        assert_eq!((manifest.end_index, manifest.high_watermark), (RaftIndex::new(20 * end), Offset::new(10 * end)));
    }
}

#[test]
fn without_a_manifest_every_object_of_any_subset_is_kept_and_every_gap_is_marked() {
    for subset in 0..32_u32 {
        let numbers: Vec<u64> = (0..5).filter(|number| subset & (1 << number) != 0).collect();
        let (manifest, _) = follow(None, numbers.iter().copied().map(row).collect());
        assert_eq!(manifest.as_ref().map_or_default(readable), numbers);
        let rows = manifest.map_or_default(|manifest| manifest.state.rows);
        assert!(rows.windows(2).all(|pair| pair[0].span.end == pair[1].span.start));
    }
}

#[test]
fn objects_of_two_recoveries_are_never_joined() {
    let rows = vec![row(0), row(1), of_recovery(1, row(2))];
    assert_eq!(readable(&follow(Some(manifest_of(1)), rows.clone()).0.unwrap()), [0, 1]);
    let rebuilt = follow(None, rows).0.unwrap();
    assert_eq!(readable(&rebuilt), [2]);
    assert_eq!(rebuilt.state.log_start, Offset::ZERO, "a new owner must not delete the earlier objects");
}

/// Regression: the log started after the objects in the folder of the former cluster, so a new owner deleted them.
#[test]
fn topic_that_was_restored_before_keeps_the_offsets_of_its_former_folder() {
    let rebuilt = follow(None, vec![of_recovery(1, row(2))]).0.unwrap();
    assert_eq!((rebuilt.state.log_start, readable(&rebuilt)), (Offset::ZERO, vec![2]));
}

#[test]
fn repeated_upload_counts_once_and_a_list_spares_its_footers() {
    let again = Row { name: ObjectName { epoch: LeaderEpoch::new(2), ..row(9).name }, ..row(9) };
    let listed: Vec<_> = (0..9).map(row).collect();
    let list = NewObject::list(&listed).unwrap().row(HOME, ObjectName { random: 99, ..row(8).name });
    let (manifest, read) = follow(None, [&listed[..], &[list, row(9), again]].concat());
    assert_eq!((manifest.unwrap().state.rows, read), (vec![list, again], 4));
}

#[test]
fn copy_of_a_compacted_log_is_not_continued() {
    let mut manifest = manifest_of(1);
    manifest.state.is_copy = true;
    assert_eq!(follow(Some(manifest.clone()), vec![row(0), row(1)]).0, Some(manifest));
}

#[test]
fn row_is_read_only_from_an_object_that_fits_its_name_and_size() {
    let list = NewObject::list(&[row(0), row(1)]).unwrap();
    let size = list.body.len() as u64;
    assert_eq!(Row::from_tail(HOME, row(1).name, size, &list.body), Some(list.row(HOME, row(1).name)));
    assert_eq!(Row::from_tail(HOME, row(0).name, size, &list.body), None);
    assert_eq!(Row::from_tail(HOME, row(1).name, size + 1, &list.body), None);
    for length in 0..list.body.len() {
        assert_eq!(Row::from_tail(HOME, row(1).name, length as u64, &list.body[..length]), None);
    }
}
