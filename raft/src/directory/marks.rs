//! Marks, by which brokers recognize an older copy of a data directory, such as a snapshot of its volume.
//!
//! Each broker raises a durable counter while it runs, and stores the counters of the others. A broker that starts with
//! a lower count than another has stored may have forgotten votes and entries. The boot counter cannot show that,
//! unless the broker has restarted since the copy.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{Buf, BufMut};
use parking_lot::Mutex;
use tidelog_log::environment::{Environment, remove_if_there};
use tidelog_log::small_file::{self, SmallFileError, SmallFileKind};
use tidelog_proto::api::peer::DirectoryMark;
use tidelog_proto::ids::BrokerId;

const FILE: &str = "marks";

/// The payload is a list of `broker_id u32 | series u64 | count u64 | count_at_start u64`, little-endian.
const ENTRY_BYTES: usize = 28;

/// The count of an additional entry, which says that its broker runs on an older copy. With the id of this
/// broker, it says that another one has ever done so.
const RESTORED: u64 = u64::MAX;

/// The marks of this broker and the others.
#[derive(Debug)]
pub(crate) struct Marks {
    environment: Arc<dyn Environment>,
    path: PathBuf,
    me: BrokerId,
    known: Mutex<Known>,
    /// Held while the file is written.
    writing: Mutex<()>,
}

#[derive(Debug, Default)]
struct Known {
    /// Never ahead of the file, so that a crash does not look like an older copy.
    own: DirectoryMark,
    others: BTreeMap<BrokerId, DirectoryMark>,
    /// Whether this broker has registered. Only then does its count rise, so an old copy cannot catch up by waiting.
    is_admitted: bool,
    /// Why another broker has rejected the mark of this one.
    rejection: Option<String>,
    /// The brokers that run on an older copy, and were admitted by brokers that could not know.
    restored: BTreeSet<BrokerId>,
    /// Whether a broker has entered or left `restored` since the start.
    has_met_restored: bool,
    /// Whether a broker has ever entered `restored`.
    has_ever_met_restored: bool,
}

impl Marks {
    /// Reads the marks of a data directory. If they are missing or damaged, the broker starts a new series.
    pub(crate) fn open(environment: Arc<dyn Environment>, dir: &Path, me: BrokerId) -> Result<Self, SmallFileError> {
        let path = dir.join(FILE);
        let payload = match small_file::read(environment.as_ref(), &path, SmallFileKind::DirectoryMarks) {
            Err(error) if error.is_damage() => {
                tracing::warn!(%error, "directory marks damaged, starting new ones");
                Vec::new()
            }
            read => read?.unwrap_or_default(),
        };
        let mut others = BTreeMap::new();
        let mut restored = BTreeSet::new();
        let mut rest = payload.as_slice();
        while rest.len() >= ENTRY_BYTES {
            let broker = BrokerId::new(rest.get_u32_le());
            let mark = DirectoryMark {
                series: rest.get_u64_le(),
                count: rest.get_u64_le(),
                count_at_start: rest.get_u64_le(),
            };
            if mark.count == RESTORED {
                restored.insert(broker);
            } else {
                others.insert(broker, mark);
            }
        }
        let own = match others.remove(&me) {
            Some(stored) => DirectoryMark { count_at_start: stored.count, ..stored },
            None => DirectoryMark { series: environment.random_u64(), count: 0, count_at_start: 0 },
        };
        let has_ever_met_restored = restored.remove(&me);
        let known = Mutex::new(Known { own, others, restored, has_ever_met_restored, ..Known::default() });
        Ok(Self { environment, path, me, known, writing: Mutex::default() })
    }

    /// Deletes the marks of a data directory, if it has any.
    pub(crate) fn remove(environment: &dyn Environment, dir: &Path) -> io::Result<()> {
        remove_if_there(environment, &dir.join(FILE))
    }

    /// Returns the mark of this broker.
    pub(crate) fn own(&self) -> DirectoryMark {
        self.known.lock().own
    }

    /// Checks whether `mark` continues what this broker has seen of `broker`, if it has seen anything.
    pub(crate) fn is_continued_by(&self, broker: BrokerId, mark: DirectoryMark) -> bool {
        let is_other_series = self.known.lock().others.get(&broker).is_some_and(|seen| seen.series != mark.series);
        !is_other_series && !self.is_outdated(broker, mark)
    }

    /// Records that this broker has registered.
    pub(crate) fn admit(&self) {
        self.known.lock().is_admitted = true;
    }

    /// Returns the mark that others must check; `None` once this broker has registered.
    pub(crate) fn to_check(&self) -> Option<DirectoryMark> {
        let known = self.known.lock();
        (!known.is_admitted).then_some(known.own)
    }

    /// Returns the mark that others may store; `None` until this broker has registered.
    pub(crate) fn to_store(&self) -> Option<DirectoryMark> {
        let known = self.known.lock();
        known.is_admitted.then_some(known.own)
    }

    /// Raises this broker's count, and makes all marks durable. Blocks on the disk.
    pub(crate) fn advance(&self) -> io::Result<()> {
        let _writing = self.writing.lock();
        let Some(own) = self.to_store() else { return Ok(()) };
        let own = DirectoryMark { count: own.count.saturating_add(1), ..own };
        let mut payload = Vec::new();
        let known = self.known.lock();
        let flag = DirectoryMark { count: RESTORED, ..DirectoryMark::default() };
        let restored =
            known.restored.iter().chain(known.has_ever_met_restored.then_some(&self.me)).map(|broker| (broker, &flag));
        for (broker, mark) in restored.chain(&known.others).chain([(&self.me, &own)]) {
            payload.put_u32_le(broker.get());
            payload.put_u64_le(mark.series);
            payload.put_u64_le(mark.count);
            payload.put_u64_le(mark.count_at_start);
        }
        drop(known);
        small_file::write(self.environment.as_ref(), &self.path, SmallFileKind::DirectoryMarks, &payload)?;
        self.known.lock().own = own;
        Ok(())
    }

    /// Checks whether `broker` was started on a directory that is older than what this broker has seen of it.
    pub(crate) fn is_outdated(&self, broker: BrokerId, mark: DirectoryMark) -> bool {
        self.known.lock().others.get(&broker).is_some_and(|seen| {
            let is_other_run = seen.count_at_start != mark.count_at_start;
            seen.series == mark.series && is_other_run && mark.count_at_start < seen.count
        })
    }

    /// Records the mark of a registered broker.
    pub(crate) fn note(&self, broker: BrokerId, mark: DirectoryMark) {
        let is_outdated = self.is_outdated(broker, mark);
        let mut known = self.known.lock();
        known.has_ever_met_restored |= is_outdated;
        known.has_met_restored |= is_outdated;
        if known.others.insert(broker, mark).is_some_and(|seen| seen.series != mark.series) {
            let was_restored = known.restored.remove(&broker);
            known.has_met_restored |= was_restored;
        } else if is_outdated {
            tracing::error!(%broker, "broker runs on an older copy of its data directory");
            known.restored.insert(broker);
        }
    }

    pub(crate) fn restored(&self) -> BTreeSet<BrokerId> {
        self.known.lock().restored.clone()
    }

    /// Checks whether one of `members` runs on an older copy, or any broker has done so since the start.
    pub(crate) fn has_met_restored(&self, members: &[BrokerId]) -> bool {
        let known = self.known.lock();
        known.has_met_restored || members.iter().any(|broker| known.restored.contains(broker))
    }

    pub(crate) fn has_ever_met_restored(&self) -> bool {
        self.known.lock().has_ever_met_restored
    }

    pub(crate) fn note_rejection(&self, reason: &str) {
        self.known.lock().rejection = Some(reason.to_owned());
    }

    /// Returns why this broker must not register.
    pub(crate) fn rejection(&self) -> Option<String> {
        let known = self.known.lock();
        known.rejection.clone().filter(|_| !known.is_admitted)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use tidelog_log::environment::RealEnvironment;

    use super::*;

    #[test]
    fn older_copy_is_recognized_however_long_it_runs_and_a_restart_is_not() {
        const BROKER: BrokerId = BrokerId::new(2);
        let dirs = [(); 3].map(|()| tempfile::tempdir().unwrap());
        let run = |dir: usize, broker| {
            let marks = Marks::open(Arc::new(RealEnvironment::new()), dirs[dir].path(), broker).unwrap();
            marks.admit();
            marks.advance().unwrap();
            marks
        };
        let witness = run(0, BrokerId::new(1));
        let original = run(1, BROKER);
        fs::copy(dirs[1].path().join(FILE), dirs[2].path().join(FILE)).unwrap();
        original.advance().unwrap();
        witness.note(BROKER, original.to_store().unwrap());
        witness.advance().unwrap();

        let witness = run(0, BrokerId::new(1));
        assert!(!witness.is_outdated(BROKER, original.to_store().unwrap()));
        assert!(!witness.is_outdated(BROKER, run(1, BROKER).to_store().unwrap()));
        let copy = run(2, BROKER);
        copy.advance().unwrap();
        witness.note(BROKER, copy.to_store().unwrap());
        assert_eq!(witness.restored(), BTreeSet::from([BROKER]));

        witness.advance().unwrap();
        let witness = run(0, BrokerId::new(1));
        assert!(witness.has_met_restored(&[BROKER]), "the finding outlasts a restart");
        assert!(!witness.has_met_restored(&[]), "but not the removal of its broker");
        witness.note(BROKER, DirectoryMark::default());
        witness.advance().unwrap();
        assert!(!run(0, BrokerId::new(1)).has_met_restored(&[BROKER]), "nor its replacement");
        assert!(run(0, BrokerId::new(1)).has_ever_met_restored());
    }
}
