//! `tidelog topic list`.

use clap::Args;
use serde_json::json;
use tidelog_command::error::CommandError;
use tidelog_command::session::Connection;
use tidelog_command::terminal::{Output, Table};

#[derive(Clone, Debug, Args)]
pub struct List {
    /// Include internal topics.
    #[arg(long)]
    internal: bool,
    #[command(flatten)]
    connection: Connection,
}

impl List {
    pub(super) async fn run(&self, output: &mut Output) -> Result<(), CommandError> {
        let mut table = Table::new(&["TOPIC", "PARTITIONS", "REPLICAS", "ID"]);
        for topic in self.connection.admin().await?.list_topics(self.internal).await? {
            let (name, id) = (topic.name.to_string(), topic.id.to_string());
            let object = json!({
                "type": "topic",
                "topic": name,
                "name": name,
                "id": id,
                "internal": topic.internal,
                "partition_count": topic.partition_count,
                "replication_factor": topic.replication_factor,
            });
            table.row([name, topic.partition_count.to_string(), topic.replication_factor.to_string(), id], object);
        }
        table.write(output)
    }
}
