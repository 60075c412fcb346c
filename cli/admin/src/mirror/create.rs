//! `tidelog mirror create`.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::Args;
use serde_json::json;
use tidelog_client::{Admin, MirrorState};
use tidelog_command::error::{CommandError, MirrorError};
use tidelog_command::options::{Options, Outcome};
use tidelog_command::terminal::{Counted, Output, note};
use tokio::time::{Instant, sleep};

use super::change::Put;
use super::verify::surveyed;
use crate::differences::{self, Accepted};

/// How long the command waits for the next of its topics.
const TOPIC_TIMEOUT: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(250);

#[derive(Clone, Debug, Args)]
pub struct Create {
    /// First delete the topics here that the mirror will copy. This starts the way back after a promotion. Nothing is
    /// deleted if the source may lack some of their records, unless you add --accept records.
    #[arg(long)]
    replace: bool,
    /// Only show what --replace would delete.
    #[arg(long, requires = "replace")]
    dry_run: bool,
    #[command(flatten)]
    accepted: Accepted,
    #[command(flatten)]
    mirror: Put,
}

impl Create {
    pub(super) async fn run(&self, options: Options) -> Result<Outcome, CommandError> {
        let name = &self.mirror.name;
        let admin = self.mirror.connection.admin().await?;
        let mut output = Output::new(options.output);
        if self.replace {
            self.make_room(&admin, &mut output).await?;
        }
        if self.dry_run {
            return output.finish().map(|()| Outcome::Done);
        }
        let topics = admin.create_mirror(name, self.mirror.settings()).await?;
        if topics.is_empty() {
            note("no topic matches yet, or the source's user may describe none");
        }
        self.await_topics(&admin, topics.iter().cloned().collect()).await?;
        // A standby that lacks something is found out now, and not on the night of the failover.
        if self.mirror.standby == Some(true) {
            differences::write(&surveyed(&admin, name).await?.differences, &mut output)?;
        }
        output.line(
            format_args!("mirror {name} copies {}", Counted(topics.len() as u64, "topic", "topics")),
            || json!({ "type": "created", "mirror": name, "topics": topics }),
        )?;
        output.finish().map(|()| Outcome::Done)
    }

    /// Deletes the topics that are in the mirror's way, and a promoted mirror with its name.
    async fn make_room(&self, admin: &Admin, output: &mut Output) -> Result<(), CommandError> {
        let name = &self.mirror.name;
        let replacement = admin.plan_replacement(name, self.mirror.settings()).await?;
        differences::write(&replacement.differences, output)?;
        output.flush()?;
        if let Some(kinds) = self.accepted.missing(&replacement.differences).filter(|_| !self.dry_run) {
            return Err(MirrorError::NotReplaced { kinds }.into());
        }
        for topic in &replacement.topics {
            if self.dry_run {
                let object = json!({ "type": "would_delete", "topic": topic });
                output.line(format_args!("topic {topic} would be deleted, and copied again"), || object)?;
            } else {
                admin.delete_topic(topic).await?;
                output
                    .line(format_args!("topic {topic} is deleted"), || json!({ "type": "deleted", "topic": topic }))?;
                output.flush()?;
            }
        }
        if !self.dry_run && admin.list_mirrors().await?.iter().any(|it| it.name == *name && it.is_promoted) {
            admin.delete_mirror(name).await?;
        }
        Ok(())
    }

    /// Waits until the source has answered a fetch for each topic, so that success means that it can be read.
    async fn await_topics(&self, admin: &Admin, mut missing: BTreeSet<String>) -> Result<(), CommandError> {
        let mut deadline = Instant::now() + TOPIC_TIMEOUT;
        while !missing.is_empty() {
            sleep(POLL).await;
            let described = admin.describe_mirror(&self.mirror.name).await?;
            for partition in &described.partitions {
                let has_begun = partition.source_end_offset.is_some() || partition.state == MirrorState::Promoted;
                if has_begun && missing.remove(&partition.topic) {
                    deadline = Instant::now() + TOPIC_TIMEOUT;
                }
            }
            if let Some(topic) = missing.first().filter(|_| described.mirror.is_paused || Instant::now() > deadline) {
                let of_topic =
                    described.partitions.into_iter().filter(|it| it.topic == *topic).filter_map(|it| it.problem);
                let otherwise = if described.mirror.is_paused { "it is paused" } else { "no broker has fetched it" };
                let reason = of_topic.chain(described.problems).next().unwrap_or_else(|| otherwise.to_owned());
                return Err(
                    MirrorError::NotCopying { name: self.mirror.name.clone(), topic: topic.clone(), reason }.into()
                );
            }
        }
        Ok(())
    }
}
