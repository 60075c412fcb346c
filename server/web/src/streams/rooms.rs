//! The state of presence on one broker: what `__presence` holds, and what it should hold for this broker. Does no I/O.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use tokio::time::Instant;

use super::feed::Subscriber;
use super::inbox::Event;
use crate::failure::{Result, ensure};

/// How long a subject stays after its last stream, so that a reconnect shows no change.
pub(super) const LINGER: Duration = Duration::from_secs(5);

const LISTED_MAX: usize = 1000;
const ROOMS_PER_SUBJECT_MAX: u32 = 1000;
const ENTRIES_MAX: usize = 200_000;

/// An entry is the key of a record: the JSON of `[broker, topic, key, subject]`.
pub(super) fn entry(broker: u32, topic: &str, key: &str, subject: &str) -> String {
    json!([broker, topic, key, subject]).to_string()
}

#[derive(Default)]
pub(super) struct Rooms {
    /// The entries in the topic, each with its broker.
    stored: HashMap<String, u32>,
    /// By `TOPIC/KEY`.
    rooms: HashMap<String, Room>,
    /// The entries that this broker should have.
    own: HashMap<String, Own>,
    /// The number of entries in `own` for each subject.
    own_counts: HashMap<String, u32>,
}

#[derive(Default)]
struct Room {
    /// Each subject, with the number of brokers that have it.
    subjects: BTreeMap<String, u32>,
    watchers: Vec<Arc<Subscriber>>,
}

struct Own {
    subject: String,
    streams: u32,
    /// When the entry is removed if no stream uses it any more.
    until: Instant,
}

impl Rooms {
    /// Applies a record of the topic, and tells the watchers of its room.
    pub(super) fn apply(&mut self, entry: &[u8], is_present: bool) {
        let Ok((broker, topic, key, subject)) = serde_json::from_slice::<(u32, String, String, String)>(entry) else {
            return;
        };
        let entry = String::from_utf8_lossy(entry).into_owned();
        let before = if is_present { self.stored.insert(entry, broker) } else { self.stored.remove(&entry) };
        if before.is_some() == is_present {
            return;
        }

        self.change(&topic, &key, &|room| {
            let brokers = room.subjects.entry(subject.clone()).or_default();
            *brokers = if is_present { *brokers + 1 } else { *brokers - 1 };
            let name = match *brokers {
                0 => room.subjects.remove(&subject).map(|_| "left"),
                brokers => (brokers == 1 && is_present).then_some("joined"),
            };
            if let Some(name) = name.filter(|_| !room.watchers.is_empty()) {
                let data = json!({ "key": key, "subject": subject, "count": room.subjects.len() });
                let event = Event::new(name, data.to_string(), None);
                room.watchers.iter().for_each(|watcher| watcher.inbox.push(&event));
            }
        });
    }

    /// Adds a watcher to its rooms, and sends it their subjects.
    pub(super) fn watch(&mut self, topic: &str, watcher: &Arc<Subscriber>) {
        for key in &watcher.selection.keys {
            self.change(topic, key, &|room| {
                let subjects: Vec<_> = room.subjects.keys().take(LISTED_MAX).collect();
                let data = json!({ "key": key, "subjects": subjects, "count": room.subjects.len() });
                watcher.inbox.push(&Event::new("present", data.to_string(), None));
                watcher.remove_from(&mut room.watchers);
                room.watchers.push(Arc::clone(watcher));
            });
        }
    }

    pub(super) fn unwatch(&mut self, topic: &str, watcher: &Arc<Subscriber>) {
        watcher
            .selection
            .keys
            .iter()
            .for_each(|key| self.change(topic, key, &|it| watcher.remove_from(&mut it.watchers)));
    }

    pub(super) fn enter(&mut self, subject: &str, entries: &[String]) -> Result<()> {
        let new = entries.iter().map(|entry| u32::from(!self.own.contains_key(entry))).sum::<u32>();
        let count = self.own_counts.get(subject).unwrap_or(&0) + new;
        ensure!(
            count <= ROOMS_PER_SUBJECT_MAX,
            429,
            ThrottlingQuotaExceeded,
            "a subject is present in at most {ROOMS_PER_SUBJECT_MAX} rooms"
        );
        ensure!(
            self.own.len() + new as usize <= ENTRIES_MAX,
            503,
            Overloaded,
            "a broker has at most {ENTRIES_MAX} entries of presence"
        );

        self.own_counts.insert(subject.to_owned(), count);
        for entry in entries {
            let new = || Own { subject: subject.to_owned(), streams: 0, until: Instant::now() };
            self.own.entry(entry.clone()).or_insert_with(new).streams += 1;
        }
        Ok(())
    }

    pub(super) fn leave(&mut self, entry: &str) {
        if let Some(own) = self.own.get_mut(entry) {
            own.streams -= 1;
            own.until = Instant::now() + LINGER;
        }
    }

    pub(super) fn own_count(&self) -> usize {
        self.own.len()
    }

    /// Returns the entries to write, each with whether it is present. It adds this broker's missing entries, and
    /// removes the unwanted entries of each broker for which `sweeps` returns `true`.
    pub(super) fn differences(&mut self, sweeps: &dyn Fn(u32) -> bool) -> Vec<(String, bool)> {
        let now = Instant::now();
        for (_, own) in self.own.extract_if(|_, own| own.streams == 0 && own.until <= now) {
            if let Some(count @ 2..) = self.own_counts.remove(&own.subject) {
                self.own_counts.insert(own.subject, count - 1);
            }
        }

        let missing = self.own.keys().filter(|entry| !self.stored.contains_key(*entry)).map(|it| (it.clone(), true));
        let unwanted = self.stored.iter().filter(|(entry, broker)| sweeps(**broker) && !self.own.contains_key(*entry));
        missing.chain(unwanted.map(|(entry, _)| (entry.clone(), false))).collect()
    }

    fn change(&mut self, topic: &str, key: &str, change: &dyn Fn(&mut Room)) {
        let name = format!("{topic}/{key}");
        let room = self.rooms.entry(name.clone()).or_default();
        change(room);
        if room.subjects.is_empty() && room.watchers.is_empty() {
            self.rooms.remove(&name);
        }
    }
}
