//! Finds consumer group violations: partitions with two owners, lost and late commits, and skipped records.

use std::collections::{BTreeMap, HashMap, HashSet};

use crate::anomalies::{Anomalies, Rule};
use crate::history::{Action, History, Moment, Operation, Outcome};
use crate::logs::Logs;

/// A group and one of its partitions.
type GroupPartition<'a> = (&'a str, &'a str);

pub(crate) fn check(history: &History, logs: &Logs<'_>, anomalies: &mut Anomalies) {
    check_epochs(history, anomalies);
    let delivered = delivered(history);
    for ((group, partition), commits) in gather(history) {
        commits.check(group, partition, anomalies);
        let delivered = delivered.get(&(group, partition));
        let (Some(log), Some(from), Some(to)) = (logs.get(partition), commits.starts_at(), commits.highest()) else {
            continue;
        };
        let from = from.max(log.start);
        for (offset, value) in log.places.iter().filter(|(offset, _)| (from..to).contains(offset)) {
            if !delivered.is_some_and(|delivered| delivered.contains(offset)) {
                let message =
                    || format!("{partition}: group {group} committed {to}, but never received {value} at {offset}");
                anomalies.add(Rule::GroupSkip, message);
            }
        }
    }
}

/// Checks that a partition has one owner in each epoch, and that members of older epochs neither read nor commit.
fn check_epochs(history: &History, anomalies: &mut Anomalies) {
    let mut owned: HashMap<u64, (&str, HashMap<&str, u64>)> = HashMap::new();
    let mut owners: HashMap<(GroupPartition<'_>, u64), u64> = HashMap::new();
    let mut newest: HashMap<GroupPartition<'_>, u64> = HashMap::new();
    let mut begun: HashMap<usize, Vec<u64>> = HashMap::new();
    for moment in history.moments() {
        match moment {
            Moment::Begun(place, Operation { action: Action::Commit { group, offsets, .. }, .. }) => {
                let newest = |partition: &String| newest.get(&(group, partition)).copied().unwrap_or(0);
                begun.insert(place, offsets.keys().map(newest).collect());
            }
            Moment::Begun(_, Operation { process, action: Action::Poll { records }, .. }) => {
                let Some((group, own)) = owned.get(process) else { continue };
                for partition in
                    records.iter().filter(|(_, given)| !given.is_empty()).map(|(partition, _)| partition.as_str())
                {
                    let (since, newest) = (own.get(partition), newest.get(&(*group, partition)));
                    if since.is_none() || since < newest {
                        let message = || format!("{partition}: {process} read it for {group} without owning it");
                        anomalies.add(Rule::ZombieRead, message);
                    }
                }
            }
            Moment::Ended(_, Operation { process, action: Action::Own { group, epoch, partitions }, .. }) => {
                let own = partitions.keys().map(|partition| (partition.as_str(), *epoch)).collect();
                owned.insert(*process, (group, own));
                for partition in partitions.keys() {
                    let key = (group.as_str(), partition.as_str());
                    let owner = *owners.entry((key, *epoch)).or_insert(*process);
                    if owner != *process {
                        let message =
                            || format!("{partition}: {owner} and {process} both own it in epoch {epoch} of {group}");
                        anomalies.add(Rule::DoubleOwner, message);
                    }
                    let known = newest.entry(key).or_default();
                    *known = u64::max(*known, *epoch);
                }
            }
            Moment::Ended(
                place,
                Operation { process, outcome, action: Action::Commit { group, epoch, offsets }, .. },
            ) => {
                let newest = begun.remove(&place).unwrap_or_default();
                for (partition, newest) in offsets.keys().zip(newest) {
                    if *outcome == Outcome::Ok && *epoch < newest {
                        let message = || {
                            format!(
                                "{partition}: {process} committed for {group} in epoch {epoch}, after epoch {newest} started"
                            )
                        };
                        anomalies.add(Rule::ZombieCommit, message);
                    }
                }
            }
            _ => {}
        }
    }
}

/// The offset commits for a partition, and the committed offsets that clients read back.
#[derive(Debug, Default)]
struct Commits {
    /// Commits that succeeded or may have succeeded.
    written: Vec<Written>,
    heard: Vec<Heard>,
}

/// A commit, and the history lines where it started and ended. A commit without an end may take effect at any time.
#[derive(Clone, Copy, Debug)]
struct Written {
    offset: u64,
    begun: usize,
    ended: Option<usize>,
}

/// A committed offset that a client received, and the history lines where its request started and ended.
#[derive(Clone, Copy, Debug)]
struct Heard {
    offset: Option<u64>,
    begun: usize,
    ended: usize,
    /// Whether a member received this offset as its start position. If the group has not committed yet, that position
    /// comes from the reset policy.
    is_start: bool,
}

fn gather(history: &History) -> BTreeMap<GroupPartition<'_>, Commits> {
    let mut all: BTreeMap<GroupPartition<'_>, Commits> = BTreeMap::new();
    for operation in &history.operations {
        let Operation { outcome, begun, ended, .. } = *operation;
        match &operation.action {
            Action::Commit { group, offsets, .. } if outcome != Outcome::Fail => {
                let ended = (outcome == Outcome::Ok).then_some(ended);
                for (partition, offset) in offsets {
                    let written = Written { offset: *offset, begun, ended };
                    all.entry((group, partition)).or_default().written.push(written);
                }
            }
            Action::FetchCommitted { group, offsets } if outcome == Outcome::Ok => {
                for (partition, offset) in offsets {
                    let heard = Heard { offset: *offset, begun, ended, is_start: false };
                    all.entry((group, partition)).or_default().heard.push(heard);
                }
            }
            Action::Own { group, partitions, .. } => {
                for (partition, offset) in partitions.iter().filter(|(_, offset)| offset.is_some()) {
                    let heard = Heard { offset: *offset, begun, ended, is_start: true };
                    all.entry((group, partition)).or_default().heard.push(heard);
                }
            }
            _ => {}
        }
    }
    all
}

impl Commits {
    /// Returns the lowest offset from which a member started to read.
    fn starts_at(&self) -> Option<u64> {
        self.heard.iter().filter(|heard| heard.is_start).filter_map(|heard| heard.offset).min()
    }

    /// Returns the highest offset that was certainly committed.
    fn highest(&self) -> Option<u64> {
        self.written.iter().filter(|written| written.ended.is_some()).map(|written| written.offset).max()
    }

    /// Checks each committed offset that a client read back. It must come from the latest commit, or from a concurrent
    /// one.
    fn check(&self, group: &str, partition: &str, anomalies: &mut Anomalies) {
        let mut by_end: Vec<Written> = self.written.iter().copied().filter(|written| written.ended.is_some()).collect();
        by_end.sort_unstable_by_key(|written| written.ended);
        let latest = latest_begun(&by_end);
        let mut by_offset: HashMap<u64, Vec<Written>> = HashMap::new();
        self.written.iter().for_each(|written| by_offset.entry(written.offset).or_default().push(*written));
        for heard in &self.heard {
            // Count the commits that ended before this request started.
            let done = by_end.partition_point(|written| written.ended.is_some_and(|ended| ended < heard.begun));
            let is_right = match heard.offset {
                _ if done == 0 && heard.is_start => true,
                None => done == 0,
                Some(offset) => {
                    // Among the commits that ended before the request and wrote a different offset, find the one that
                    // started last. It overwrote every commit of `offset` that had ended before it started.
                    let replaced = done.checked_sub(1).and_then(|last| {
                        latest[last].iter().flatten().find(|(_, other)| *other != offset).map(|(begun, _)| *begun)
                    });
                    let may_last = |written: &Written| {
                        let is_replaced = written.ended.zip(replaced).is_some_and(|(ended, replaced)| ended < replaced);
                        written.begun < heard.ended && !is_replaced
                    };
                    by_offset.get(&offset).is_some_and(|written| written.iter().any(may_last))
                }
            };
            if !is_right {
                let told = heard.offset.map_or("no offset".to_owned(), |offset| offset.to_string());
                let last = done.checked_sub(1).map_or(0, |last| by_end[last].offset);
                anomalies.add(Rule::LostCommit, || {
                    format!("{partition}: {group} had committed {last}, but a client received {told}")
                });
            }
        }
    }
}

/// Two of the commits that have ended by some point, each as (history line of its start, offset). The first is the
/// commit that started last. The second is chosen the same way from the commits with a different offset.
type Latest = [Option<(usize, u64)>; 2];

fn latest_begun(by_end: &[Written]) -> Vec<Latest> {
    let mut latest: Latest = [None, None];
    let add = |written: &Written| {
        let new = Some((written.begun, written.offset));
        let is_same = |known: Option<(usize, u64)>| known.is_some_and(|(_, offset)| offset == written.offset);
        let [first, second] = latest;
        if is_same(first) {
            latest = [first.max(new), second];
        } else if new > first {
            latest = [new, first];
        } else {
            latest = [first, second.max(new)];
        }
        latest
    };
    by_end.iter().map(add).collect()
}

/// Collects the offsets that members of each group received.
fn delivered(history: &History) -> HashMap<GroupPartition<'_>, HashSet<u64>> {
    let members = history.operations.iter().filter_map(|operation| match &operation.action {
        Action::Own { group, .. } => Some((operation.process, group.as_str())),
        _ => None,
    });
    let members: HashMap<u64, &str> = members.collect();
    let mut delivered: HashMap<GroupPartition<'_>, HashSet<u64>> = HashMap::new();
    for operation in &history.operations {
        if let (Action::Poll { records }, Some(group)) = (&operation.action, members.get(&operation.process)) {
            for (partition, records) in records {
                let offsets = records.iter().map(|(_, offset)| *offset);
                delivered.entry((*group, partition)).or_default().extend(offsets);
            }
        }
    }
    delivered
}
