//! The configs of a share group, by Kafka's names.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use jiff::SignedDuration;
use tidelog_proto::api::{TopicSelector, v1};
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::group::GroupId;
use tidelog_raft::metadata::{
    ConfigChange, MetadataCommand, MetadataState, PutQueue, QUEUE_CONFIGS, ShareGroup, ShareQueue,
};

use super::{authorize, edited};
use crate::access::Access;
use crate::access::permission::{AlterGroup, DescribeGroup, ReadTopic};
use crate::access::permit::Permit;
use crate::cluster::{change, describe};
use crate::replicas::Node;

const RESET: Key =
    Key { name: "share.auto.offset.reset", kind: Kind::Start, target: Target::Group { default: "latest" } };

/// The longest interval is below the shortest timeout.
const INTERVAL: Key = Key {
    name: "share.heartbeat.interval.ms",
    kind: Kind::Number { min: 500, max: 15_000 },
    target: Target::Group { default: "5000" },
};
const TIMEOUT: Key = Key {
    name: "share.session.timeout.ms",
    kind: Kind::Number { min: 20_000, max: 600_000 },
    target: Target::Group { default: "45000" },
};

/// All configs, ordered by name.
const KEYS: [Key; 7] = [
    RESET,
    Key {
        name: "share.delivery.count.limit",
        kind: Kind::Number { min: 1, max: 1000 },
        target: Target::Queue("attempts_max"),
    },
    INTERVAL,
    Key { name: "share.isolation.level", kind: Kind::Isolation, target: Target::Group { default: "read_committed" } },
    Key {
        name: "share.partition.max.record.locks",
        kind: Kind::Number { min: 10, max: 100_000 },
        target: Target::Queue("unsettled_max"),
    },
    Key {
        name: "share.record.lock.duration.ms",
        kind: Kind::Number { min: 1000, max: 3_600_000 },
        target: Target::Queue("lock_ms"),
    },
    TIMEOUT,
];

/// The effective value of a config.
#[derive(Debug)]
pub struct InForce {
    pub name: &'static str,
    pub value: String,
    pub is_default: bool,
}

/// Where a new queue starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Start {
    Earliest,
    Latest,
    Ago(Duration),
}

struct Key {
    name: &'static str,
    kind: Kind,
    target: Target,
}

enum Kind {
    Start,
    Isolation,
    Number { min: u32, max: u32 },
}

enum Target {
    Group {
        default: &'static str,
    },
    /// The key of a queue config.
    Queue(&'static str),
}

pub fn names() -> impl Iterator<Item = &'static str> {
    KEYS.iter().map(|key| key.name)
}

pub fn heartbeat_interval(node: &Node, group: Option<&ShareGroup>) -> Duration {
    Duration::from_millis(INTERVAL.value(node, group).parse().unwrap_or_default())
}

pub fn session_timeout(node: &Node, group: Option<&ShareGroup>) -> Duration {
    Duration::from_millis(TIMEOUT.value(node, group).parse().unwrap_or_default())
}

/// Lists the configs of a group. If all its queues agree on a value, that is shown, since operators can alter them.
pub fn describe(node: &Node, permit: &Permit<DescribeGroup>) -> Vec<InForce> {
    let state = node.metadata.state().borrow().clone();
    let group = state.share_group(permit.target());
    let in_force = |key: &Key| {
        let value = group.and_then(|group| key.of_queues(&state, group)).unwrap_or_else(|| key.value(node, group));
        InForce { name: key.name, is_default: key.stored(group).is_none() && value == key.value(node, None), value }
    };
    KEYS.iter().map(in_force).collect()
}

/// Sets or resets configs of a group, and the corresponding ones of its queues.
pub async fn alter(
    node: &Node,
    access: &Access,
    name: &GroupId,
    changes: &BTreeMap<&str, Option<&str>>,
    validate_only: bool,
) -> Result<(), v1::Error> {
    let permit = access.permit::<AlterGroup>(name.clone())?;
    let state = node.metadata.state().borrow().clone();
    let mut configs = state.share_group(name).map_or_default(|group| group.configs.clone());
    for (name, value) in changes {
        let key = KEYS.iter().find(|key| key.name == *name).ok_or_else(|| {
            invalid(format!("{name} cannot be set; the configs of a group are {}", Vec::from_iter(names()).join(", ")))
        })?;
        match value {
            Some(value) => configs.insert(key.name.to_owned(), key.checked(value.trim())?),
            None => configs.remove(key.name),
        };
    }
    let mut command = edited(node, &state, name, |group| group.configs = configs);
    let changed = KEYS.iter().filter(|key| changes.contains_key(key.name));
    let configs: Vec<_> = changed.filter_map(|key| key.for_queue(node, command.after.as_ref())).collect();
    let mut queues = command.after.as_ref().map_or_default(|group| group.queues.clone());
    // The first member will adopt the queue of the group's name, as it is.
    if let Some(queue) = state.queue(name).filter(|queue| queue.configs.share_group().is_none()) {
        let unused = ShareQueue { name: name.clone(), is_created: false, created_by: None };
        queues.entry(queue.topic_id).or_insert(unused);
    }
    for (topic_id, queue) in queues.iter().filter(|_| !configs.is_empty()) {
        authorize(access, &permit, queue)?;
        describe::topic::<ReadTopic>(&state, access, &TopicSelector::Id(*topic_id))?;
        command.put.push(PutQueue {
            name: queue.name.clone(),
            topic_id: *topic_id,
            starts: Vec::new(),
            dead_letter_topic: None,
            configs: configs.clone(),
            owner: None,
        });
    }
    command.after.take_if(|group| group.configs.is_empty() && group.queues.is_empty());
    change::apply(node, &permit, &MetadataCommand::ChangeShareGroup(command), validate_only).await
}

pub(super) fn start(group: Option<&ShareGroup>) -> Start {
    RESET.stored(group).and_then(Start::parse).unwrap_or(Start::Latest)
}

/// Returns the configs of a queue that a group creates. As in Kafka, it retries at once, and does not delay retention.
pub(super) fn of_new_queue(node: &Node, name: &GroupId, group: Option<&ShareGroup>) -> Vec<ConfigChange> {
    let zero = |key: &str| ConfigChange { key: key.to_owned(), value: Some("0".to_owned()) };
    KEYS.iter()
        .filter_map(|key| key.for_queue(node, group))
        .chain(["backoff_ms", "retention_hold_ms"].map(zero))
        .chain([ConfigChange { key: "share_group".to_owned(), value: Some(name.to_string()) }])
        .collect()
}

impl Key {
    fn stored<'a>(&self, group: Option<&'a ShareGroup>) -> Option<&'a str> {
        group?.configs.get(self.name).map(String::as_str)
    }

    fn value(&self, node: &Node, group: Option<&ShareGroup>) -> String {
        match (self.stored(group), &self.target) {
            (Some(value), _) | (None, &Target::Group { default: value }) => value.to_owned(),
            (None, Target::Queue("lock_ms")) => node.config.kafka_share_lock.as_millis().to_string(),
            (None, Target::Queue(name)) => {
                QUEUE_CONFIGS.iter().find(|key| key.name == *name).map_or("", |key| key.default).to_owned()
            }
        }
    }

    fn for_queue(&self, node: &Node, group: Option<&ShareGroup>) -> Option<ConfigChange> {
        let Target::Queue(name) = self.target else { return None };
        let key = QUEUE_CONFIGS.iter().find(|key| key.name == name)?;
        Some(ConfigChange { key: name.to_owned(), value: Some(self.value(node, group)).filter(|it| it != key.default) })
    }

    /// Returns the value that all queues of a group have.
    fn of_queues(&self, state: &MetadataState, group: &ShareGroup) -> Option<String> {
        let Target::Queue(name) = self.target else { return None };
        let key = QUEUE_CONFIGS.iter().find(|key| key.name == name)?;
        let queues = group.queues.values().filter_map(|queue| state.queue(&queue.name));
        let values: BTreeSet<_> = queues.map(|queue| queue.configs.in_force(key)).collect();
        values.first().filter(|_| values.len() == 1).map(|value| (*value).to_owned())
    }

    fn checked(&self, value: &str) -> Result<String, v1::Error> {
        let expected = match self.kind {
            Kind::Start if Start::parse(value).is_some() => return Ok(value.to_owned()),
            Kind::Start => "latest, earliest, or a duration such as by_duration:P1DT12H".to_owned(),
            Kind::Isolation if value == "read_committed" => return Ok(value.to_owned()),
            Kind::Isolation => "read_committed, because queues deliver only committed records".to_owned(),
            Kind::Number { min, max } => match value.parse::<u32>() {
                Ok(number) if (min..=max).contains(&number) => return Ok(number.to_string()),
                _ => format!("a number from {min} to {max}"),
            },
        };
        Err(invalid(format!("{} must be {expected}", self.name)))
    }
}

impl Start {
    fn parse(text: &str) -> Option<Self> {
        match text {
            "earliest" => Some(Self::Earliest),
            "latest" => Some(Self::Latest),
            _ => duration(&text.strip_prefix("by_duration:")?.to_ascii_uppercase()).map(Self::Ago),
        }
    }
}

/// Parses `PnDTnHnMn.nS` of ISO 8601. A day has 24 hours, as in Java.
fn duration(text: &str) -> Option<Duration> {
    let text = text.strip_prefix('P').filter(|rest| !rest.is_empty())?;
    let (days, time) = text.split_once('D').unwrap_or(("0", text));
    let time: SignedDuration = if time.is_empty() { SignedDuration::ZERO } else { format!("P{time}").parse().ok()? };
    Duration::from_secs(24 * 60 * 60).checked_mul(days.parse().ok()?)?.checked_add(time.try_into().ok()?)
}

fn invalid(message: String) -> v1::Error {
    v1::Error::new(ErrorCode::InvalidConfig, message)
}
