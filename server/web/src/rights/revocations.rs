//! The revoked tickets, as this broker has read them from `__presence`. Does no I/O.
//!
//! A ticket holds the offset up to which the issuing broker had read that topic. Every revocation of its visitor at or
//! after that offset applies to the ticket. Offsets decide instead of times, so a wrong clock cannot keep a revoked
//! ticket valid.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::json;
use tidelog_broker::clock::after;
use tokio::sync::Notify;

use crate::failure::{Result, ensure};

/// Begins the key of a revocation, which is the JSON of `["revoked", visitor, time_ms]`.
const TAG: &str = "revoked";

/// Twice the longest lifetime of a ticket, which leaves room for wrong clocks.
const KEPT: Duration = Duration::from_secs(2 * 3600);

const PER_ISSUER_MAX: usize = 100_000;

/// Streams wait in this many groups, by the hash of their visitor, so that a revocation wakes only one group.
const WAKEUP_COUNT: usize = 1024;

pub(crate) struct Revocations {
    offsets: Mutex<BTreeMap<Entry, u64>>,
    wakeups: Vec<Notify>,
}

/// The time is a part of the key, so that the removal of an old revocation cannot undo a new one.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Entry {
    visitor: String,
    time_ms: i64,
}

/// Returns the issuer and the subject of a ticket as one name.
pub(super) fn visitor(issuer: &dyn std::fmt::Display, subject: &str) -> String {
    format!("{issuer} {subject}")
}

impl Revocations {
    pub(super) fn new() -> Self {
        Self { offsets: Mutex::default(), wakeups: std::iter::repeat_with(Notify::new).take(WAKEUP_COUNT).collect() }
    }

    /// Returns the key of the record that revokes the tickets of a subject.
    pub(crate) fn new_key(&self, issuer: &str, subject: &str, now_ms: i64) -> Result<String> {
        let first = Entry { visitor: visitor(&issuer, ""), time_ms: i64::MIN };
        let offsets = self.offsets.lock();
        let own = offsets.range(&first..).take_while(|(entry, _)| entry.visitor.starts_with(&first.visitor));
        ensure!(
            offsets.len() < PER_ISSUER_MAX || own.count() < PER_ISSUER_MAX,
            429,
            ThrottlingQuotaExceeded,
            "an issuer revokes at most {PER_ISSUER_MAX} times in two hours"
        );
        Ok(Entry { visitor: visitor(&issuer, subject), time_ms: now_ms }.key())
    }

    /// Applies a record of the topic, if it is a revocation or the removal of one.
    pub(crate) fn apply(&self, key: &[u8], offset: u64, has_value: bool) {
        let Ok((TAG, visitor, time_ms)) = serde_json::from_slice::<(&str, String, i64)>(key) else { return };
        let wakeup = self.wakeup(&visitor);
        let entry = Entry { visitor, time_ms };
        if has_value {
            self.offsets.lock().insert(entry, offset);
            wakeup.notify_waiters();
        } else {
            self.offsets.lock().remove(&entry);
        }
    }

    /// Returns the keys of the revocations whose tickets have all expired.
    pub(crate) fn expired_keys(&self, now_ms: i64) -> Vec<String> {
        self.offsets.lock().keys().filter(|entry| after(entry.time_ms, KEPT) < now_ms).map(Entry::key).collect()
    }

    /// Checks whether a visitor has a revocation at or after the offset `from`.
    pub(super) fn has(&self, visitor: &str, from: u64) -> bool {
        let at = |time_ms| Entry { visitor: visitor.to_owned(), time_ms };
        self.offsets.lock().range(at(i64::MIN)..=at(i64::MAX)).any(|(_, offset)| *offset >= from)
    }

    /// Waits until [`Revocations::has`] holds.
    pub(super) async fn wait_for(&self, visitor: &str, from: u64) {
        loop {
            let changed = self.wakeup(visitor).notified();
            if self.has(visitor, from) {
                return;
            }
            changed.await;
        }
    }

    fn wakeup(&self, visitor: &str) -> &Notify {
        &self.wakeups[crc32fast::hash(visitor.as_bytes()) as usize % WAKEUP_COUNT]
    }
}

impl Entry {
    fn key(&self) -> String {
        json!([TAG, self.visitor, self.time_ms]).to_string()
    }
}
