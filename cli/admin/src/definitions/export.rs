//! `tidelog export`.

use clap::{Args, ValueEnum};
use serde_json::json;
use tidelog_client::{QueueError, Rule, Schedule};
use tidelog_command::error::{CommandError, DefinitionsError};
use tidelog_command::options::{Options, Outcome};
use tidelog_command::session::{Connection, running};
use tidelog_command::terminal::note;
use tidelog_command::views::queues::NONE;
use tidelog_proto::queue::DLQ_SUFFIX;
use tidelog_proto::security::AMQP_TOPIC;

use super::configs;
use super::current::{self, Current};
use super::file::{self, Content, File, Header, Named, Start, Text, unplaced};
use super::queues::{STATES, initial_configs};

/// Print topics, queues, schedules and access rules as a file for `tidelog apply`.
///
/// The file has what people define. It has no records, passwords or tokens, no pauses, and no queues that belong to AMQP
/// or to share groups. Of the configs, it has those that are set on a topic or queue itself.
#[derive(Clone, Debug, Args)]
#[command(after_help = "Examples:
  tidelog export > cluster.toml
  tidelog export --only topics,queues")]
pub struct Export {
    /// Parts to print; all by default. Queues include their schedules.
    #[arg(long, value_enum, value_name = "PART,...", value_delimiter = ',')]
    only: Vec<Part>,
    #[command(flatten)]
    connection: Connection,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Part {
    Topics,
    Queues,
    Access,
}

impl Export {
    pub fn run(self, options: Options) -> Result<Outcome, CommandError> {
        running::run(async {
            let client = self.connection.connect().await?;
            let includes = |part| self.only.is_empty() || self.only.contains(&part);
            let mut current = Current::default();
            // In this order, the file has the topic of a queue that is created meanwhile.
            if includes(Part::Queues) {
                current.read_queues(&client, |_| true).await?;
            }
            if includes(Part::Topics) {
                current.read_topics(&client.admin(), |_| true).await?;
                // AMQP clients may have declared further queues meanwhile.
                let queues = client.queue_details().await.map_err(QueueError::Call)?;
                for queue in queues.iter().filter(|queue| queue.owns_topic) {
                    current.topics.remove(&queue.listing.topic);
                }
            }
            if includes(Part::Access) {
                let read = current.read_access(&client.admin()).await;
                read.inspect_err(|_| note("to leave out the access rules, add --only topics,queues"))?;
            }
            if current.topics.contains_key(AMQP_TOPIC) {
                note("the queues of AMQP clients are left out; to copy them, run tidelog amqp import before apply");
            }
            omit_managed(&mut current);
            let file = to_file(current)?;
            let text = toml::to_string_pretty(&file).expect("TOML has a form for each field");
            options.print_line(text.trim_end(), || json!({ "type": "definitions", "definitions": file }))
        })
    }
}

/// Removes the queues that AMQP clients and share groups define, and the topics that end with them. A queue with
/// schedules stays, because people define those.
fn omit_managed(current: &mut Current) {
    for queue in current.queues.values().filter(|queue| queue.owns_topic) {
        current.topics.remove(&queue.topic);
    }
    let is_managed = |queue: &current::Queue| {
        queue.managed_by.is_some() || queue.settings.get("share_group").is_some_and(|group| group != NONE)
    };
    let omitted = current.queues.extract_if(.., |_, queue| is_managed(queue) && queue.schedules.is_empty());
    for (name, _) in omitted.collect::<Vec<_>>() {
        current.queues.remove(&format!("{name}{DLQ_SUFFIX}"));
    }
}

fn to_file(current: Current) -> Result<File, DefinitionsError> {
    let mut file = File::default();
    for (name, topic) in current.topics.into_iter().filter(|(_, topic)| !topic.is_internal) {
        if topic.settings.effective.is_empty() {
            let permission = format!("describe-configs on topic:{name}");
            return Err(DefinitionsError::Hidden { what: format!("the configs of topic {name}"), permission });
        }
        let written = file::Topic {
            partitions: Some(unplaced(topic.partitions)),
            // A topic that waits for brokers was created with the default.
            replicas: topic.replicas_wanted.is_none().then(|| unplaced(topic.replicas)),
            configs: configs::write(&topic.settings.own, configs::of_topic),
        };
        file.topics.insert(unplaced(name), written);
    }
    for (name, queue) in current.queues {
        let written = to_queue(&name, queue)?;
        // The brokers create the queues of dead letters.
        if !name.ends_with(DLQ_SUFFIX) || !written.configs.is_empty() || !written.schedules.is_empty() {
            file.queues.insert(unplaced(name), written);
        }
    }
    for (name, role) in current.roles.into_iter().filter(|(_, role)| !role.is_built_in) {
        file.roles.insert(unplaced(name), file::Rules { rules: texts(&role.rules) });
    }
    for (name, user) in current.users {
        let roles = user.roles.into_iter().map(unplaced).collect();
        file.users.insert(unplaced(name), file::User { roles, rules: texts(&user.rules) });
    }
    file.all_users = (!current.common_rules.is_empty()).then(|| file::Rules { rules: texts(&current.common_rules) });
    Ok(file)
}

fn to_queue(name: &str, mut queue: current::Queue) -> Result<file::Queue, DefinitionsError> {
    let mut schedules = Named::new();
    for listed in queue.schedules {
        if !listed.has_task {
            let permission = format!("read on topic:{}", queue.topic);
            return Err(DefinitionsError::Hidden { what: format!("the schedules of queue {name}"), permission });
        }
        let Schedule { name, cron, time_zone, key, value, headers, .. } = listed.schedule;
        let written = file::Schedule {
            cron: unplaced(cron),
            time_zone: Some(unplaced(time_zone)),
            key: key.map(Content),
            value: value.map(Content),
            headers: headers.into_iter().map(|(key, value)| Header { key, value: value.map(Content) }).collect(),
        };
        schedules.insert(unplaced(name), written);
    }
    let initial = initial_configs(name);
    let is_managed = queue.managed_by.is_some();
    let is_defined = |key: &String| !is_managed && !STATES.contains(&key.as_str());
    queue.settings.own.retain(|key, value| is_defined(key) && initial.get(key) != Some(&*value));
    let dead_letter_topic = queue.dead_letter_topic.unwrap_or_else(|| NONE.to_owned());
    Ok(file::Queue {
        topic: unplaced(queue.topic),
        dead_letter_topic: (!is_managed).then(|| unplaced(dead_letter_topic)),
        start: Start::default(),
        configs: configs::write(&queue.settings.own, configs::of_queue),
        schedules,
    })
}

fn texts(rules: &[Rule]) -> Vec<Text> {
    rules.iter().map(|rule| unplaced(rule.to_string())).collect()
}
