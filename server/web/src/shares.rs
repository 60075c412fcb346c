//! Limits for each subject or queue.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::Semaphore;

/// A semaphore for each name, which exists while it is in use.
pub(crate) struct Shares {
    pub(crate) permits: usize,
    by_name: Mutex<HashMap<String, Weak<Semaphore>>>,
}

impl Shares {
    pub(crate) fn new(permits: usize) -> Self {
        Self { permits, by_name: Mutex::default() }
    }

    pub(crate) fn of(&self, name: String) -> Arc<Semaphore> {
        let mut by_name = self.by_name.lock();
        if by_name.len() == by_name.capacity() {
            by_name.retain(|_, share| share.strong_count() > 0);
            let count = by_name.len();
            by_name.reserve(count);
        }
        let known = by_name.entry(name).or_default();
        let share = known.upgrade().unwrap_or_else(|| Arc::new(Semaphore::new(self.permits)));
        *known = Arc::downgrade(&share);
        share
    }
}
