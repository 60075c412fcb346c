//! `tidelog amqp connection`.

use clap::Subcommand;
use serde_json::json;
use tidelog_amqp::listing::definitions::Request;
use tidelog_command::error::CommandError;
use tidelog_command::options::{Options, Outcome};
use tidelog_command::session::Connection;
use tidelog_command::views::amqp::connections;

use super::management::Management;
use super::write_table;

const HEADINGS: [&str; 6] = ["VHOST", "ID", "USER", "CLIENT", "BROKER", "SINCE"];

#[derive(Clone, Debug, Subcommand)]
pub enum ConnectionCommand {
    /// List the AMQP connections of all brokers. A new one appears within two seconds.
    #[command(after_help = "Examples:
  tidelog amqp connection list")]
    List(Connection),
    /// Close a connection, so that its unacknowledged messages return to their queues.
    ///
    /// Most clients reconnect. To keep one out, disable its user.
    #[command(after_help = "Examples:
  tidelog amqp connection close 5f0c9a1e7b3d2846 --reason 'the worker hangs'")]
    Close {
        /// ID from `tidelog amqp connection list`.
        id: String,
        /// Text that the client gets with the reply code 320.
        #[arg(long, value_name = "TEXT")]
        reason: Option<String>,
        #[command(flatten)]
        connection: Connection,
    },
}

impl ConnectionCommand {
    pub(super) async fn run(&self, options: Options) -> Result<Outcome, CommandError> {
        match self {
            Self::List(connection) => list(connection, options).await,
            Self::Close { id, reason, connection } => {
                Management::connect(connection).await?.call(Request::close_connection(id, reason.as_deref())).await?;
                options
                    .print_line(format!("closed connection {id}"), || json!({ "type": "connection_closed", "id": id }))
            }
        }
    }
}

async fn list(connection: &Connection, options: Options) -> Result<Outcome, CommandError> {
    let client = connection.connect().await?;
    let rows = connections(&client).await?;
    options.print(|output| {
        if rows.is_empty() { output.heading("no AMQP connections") } else { write_table(output, &HEADINGS, rows) }
    })
}
