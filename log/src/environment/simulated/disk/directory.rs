//! The names in one directory: the live ones, and the durable ones that survive a crash.

use std::collections::BTreeMap;

use super::InodeId;
use super::power_loss::PowerLoss;

/// A map from file names to inodes.
type Names = BTreeMap<String, InodeId>;

/// A directory of a journalled file system: a crash keeps a prefix of the changes since the last sync and reverts the
/// rest.
#[derive(Clone, Debug, Default)]
pub(crate) struct Directory {
    live: Names,
    durable: Names,
    /// The changes from `durable` to `live`, in order.
    unsynced: Vec<NameChange>,
    /// Whether a sync has failed. If so, later syncs succeed but make nothing durable.
    abandoned: bool,
}

/// An atomic change to the names in a directory.
#[derive(Clone, Debug)]
enum NameChange {
    Add { name: String, inode: InodeId },
    Remove { name: String },
    Rename { from: String, to: String },
}

impl Directory {
    pub(super) fn get(&self, name: &str) -> Option<InodeId> {
        self.live.get(name).copied()
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.live.keys().map(String::as_str)
    }

    /// Adds a name, which must not exist yet.
    pub(super) fn add(&mut self, name: &str, inode: InodeId) {
        self.change(NameChange::Add { name: name.to_owned(), inode });
    }

    /// Removes an existing name.
    pub(super) fn remove(&mut self, name: &str) {
        self.change(NameChange::Remove { name: name.to_owned() });
    }

    /// Renames the existing file `from` to `to`, replacing any file of that name.
    pub(super) fn rename(&mut self, from: &str, to: &str) {
        self.change(NameChange::Rename { from: from.to_owned(), to: to.to_owned() });
    }

    pub(super) fn sync(&mut self) {
        if !self.abandoned {
            for change in self.unsynced.drain(..) {
                apply(&mut self.durable, change);
            }
        }
    }

    /// Simulates a failed sync: all later syncs have no effect.
    pub(super) fn fail_sync(&mut self) {
        self.abandoned = true;
    }

    /// Makes syncs effective again after a failed one. This simulates a remount between two runs of the process, which
    /// repairs the file system's journal.
    pub(super) fn recover(&mut self) {
        self.abandoned = false;
    }

    /// Returns the directory after a power loss.
    pub(super) fn survivor(&self, loss: &mut PowerLoss) -> Self {
        let kept = loss.pick(self.unsynced.len() + 1);
        let mut names = self.durable.clone();
        for change in self.unsynced.iter().take(kept) {
            apply(&mut names, change.clone());
        }
        Self { live: names.clone(), durable: names, ..Self::default() }
    }

    /// Lists every inode that has a name, or may have one after a crash.
    pub(super) fn inodes(&self) -> impl Iterator<Item = InodeId> {
        let added = self.unsynced.iter().filter_map(|change| match change {
            NameChange::Add { inode, .. } => Some(*inode),
            NameChange::Remove { .. } | NameChange::Rename { .. } => None,
        });
        self.live.values().chain(self.durable.values()).copied().chain(added)
    }

    fn change(&mut self, change: NameChange) {
        apply(&mut self.live, change.clone());
        self.unsynced.push(change);
    }
}

fn apply(names: &mut Names, change: NameChange) {
    match change {
        NameChange::Add { name, inode } => {
            names.insert(name, inode);
        }
        NameChange::Remove { name } => {
            names.remove(&name);
        }
        NameChange::Rename { from, to } => {
            if let Some(inode) = names.remove(&from) {
                names.insert(to, inode);
            }
        }
    }
}
