//! Plans the changes of schedules.

use bytes::Bytes;
use tidelog_broker::schedules::definition::{canonical_schedule, check_task_size, next_ticks};
use tidelog_client::{Record, Schedule};
use tidelog_command::terminal::listed;
use tidelog_command::views::queues::NONE;
use tidelog_command::views::text::hex;
use tidelog_proto::api::v1;
use tidelog_proto::text::Timestamp;
use tidelog_raft::metadata::TopicConfigKey;

use super::current::Current;
use super::file::{self, Content, Problem};
use super::plan::{Call, Difference, Plan, Subject};

/// How many ticks are shown, so that a misread expression is noticed.
const SHOWN_TICKS: usize = 3;

/// Plans the schedules. `current` already has the queues of the file.
pub(super) fn plan(file: &file::File, current: &Current, now_ms: i64, plan: &mut Plan) {
    for (queue_name, queue) in &file.queues {
        let owner = Subject::new("queue", queue_name);
        let existing = &current.queues[&owner.name].schedules;
        let names = existing.iter().map(|listed| listed.schedule.name.as_str());
        plan.keep(&owner, "schedules", names.filter(|name| !queue.schedules.contains_key(*name)));
        let policy = current.topic_config(queue.topic.get_ref(), TopicConfigKey::CleanupPolicy).unwrap_or_default();
        for (name, written) in &queue.schedules {
            let subject =
                Subject { name: format!("{}/{}", owner.name, name.get_ref()), ..Subject::new("schedule", name) };
            let old = existing.iter().find(|listed| listed.schedule.name == *name.get_ref());
            match read(&subject, &owner.name, name.get_ref(), written) {
                Err(problem) => plan.problems.push(problem),
                Ok(_) if old.is_some_and(|old| !old.has_task) => {
                    plan.refuse(&subject, "to compare its task, you need the permission read on the queue's topic");
                }
                Ok(schedule) if old.is_some_and(|old| old.schedule == schedule) => {
                    if let Some(reason) = old.and_then(|old| old.suspension.as_ref()) {
                        let advice = "to take it over, run: tidelog queue schedule create";
                        plan.notes.push(format!("{subject} stays suspended: {reason}; {advice}"));
                    }
                }
                Ok(schedule) if schedule.key.is_none() && policy.contains("compact") => {
                    plan.refuse(&subject, "the queue's topic is compacted, so the task needs a key");
                }
                Ok(schedule) => {
                    let mut differences = differences(old.map(|old| &old.schedule), &schedule);
                    let ticks = next_ticks(&schedule.cron, &schedule.time_zone, now_ms, SHOWN_TICKS);
                    differences.push(Difference::added("next_ticks", listed(ticks.into_iter().map(Timestamp))));
                    let call = Call::PutSchedule { queue: owner.name.clone(), schedule, is_new: old.is_none() };
                    plan.add(&subject, differences, call);
                }
            }
        }
    }
}

/// Checks a schedule, and returns it as brokers would list it.
fn read(subject: &Subject, queue: &str, name: &str, written: &file::Schedule) -> Result<Schedule, Problem> {
    let bytes = |content: &Option<Content>| content.as_ref().map(|content| content.0.clone());
    let headers = written.headers.iter().map(|it| v1::RecordHeader { key: it.key.clone(), value: bytes(&it.value) });
    let task = v1::Record {
        key: bytes(&written.key),
        value: bytes(&written.value),
        headers: headers.collect(),
        ..v1::Record::default()
    };
    check_task_size(&task).map_err(|error| subject.problem(error))?;
    let request = v1::Schedule {
        name: name.to_owned(),
        cron: written.cron.get_ref().clone(),
        time_zone: written.time_zone.as_ref().map_or_default(|zone| zone.get_ref().clone()),
        task: Some(task.clone()),
    };
    let stored =
        canonical_schedule(queue, request).map_err(|error| match (error.field.as_deref(), &written.time_zone) {
            (Some("cron"), _) => subject.at(&written.cron).problem(&error.message),
            (Some("time_zone"), Some(zone)) => subject.at(zone).problem(&error.message),
            _ => subject.problem(&error.message),
        })?;
    let mut schedule = Schedule::new(name, stored.cron, Record::to("")).time_zone(stored.time_zone);
    schedule.key = task.key;
    schedule.value = task.value;
    schedule.headers = task.headers.into_iter().map(|header| (header.key, header.value)).collect();
    Ok(schedule)
}

fn differences(old: Option<&Schedule>, new: &Schedule) -> Vec<Difference> {
    let before = old.map(fields);
    let differences = fields(new).into_iter().enumerate().filter_map(|(place, (field, new))| match &before {
        Some(before) => (before[place].1 != new).then(|| Difference::changed(field, &before[place].1, new)),
        None => (new != NONE).then(|| Difference::added(field, new)),
    });
    differences.collect()
}

/// Returns the name and the text of each field.
fn fields(schedule: &Schedule) -> [(&'static str, String); 5] {
    let text = |bytes: &Option<Bytes>| match bytes {
        Some(bytes) => str::from_utf8(bytes).map_or_else(|_| hex(bytes), |text| format!("{text:?}")),
        None => NONE.to_owned(),
    };
    let headers = listed(schedule.headers.iter().map(|(key, value)| format!("{key}={}", text(value))));
    [
        ("cron", schedule.cron.clone()),
        ("time_zone", schedule.time_zone.clone()),
        ("key", text(&schedule.key)),
        ("value", text(&schedule.value)),
        ("headers", if schedule.headers.is_empty() { NONE.to_owned() } else { headers }),
    ]
}
