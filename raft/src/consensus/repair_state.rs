//! Tracks whether a log is damaged or under repair, so that a read of damaged entries can wait for the repair.

use tokio::sync::watch;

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
pub(crate) struct SegmentRepair(watch::Sender<Health>);

impl SegmentRepair {
    pub(crate) fn new() -> Self {
        Self(watch::Sender::new(Health::Unmonitored))
    }

    /// Waits until no repair is in progress. Returns whether a failed read may be retried.
    pub(crate) async fn ended(&self) -> bool {
        // The wait cannot fail, because `self` owns the sender of the channel.
        let ended = self.0.subscribe().wait_for(|health| *health != Health::Repairing).await.map(|health| *health);
        matches!(ended, Ok(Health::Healthy))
    }

    pub(crate) fn set(&self, health: Health) {
        self.0.send_replace(health);
    }

    pub(crate) fn is(&self, health: Health) -> bool {
        *self.0.borrow() == health
    }

    /// Records that damage was found. Returns whether a repair has to be started.
    pub(crate) fn note_damage(&self) -> bool {
        let mut starts_repair = false;
        self.0.send_if_modified(|health| {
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
