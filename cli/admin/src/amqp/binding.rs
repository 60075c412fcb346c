//! `tidelog amqp bind` and `unbind`.

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use serde_json::{Map, Value, json};
use tidelog_amqp::listing::definitions::{Binding, Request};
use tidelog_command::error::CommandError;
use tidelog_command::options::{Options, Outcome};
use tidelog_command::session::Connection;

use super::json_object;
use super::management::Management;

#[derive(Clone, Debug, Args)]
pub struct BindingFlags {
    /// Exchange that the messages come from.
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    source: String,
    /// Queue that gets the messages, by its name in AMQP.
    #[arg(long, value_name = "NAME", required_unless_present = "exchange", conflicts_with = "exchange")]
    queue: Option<String>,
    /// Exchange that gets the messages.
    #[arg(long, value_name = "NAME")]
    exchange: Option<String>,
    /// Binding key [default: the empty key].
    #[arg(long)]
    key: Option<String>,
    /// Arguments of the binding, which a headers exchange matches.
    #[arg(long, value_name = "JSON", value_parser = json_object)]
    arguments: Option<Map<String, Value>>,
    /// Virtual host.
    #[arg(long, value_name = "NAME", default_value = "/")]
    vhost: String,
    #[command(flatten)]
    connection: Connection,
}

impl BindingFlags {
    pub(super) async fn bind(&self, options: Options) -> Result<Outcome, CommandError> {
        self.change(Request::bind, "created", options).await
    }

    pub(super) async fn unbind(&self, options: Options) -> Result<Outcome, CommandError> {
        self.change(Request::unbind, "deleted", options).await
    }

    async fn change(
        &self,
        request: fn(&Binding) -> Request,
        done: &str,
        options: Options,
    ) -> Result<Outcome, CommandError> {
        let binding = Binding {
            virtual_host: self.vhost.clone(),
            source: self.source.clone(),
            destination: self.queue.clone().or_else(|| self.exchange.clone()).unwrap_or_default(),
            is_to_exchange: self.exchange.is_some(),
            key: self.key.clone().unwrap_or_default(),
            arguments: self.arguments.clone().unwrap_or_default(),
        };
        Management::connect(&self.connection).await?.call(request(&binding)).await?;
        let Binding { virtual_host, source, destination, is_to_exchange, key, arguments } = &binding;
        let kind = if *is_to_exchange { "exchange" } else { "queue" };
        options.print_line(
            format!("{done} the binding from {source} to {kind} {destination} with the key {key:?}"),
            || {
                json!({
                    "type": format!("binding_{done}"),
                    "virtual_host": virtual_host,
                    "exchange": source,
                    "key": key,
                    "destination_type": kind,
                    "destination": destination,
                    "arguments": arguments,
                })
            },
        )
    }
}
