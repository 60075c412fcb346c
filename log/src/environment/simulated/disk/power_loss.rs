//! The effect of a power loss on unsynced data.

use crate::environment::simulated::rng::Rng;

/// Decides what survives a power loss. For each page, file length and directory, it picks one of the states that the
/// item has had since the last sync.
#[derive(Debug)]
pub(super) struct PowerLoss {
    rng: Rng,
    outcome: Outcome,
}

/// The overall outcome of a power loss. Losing everything and keeping everything are separate variants, because with
/// many dirty pages they would almost never occur by chance.
#[derive(Clone, Copy, Debug)]
enum Outcome {
    /// All unsynced data is lost.
    AllLost,
    /// All unsynced data survives.
    AllKept,
    /// Each page, file length and directory is decided independently: it keeps its newest state with a probability of
    /// `newest_percent`. Otherwise it gets a random one of its states since the last sync.
    Mixed { newest_percent: u64 },
}

/// The probability that a page is torn, so that its sectors come from different states. Applies to `Mixed` only.
const TORN_PERCENT: u64 = 15;

impl PowerLoss {
    pub(super) fn new(seed: u64) -> Self {
        let mut rng = Rng::new(seed);
        let outcome = match rng.below(8) {
            0 => Outcome::AllLost,
            1 => Outcome::AllKept,
            _ => Outcome::Mixed { newest_percent: [0, 30, 60, 90][rng.index(4)] },
        };
        Self { rng, outcome }
    }

    /// Picks the surviving state and returns its index, which is below `states`. Index 0 is the durable state, and the
    /// last index is the newest.
    pub(super) fn pick(&mut self, states: usize) -> usize {
        let newest = states.saturating_sub(1);
        match self.outcome {
            _ if newest == 0 => 0,
            Outcome::AllLost => 0,
            Outcome::AllKept => newest,
            Outcome::Mixed { newest_percent } if self.rng.percent(newest_percent) => newest,
            Outcome::Mixed { .. } => self.rng.index(states),
        }
    }

    /// Selects whether the next page is torn.
    pub(super) fn tears(&mut self) -> bool {
        matches!(self.outcome, Outcome::Mixed { .. }) && self.rng.percent(TORN_PERCENT)
    }

    /// Picks the state that one sector of a torn page comes from. Returns an index below `states`.
    pub(super) fn pick_for_sector(&mut self, states: usize) -> usize {
        self.rng.index(states)
    }
}
