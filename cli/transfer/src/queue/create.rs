//! `tidelog queue create`.

use clap::Args;
use serde_json::json;
use tidelog_client::{OpenedQueue, QueueStart};
use tidelog_command::error::CommandError;
use tidelog_command::session::Connection;
use tidelog_command::terminal::{Counted, LocalTimestamp, Output, note, printable};
use tidelog_command::views::queues::{filter_of, start};

use super::policy::Policy;

#[derive(Clone, Debug, Args)]
pub struct Create {
    /// Name of the queue: 1 to 245 letters, digits, dots, dashes and underscores.
    queue: String,
    /// Topic whose records the queue delivers.
    #[arg(short, long, value_name = "TOPIC")]
    topic: String,
    /// Where a new queue starts in the topic: earliest, latest (only records produced from now on) or @TIME, such as
    /// @-1h.
    #[arg(long, default_value = "latest", value_parser = start, allow_hyphen_values = true)]
    start: QueueStart,
    /// Start at the committed offsets of a consumer group.
    #[arg(long, value_name = "GROUP", conflicts_with = "start")]
    from_group: Option<String>,
    /// Topic for records that fail repeatedly [default: QUEUE.dlq, created automatically]. With `none`, such records
    /// are dropped.
    #[arg(long, value_name = "TOPIC")]
    dead_letter_topic: Option<String>,
    #[command(flatten)]
    policy: Policy,
    #[command(flatten)]
    connection: Connection,
}

impl Create {
    pub(super) async fn run(&self, output: &mut Output) -> Result<(), CommandError> {
        self.policy.check()?;
        let client = self.connection.connect().await?;
        // Look up the topic first, so that a missing topic causes the same error and advice as in other commands.
        client.admin().describe_topic(&self.topic).await?;
        let start = self.from_group.clone().map_or_else(|| self.start.clone(), QueueStart::Group);
        let mut queue = client.queue(&self.queue).topic(&self.topic).start(start.clone());
        if let Some(topic) = &self.dead_letter_topic {
            queue = queue.dead_letter_topic(Some(topic.as_str()).filter(|topic| *topic != "none"));
        }
        let mut opened = self.policy.apply(queue).put().await?;
        match (self.dead_letter_topic.as_deref(), &opened.queue.listing().dead_letter_topic) {
            (Some(wanted), None) if wanted != "none" => {
                opened.queue = opened.queue.attach_dead_letter_topic(wanted).await?;
            }
            (Some(wanted), Some(kept)) if wanted != kept => {
                note(format_args!("the queue keeps its dead-letter topic {kept} until that topic is deleted"));
            }
            _ => {}
        }
        output.line(report(&opened, &start), || {
            json!({
                "type": "queue",
                "queue": self.queue,
                "topic": self.topic,
                "dead_letter_topic": opened.queue.listing().dead_letter_topic,
                "filter": filter_of(opened.queue.listing()),
                "created": opened.created,
                "skipped": opened.skipped,
            })
        })
    }
}

fn report(opened: &OpenedQueue, start: &QueueStart) -> String {
    let (name, topic) = (opened.queue.name(), opened.queue.topic());
    let start = match start {
        QueueStart::Earliest => "the oldest record".to_owned(),
        QueueStart::Latest => "the next record".to_owned(),
        QueueStart::Timestamp(ms) => LocalTimestamp(*ms).to_string(),
        QueueStart::Group(group) => format!("the committed offsets of group {group}"),
        QueueStart::Offsets(offsets) => format!("the offsets {offsets:?}"),
    };
    let mut text = if opened.created {
        format!("queue {name} is created on topic {topic}, and starts at {start}")
    } else {
        format!("queue {name} exists on topic {topic}; it has the given configs and keeps its position")
    };
    if let Some(filter) = filter_of(opened.queue.listing()) {
        text += &format!("\nfilter: {}", printable(filter));
    }
    if opened.skipped > 0 {
        let skipped = Counted(opened.skipped, "existing record", "existing records");
        text += &format!(
            "\nit skips {skipped}, which --start earliest includes; to include them now, run: \
             tidelog queue seek {name} --to start"
        );
    }
    text
}
