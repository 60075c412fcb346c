//! Tracks whether a log is damaged or under repair, so that a read of damaged entries can wait for the repair.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use tidelog_proto::ids::{Offset, RaftIndex};
use tokio::sync::watch;

use crate::replicated_log::DamagedRecords;

/// How many damaged places of a log are tracked. Each is read again after every failed repair.
const PLACES_MAX: usize = 256;

/// Whether a log is damaged, and how far its repair has progressed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Health {
    /// Damage to the log is not monitored yet.
    Unmonitored,
    /// The group is being opened, so damage cannot be repaired from other replicas yet.
    Opening,
    /// Damage was found while the group was being opened.
    DamagedAtOpening,
    /// No damage is known.
    Healthy,
    /// A segment is being repaired.
    Repairing,
    /// The damage cannot be repaired, because no replica has an intact copy of the entries.
    Lost,
}

/// The repair state of a log. Only one segment is repaired at a time.
#[derive(Debug)]
pub(crate) struct SegmentRepair {
    health: watch::Sender<Health>,
    /// The damaged places, by their first offsets.
    places: Mutex<BTreeMap<Offset, DamageSite>>,
}

#[derive(Debug)]
struct DamageSite {
    index: RaftIndex,
    /// Set once a repair has failed.
    unrepaired: Option<DamagedRecords>,
}

impl SegmentRepair {
    pub(crate) fn new() -> Self {
        Self { health: watch::Sender::new(Health::Unmonitored), places: Mutex::default() }
    }

    /// Waits until no repair is in progress. Returns whether a failed read may be retried.
    pub(crate) async fn ended(&self) -> bool {
        // The wait cannot fail, because `self` owns the sender of the channel.
        let ended = self.health.subscribe().wait_for(|health| *health != Health::Repairing).await.map(|health| *health);
        matches!(ended, Ok(Health::Healthy))
    }

    pub(crate) fn set(&self, health: Health) {
        if health == Health::Healthy {
            self.places.lock().clear();
        }
        self.health.send_replace(health);
    }

    pub(crate) fn is(&self, health: Health) -> bool {
        *self.health.borrow() == health
    }

    pub(crate) fn is_opening(&self) -> bool {
        matches!(*self.health.borrow(), Health::Opening | Health::DamagedAtOpening)
    }

    /// Returns the first offset and the first entry of each damaged place.
    pub(crate) fn places(&self) -> Vec<(Offset, RaftIndex)> {
        self.places.lock().iter().map(|(offset, place)| (*offset, place.index)).collect()
    }

    pub(crate) fn note_unrepaired(&self, damaged: DamagedRecords) {
        self.places.lock().entry(damaged.offsets.start).and_modify(|place| place.unrepaired = Some(damaged));
    }

    /// Returns the damaged records that a repair has failed to restore, unless they are deleted.
    pub(crate) fn unrepaired(&self, log_start_offset: Offset) -> Vec<DamagedRecords> {
        let places = self.places.lock();
        let unrepaired = places.values().filter_map(|place| place.unrepaired.clone());
        // An entry before the first record ends at offset 0, although nothing is deleted.
        unrepaired.filter(|it| it.offsets.end > log_start_offset || log_start_offset == Offset::ZERO).collect()
    }

    /// Records that damage was found. Returns whether a repair has to be started.
    pub(crate) fn note_damage(&self, offset: Offset, index: RaftIndex) -> bool {
        let mut places = self.places.lock();
        if places.len() < PLACES_MAX {
            places.entry(offset).or_insert(DamageSite { index, unrepaired: None });
        }
        let mut starts_repair = false;
        self.health.send_if_modified(|health| {
            let before = *health;
            *health = match before {
                Health::Healthy => Health::Repairing,
                Health::Opening => Health::DamagedAtOpening,
                _ => before,
            };
            starts_repair = before == Health::Healthy;
            *health != before
        });
        starts_repair
    }
}
