//! `tidelog config`: checks and prints broker configs without starting a broker.

use clap::{Args, Subcommand};
use serde_json::{Map, Value, json};
use tidelog_broker::config::{BrokerConfig, BrokerConfigKey, ConfigValue, Kind, Settings, print_default};
use tidelog_command::error::CommandError;
use tidelog_command::options::{Options, Outcome};
use tidelog_command::session::running;
use tidelog_console::Schemas;
use tidelog_server::security::check_files;

use crate::commands::broker::serve::{ConfigFile, LogSettings};

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum ConfigCommand {
    /// Check a broker's config file, its environment and the files that they name, without starting the broker.
    #[command(after_help = "Example:
  tidelog config check --config tidelog.toml")]
    Check(Check),
    /// Print a config file that lists every config with its description and default value.
    #[command(after_help = "Example:
  tidelog config print-default > tidelog.toml")]
    PrintDefault,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct Check {
    #[command(flatten)]
    file: ConfigFile,
}

impl ConfigCommand {
    pub(crate) fn run(&self, options: Options) -> Result<Outcome, CommandError> {
        match self {
            Self::Check(check) => {
                let mut settings = check.file.settings()?;
                let _deleted_at_the_end = super::serve::temporary_data_dir(&mut settings)?;
                let config = BrokerConfig::new(&settings)?;
                Schemas::load(&config)?;
                LogSettings::from_environment()?;
                running::run(async {
                    check_files(&config).await.map_err(|error| CommandError::Broker(Box::new(error)))?;
                    Ok(Outcome::Done)
                })?;
                for ignored in settings.ignored_variables() {
                    eprintln!("note: {ignored}");
                }
                let dir = config.data_dir.display();
                let text = format!("the configs are valid; broker {} stores its data in {dir}", config.node_id);
                options.print_line(text, || checked(&settings, &config))
            }
            Self::PrintDefault => {
                let text = print_default();
                options.print_line(text.trim_end(), || json!({ "type": "default_config", "text": text }))
            }
        }
    }
}

/// Returns all configs of a broker as JSON. The field `configs` has them as strings, and the field `values` has them as
/// typed values. The defaults for topics are in `values.topic`.
fn checked(settings: &Settings, config: &BrokerConfig) -> Value {
    let (mut texts, mut values) = (Map::new(), Map::new());
    for config in settings.described() {
        let kind = BrokerConfigKey::from_key(&config.key).map(BrokerConfigKey::kind);
        let typed = match (kind, config.value.as_deref()) {
            (_, None) => Value::Null,
            (Some(Kind::Number { .. }), Some(text)) => text.parse::<u64>().map_or(Value::Null, Value::from),
            (Some(Kind::Flag), Some(text)) => text.eq_ignore_ascii_case("true").into(),
            (_, Some(text)) => text.into(),
        };
        values.insert(config.key.clone(), typed);
        texts.insert(config.key, json!(config.value));
    }
    let topic = config.topic.iter().map(|(key, value)| {
        let typed = match value {
            ConfigValue::Number(number) => number.into(),
            ConfigValue::Unlimited | ConfigValue::Word(_) => value.to_string().into(),
            ConfigValue::Millionths(millionths) => (f64::from(millionths) / 1_000_000.0).into(),
        };
        (key.to_string(), typed)
    });
    values.insert("topic".to_owned(), topic.collect::<Map<_, _>>().into());
    json!({ "type": "configs", "configs": texts, "values": values })
}
