//! What applications will find changed after a promotion. `docs/reference/mirrors.md` lists the kinds.

use std::collections::{BTreeMap, BTreeSet};

use tidelog_broker::access::Access;
use tidelog_proto::api::v1;

/// The most differences that a round reports. Losses come first.
const REPORTED_MAX: usize = 1000;

/// The kind of the difference for a group that commits in both clusters. It also raises an alert.
pub(crate) const GROUP_ON_BOTH_SIDES: &str = "group-on-both-sides";

/// The kind of the difference for a permission that a standby lacks at its source. It also raises an alert.
pub(crate) const STANDBY_DENIED: &str = "permission";

/// A difference without its topics.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Difference {
    severity: Severity,
    kind: &'static str,
    group: Option<String>,
    message: String,
    remedy: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Severity {
    Loss,
    Change,
}

/// Differences, each with the topics that have it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Differences(BTreeMap<Difference, BTreeSet<String>>);

impl Difference {
    /// Returns a difference that loses nothing: no record or job will be missing, skipped or dropped.
    pub(crate) fn change(kind: &'static str, message: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { severity: Severity::Change, kind, group: None, message: message.into(), remedy: remedy.into() }
    }

    /// Returns a difference that can lose records or jobs. A promotion can be told to stop at these.
    pub(crate) fn loss(kind: &'static str, message: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { severity: Severity::Loss, ..Self::change(kind, message, remedy) }
    }

    pub(crate) fn of_group(self, group: impl ToString) -> Self {
        Self { group: Some(group.to_string()), ..self }
    }
}

impl Differences {
    pub(crate) fn add(&mut self, difference: Difference, topics: impl IntoIterator<Item = impl ToString>) {
        self.0.entry(difference).or_default().extend(topics.into_iter().map(|topic| topic.to_string()));
    }

    /// Adds a difference that concerns the whole cluster.
    pub(crate) fn add_general(&mut self, difference: Difference) {
        self.0.entry(difference).or_default();
    }

    pub(crate) fn merge(&mut self, other: Self) {
        for (difference, topics) in other.0 {
            self.add(difference, topics);
        }
    }

    pub(crate) fn into_report(self) -> Vec<v1::Difference> {
        let reported = self.0.into_iter().take(REPORTED_MAX).map(|(it, topics)| v1::Difference {
            kind: it.kind.to_owned(),
            topics: topics.into_iter().collect(),
            group: it.group,
            is_loss: it.severity == Severity::Loss,
            message: it.message,
            remedy: it.remedy,
        });
        reported.collect()
    }
}

/// Orders the differences that several brokers have reported, and removes repeats.
pub(crate) fn sort(differences: &mut Vec<v1::Difference>) {
    differences.sort_by_cached_key(|it| (!it.is_loss, it.kind.clone(), it.group.clone(), it.message.clone()));
    differences.dedup();
}

/// Keeps what concerns the chosen topics, or the whole cluster.
pub(crate) fn retain_topics(differences: &mut Vec<v1::Difference>, is_chosen: impl Fn(&str) -> bool) {
    differences.retain_mut(|difference| {
        let is_general = difference.topics.is_empty();
        difference.topics.retain(|topic| is_chosen(topic));
        is_general || !difference.topics.is_empty()
    });
}

/// Removes what concerns only topics or groups that the caller may not describe.
pub(crate) fn retain_visible(differences: &mut Vec<v1::Difference>, access: &Access) {
    retain_topics(differences, |topic| access.sees_topic(topic));
    differences.retain(|difference| difference.group.as_ref().is_none_or(|group| access.sees_group(group)));
}

/// Lists the first names, and counts the others.
pub(crate) fn some_of(names: &BTreeSet<&str>) -> String {
    const NAMES_MAX: usize = 10;
    let first = Vec::from_iter(names.iter().copied().take(NAMES_MAX)).join(", ");
    if names.len() > NAMES_MAX { format!("{first} and {} more", names.len() - NAMES_MAX) } else { first }
}
