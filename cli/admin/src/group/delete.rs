//! `tidelog group delete`.

use clap::Args;
use serde_json::json;
use tidelog_command::error::CommandError;
use tidelog_command::losses::{Preview, readers};
use tidelog_command::session::{Confirmation, Connection};
use tidelog_command::terminal::Output;

use super::list::unless_queue;

#[derive(Clone, Debug, Args)]
pub struct Delete {
    /// Name of the group.
    group: String,
    #[command(flatten)]
    preview: Preview,
    #[command(flatten)]
    confirmation: Confirmation,
    #[command(flatten)]
    connection: Connection,
}

impl Delete {
    pub(super) async fn run(&self, output: &mut Output) -> Result<(), CommandError> {
        let (group, cluster) = (&self.group, self.connection.cluster()?);
        let client = self.connection.connect().await?;
        let losses = async {
            let described = unless_queue(&client, group, "delete", client.admin().describe_group(group).await).await?;
            readers::of_group(&client.admin(), group, described).await
        };
        if self.preview.ends_with(losses, output).await? {
            return Ok(());
        }
        self.confirmation.ask(&cluster, format_args!("group {group} with its committed offsets"))?;
        unless_queue(&client, group, "delete", client.admin().delete_group(group).await).await?;
        output.line(
            format_args!("group {group} is deleted from the cluster at {cluster}"),
            || json!({ "type": "deleted", "group": group, "cluster": cluster.addresses }),
        )
    }
}
