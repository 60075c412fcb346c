//! Finds exchanges or queues by their names.

use std::collections::{BTreeMap, HashMap};

use super::entry::{Declared, Id};
use super::names;

/// The entries with each name, in the order of the log. No list is empty.
type Lists = HashMap<String, Vec<Id>>;

#[derive(Debug, Default)]
pub(super) struct Directory {
    by_host: BTreeMap<String, Lists>,
    by_native: Lists,
}

impl Directory {
    pub(super) fn named(&self, virtual_host: &str, name: &str) -> &[Id] {
        self.by_host.get(names::host(virtual_host)).and_then(|lists| lists.get(name)).map_or(&[], Vec::as_slice)
    }

    /// Returns the first entry with a native name.
    pub(super) fn holder(&self, native: &str) -> Option<Id> {
        self.by_native.get(native)?.first().copied()
    }

    pub(super) fn hosts(&self) -> impl Iterator<Item = &str> {
        self.by_host.keys().map(String::as_str)
    }

    pub(super) fn add(&mut self, entry: &Declared) {
        let of_host = self.by_host.entry(names::host(&entry.virtual_host).to_owned()).or_default();
        of_host.entry(entry.name.clone()).or_default().push(entry.id);
        self.by_native.entry(entry.native.to_string()).or_default().push(entry.id);
    }

    pub(super) fn remove(&mut self, entry: &Declared) {
        remove(&mut self.by_native, entry.native.as_str(), entry.id);
        let host = names::host(&entry.virtual_host);
        let Some(of_host) = self.by_host.get_mut(host) else { return };
        remove(of_host, &entry.name, entry.id);
        if of_host.is_empty() {
            self.by_host.remove(host);
        }
    }
}

fn remove(lists: &mut Lists, name: &str, id: Id) {
    let Some(ids) = lists.get_mut(name) else { return };
    ids.retain(|other| *other != id);
    if ids.is_empty() {
        lists.remove(name);
    }
}
