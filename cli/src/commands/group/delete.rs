//! `tidelog group delete`.

use clap::Args;
use serde_json::json;

use super::list::unless_queue;
use crate::error::CommandError;
use crate::session::{Confirmation, Connection};
use crate::terminal::Output;

#[derive(Clone, Debug, Args)]
pub(crate) struct Delete {
    /// Name of the group.
    group: String,
    #[command(flatten)]
    confirmation: Confirmation,
    #[command(flatten)]
    connection: Connection,
}

impl Delete {
    pub(super) async fn run(&self, output: &mut Output) -> Result<(), CommandError> {
        let (group, cluster) = (&self.group, self.connection.cluster()?);
        self.confirmation.ask(&cluster, format_args!("group {group} with its committed offsets"))?;
        let client = self.connection.connect().await?;
        unless_queue(&client, group, "delete", client.admin().delete_group(group).await).await?;
        output.line(
            format_args!("group {group} is deleted from the cluster at {cluster}"),
            || json!({ "type": "deleted", "group": group, "cluster": cluster.addresses }),
        )
    }
}
