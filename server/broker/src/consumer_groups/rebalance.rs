//! Plans the next step of a rebalance: which partitions move now, and what each member may read meanwhile. Does no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tidelog_log::LogIdentity;
use tidelog_proto::api::Assignor;
use tidelog_proto::group::MemberId;
use tidelog_proto::ids::{TopicId, TopicName};
use tidelog_raft::coordinator::{ConsumerGroup, Member, Transfer};
use tidelog_raft::metadata::{MetadataState, Rack};

use super::assignor::{AssignablePartition, AssignmentInput, Reader};
use super::pattern::{Pattern, pattern};

/// Maximum number of partitions moved by one replicated command. With this many, the command stays within its size
/// limit even with the longest member IDs.
const TRANSFERS_MAX: usize = 1024;

/// Maximum number of topics whose partition counts are recorded in one command.
const COUNTS_MAX: usize = 10_000;

/// Maximum number of compiled topic patterns in the cache. A full cache is cleared.
const PATTERNS_MAX: usize = 64;

/// The next step of a rebalance.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Plan {
    /// The partitions that can change their owner now, because no member is reading them.
    pub(crate) transfers: Vec<Transfer>,
    /// The partition count of every topic whose partitions must move, whether in this step or in a later one.
    pub(crate) partition_counts: BTreeMap<TopicId, u32>,
    /// Partitions that each member owns and keeps.
    pub(crate) reading: BTreeMap<MemberId, BTreeSet<LogIdentity>>,
    /// The members that have yet to release a revoked partition.
    pub(crate) asked: BTreeSet<MemberId>,
    /// Whether an owner waits for the end of a transaction.
    pub(crate) is_withholding: bool,
}

/// A cache of compiled patterns, keyed by their source text.
#[derive(Debug, Default)]
pub(crate) struct Patterns(BTreeMap<String, Option<Pattern>>);

impl Patterns {
    fn get(&mut self, text: &str) -> Option<&Pattern> {
        if !self.0.contains_key(text) {
            if self.0.len() >= PATTERNS_MAX {
                self.0.clear();
            }
            self.0.insert(text.to_owned(), pattern(text).ok());
        }
        self.0.get(text)?.as_ref()
    }
}

/// Plans the next step of a rebalance. `released` lists the revoked partitions that their owners have already released.
/// `may_read` decides which of the topics that match a member's pattern it gets.
pub(crate) fn plan(
    group: &ConsumerGroup,
    metadata: &MetadataState,
    patterns: &mut Patterns,
    released: &BTreeSet<LogIdentity>,
    may_read: &dyn Fn(&MemberId, &str) -> bool,
) -> Plan {
    // Sort by instance ID first, so that a static member keeps its position when it restarts with a new member ID.
    let mut members: Vec<(&MemberId, &Member)> = group.members().collect();
    members.sort_by_key(|(member_id, member)| (member.instance_id.as_ref(), *member_id));
    let input = assignment_input(group, metadata, patterns, &members, may_read);
    let readers = input.assign(assignor(group));

    let mut plan = Plan::default();
    for (member_id, _) in &members {
        plan.reading.insert((*member_id).clone(), BTreeSet::new());
    }
    for (assignable, reader) in input.partitions.iter().zip(readers) {
        let partition = assignable.identity;
        let to = reader.map(|reader| members[reader].0);
        let from = group.owner(partition).map(|owner| &owner.member_id);
        if from == to {
            if let Some(reading) = from.and_then(|from| plan.reading.get_mut(from)) {
                reading.insert(partition);
            }
        } else if let Some(from) = from.filter(|_| !released.contains(&partition)) {
            plan.asked.insert(from.clone());
        } else if plan.transfers.len() < TRANSFERS_MAX {
            plan.transfers.push(Transfer { partition, from: from.cloned(), to: to.cloned() });
            plan.count_partitions(metadata, partition.topic_id);
        } else {
            // The partition moves in a later step of this rebalance, but its topic's partition count is recorded now.
            plan.count_partitions(metadata, partition.topic_id);
        }
    }
    plan
}

impl Plan {
    /// Removes `partitions` from what their owners may read, because their committed offsets are not final.
    pub(crate) fn withhold(&mut self, partitions: &[LogIdentity]) {
        self.is_withholding = !partitions.is_empty();
        for reading in self.reading.values_mut() {
            for partition in partitions {
                reading.remove(partition);
            }
        }
    }

    fn count_partitions(&mut self, metadata: &MetadataState, topic_id: TopicId) {
        if self.partition_counts.len() < COUNTS_MAX
            && let Some(topic) = metadata.topic(topic_id)
        {
            self.partition_counts.insert(topic.id, topic.partition_count());
        }
    }
}

/// Returns the names of the topics that a change of the metadata has created, changed or deleted. Returns `None` if the
/// change can affect any group, because it concerns racks or permissions.
pub(crate) fn affected_topics(earlier: &MetadataState, now: &MetadataState) -> Option<BTreeSet<TopicName>> {
    let racks =
        |state: &MetadataState| state.brokers().map(|(id, broker)| (id, broker.rack.clone())).collect::<Vec<_>>();
    let is_local = Arc::ptr_eq(earlier.security(), now.security()) && racks(earlier) == racks(now);
    is_local.then(|| now.changed_topics(earlier).filter_map(|(old, new)| Some(new.or(old)?.name.clone())).collect())
}

/// Returns whether a member of a group subscribes to one of `topics`, by name or by pattern.
pub(crate) fn subscribes(group: &ConsumerGroup, topics: &BTreeSet<TopicName>, patterns: &mut Patterns) -> bool {
    group.members().any(|(_, member)| {
        let pattern = member.pattern.as_deref().and_then(|text| patterns.get(text));
        !member.topics.is_disjoint(topics)
            || pattern.is_some_and(|pattern| topics.iter().any(|topic| pattern.matches(topic)))
    })
}

/// Returns the assignor that most members ask for.
pub fn assignor(group: &ConsumerGroup) -> Assignor {
    let mut votes: BTreeMap<Assignor, usize> = BTreeMap::new();
    group.members().for_each(|(_, member)| *votes.entry(member.assignor).or_default() += 1);
    // On a tie, the first assignor in the order of `Assignor` wins.
    votes.into_iter().rev().max_by_key(|(_, votes)| *votes).map_or(Assignor::default(), |(assignor, _)| assignor)
}

/// Returns the input of the assignor: the subscriptions of `members`, and the partitions to distribute among them.
fn assignment_input<'a>(
    group: &'a ConsumerGroup,
    metadata: &'a MetadataState,
    patterns: &mut Patterns,
    members: &[(&'a MemberId, &'a Member)],
    may_read: &dyn Fn(&MemberId, &str) -> bool,
) -> AssignmentInput<'a> {
    let readers = members.iter().map(|(member_id, member)| Reader {
        topics: topics_of(member, metadata, patterns, |topic| may_read(member_id, topic)),
        rack: member.rack.as_ref().map(Rack::as_str),
    });
    let readers: Vec<Reader<'a>> = readers.collect();

    let wanted: BTreeSet<TopicId> = readers.iter().flat_map(|reader| reader.topics.iter().copied()).collect();
    let topics = wanted.iter().filter_map(|topic_id| metadata.topic(*topic_id));
    let there = topics.flat_map(|topic| topic.partitions()).map(|(identity, partition)| {
        let brokers = partition.replicas.iter().filter_map(|replica| metadata.broker(replica.broker()));
        (identity, brokers.filter_map(|broker| broker.rack.as_ref()).map(Rack::as_str).collect())
    });
    let mut partitions: BTreeMap<LogIdentity, BTreeSet<&str>> = there.collect();
    // Also include partitions that still have an owner although no member subscribes to their topic, so that they are
    // revoked.
    for (partition, _) in group.owners() {
        partitions.entry(partition).or_default();
    }

    let indexes: BTreeMap<&MemberId, usize> =
        (0..).zip(members).map(|(index, (member_id, _))| (*member_id, index)).collect();
    let partitions = partitions.into_iter().map(|(identity, racks)| {
        let owner = group.owner(identity).and_then(|owner| indexes.get(&owner.member_id).copied());
        AssignablePartition { identity, racks, owner }
    });
    AssignmentInput { partitions: partitions.collect(), members: readers }
}

/// Returns the existing topics that a member subscribes to.
fn topics_of(
    member: &Member,
    metadata: &MetadataState,
    patterns: &mut Patterns,
    may_read: impl Fn(&str) -> bool,
) -> BTreeSet<TopicId> {
    let named = member.topics.iter().filter_map(|name| metadata.topic_by_name(name));
    let mut topics: BTreeSet<TopicId> = named.map(|topic| topic.id).collect();
    if let Some(pattern) = member.pattern.as_deref().and_then(|text| patterns.get(text)) {
        let matching = metadata.topics().filter(|topic| !topic.internal && pattern.matches(&topic.name));
        topics.extend(matching.filter(|topic| may_read(topic.name.as_str())).map(|topic| topic.id));
    }
    topics
}
