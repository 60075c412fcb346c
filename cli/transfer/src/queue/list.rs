//! `tidelog queue list`.

use clap::Args;
use serde_json::{Value, json};
use tidelog_command::error::CommandError;
use tidelog_command::session::Connection;
use tidelog_command::terminal::{Output, Table, note, or_dash, rounded_duration};
use tidelog_command::views::queues::{LOOKUP_TIMEOUT, Queues, Summary, ready, waiting};

#[derive(Clone, Debug, Args)]
pub struct List {
    /// Also list dead-letter queues, which are named QUEUE.dlq.
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    connection: Connection,
}

impl List {
    pub(super) async fn run(&self, output: &mut Output) -> Result<(), CommandError> {
        let client = self.connection.connect().await?;
        let queues = Queues::list(&client).await?;
        let listed = if self.all { queues.listings.iter().collect() } else { queues.sources() };
        let summaries = queues.summaries(&listed, LOOKUP_TIMEOUT).await;
        if !summaries.iter().all(|queue| queues.is_complete(queue)) {
            note_unknown_counts();
        }
        table(&summaries).write(output)
    }
}

/// Lists queues with their counts.
pub fn table(summaries: &[Summary]) -> Table<10> {
    let mut table =
        Table::new(&["QUEUE", "TOPIC", "STATE", "MEMBERS", "READY", "UNREAD", "ACQUIRED", "WAITING", "DEAD", "OLDEST"]);
    for queue in summaries {
        let cells = [
            queue.listing.name.clone(),
            queue.listing.topic.clone(),
            queue.state().to_owned(),
            or_dash(queue.member_count()),
            or_dash(queue.sum(ready)),
            or_dash(queue.sum(|partition| partition.unread)),
            or_dash(queue.sum(|partition| partition.acquired)),
            or_dash(queue.sum(waiting)),
            or_dash(queue.dead_letters),
            or_dash(queue.oldest_age_ms().map(rounded_duration)),
        ];
        table.row(cells, object(queue));
    }
    table
}

/// Returns the JSON object for a queue, including its record counts.
pub(super) fn object(queue: &Summary) -> Value {
    json!({
        "type": "queue",
        "queue": queue.listing.name,
        "topic": queue.listing.topic,
        "dead_letter_topic": queue.listing.dead_letter_topic,
        "state": queue.state(),
        "member_count": queue.member_count(),
        "ready": queue.sum(ready),
        "unread": queue.sum(|partition| partition.unread),
        "acquired": queue.sum(|partition| partition.acquired),
        "delayed": queue.sum(|partition| partition.delayed),
        "backoff": queue.sum(|partition| partition.backoff),
        "blocked": queue.sum(|partition| partition.blocked),
        "accepted": queue.sum(|partition| partition.accepted),
        "dead_letter_count": queue.dead_letters,
        "oldest_age_ms": queue.oldest_age_ms(),
    })
}

/// Explains the dashes that stand for unknown counts.
pub fn note_unknown_counts() {
    note("some counts are unknown; to find missing brokers, run: tidelog cluster health");
}
