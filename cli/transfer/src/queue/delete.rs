//! `tidelog queue delete`.

use clap::Args;
use serde_json::json;
use tidelog_command::error::CommandError;
use tidelog_command::losses::{Preview, readers};
use tidelog_command::session::{Confirmation, Connection};
use tidelog_command::terminal::{Output, note, printable};

#[derive(Clone, Debug, Args)]
pub struct Delete {
    /// Name of the queue.
    queue: String,
    #[command(flatten)]
    preview: Preview,
    #[command(flatten)]
    confirmation: Confirmation,
    #[command(flatten)]
    connection: Connection,
}

impl Delete {
    pub(super) async fn run(&self, output: &mut Output) -> Result<(), CommandError> {
        let (name, cluster) = (&self.queue, self.connection.cluster()?);
        let queue = self.connection.queue(name).await?;
        let share_group = queue.listing().configs.get("share_group").filter(|(group, _)| group != "none");
        let position = share_group
            .map(|(group, _)| format!("if share group {} has used the queue, it keeps its position", printable(group)));
        if self.preview.ends_with(readers::of_queue(&queue), output).await? {
            if let Some(position) = position {
                note(format_args!("{position}. To drop its backlog, run: tidelog queue seek {name} --to end"));
            }
            return Ok(());
        }
        self.confirmation.ask(&cluster, format_args!("queue {name} with its delivery state"))?;
        let kept = match &queue.listing().dead_letter_topic {
            Some(dead_letters) => format!("the topics {} and {dead_letters} stay", queue.topic()),
            None => format!("the topic {} stays", queue.topic()),
        };
        let position = position.map_or_else(String::new, |position| format!("; {position}"));
        queue.delete().await?;
        output.line(
            format_args!("queue {name} is deleted from the cluster at {cluster}; {kept}{position}"),
            || json!({ "type": "deleted", "queue": name, "cluster": cluster.addresses }),
        )
    }
}
