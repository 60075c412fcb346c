//! `tidelog amqp`: the definitions, policies and connections of AMQP clients.
//!
//! The commands read the topic `__amqp`, and make changes through the management API.

mod binding;
mod connection;
pub mod definitions;
pub mod management;
mod policy;

use clap::Subcommand;
use serde_json::{Map, Value};
use tidelog_command::error::CommandError;
use tidelog_command::options::{Options, Outcome};
use tidelog_command::session::{Connection, running};
use tidelog_command::terminal::{Output, Table, printable};
use tidelog_command::views::amqp::{Row, tables};

const HEADINGS: [[&str; 6]; 3] = [
    ["VHOST", "EXCHANGE", "NATIVE NAME", "TYPE", "FLAGS", "ARGUMENTS"],
    ["VHOST", "QUEUE", "NATIVE NAME", "CONSUMERS", "FLAGS", "ARGUMENTS"],
    ["VHOST", "EXCHANGE", "BINDING KEY", "TO", "DESTINATION", "ARGUMENTS"],
];

#[derive(Clone, Debug, Subcommand)]
pub enum AmqpCommand {
    /// List the exchanges, queues and bindings of all virtual hosts.
    ///
    /// Rules, Kafka clients and other commands use the native name. `tidelog queue list` counts the messages. This
    /// command needs the permission read on topic:__amqp.
    #[command(after_help = "Examples:
  tidelog amqp list
  tidelog amqp list --output json")]
    List(Connection),
    /// Create the virtual hosts, exchanges, queues, bindings and policies in RabbitMQ's definitions.json.
    ///
    /// The command checks the whole file first, and changes nothing if a part is not supported. It replaces policies
    /// of the same name, deletes nothing, and can be repeated. It does not import users.
    #[command(after_help = "Examples:
  tidelog amqp import definitions.json --dry-run
  tidelog amqp import definitions.json")]
    Import(definitions::Import),
    /// Print the virtual hosts, exchanges, queues, bindings and policies in the format of RabbitMQ's definitions.
    #[command(after_help = "Examples:
  tidelog amqp export > definitions.json")]
    Export(definitions::Export),
    /// Set dead-letter exchanges and limits for all queues or exchanges whose names match a pattern.
    #[command(subcommand)]
    Policy(policy::PolicyCommand),
    /// Bind a queue or an exchange to an exchange.
    #[command(after_help = "Examples:
  tidelog amqp bind amq.topic --queue invoices --key 'order.*'
  tidelog amqp bind amq.match --exchange amq.fanout --arguments '{\"eu\": true}'")]
    Bind(binding::BindingFlags),
    /// Remove a binding. Its key and arguments must be those that `tidelog amqp list` shows.
    #[command(after_help = "Examples:
  tidelog amqp unbind amq.topic --queue invoices --key 'order.*'")]
    Unbind(binding::BindingFlags),
    /// List and close the connections of AMQP clients.
    #[command(subcommand)]
    Connection(connection::ConnectionCommand),
}

impl AmqpCommand {
    pub fn run(&self, options: Options) -> Result<Outcome, CommandError> {
        running::run(async {
            match self {
                Self::List(connection) => list(connection, options).await,
                Self::Import(command) => command.run(options).await,
                Self::Export(command) => command.run(options).await,
                Self::Policy(command) => command.run(options).await,
                Self::Bind(flags) => flags.bind(options).await,
                Self::Unbind(flags) => flags.unbind(options).await,
                Self::Connection(command) => command.run(options).await,
            }
        })
    }
}

async fn list(connection: &Connection, options: Options) -> Result<Outcome, CommandError> {
    let tables = tables(&connection.connect().await?).await?;
    options.print(|output| {
        let mut is_first = true;
        for (headings, rows) in HEADINGS.iter().zip(tables).filter(|(_, rows)| !rows.is_empty()) {
            if !std::mem::take(&mut is_first) {
                output.heading("")?;
            }
            write_table(output, headings, rows)?;
        }
        if is_first { output.heading("no AMQP exchanges or queues") } else { Ok(()) }
    })
}

fn write_table(output: &mut Output, headings: &[&'static str; 6], rows: Vec<Row>) -> Result<(), CommandError> {
    let mut table = Table::new(headings);
    for (cells, object) in rows {
        table.row(cells.map(|cell| printable(if cell.is_empty() { "-" } else { &cell })), object);
    }
    table.write(output)
}

fn json_object(text: &str) -> Result<Map<String, Value>, String> {
    serde_json::from_str(text).map_err(|error| format!("expected a JSON object such as {{\"key\": 1}}: {error}"))
}
