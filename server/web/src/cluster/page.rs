//! Reads a page of records: the next ones of a range, or the last ones before a cursor. Between its pages, a slow
//! caller holds no reader and no buffer.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::OptionFuture;
use tidelog_broker::access::permission::ReadTopic;
use tidelog_broker::access::permit::Permit;
use tidelog_client::RecordView;
use tidelog_raft::metadata::Topic;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};
use tokio::time::{Instant, timeout};

use super::encoded::no_room;
use super::key_index::Direction;
use super::locate::Range;
use super::reader::{batch_before, bytes_of, unreadable};
use super::search::Search;
use super::{CALL_TIMEOUT, Cluster, PATIENCE, Retries};
use crate::cursor::{Cursor, Start};
use crate::failure::{Result, ensure, failure, unavailable};
use crate::selection::{Selection, Skipped, Verdict};
use crate::shares::Shares;

/// A page ends after this many bytes of records that are not selected, so that other callers get their turn.
const SKIPPED_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The pages that are read at the same time. Each holds a few MiB.
const READS_MAX: usize = 32;

/// A search backwards may keep its turn for seconds, so such searches get only some of the turns.
const BACKWARD_READS_MAX: usize = READS_MAX / 2;

/// Reads from the object store also get only some of the turns, because the store may be slow or down.
const COLD_READS_MAX: usize = READS_MAX / 2;

const PAGE_BYTES: usize = 1024 * 1024;

/// While this many full pages wait for their clients, further pages are small. Stalled clients can therefore neither
/// fill the memory nor block other clients.
const FULL_PAGES_MAX: usize = 64;
const SMALL_PAGE_BYTES: usize = 32 * 1024;

/// The most records that a caller may ask for.
pub(crate) const LAST_MAX: u32 = 10_000;

/// After this time, a search returns what it has found.
const SEARCH_TIME_MAX: Duration = Duration::from_secs(5);

/// Shares the reading of pages, and their memory, among the callers.
pub(crate) struct Pages {
    reads: Semaphore,
    backward_reads: Semaphore,
    cold_reads: Semaphore,
    /// Each subject of a ticket reads one page at a time.
    subjects: Shares,
    full: Arc<Semaphore>,
}

/// What a turn is used for.
#[derive(Clone, Copy)]
pub(super) enum ReadKind {
    Local,
    /// A read below the local start of a partition.
    Cold,
    Backward,
}

/// The memory of a page. The caller keeps this until its client has the page.
#[derive(Default)]
pub(crate) struct PageRoom(pub(crate) Option<OwnedSemaphorePermit>);

/// Takes a record's partition, its JSON, and the offsets after it. Returns whether the page has room for another.
pub(crate) type Take<'a> = &'a mut (dyn FnMut(u32, Bytes, &[u64]) -> bool + Send);

/// Takes a record with its topic and partition. Returns whether the caller wants an older record too.
pub(crate) type TakeOlder<'a> = &'a mut (dyn FnMut(&Topic, u32, &RecordView<'_>) -> Result<bool> + Send);

pub(crate) struct History {
    /// The range whose selected records were taken.
    pub(crate) range: Range,
    /// Where the search continues; `None` if it has reached the start of the topic.
    pub(crate) before: Option<Arc<Cursor>>,
    /// The records in the range whose values the filter cannot read.
    pub(crate) unreadable: u64,
}

impl Pages {
    pub(super) fn new() -> Self {
        Self {
            reads: Semaphore::new(READS_MAX),
            backward_reads: Semaphore::new(BACKWARD_READS_MAX),
            cold_reads: Semaphore::new(COLD_READS_MAX),
            subjects: Shares::new(1),
            full: Arc::new(Semaphore::new(FULL_PAGES_MAX)),
        }
    }

    /// Waits for a turn to read, which lasts until the result is dropped.
    pub(super) async fn turn(&self, visitor: Option<String>, kind: ReadKind) -> Result<impl Send> {
        let own = OptionFuture::from(visitor.map(|it| self.subjects.of(it).acquire_owned()));
        let share = OptionFuture::from(match kind {
            ReadKind::Local => None,
            ReadKind::Cold => Some(self.cold_reads.acquire()),
            ReadKind::Backward => Some(self.backward_reads.acquire()),
        });
        let turn = timeout(PATIENCE, async { (own.await, share.await, self.reads.acquire().await) }).await;
        turn.map_err(|_| failure!(503, Overloaded, "too many callers read old records"))
    }

    /// Lets a search backwards continue in the object store. It has a turn already, so it must not wait.
    pub(super) fn enter_store(&self) -> Result<SemaphorePermit<'_>> {
        self.cold_reads.try_acquire().map_err(|_| failure!(503, Overloaded, "too many callers read the object store"))
    }

    /// Checks whether a page of this size may take another record.
    pub(crate) fn has_room(&self, room: &mut PageRoom, bytes: usize) -> bool {
        if bytes >= SMALL_PAGE_BYTES && room.0.is_none() {
            room.0 = Arc::clone(&self.full).try_acquire_owned().ok();
        }
        bytes < if room.0.is_some() { PAGE_BYTES } else { SMALL_PAGE_BYTES }
    }
}

impl Cluster {
    /// Passes the next selected records to `take`, advances the range past them, and returns what it has skipped. Fails
    /// only if it has made no progress; the caller then locates the range again, which shows whether records were
    /// deleted.
    pub(crate) async fn page(
        &self,
        range: &mut Range,
        selection: &Selection,
        visitor: Option<String>,
        take: Take<'_>,
    ) -> Result<Skipped> {
        let kind = if range.is_cold() { ReadKind::Cold } else { ReadKind::Local };
        let _turn = self.pages.turn(visitor, kind).await?;
        if selection.has_rooms() {
            return self.page_of_rooms(range, selection, take).await;
        }
        let mut offsets = range.cursor.offsets.clone();
        let mut skipped = Skipped::default();
        for ends in rounds(range) {
            match self.scan(range, &ends, selection, take, &mut offsets, &mut skipped).await {
                Ok(true) => {}
                Err(failure) if offsets == range.cursor.offsets => return Err(failure),
                Ok(false) | Err(_) => break,
            }
        }
        range.advance(offsets);
        Ok(skipped)
    }

    /// Like [`Cluster::page`], but in the order of time, because a key moves when its topic gets more partitions.
    async fn page_of_rooms(&self, range: &mut Range, selection: &Selection, take: Take<'_>) -> Result<Skipped> {
        let mut search = Search::new(self, range, selection, Direction::Forward);
        let mut visit = |partition, record: &RecordView<'_>, offsets: &[u64]| {
            let json = self.encoded.json(&range.topic, partition, record).ok_or_else(no_room)?;
            Ok(take(partition, json, offsets))
        };
        search.run(&mut visit, |skipped_bytes| skipped_bytes >= SKIPPED_BYTES_MAX).await?;
        let (offsets, skipped) = search.finish();
        range.advance(offsets);
        Ok(skipped)
    }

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

    /// Returns the range from the start of the log to a cursor, or to the end.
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

    /// Returns the offset after the last record of each partition in `first..ends`. Aborted records may follow it.
    pub(super) async fn record_ends(
        &self,
        permit: &Permit<ReadTopic>,
        first: &[u64],
        ends: &[u64],
        kind: ReadKind,
    ) -> Result<Vec<u64>> {
        let _turn = self.pages.turn(None, kind).await?;
        let deadline = Instant::now() + CALL_TIMEOUT;
        let mut found = ends.to_vec();
        let mut unsearched = ends.to_vec();
        let mut piece = 1_u64;
        while unsearched.iter().zip(first).any(|(end, first)| end > first) {
            let from: Vec<_> =
                unsearched.iter().zip(first).map(|(end, first)| end.saturating_sub(piece).max(*first)).collect();
            let mut reader = self.reader(permit, &from, Some(&unsearched)).await?;
            unsearched = from;
            while let Some(batch) = batch_before(deadline, &mut reader).await? {
                let partition = batch.partition().get() as usize;
                found[partition] = batch.next_offset().get();
                unsearched[partition] = 0;
            }
            piece = piece.saturating_mul(2);
        }
        Ok(found)
    }

    /// Reads up to `ends`. Returns whether the page has room for more.
    async fn scan(
        &self,
        Range { permit, topic, .. }: &Range,
        ends: &[u64],
        selection: &Selection,
        take: Take<'_>,
        offsets: &mut [u64],
        skipped: &mut Skipped,
    ) -> Result<bool> {
        let deadline = Instant::now() + CALL_TIMEOUT;
        let mut reader = self.reader(permit, offsets, Some(ends)).await?;
        while let Some(batch) = batch_before(deadline, &mut reader).await? {
            // The reader finds its topic by name, so it could be reading a new topic of the same name.
            self.metadata.borrow().topic(topic.id).ok_or_else(|| unavailable("the topic was deleted"))?;
            let partition = batch.partition().get();
            for record in batch.records().map_err(unreadable)?.views() {
                let record = record.map_err(unreadable)?;
                let encode = || self.encoded.json(topic, partition, &record).ok_or_else(no_room);
                let verdict = selection.judge(partition, &record);
                let json = (verdict == Verdict::Selected).then(encode).transpose()?;
                offsets[partition as usize] = record.offset.get() + 1;
                let Some(json) = json else {
                    skipped.bytes += bytes_of(&record);
                    skipped.unreadable += u64::from(verdict == Verdict::Unreadable);
                    continue;
                };
                if !take(partition, json, offsets) {
                    return Ok(false);
                }
            }
            offsets[partition as usize] = batch.next_offset().get();
            if skipped.bytes >= SKIPPED_BYTES_MAX {
                return Ok(false);
            }
        }
        offsets.iter_mut().zip(ends).for_each(|(offset, end)| *offset = *end.max(offset));
        Ok(true)
    }
}

/// Returns the end offsets of each round of reading: the first round reads one random partition, and the second reads
/// all. Otherwise a caller that cannot keep up with one partition would never see the others.
fn rounds(range: &Range) -> Vec<Vec<u64>> {
    let mut first = range.cursor.offsets.clone();
    let ends = range.end.offsets.clone();
    let unread: Vec<usize> = (0..first.len()).filter(|partition| first[*partition] < ends[*partition]).collect();
    let Some(&partition) = fastrand::choice(&unread).filter(|_| unread.len() > 1) else { return vec![ends] };
    first[partition] = ends[partition];
    vec![first, ends]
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

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn reads_of_the_object_store_leave_half_of_the_turns() {
        let pages = Pages::new();
        let mut waiting: Vec<_> = (0..READS_MAX).map(|_| Box::pin(pages.turn(None, ReadKind::Cold))).collect();
        let turns: Vec<_> = waiting.iter_mut().filter_map(futures_util::FutureExt::now_or_never).collect();
        assert_eq!(turns.len(), 16);
        assert_eq!(pages.reads.available_permits(), 16);
        assert_eq!(pages.enter_store().unwrap_err().status, 503);
    }
}
