//! `tidelog alert`: the active alerts of all brokers.

use clap::Subcommand;
use serde_json::json;
use tidelog_client::{Admin, AdminError, Alert};
use tidelog_command::error::CommandError;
use tidelog_command::options::{Options, Outcome};
use tidelog_command::session::{ANSWER_TIMEOUT, Brokers, Connection, running};
use tidelog_command::terminal::{Table, or_dash};
use tidelog_command::views::brokers::is_queue_rule;
use tidelog_proto::text::Timestamp;

#[derive(Clone, Debug, Subcommand)]
pub enum AlertCommand {
    /// List the active alerts of all brokers.
    ///
    /// The thresholds are set by the broker configs named alert_*.
    #[command(after_help = "Examples:
  tidelog alert list
  tidelog alert list --output json")]
    List(Connection),
}

impl AlertCommand {
    pub fn run(&self, options: Options) -> Result<Outcome, CommandError> {
        let Self::List(connection) = self;
        running::run(async {
            let table = table(&connection.admin().await?).await?;
            options.print(|output| if table.is_empty() { output.heading("no alerts") } else { table.write(output) })
        })
    }
}

/// Lists the alerts of all brokers, with a note for each broker whose list is incomplete.
///
/// # Errors
/// The brokers of the cluster cannot be listed.
pub async fn table(admin: &Admin) -> Result<Table<4>, AdminError> {
    let mut table = Table::new(&["BROKER", "ALERT", "SINCE", "WHAT IS WRONG"]);
    for (broker, status) in Brokers::ask(admin, ANSWER_TIMEOUT).await?.all() {
        let mut row = |rule: &str, since: Option<i64>, message: &str, group: Option<&String>| {
            let is_queue = is_queue_rule(rule);
            let object = json!({
                // A row without a start time is a note, which explains why this broker's alerts may be incomplete.
                "type": if since.is_some() { "alert" } else { "note" },
                "broker": broker.id.get(),
                "rule": rule,
                "group": group.filter(|_| !is_queue),
                "queue": group.filter(|_| is_queue),
                "since_ms": since,
                "message": message,
            });
            table.row(
                [broker.id.to_string(), rule.to_owned(), or_dash(since.map(Timestamp)), message.to_owned()],
                object,
            );
        };
        let Some(status) = status else {
            row("no-answer", None, "the broker does not answer; its alerts are missing here", None);
            continue;
        };
        for Alert { rule, group_id, message, since_ms } in &status.alerts {
            row(rule, Some(*since_ms), message, group_id.as_ref());
        }
        if status.alerts_left_out > 0 {
            row("left-out", None, &format!("{} more alerts are not listed", status.alerts_left_out), None);
        }
    }
    Ok(table)
}
