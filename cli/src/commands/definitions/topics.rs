//! Plans the changes of topics.

use tidelog_client::{ConfigChange, NewTopic, TopicName};

use super::configs::{self, Settings, Wanted};
use super::current::{self, Current};
use super::file;
use super::plan::{Call, Difference, Plan, Subject};
use crate::commands::topic::configs::short_retention;
use crate::topic_configs::{Cleanup, Limit};

/// The config that limits how long queues keep records beyond retention.
pub(super) const HOLD_MAX: &str = "queue_hold_max_ms";

pub(super) fn plan(file: &file::File, current: &mut Current, plan: &mut Plan) {
    for (name, topic) in &file.topics {
        let subject = Subject::new("topic", name);
        if let Err(error) = TopicName::new(subject.name.as_str()) {
            plan.refuse(&subject, error);
            continue;
        }
        let wanted = configs::read(&subject, &topic.configs, configs::of_topic, plan);
        match current.topics.get_mut(&subject.name) {
            Some(existing) if existing.is_internal => plan.refuse(&subject, "the brokers manage this topic"),
            Some(existing) => {
                resize(&subject, topic, existing, plan);
                alter(&subject, &wanted, &mut existing.settings, plan);
            }
            None => {
                create(&subject, topic, &wanted, plan);
                let mut created = current::Topic::default();
                created.settings.effective.clone_from(&current.topic_defaults);
                created.settings.set(&wanted);
                current.topics.insert(subject.name, created);
            }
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
        let reason = format!("its replication factor is {}, and apply does not move replicas", existing.replicas);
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
    plan.keep(subject, "configs", settings.own.keys().filter(|key| !wanted.contains_key(*key)));
    let before = settings.clone();
    let (changed, differences) = settings.set(wanted);
    if changed.is_empty() {
        return;
    }
    let cleanup = |settings: &Settings| Cleanup::parse(|key| settings.get(key));
    let Some((old, new)) = cleanup(&before).zip(cleanup(settings)) else {
        return plan.refuse(subject, "to compare its configs, you need the permission describe-configs on it");
    };
    let hold = |settings: &Settings| Limit::parse(HOLD_MAX, settings.get(HOLD_MAX)?);
    if new.widened(old) != new || hold(settings) < hold(&before) {
        let of_cleanup = new.changes_from(old);
        let causes: Vec<_> =
            changed.iter().filter(|(key, _)| of_cleanup.contains_key(*key) || *key == HOLD_MAX).collect();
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
