//! Turns a search into selections of exactly the dead letters that its page lists.
//!
//! Brokers cannot evaluate a search of decoded text, so the console reads the letters and selects ranges of offsets.
//! Each range costs calls. A range therefore extends over letters that do not match, for as long as a filter of the
//! brokers gives the same verdicts as the search.

use std::ops::Range;

use tidelog_client::{DeadLetters, Filter, Offset, Position, RecordSelection};
use tidelog_records::selector::stored_view;

use crate::content::{Codec, Query, RecordFilter, Skipped};
use crate::request::FieldError;

/// The maximum number of dead letters that one request changes. It is limited because the browser waits for the result.
pub(super) const CHANGES_MAX: u64 = 10_000;

/// The maximum number of ranges in one request.
const RUNS_MAX: usize = 500;

#[derive(Debug, Default)]
pub(super) struct Matching {
    pub(super) selections: Vec<RecordSelection>,
    /// The offset in each partition up to which the letters were examined, exclusive.
    pub(super) ends: Vec<u64>,
    pub(super) skipped: Skipped,
    /// Whether further letters match, beyond the limits of one request.
    pub(super) is_cut: bool,
}

/// Neighbouring letters that one selection covers. At least one of the flags is set.
#[derive(Debug)]
struct Run {
    partition: u32,
    offsets: Range<u64>,
    all_match: bool,
    filter_agrees: bool,
}

impl Matching {
    /// Selects the letters that match `query`. In each partition, the selection stops at its offset in `ends`.
    pub(super) async fn find(
        letters: &DeadLetters,
        query: &Query,
        codec: &Codec<'_>,
        ends: Vec<u64>,
    ) -> Result<Self, FieldError> {
        let exact = query.for_brokers(codec);
        let partitions = (0..).zip(&ends).map(|(partition, end)| selection(partition, 0..*end, exact)).collect();
        let mut matching = Self { selections: partitions, ends, ..Self::default() };
        if exact.is_none() && !matches!(query, Query::All) {
            let mut record_filter = RecordFilter::for_queue(query, codec);
            matching.narrow(letters, &mut record_filter, query.approximation().as_ref()).await?;
            matching.skipped = record_filter.skipped;
        }
        // Otherwise a change would include letters that its dry run could not read.
        codec.outage().map_or(Ok(matching), |outage| Err(FieldError::form(outage)))
    }

    async fn narrow(
        &mut self,
        letters: &DeadLetters,
        record_filter: &mut RecordFilter<'_>,
        filter: Option<&Filter>,
    ) -> Result<(), FieldError> {
        let mut runs: Vec<Run> = Vec::new();
        let mut match_count = 0;
        'partitions: for (partition, whole) in (0..).zip(std::mem::take(&mut self.selections)) {
            let mut pages = letters.queue().records(whole);
            let mut is_open = false;
            while let Some(page) = pages.next().await? {
                for listed in page {
                    let offset = listed.record.offset.get();
                    let filtered = filter.map(|filter| filter.matches_view(&stored_view(&listed.record)));
                    let is_match = record_filter.pass(listed.record).await?.is_some();
                    if is_match && (match_count == CHANGES_MAX || runs.len() == RUNS_MAX) {
                        self.ends.truncate(partition as usize);
                        self.ends.push(offset);
                        self.is_cut = true;
                        break 'partitions;
                    }
                    match_count += u64::from(is_match);
                    let filter_agrees = filtered == Some(is_match);
                    let next = Run { partition, offsets: offset..offset + 1, all_match: is_match, filter_agrees };
                    is_open = is_open && runs.last_mut().is_some_and(|run| run.absorb(&next));
                    if is_match && !is_open {
                        runs.push(next);
                        is_open = true;
                    }
                }
            }
        }
        for run in runs {
            let filter = filter.filter(|_| !run.all_match).map(Filter::as_str);
            self.selections.push(selection(run.partition, run.offsets, filter));
        }
        Ok(())
    }
}

impl Run {
    /// Extends this run by the next one, if one selection can cover both.
    fn absorb(&mut self, next: &Self) -> bool {
        let all_match = self.all_match && next.all_match;
        let filter_agrees = self.filter_agrees && next.filter_agrees;
        if all_match || filter_agrees {
            *self = Self { offsets: self.offsets.start..next.offsets.end, all_match, filter_agrees, ..*self };
        }
        all_match || filter_agrees
    }
}

fn selection(partition: u32, offsets: Range<u64>, filter: Option<&str>) -> RecordSelection {
    RecordSelection {
        partition: Some(partition),
        from: (offsets.start > 0).then(|| Position::Offset(Offset::new(offsets.start))),
        to: Some(Position::Offset(Offset::new(offsets.end))),
        filter: filter.map(str::to_owned),
        ..RecordSelection::default()
    }
}
