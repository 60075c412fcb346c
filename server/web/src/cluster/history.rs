//! Finds the last selected records of a topic, or those before a cursor.

use std::sync::Arc;
use std::time::Duration;

use tidelog_broker::access::permission::ReadTopic;
use tidelog_broker::access::permit::Permit;
use tidelog_client::RecordView;
use tidelog_raft::metadata::Topic;
use tokio::time::Instant;

use super::key_index::Direction;
use super::locate::Range;
use super::reader::ReadKind;
use super::search::Search;
use super::{Cluster, Retries};
use crate::cursor::{Cursor, Start};
use crate::failure::{Result, ensure};
use crate::selection::Selection;

/// The most records that a caller may ask for.
pub(crate) const LAST_MAX: u32 = 10_000;

/// After this time, a search returns what it has found.
const SEARCH_TIME_MAX: Duration = Duration::from_secs(5);

/// Takes a record with its topic and partition. Returns whether it wants an older one.
pub(crate) type TakeOlder<'a> = &'a mut (dyn FnMut(&Topic, u32, &RecordView<'_>) -> Result<bool> + Send);

pub(crate) struct History {
    /// The range whose selected records were taken.
    pub(crate) range: Range,
    /// Where the search continues; `None` if it has reached the start of the topic.
    pub(crate) before: Option<Arc<Cursor>>,
    /// The records in the range whose values the filter cannot read.
    pub(crate) unreadable: u64,
}

impl Cluster {
    /// Passes the selected records before a cursor, or before the end, to `take`, newest first.
    pub(crate) async fn history(
        &self,
        permit: &Permit<ReadTopic>,
        selection: &Selection,
        before: Option<&Cursor>,
        visitor: Option<String>,
        take: TakeOlder<'_>,
    ) -> Result<History> {
        let retries = Retries::new();
        loop {
            let mut range = self.range_before(permit, selection.partition, before).await?;
            let log_start = Arc::clone(&range.cursor);
            if before.is_none() {
                range.cursor = first_search_start(&range);
            }
            let turn = self.pages.turn(visitor.clone(), ReadKind::Backward).await?;
            let deadline = Instant::now() + SEARCH_TIME_MAX;
            let mut visit = |partition, record: &RecordView<'_>, _: &[u64]| take(&range.topic, partition, record);
            let mut search = Search::new(self, &range, selection, Direction::Backward);
            let searched = search.run(&mut visit, |_| Instant::now() >= deadline).await;
            let (offsets, skipped) = search.finish();
            drop(turn);
            match searched {
                Ok(()) => {
                    let unreadable = skipped.unreadable;
                    let cursor = range.cursor.moved(offsets);
                    let before = (!log_start.has_reached(&cursor)).then(|| Arc::clone(&cursor));
                    return Ok(History { range: Range { cursor, ..range }, before, unreadable });
                }
                Err(failure) if !self.encoded.has_room() => return Err(failure),
                Err(failure) => retries.after(failure).await?,
            }
        }
    }

    /// Returns what the log still has before a cursor.
    async fn range_before(
        &self,
        permit: &Permit<ReadTopic>,
        partition: Option<u32>,
        before: Option<&Cursor>,
    ) -> Result<Range> {
        let name = &permit.target().name;
        let fits =
            |topic: &Topic| before.is_none_or(|it| it.is_of(topic.id) && it.offsets.len() <= topic.partitions.len());
        self.catch_up_unless(&|state| state.topic_by_name(name).is_none_or(|topic| fits(topic))).await?;
        let (mut range, _) = self.locate(permit, &Start::AfterFirst(0), partition).await?;
        ensure!(
            fits(&range.topic),
            410,
            UnknownTopicId,
            "the cursor belongs to another topic, or to a topic {name} that was deleted"
        );
        if let Some(before) = before {
            let mut ends = range.cursor.offsets.clone();
            for (partition, offset) in before.offsets.iter().enumerate() {
                ends[partition] = ends[partition].max(range.end.offsets[partition].min(*offset));
            }
            range.end = range.cursor.moved(ends);
        }
        Ok(range)
    }
}

/// Returns how far back a search without a cursor goes: [`LAST_MAX`] offsets into the object store. Otherwise each
/// visit of an empty room would download more of the history.
fn first_search_start(range: &Range) -> Arc<Cursor> {
    let mut offsets = range.cursor.offsets.clone();
    for (offset, local_start) in offsets.iter_mut().zip(&range.local_starts) {
        *offset = local_start.saturating_sub(LAST_MAX.into()).max(*offset);
    }
    range.cursor.moved(offsets)
}
