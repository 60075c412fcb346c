//! `tidelog amqp policy`.

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use serde_json::{Map, Value, json};
use tidelog_amqp::listing::definitions::Request;
use tidelog_command::error::CommandError;
use tidelog_command::options::{Options, Outcome};
use tidelog_command::session::Connection;
use tidelog_command::views::amqp::policies;

use super::management::Management;
use super::{json_object, write_table};

const HEADINGS: [&str; 6] = ["VHOST", "POLICY", "PATTERN", "APPLIES TO", "PRIORITY", "DEFINITION"];

const TARGETS: [&str; 5] = ["all", "exchanges", "queues", "classic_queues", "quorum_queues"];

#[derive(Clone, Debug, Subcommand)]
pub enum PolicyCommand {
    /// Create or replace a policy. It applies to existing and future queues and exchanges.
    #[command(after_help = r#"Examples:
  tidelog amqp policy set work '^work\.' '{"dead-letter-exchange": "failed"}'"#)]
    Set {
        #[command(flatten)]
        policy: NamedPolicy,
        /// Regular expression that a part of the name must match.
        pattern: String,
        /// JSON object with any of alternate-exchange, consumer-timeout, dead-letter-exchange,
        /// dead-letter-routing-key, dead-letter-strategy, delivery-limit, expires, max-length, message-ttl and
        /// overflow. As in RabbitMQ, a policy with dead-letter-strategy or delivery-limit skips classic queues.
        #[arg(value_parser = json_object)]
        definition: Map<String, Value>,
        /// What the policy applies to.
        #[arg(long, value_name = "KIND", default_value = "all", value_parser = TARGETS)]
        apply_to: String,
        /// Of several policies that match, only the one with the highest priority applies.
        #[arg(long, value_name = "NUMBER", default_value_t = 0, allow_negative_numbers = true)]
        priority: i64,
    },
    /// List the policies of all virtual hosts. `tidelog amqp list` shows where they apply.
    #[command(after_help = "Examples:
  tidelog amqp policy list")]
    List(Connection),
    /// Delete a policy. Its queues and exchanges get the next one that matches.
    #[command(after_help = "Examples:
  tidelog amqp policy delete work")]
    Delete(NamedPolicy),
}

#[derive(Clone, Debug, Args)]
pub struct NamedPolicy {
    /// Name of the policy.
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    name: String,
    /// Virtual host.
    #[arg(long, value_name = "NAME", default_value = "/")]
    vhost: String,
    /// Select an operator policy, whose limits apply beside those of the usual policy.
    #[arg(long)]
    operator: bool,
    #[command(flatten)]
    connection: Connection,
}

impl PolicyCommand {
    pub(super) async fn run(&self, options: Options) -> Result<Outcome, CommandError> {
        match self {
            Self::Set { policy, pattern, definition, apply_to, priority } => {
                let body =
                    json!({ "pattern": pattern, "definition": definition, "apply-to": apply_to, "priority": priority });
                let request = Request::put_policy(&policy.vhost, &policy.name, policy.operator, &body);
                policy.change(request, "set", options).await
            }
            Self::Delete(policy) => {
                let request = Request::delete_policy(&policy.vhost, &policy.name, policy.operator);
                policy.change(request, "deleted", options).await
            }
            Self::List(connection) => {
                let rows = policies(&connection.connect().await?).await?;
                options.print(|output| {
                    if rows.is_empty() { output.heading("no policies") } else { write_table(output, &HEADINGS, rows) }
                })
            }
        }
    }
}

impl NamedPolicy {
    async fn change(&self, request: Request, done: &str, options: Options) -> Result<Outcome, CommandError> {
        let Self { name, vhost, operator, connection } = self;
        Management::connect(connection).await?.call(request).await?;
        let object =
            json!({ "type": format!("policy_{done}"), "virtual_host": vhost, "policy": name, "operator": operator });
        options.print_line(format!("{done} policy {name} in virtual host {vhost}"), || object)
    }
}
