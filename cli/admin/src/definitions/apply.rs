//! `tidelog apply`.

use std::collections::BTreeSet;
use std::path::PathBuf;

use clap::Args;
use serde_json::json;
use tidelog_client::{AdminError, Client, NewTopic, UserChange};
use tidelog_command::error::{CommandError, DefinitionsError};
use tidelog_command::flags::values;
use tidelog_command::options::{Options, Outcome};
use tidelog_command::session::{Connection, running};
use tidelog_command::terminal::{Counted, Output, note, printable};
use tidelog_command::topic_configs::Configs;
use tidelog_command::views::queues::Queues;
use tidelog_proto::queue::DLQ_SUFFIX;
use tidelog_records::clock::now_ms;

use super::current::Current;
use super::file::{File, Source};
use super::plan::{Call, Change, Plan};
use super::{access, queues, schedules, topics};
use crate::security::acl::note_if_open;

/// Create and change topics, queues, schedules and access rules to match a file.
///
/// The command checks the whole file before its first change, and prints what it changes. It never deletes: what the
/// file lacks stays, and a change that can delete records, such as a shorter retention, is refused. A second run changes
/// nothing.
#[derive(Clone, Debug, Args)]
#[command(after_help = "Examples:
  tidelog export > cluster.toml
  tidelog apply cluster.toml --dry-run
  tidelog apply cluster.toml")]
pub struct Apply {
    /// TOML file, as `tidelog export` writes it, or - for standard input.
    #[arg(value_parser = values::path())]
    file: PathBuf,
    /// Check the file and print the changes, but make none.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    connection: Connection,
}

impl Apply {
    pub fn run(self, options: Options) -> Result<Outcome, CommandError> {
        let source = Source::read(&self.file)?;
        let file = source.parse()?;
        if file.topics.is_empty() && file.queues.is_empty() && !file.has_access() {
            note(format_args!("{} defines nothing", source.name));
        }
        running::run(async {
            let client = self.connection.connect().await?;
            let plan = make_plan(&client, &file).await?;
            if !plan.problems.is_empty() {
                return Err(source.refusal(plan.problems));
            }
            plan.notes.iter().for_each(|text| note(printable(text)));
            if plan.changes.iter().any(|change| matches!(change.call, Call::AddRules(..))) {
                note_if_open(&client.admin()).await;
            }
            let mut output = Output::new(options.output);
            self.carry_out(&client, &source, &plan, &mut output).await?;
            output.finish().map(|()| Outcome::Done)
        })
    }

    /// Prints each change once it is made.
    async fn carry_out(
        &self,
        client: &Client,
        source: &Source,
        plan: &Plan,
        output: &mut Output,
    ) -> Result<(), CommandError> {
        let Plan { changes, extras, skipped, .. } = plan;
        let planned = changes.len();
        for (done, change) in changes.iter().enumerate() {
            let subject = &change.subject;
            if !self.dry_run
                && let Err(error) = make(client, change).await
            {
                let place = source.place(subject.position);
                return Err(DefinitionsError::Incomplete {
                    place,
                    cause: format!("{subject}: {error}"),
                    done,
                    planned,
                }
                .into());
            }
            output.line(change, || {
                json!({
                    "type": "change",
                    "action": if change.call.creates() { "create" } else { "alter" },
                    "kind": subject.kind,
                    "name": subject.name,
                    "differences": change.differences,
                })
            })?;
            output.flush()?;
        }
        let counted = Counted(planned as u64, "change", "changes");
        let text = match planned {
            0 => "nothing to change".to_owned(),
            _ if self.dry_run => format!("{counted} to make; nothing was changed: this was a dry run"),
            _ => format!("{counted} made"),
        };
        output.line(text, || {
            json!({
                "type": "applied",
                "change_count": planned,
                "dry_run": self.dry_run,
                "extra_count": extras.iter().map(|extra| extra.values.len()).sum::<usize>(),
                "extras": extras,
                "skipped": skipped,
            })
        })
    }
}

async fn make_plan(client: &Client, file: &File) -> Result<Plan, CommandError> {
    let mut current = read_current(client, file).await?;
    let mut plan = Plan::default();
    topics::plan(file, &mut current, &mut plan);
    let known_topics: BTreeSet<String> = current.topics.keys().cloned().collect();
    queues::plan(file, &mut current, &mut plan);
    schedules::plan(file, &current, now_ms(), &mut plan);
    // Rules come last, because they may take permissions from the caller.
    access::plan(file, &current, &mut plan);
    let admin = client.admin();
    for Change { subject, call, .. } in &plan.changes {
        let checked = match call {
            Call::CreateTopic(topic) => admin.check_topic(topic.clone()).await.map(drop),
            Call::AlterTopic(changes) => admin.check_topic_configs(&subject.name, changes.clone()).await,
            Call::AddPartitions(count) => {
                plan.notes.extend(Queues::list(client).await?.partition_warnings(&subject.name).await);
                admin.check_partitions(&subject.name, *count).await
            }
            Call::CreateQueue { dead_letter_topic: Some(topic), .. } | Call::AttachDeadLetterTopic(topic)
                if current.topics.contains_key(topic) && !known_topics.contains(topic) =>
            {
                admin.check_topic(NewTopic::new(topic).partitions(1)).await.map(drop)
            }
            _ => Ok(()),
        };
        match checked {
            Err(AdminError::Refused { error, .. }) => plan.problems.push(subject.problem(error)),
            checked => checked?,
        }
    }
    Ok(plan)
}

/// Reads only what the file is about, so that the caller needs no other permissions.
async fn read_current(client: &Client, file: &File) -> Result<Current, CommandError> {
    let admin = client.admin();
    let mut current = Current::default();
    let mut topics: BTreeSet<String> = file.topics.keys().map(|name| name.get_ref().clone()).collect();
    for (name, queue) in &file.queues {
        topics.extend([queue.topic.get_ref().clone(), format!("{}{DLQ_SUFFIX}", name.get_ref())]);
        topics.extend(queue.dead_letter_topic.iter().map(|name| name.get_ref().clone()));
    }
    current.read_topics(&admin, |name| topics.contains(name)).await?;
    if !file.queues.is_empty() {
        current.read_queues(client, |name| file.queues.contains_key(name)).await?;
    }
    if file.queues.keys().any(|name| !current.queues.contains_key(name.get_ref())) {
        current.groups = admin.list_groups().await?.into_iter().map(|group| group.group_id).collect();
    }
    if !file.queues.is_empty() {
        // The user may lack the permission to list the defaults.
        let defaults = admin.describe_cluster_configs().await.unwrap_or_default();
        current.topic_defaults = defaults.into_iter().map(|config| (config.key, config.value)).collect();
    }
    if file.has_access() {
        current.read_access(&admin).await?;
    }
    Ok(current)
}

async fn make(client: &Client, change: &Change) -> Result<(), CommandError> {
    let admin = client.admin();
    let name = &change.subject.name;
    let queue_with =
        |configs: &Configs| configs.iter().fold(client.queue(name), |queue, (key, value)| queue.config(key, value));
    match &change.call {
        Call::CreateTopic(topic) => {
            admin.create_topic(topic.clone()).await?;
        }
        Call::AddPartitions(count) => admin.create_partitions(name, *count).await?,
        Call::AlterTopic(changes) => admin.alter_topic_configs(name, changes.clone()).await?,
        Call::CreateQueue { topic, dead_letter_topic, start, configs } => {
            let queue = queue_with(configs).topic(topic).dead_letter_topic(dead_letter_topic.as_deref());
            let skipped = queue.start(start.clone()).put().await?.skipped;
            if skipped > 0 {
                let skipped = Counted(skipped, "existing record", "existing records");
                note(format_args!(
                    "queue {name} skips {skipped}; to include them, run: tidelog queue seek {name} --to start"
                ));
            }
        }
        Call::AlterQueue(configs) => {
            queue_with(configs).open().await?;
        }
        Call::AttachDeadLetterTopic(topic) => {
            client.queue(name).open().await?.attach_dead_letter_topic(topic).await?;
        }
        Call::PutSchedule { queue, schedule, .. } => {
            client.queue(queue).open().await?.put_schedule(schedule.clone()).await?;
        }
        Call::CreateRole(role) => admin.create_role(role, &[]).await?,
        Call::CreateUser(user) => admin.create_user(user, &[], None).await?,
        Call::AddRules(grantee, rules) => admin.change_rules(grantee, rules, &[]).await?,
        Call::AddRoles(user, roles) => admin.alter_user(user, roles.iter().cloned().map(UserChange::AddRole)).await?,
    }
    Ok(())
}
