//! The records of a topic that a caller asks for.

use tidelog_client::{Filter, RecordView};

use crate::cursor::clock;
use crate::failure::{Result, ensure, invalid};
use crate::query::Query;

const KEYS_MAX: usize = 100;

/// The size of all keys of a read. It limits a WebSocket to what a URL could hold.
const KEYS_BYTES_MAX: usize = 16 * 1024;

#[derive(Debug)]
pub(crate) struct Selection {
    /// Sorted, and each only once.
    pub(crate) keys: Vec<String>,
    /// The empty prefix selects all records, also those without a key.
    pub(crate) prefix: Option<String>,
    pub(crate) partition: Option<u32>,
    pub(crate) filter: Option<Filter>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    Selected,
    Skipped,
    /// Skipped, because the filter needs a field of a value that is not JSON.
    Unreadable,
}

/// The records that a reader has left out.
#[derive(Clone, Copy, Default)]
pub(crate) struct Skipped {
    /// The size of those that it has read.
    pub(crate) bytes: usize,
    /// The number of unreadable ones that its cursor has passed.
    pub(crate) unreadable: u64,
}

impl Selection {
    pub(crate) fn new(
        mut keys: Vec<String>,
        prefix: Option<String>,
        partition: Option<u32>,
        filter: Option<String>,
    ) -> Result<Self> {
        ensure!(keys.len() <= KEYS_MAX, "a read takes at most {KEYS_MAX} keys");
        let bytes: usize = keys.iter().chain(&prefix).map(String::len).sum();
        ensure!(bytes <= KEYS_BYTES_MAX, "the keys of a read have at most {KEYS_BYTES_MAX} bytes together");
        keys.sort();
        keys.dedup();
        let filter = filter.map(|text| Filter::parse(&text, &clock())).transpose().map_err(invalid)?;
        Ok(Self { prefix: prefix.or_else(|| keys.is_empty().then(String::new)), keys, partition, filter })
    }

    pub(crate) fn of_query(query: &mut Query) -> Result<Self> {
        Self::new(
            query.all("key"),
            query.text("prefix")?,
            query.number("partition", 0..=u32::MAX)?,
            query.text("filter")?,
        )
    }

    /// Checks whether the selection leaves out any keys.
    pub(crate) fn has_rooms(&self) -> bool {
        !self.has_prefix_of(b"")
    }

    pub(crate) fn judge(&self, partition: u32, record: &RecordView<'_>) -> Verdict {
        let is_named = |key| self.keys.binary_search_by(|it| it.as_bytes().cmp(key)).is_ok();
        if self.has_prefix_of(record.key.unwrap_or_default()) || record.key.is_some_and(is_named) {
            self.judge_beyond_key(partition, record)
        } else {
            Verdict::Skipped
        }
    }

    pub(crate) fn has_prefix_of(&self, key: &[u8]) -> bool {
        self.prefix.as_ref().is_some_and(|prefix| key.starts_with(prefix.as_bytes()))
    }

    pub(crate) fn judge_beyond_key(&self, partition: u32, record: &RecordView<'_>) -> Verdict {
        if self.partition.is_some_and(|only| only != partition) {
            return Verdict::Skipped;
        }
        match self.filter.as_ref().map_or(Some(true), |filter| filter.checked_matches(record)) {
            Some(true) => Verdict::Selected,
            Some(false) => Verdict::Skipped,
            None => Verdict::Unreadable,
        }
    }
}
