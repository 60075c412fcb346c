//! Compares the manifests of a restored topic with the names and sizes of the objects. `verify` reads their content.

use std::collections::btree_map::{BTreeMap, Entry};
use std::time::Duration;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use tidelog_proto::ids::{Offset, PartitionId};
use tidelog_raft::metadata::Home;
use tidelog_raft::tier::{ObjectName, TierState};
use tokio::time::timeout;

use crate::cold::{Bucket, ColdError};

/// How many listings are in memory at a time.
const AT_ONCE: usize = 16;

/// Leaves the call time for its answer.
const CHECK_TIME_MAX: Duration = Duration::from_secs(10);

/// A topic that continues the objects of `source` in the folder `home`.
#[derive(Clone, Copy)]
pub(super) struct Restored<'a> {
    pub(super) bucket: &'a Bucket,
    pub(super) source: Home,
    pub(super) home: Home,
    /// The offset up to which each partition is restored.
    pub(super) ends: &'a [Offset],
}

impl Restored<'_> {
    /// Returns what follows the topic's name in a warning, unless all objects exist.
    pub(super) async fn warning(self) -> Option<String> {
        let checks = (0..).map(PartitionId::new).zip(self.ends.to_vec());
        let checks = stream::iter(checks).map(|(partition, end)| self.lasting_gap(partition, end));
        let problem = match timeout(CHECK_TIME_MAX, checks.buffered(AT_ONCE).try_collect::<Vec<_>>()).await {
            Ok(Ok(gaps)) => {
                let count = gaps.iter().flatten().count();
                let (number, gap) = gaps.into_iter().enumerate().find_map(|(number, gap)| Some((number, gap?)))?;
                format!("lacks records in {count} of its partitions; in partition {number}, {gap}")
            }
            Ok(Err(error)) => format!("may lack records: {error}"),
            Err(_) => format!("was not checked for missing objects within {} s", CHECK_TIME_MAX.as_secs()),
        };
        Some(format!("{problem}; to check all objects, run: tidelog tier verify"))
    }

    /// Returns what follows the topic's name in a warning, if some partitions have nothing in the store.
    pub(super) fn empty_partitions(self) -> Option<String> {
        let count = self.ends.iter().filter(|end| **end == Offset::ZERO).count();
        let which = if count == self.ends.len() { String::new() } else { format!(" in {count} of its partitions") };
        (count > 0).then(|| format!("starts empty{which}: nothing was uploaded, or {} lacks it", self.source))
    }

    /// Looks twice, because the new leader may delete a manifest or an object between two requests.
    async fn lasting_gap(self, partition: PartitionId, end: Offset) -> Result<Option<String>, ColdError> {
        if matches!(self.gap(partition, end).await, Ok(None)) { Ok(None) } else { self.gap(partition, end).await }
    }

    async fn gap(self, partition: PartitionId, end: Offset) -> Result<Option<String>, ColdError> {
        let folder = self.source.objects(partition);
        let objects = self.bucket.list(&folder).await?.objects;
        let uploaded_end = objects.iter().filter_map(|it| Some(ObjectName::parse(&it.name)?.end_offset)).max();
        let Some((_, manifest)) = self.bucket.newest_manifest(self.home, partition).await? else {
            let unused = uploaded_end.filter(|_| end == Offset::ZERO);
            return Ok(unused.map(|_| format!("no manifest names the objects in {folder}, so it starts empty")));
        };
        let later = uploaded_end.filter(|uploaded_end| *uploaded_end > end).map(|uploaded_end| {
            format!(
                "it ends at offset {end}, although {folder} has objects up to offset {uploaded_end}: they were \
                 uploaded after its manifest, a later manifest is missing, or a claim or a fork has given them up"
            )
        });
        let gaps: Vec<_> = self.missing(partition, &manifest.state).await?.into_iter().chain(later).collect();
        Ok((!gaps.is_empty()).then(|| gaps.join(", and ")))
    }

    async fn missing(self, partition: PartitionId, state: &TierState) -> Result<Option<String>, ColdError> {
        if state.is_copy && state.rows.is_empty() && state.log_start < state.covered_end() {
            return Ok(Some("it starts empty, because tiered=false has deleted its copy".to_owned()));
        }
        let mut sizes = BTreeMap::<Home, BTreeMap<String, u64>>::new();
        let mut first = None;
        let mut count = 0;
        for row in self.bucket.objects(&state.rows, partition).await? {
            if let Entry::Vacant(unlisted) = sizes.entry(row.home) {
                let objects = self.bucket.list(&row.home.objects(partition)).await?.objects;
                unlisted.insert(objects.into_iter().map(|object| (object.name, object.size_bytes)).collect());
            }
            let is_whole =
                sizes[&row.home].get(&row.name.to_string()).is_some_and(|size| *size >= row.footer_range().end);
            let start = row.span.start.offset.max(state.log_start);
            if start < row.span.end.offset && (!is_whole || row.span.bytes == 0) {
                first.get_or_insert(start);
                count += row.span.end.offset.get() - start.get();
            }
        }
        Ok(first.map(|first| format!("objects are missing or damaged for {count} of the offsets from {first} on")))
    }
}
