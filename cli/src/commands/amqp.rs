//! `tidelog amqp`: what AMQP clients have declared.

use clap::Subcommand;

use crate::error::CommandError;
use crate::options::{Options, Outcome};
use crate::session::{Connection, running};
use crate::terminal::{Table, printable};
use crate::views::amqp::tables;

const HEADINGS: [[&str; 6]; 3] = [
    ["VHOST", "EXCHANGE", "NATIVE NAME", "TYPE", "FLAGS", "ARGUMENTS"],
    ["VHOST", "QUEUE", "NATIVE NAME", "CONSUMERS", "FLAGS", "ARGUMENTS"],
    ["VHOST", "EXCHANGE", "BINDING KEY", "TO", "DESTINATION", "ARGUMENTS"],
];

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum AmqpCommand {
    /// List the exchanges, queues and bindings of all virtual hosts.
    ///
    /// Rules, Kafka clients and other commands use the native name. `tidelog queue list` counts the messages. This
    /// command needs the permission read on topic:__amqp.
    #[command(after_help = "Examples:
  tidelog amqp list
  tidelog amqp list --output json")]
    List(Connection),
}

impl AmqpCommand {
    pub(crate) fn run(&self, options: Options) -> Result<Outcome, CommandError> {
        let Self::List(connection) = self;
        running::run(async {
            let tables = tables(&connection.connect().await?).await?;
            options.print(|output| {
                let mut is_first = true;
                for (headings, rows) in HEADINGS.iter().zip(tables).filter(|(_, rows)| !rows.is_empty()) {
                    if !std::mem::take(&mut is_first) {
                        output.heading("")?;
                    }
                    let mut table = Table::new(headings);
                    for (cells, object) in rows {
                        table.row(cells.map(|cell| printable(if cell.is_empty() { "-" } else { &cell })), object);
                    }
                    table.write(output)?;
                }
                if is_first { output.heading("no AMQP exchanges or queues") } else { Ok(()) }
            })
        })
    }
}
