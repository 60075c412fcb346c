//! Finds the objects of a partition that no manifest names, from their own footers.
//!
//! A manifest is replaced after each upload, so a copy of a bucket often has an old one, or none. A leader uploads only
//! committed entries, so all objects of one recovery belong to the same log. Those of two recoveries may not.

use std::cmp::Reverse;

use tidelog_proto::ids::{LeaderEpoch, Offset};

use super::manifest::Manifest;
use super::object::NewObject;
use super::row::{ObjectName, Point, Row, Span};
use super::state::{TierEntry, TierState};
use crate::queues::PartitionQueues;

/// Objects of one recovery that do not overlap. It grows from the newest object backwards, so that a list spares the
/// footers of its objects.
#[derive(Debug)]
pub struct Chain {
    /// The newest manifest, unless there is none.
    manifest: Option<Manifest>,
    recovery: u32,
    /// Newest first.
    rows: Vec<Row>,
}

impl Chain {
    /// Starts a chain that continues a manifest. Without one, it takes the highest recovery among the `names`.
    #[must_use]
    pub fn new(manifest: Option<Manifest>, names: &[ObjectName]) -> Self {
        let highest = names.iter().map(|name| name.recovery).max().unwrap_or(0);
        let recovery = manifest.as_ref().map_or(highest, |manifest| manifest.state.recovery);
        Self { manifest, recovery, rows: Vec::new() }
    }

    /// Checks whether an object may still belong to the chain.
    #[must_use]
    pub fn wants(&self, name: ObjectName) -> bool {
        let is_beyond = |manifest: &Manifest| !manifest.state.is_copy && name.end_offset > manifest.state.covered_end();
        name.recovery == self.recovery
            && self.manifest.as_ref().is_none_or(is_beyond)
            && self.rows.last().is_none_or(|next| name.end_offset <= next.span.start.offset)
    }

    /// Takes those of some objects that fit. Later calls must offer objects with the same or lower end offsets.
    pub fn offer(&mut self, mut rows: Vec<Row>) {
        // Of two uploads of the same entries, that of the later leader is the one that a manifest may have named.
        rows.sort_by_key(|row| Reverse((row.span.end.index, row.is_list, row.name.epoch)));
        let floor = self.manifest.as_ref().map_or_default(|manifest| manifest.state.uploaded.index);
        for row in rows {
            let is_before_next = self.rows.last().is_none_or(|next| row.span.end.index <= next.span.start.index);
            if self.wants(row.name) && is_before_next && row.span.start.index >= floor {
                self.rows.push(row);
            }
        }
    }

    /// Returns the manifest with the objects that continue it up to the first gap, or else a manifest of all objects.
    #[must_use]
    pub fn finish(mut self) -> Option<Manifest> {
        self.rows.reverse();
        let mut manifest = match self.manifest.take() {
            Some(manifest) => manifest,
            None => {
                self.bridge_gaps();
                empty_manifest(self.recovery, self.rows.first()?.span.start.offset)
            }
        };
        for row in self.rows {
            if !manifest.state.apply(&TierEntry::Add { row }) {
                break;
            }
            manifest.epoch = manifest.epoch.max(row.name.epoch);
            manifest.end_index = manifest.end_index.max(row.span.end.index);
            manifest.high_watermark = manifest.high_watermark.max(row.span.end.offset);
            manifest.saved_ms = manifest.saved_ms.max(row.span.last_append_ms);
        }
        Some(manifest)
    }

    /// Marks the offsets between the rows as lost. To start the log after a gap would delete the objects before it.
    fn bridge_gaps(&mut self) {
        // Earlier recoveries may have left objects, also in the folders of the clusters that the topic was restored from.
        let mut end = (self.recovery > 0).then(Point::default);
        for row in std::mem::take(&mut self.rows) {
            if let Some(start) = end.filter(|end| end.offset < row.span.start.offset) {
                let span = Span { start, end: row.span.start, last_append_ms: row.span.first_append_ms, ..row.span };
                let name = ObjectName { end_offset: span.end.offset, random: 0, ..row.name };
                self.rows.extend(NewObject::lost(span).map(|lost| lost.row(row.home, name)));
            }
            end = Some(row.span.end);
            self.rows.push(row);
        }
    }
}

fn empty_manifest(recovery: u32, log_start: Offset) -> Manifest {
    Manifest {
        state: TierState { recovery, ..TierState::new(log_start) },
        epoch: LeaderEpoch::new(0),
        end_index: Point::default().index,
        high_watermark: log_start,
        saved_ms: 0,
        queues: PartitionQueues::default(),
    }
}
