//! Collects the reasons why dead letters do not reach their exchange.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tidelog_broker::finding::{AlertRule, Finding};
use tokio::time::Instant;

use crate::topology::entry::Declared;

/// The wait of a letter that was not forwarded.
pub(super) const RETRY_MS: u32 = 5_000;

/// Keeps the recent reports. The tasks repeat theirs with each retry, so an alert ends once its cause is gone.
pub(super) struct LetterAlerts {
    /// The last failure of each queue, and its time.
    stuck: Mutex<BTreeMap<String, (Instant, String)>>,
}

impl LetterAlerts {
    pub(super) fn new() -> Self {
        Self { stuck: Mutex::default() }
    }

    pub(super) fn report(&self, queue: &Declared, problem: &str) {
        let message = format!("the dead letters of queue {} do not reach their exchange: {problem}", queue.native);
        self.stuck.lock().insert(queue.native.to_string(), (Instant::now(), message));
    }

    /// Returns an alert for each queue whose dead letters this broker has just failed to forward.
    pub(super) fn findings(&self) -> Vec<Finding> {
        let mut stuck = self.stuck.lock();
        stuck.retain(|_, (at, _)| at.elapsed() < 3 * Duration::from_millis(RETRY_MS.into()));
        let rule = AlertRule::QueueDeadLettersStuck;
        stuck
            .iter()
            .map(|(queue, (_, text))| Finding { rule, group: Some(queue.clone()), message: text.clone() })
            .collect()
    }
}
