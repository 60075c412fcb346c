//! Plans the changes of topics.

use std::collections::BTreeMap;

use tidelog_client::{ConfigChange, NewTopic, TopicName};
use tidelog_command::topic_configs::{Cleanup, Configs, keeps_less};
use tidelog_command::views::queues::NONE;
use tidelog_proto::queue::DLQ_SUFFIX;
use tidelog_raft::metadata::{TopicConfigKey, dead_letter_configs};

use super::configs::{self, Settings, Wanted};
use super::current::{self, Current};
use super::file;
use super::plan::{Call, Difference, Plan, Subject};
use crate::topic::configs::short_retention;

/// The config that limits how long queues keep records beyond retention.
pub(super) const HOLD_MAX: TopicConfigKey = TopicConfigKey::QueueHoldMaxMs;

pub(super) fn plan(file: &file::File, current: &mut Current, plan: &mut Plan) {
    let of_dead_letters = dead_letter_topics(file, current);
    for (name, topic) in &file.topics {
        let subject = Subject::new("topic", name);
        if let Err(error) = TopicName::new(subject.name.as_str()) {
            plan.refuse(&subject, error);
            continue;
        }
        let safeguards = of_dead_letters.get(&subject.name).copied().map_or_default(safeguards);
        let mut wanted = configs::read(&subject, &topic.configs, configs::of_topic, plan);
        match current.topics.get_mut(&subject.name) {
            Some(existing) if existing.is_internal => plan.refuse(&subject, "the brokers manage this topic"),
            Some(existing) => {
                resize(&subject, topic, existing, plan);
                let own = existing.settings.own.iter().filter(|(key, value)| safeguards.get(*key) != Some(*value));
                plan.keep(&subject, "configs", own.map(|(key, _)| key).filter(|key| !wanted.contains_key(*key)));
                alter(&subject, &wanted, &mut existing.settings, plan);
            }
            None => {
                add_safeguards(&mut wanted, &safeguards, &current.topic_defaults);
                create(&subject, topic, &wanted, plan);
                let mut created = current::Topic::default();
                created.settings.effective.clone_from(&current.topic_defaults);
                created.settings.set(&wanted);
                current.topics.insert(subject.name, created);
            }
        }
    }
}

/// Returns the dead-letter topics of the file's queues, each with the largest batch of its sources.
fn dead_letter_topics(file: &file::File, current: &Current) -> BTreeMap<String, u64> {
    let mut topics = BTreeMap::<String, u64>::new();
    for (name, queue) in &file.queues {
        let topic = match &queue.dead_letter_topic {
            Some(topic) => topic.get_ref().clone(),
            None => format!("{}{DLQ_SUFFIX}", name.get_ref()),
        };
        let largest = topics.entry(topic).or_default();
        *largest = batch_bytes_max(&queue.topic, file, current).unwrap_or(0).max(*largest);
    }
    topics.remove(NONE);
    topics
}

/// Returns the limit that a topic has once the file is applied.
fn batch_bytes_max(name: &file::Text, file: &file::File, current: &Current) -> Option<u64> {
    let key = TopicConfigKey::BatchBytesMax;
    let subject = Subject::new("topic", name);
    // Invalid configs are reported with their topic.
    let read = |topic: &file::Topic| configs::read(&subject, &topic.configs, configs::of_topic, &mut Plan::default());
    let wanted = file.topics.get(name).map_or_default(read);
    let limit = wanted.get(key.as_str()).map(|it| it.get_ref().as_str()).or(current.topic_config(&subject.name, key));
    limit.or(current.topic_defaults.get(key.as_str()).map(String::as_str))?.parse().ok()
}

/// Returns the configs with which brokers create a dead-letter topic, so that no default refuses or removes a letter.
fn safeguards(source_bytes_max: u64) -> Configs {
    dead_letter_configs(source_bytes_max).iter().map(|(key, value)| (key.to_string(), value.to_string())).collect()
}

/// Adds the safeguards that the file does not set. A longer retention of the cluster stays.
fn add_safeguards(wanted: &mut Wanted, safeguards: &Configs, defaults: &Configs) {
    let retention = TopicConfigKey::RetentionMs;
    for (key, value) in safeguards {
        let default = defaults.get(key).map(String::as_str);
        if key != retention.as_str() || !keeps_less(retention, Some(value), default) {
            wanted.entry(key.clone()).or_insert_with(|| file::unplaced(value.clone()));
        }
    }
}

fn create(subject: &Subject, topic: &file::Topic, wanted: &Wanted, plan: &mut Plan) {
    let mut new = NewTopic::new(&subject.name);
    let mut differences = Vec::new();
    if let Some(partitions) = &topic.partitions {
        new = new.partitions(*partitions.get_ref());
        differences.push(Difference::added("partitions", partitions.get_ref()));
    }
    if let Some(replicas) = &topic.replicas {
        new = new.replication_factor(*replicas.get_ref());
        differences.push(Difference::added("replicas", replicas.get_ref()));
    }
    let (configs, of_configs) = Settings::default().set(wanted);
    differences.extend(of_configs);
    for (key, value) in configs {
        new = new.config(key, value);
    }
    plan.add(subject, differences, Call::CreateTopic(new));
    let written: Vec<_> = topic.configs.iter().map(|(key, value)| (key.get_ref().clone(), value.to_string())).collect();
    plan.notes.extend(short_retention(&written).map(|warning| format!("{subject}: {warning}")));
}

fn resize(subject: &Subject, topic: &file::Topic, existing: &current::Topic, plan: &mut Plan) {
    if let Some(replicas) = &topic.replicas
        && *replicas.get_ref() != existing.replicas
        && Some(*replicas.get_ref()) != existing.replicas_wanted
    {
        let reason = format!(
            "its replication factor is {}, and apply does not move replicas; use tidelog topic alter -r",
            existing.replicas
        );
        plan.refuse(&subject.at(replicas), reason);
    }
    let Some(partitions) = &topic.partitions else { return };
    let subject = subject.at(partitions);
    let count = *partitions.get_ref();
    if count < existing.partitions {
        plan.refuse(&subject, format!("its partition count is {}, and cannot be lowered", existing.partitions));
    } else if count > existing.partitions {
        plan.add(
            &subject,
            vec![Difference::changed("partitions", existing.partitions, count)],
            Call::AddPartitions(count),
        );
        plan.notes.push(format!("{subject}: with more partitions, new records of a key can go to another partition"));
    }
}

fn alter(subject: &Subject, wanted: &Wanted, settings: &mut Settings, plan: &mut Plan) {
    let before = settings.clone();
    let (changed, differences) = settings.set(wanted);
    if changed.is_empty() {
        return;
    }
    let cleanup = |settings: &Settings| Cleanup::parse(|key| settings.get(key.as_str()));
    let Some((old, new)) = cleanup(&before).zip(cleanup(settings)) else {
        return plan.refuse(subject, "to compare its configs, you need the permission describe-configs on it");
    };
    let holds_less = keeps_less(HOLD_MAX, settings.get(HOLD_MAX.as_str()), before.get(HOLD_MAX.as_str()));
    if new.widened(old) != new || holds_less {
        let of_cleanup = new.changes_from(old);
        let causes: Vec<_> =
            changed.iter().filter(|(key, _)| of_cleanup.contains_key(*key) || *key == HOLD_MAX.as_str()).collect();
        let flags: Vec<_> = causes.iter().map(|(key, value)| format!("-c {key}={value}")).collect();
        let reason = format!(
            "this change can delete records, which apply never does; to see what is lost, run: tidelog topic alter {} {} \
             --dry-run",
            subject.name,
            flags.join(" ")
        );
        let first = causes.first().map(|(key, _)| subject.at(&wanted[*key]));
        return plan.refuse(first.as_ref().unwrap_or(subject), reason);
    }
    let changes = changed.into_iter().map(|(key, value)| ConfigChange::Set { key, value }).collect();
    plan.add(subject, differences, Call::AlterTopic(changes));
}
