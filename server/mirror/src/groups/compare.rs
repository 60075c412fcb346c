//! Finds what a copied group will miss or repeat after a promotion.

use std::collections::BTreeSet;

use tidelog_proto::group::GroupId;
use tidelog_proto::ids::TopicName;

use super::GroupToCopy;
use crate::differences::{Difference, Differences, GROUP_ON_BOTH_SIDES, some_of};
use crate::run::Run;
use crate::source::layout::Layout;

/// The endings of the topics in which an application of Kafka Streams keeps its state, and its unfinished work.
const STATE_ENDINGS: [&str; 2] = ["-changelog", "-repartition"];

/// Reports the groups that depend on topics which are not copied, and those that commit in both clusters.
pub(super) fn differences(run: &Run, groups: &[GroupToCopy], layout: &Layout) -> Differences {
    let state = run.changes.state();
    // Another mirror, or an earlier promotion, may have brought a topic.
    let uncopied =
        layout.names().filter(|name| state.topic_by_name(name).is_none() && !run.selection.has_topic(name.as_str()));
    let uncopied: BTreeSet<&str> = uncopied.map(TopicName::as_str).collect();
    let remedy = format!("to copy these topics too, run: tidelog mirror alter {} --topics PATTERN", run.changes.name);

    let mut differences = Differences::default();
    for group in groups {
        let topics = || group.positions.values().map(|position| &position.topic);
        let of_state = state_topics(&group.id, &group.namesakes, &uncopied);
        if !of_state.is_empty() {
            let message = format!("it will start without the state in {}", some_of(&of_state));
            differences.add(Difference::loss("group-state", message, &remedy).of_group(&group.id), topics());
        }

        let others = group.other_topics.iter().map(String::as_str);
        let others: BTreeSet<_> = others.filter(|name| uncopied.contains(name) && !of_state.contains(name)).collect();
        if !others.is_empty() {
            let message = format!("it also reads topics that are not copied: {}", some_of(&others));
            differences.add(Difference::change("group-topics", message, &remedy).of_group(&group.id), topics());
        }
        add_split(group, &mut differences);
    }
    differences
}

/// Returns those of `topics` that hold the state of a group's application. Their names start with that of the group.
fn state_topics<'a>(group: &GroupId, namesakes: &[GroupId], topics: &BTreeSet<&'a str>) -> BTreeSet<&'a str> {
    let prefix = format!("{group}-");
    let is_of_namesake = |topic: &str| namesakes.iter().any(|other| topic.starts_with(&format!("{other}-")));
    let named = topics.iter().copied().filter(|topic| topic.starts_with(&prefix));
    named.filter(|topic| STATE_ENDINGS.iter().any(|ending| topic.ends_with(ending)) && !is_of_namesake(topic)).collect()
}

/// Reports a group whose offsets are no longer copied, because a client has committed here, and that is further at the
/// source.
fn add_split(group: &GroupToCopy, differences: &mut Differences) {
    let Some(stored) = group.coordinator.stored(&group.id) else { return };
    let mut topics = BTreeSet::new();
    for (log, position) in group.positions.iter().filter(|(log, _)| stored.has_own_offset(**log)) {
        if stored.offset(*log).is_some_and(|own| own.offset < position.offset) {
            topics.insert(&position.topic);
        }
    }
    if !topics.is_empty() {
        let message = "it has committed here, and is further at the source, so it will repeat records";
        let remedy = format!("to copy its offsets again, run: tidelog group delete {}", group.id);
        differences.add(Difference::change(GROUP_ON_BOTH_SIDES, message, remedy).of_group(&group.id), topics);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn state_of_an_application_with_a_longer_name_is_not_that_of_the_group() {
        let [group, other] = ["app", "app-v2"].map(|name| GroupId::new(name).unwrap());
        let topics = ["app-n-changelog", "app-n-repartition", "app-output", "app-v2-n-changelog", "apple-n-changelog"];
        let found = state_topics(&group, &[other], &topics.into());
        assert_eq!(found, ["app-n-changelog", "app-n-repartition"].into());
    }
}
