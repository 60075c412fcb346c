//! Plans the changes of queues. Brokers have no dry run for these, so the plan repeats their checks.

use std::collections::BTreeSet;

use tidelog_client::{QueueStart, TopicName};
use tidelog_command::losses::readers::may_be_stricter;
use tidelog_command::topic_configs::{Configs, Limit};
use tidelog_command::views::queues::NONE;
use tidelog_proto::queue::{DLQ_QUEUE, DLQ_SUFFIX};

use super::configs::{self, Settings, Wanted, with_unit};
use super::current::{self, Current};
use super::file::{self, Start};
use super::plan::{Call, Difference, Plan, Subject};
use super::topics::HOLD_MAX;

/// The configs that hold a passing state of a queue, and are no part of its definition.
pub(super) const STATES: [&str; 2] = ["amqp_bound", "paused"];

pub(super) fn plan(file: &file::File, current: &mut Current, plan: &mut Plan) {
    // In the order of names, a queue comes before the queue of its dead letters.
    for (name, queue) in &file.queues {
        let subject = Subject::new("queue", name);
        let wanted = configs::read(&subject, &queue.configs, configs::of_queue, plan);
        if let Some(protocol) = current.queues.get(&subject.name).and_then(|queue| queue.managed_by.as_ref()) {
            // A table with only a topic and schedules asks for no change of the queue itself.
            if !wanted.is_empty() || queue.dead_letter_topic.is_some() {
                plan.skip(&subject, &format!("clients and policies of {protocol} define it"));
            }
            continue;
        }
        check_hold(&subject, queue.topic.get_ref(), &wanted, current, plan);
        let planned = match current.queues.get(&subject.name).cloned() {
            Some(mut existing) => {
                alter(&subject, &wanted, &mut existing, plan);
                compare_topics(&subject, queue, &mut existing, current, plan);
                existing
            }
            None => create(&subject, queue, &wanted, current, plan),
        };
        current.queues.insert(subject.name, planned);
    }
}

/// Returns the configs with which brokers create a queue of this name: none, unless it holds dead letters.
pub(super) fn initial_configs(queue: &str) -> Configs {
    let Some(source) = queue.strip_suffix(DLQ_SUFFIX) else { return Configs::new() };
    let filter = format!(r#"header["{DLQ_QUEUE}"] == "{source}""#);
    let configs = [("attempts_max", NONE), ("filter", &filter), ("retention_hold_ms", "0")];
    configs.into_iter().filter_map(|(key, value)| configs::of_queue(key, value.to_owned()).ok()).collect()
}

fn create(
    subject: &Subject,
    queue: &file::Queue,
    wanted: &Wanted,
    current: &mut Current,
    plan: &mut Plan,
) -> current::Queue {
    let topic = queue.topic.get_ref().clone();
    let usual = format!("{}{DLQ_SUFFIX}", subject.name);
    let letters = queue.dead_letter_topic.as_ref().map_or(&usual, |name| name.get_ref());
    let dead_letter_topic = Some(letters.clone()).filter(|name| name != NONE);
    if subject.name.is_empty() || TopicName::new(usual.as_str()).is_err() {
        plan.refuse(subject, "the name of a queue has 1 to 245 letters, digits, dots, hyphens and underscores");
    } else if subject.name.ends_with(DLQ_SUFFIX) {
        plan.refuse(subject, "the suffix .dlq is reserved for the queues of dead letters");
    } else if current.groups.contains(&subject.name) {
        plan.refuse(subject, "a consumer group has this name");
    } else if current.topics.get(&topic).is_none_or(|topic| topic.is_internal) {
        plan.refuse(&subject.at(&queue.topic), format!("neither the file nor the cluster has a topic {topic} for it"));
    } else if dead_letter_topic.is_some() {
        let named = queue.dead_letter_topic.as_ref().map(|name| subject.at(name));
        add_dead_letters(named.as_ref().unwrap_or(subject), &topic, letters, current, plan);
    }
    // Programs may write to a new topic before its queue exists.
    let is_topic_new = current.topics.get(&topic).is_some_and(|topic| !topic.exists);
    let (start, start_text) = match queue.start {
        Start::Latest if !is_topic_new => (QueueStart::Latest, "latest"),
        Start::Latest | Start::Earliest => (QueueStart::Earliest, "earliest"),
    };
    let mut differences = vec![
        Difference::added("topic", &topic),
        Difference::added("start", start_text),
        Difference::added("dead_letter_topic", letters),
    ];
    let mut created = current::Queue {
        topic: topic.clone(),
        dead_letter_topic: dead_letter_topic.clone(),
        ..current::Queue::default()
    };
    let (configs, of_configs) = created.settings.set(wanted);
    differences.extend(of_configs);
    plan.add(subject, differences, Call::CreateQueue { topic, dead_letter_topic, start, configs });
    created
}

fn alter(subject: &Subject, wanted: &Wanted, queue: &mut current::Queue, plan: &mut Plan) {
    if let Some(reason) = &queue.suspension {
        let advice = format!("to take it over, run: tidelog queue alter {} --owner USER", subject.name);
        plan.notes.push(format!("{subject} is suspended: {reason}; {advice}"));
    }
    let initial = initial_configs(&subject.name);
    let unlisted = queue.settings.own.keys().filter(|key| !wanted.contains_key(*key) && !initial.contains_key(*key));
    plan.keep(subject, "configs", unlisted.filter(|key| !STATES.contains(&key.as_str())));
    for (key, value) in wanted.iter().filter(|(key, value)| may_lose(queue, key, value.get_ref())) {
        let reason = format!(
            "this change can drop records or results, which apply never does; to make it, run: tidelog queue alter {} \
             -c '{key}={}'",
            subject.name,
            value.get_ref().replace('\'', r"'\''")
        );
        plan.refuse(&subject.at(value), reason);
    }
    let (changed, differences) = queue.settings.set(wanted);
    if !changed.is_empty() {
        plan.add(subject, differences, Call::AlterQueue(changed));
    }
}

/// Checks whether a queue may lose some of what it has now if a config gets a new value.
fn may_lose(queue: &current::Queue, key: &str, new: &str) -> bool {
    let Some(old) = queue.settings.get(key).filter(|_| queue.exists) else { return false };
    match key {
        "attempts_max" if queue.dead_letter_topic.is_some() => false,
        "result_retention_ms" => Limit::of_queue(key, new) < Limit::of_queue(key, old),
        _ => may_be_stricter(key, old, new),
    }
}

/// Compares the topic and the dead-letter topic of a queue. Only a missing dead-letter topic can be changed.
fn compare_topics(
    subject: &Subject,
    queue: &file::Queue,
    existing: &mut current::Queue,
    current: &mut Current,
    plan: &mut Plan,
) {
    if *queue.topic.get_ref() != existing.topic {
        plan.refuse(&subject.at(&queue.topic), format!("its topic is {}, and cannot be changed", existing.topic));
    }
    let Some(letters) = &queue.dead_letter_topic else { return };
    let subject = subject.at(letters);
    let letters = letters.get_ref();
    match existing.dead_letter_topic.as_deref() {
        old if old.unwrap_or(NONE) == letters => {}
        Some(old) => plan.refuse(&subject, format!("it keeps its dead-letter topic {old} until that topic is deleted")),
        None if subject.name.ends_with(DLQ_SUFFIX) => {
            plan.refuse(&subject, "a queue of dead letters has none of its own");
        }
        None => {
            add_dead_letters(&subject, &existing.topic, letters, current, plan);
            existing.dead_letter_topic = Some(letters.clone());
            let difference = Difference::changed("dead_letter_topic", NONE, letters);
            plan.add(&subject, vec![difference], Call::AttachDeadLetterTopic(letters.clone()));
        }
    }
}

/// Checks the dead-letter topic for a queue on `source`, and notes the topic and the queue that brokers create for it.
fn add_dead_letters(subject: &Subject, source: &str, letters: &str, current: &mut Current, plan: &mut Plan) {
    if let Err(error) = TopicName::new(letters) {
        plan.refuse(subject, format!("dead_letter_topic: {error}"));
    } else if leads_to(current, letters, source) {
        plan.refuse(subject, format!("dead letters in {letters} would return to its topic"));
    } else if current.topics.entry(letters.to_owned()).or_default().is_internal {
        plan.refuse(subject, format!("the brokers manage topic {letters}"));
    }
    let name = format!("{}{DLQ_SUFFIX}", subject.name);
    let settings = Settings { own: initial_configs(&name), ..Settings::default() };
    current.queues.insert(name, current::Queue { topic: letters.to_owned(), settings, ..current::Queue::default() });
}

/// Checks whether a chain of queues can dead-letter a record from one topic into another.
fn leads_to(current: &Current, from: &str, to: &str) -> bool {
    let mut seen = BTreeSet::from([from]);
    let mut left = vec![from];
    while let Some(topic) = left.pop() {
        let readers = current.queues.values().filter(|queue| queue.topic == topic);
        left.extend(readers.filter_map(|queue| queue.dead_letter_topic.as_deref()).filter(|next| seen.insert(*next)));
    }
    seen.contains(to)
}

/// Refuses to raise a queue's hold on retention beyond what its topic allows.
fn check_hold(subject: &Subject, topic: &str, wanted: &Wanted, current: &Current, plan: &mut Plan) {
    const HOLD: &str = "retention_hold_ms";
    let Some((hold, allowed)) = wanted.get(HOLD).zip(current.topic_config(topic, HOLD_MAX)) else { return };
    let before = current.queues.get(&subject.name).and_then(|queue| Limit::of_queue(HOLD, queue.settings.get(HOLD)?));
    if Limit::of_queue(HOLD, hold.get_ref()) > Limit::of_topic(HOLD_MAX, allowed).max(before) {
        let allowed = with_unit(HOLD_MAX.as_str(), allowed);
        let reason = format!("{HOLD} exceeds {HOLD_MAX} of topic {topic}, which is {allowed}");
        plan.refuse(&subject.at(hold), reason);
    }
}
