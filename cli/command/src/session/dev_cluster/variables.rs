//! The environment variables that configure a broker of the local cluster, and `--set`, which stands for one.

use std::collections::BTreeMap;
use std::env;
use std::path;

use tidelog_broker::config::{BrokerConfigKey, ConfigError, Kind, Settings, Source, expanded_path};
use tidelog_proto::api::v1::ConfigSource;

/// Values by the name of their variable.
pub(crate) type Variables = BTreeMap<String, String>;

const PREFIX: &str = "TIDELOG_";

/// The variable that names a config file.
pub const CONFIG_FILE: &str = "TIDELOG_CONFIG";

/// The variables that a broker reads although they name no config.
const OTHERS: [&str; 7] = [
    "TIDELOG_LOG",
    "TIDELOG_LOG_FORMAT",
    "RUST_LOG",
    "OTEL_EXPORTER_OTLP_ENDPOINT",
    "OTEL_EXPORTER_OTLP_PROTOCOL",
    "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT",
    "OTEL_EXPORTER_OTLP_TRACES_PROTOCOL",
];

/// The configs that `tidelog dev` chooses for each broker.
pub const PER_BROKER: [&str; 6] = ["advertise", "data_dir", "http_listen", "join", "listen", "node_id"];

/// The variables of this process that concern brokers.
#[derive(Debug, Default)]
pub struct ShellVariables {
    /// The variables that configure brokers.
    pub configs: Variables,
    /// Why other variables with the prefix have no effect. They may be misspelt, or belong to an application.
    pub unknown: Vec<String>,
}

/// One `--set KEY=VALUE`, as its variable. An empty value removes the variable.
#[derive(Clone, Debug)]
pub struct Assignment {
    name: String,
    value: String,
}

impl ShellVariables {
    pub fn read() -> Self {
        let variables = env::vars_os().map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
        Self::of(variables.flatten())
    }

    pub(super) fn of(variables: impl Iterator<Item = (String, String)>) -> Self {
        let mut shell = Self::default();
        for (name, value) in variables {
            if !is_read_by_brokers(&name) || value.is_empty() {
                continue;
            }
            match check(&name, &value) {
                Ok(Scope::AllBrokers) => {
                    let value = with_absolute_path(&name, value);
                    shell.configs.insert(name, value);
                }
                Ok(Scope::OneBroker) => {}
                // A broker accepts the variables of the commands, such as TIDELOG_BOOTSTRAP.
                Err(_) if Settings::default().read_environment([(name.clone(), value)]).is_ok() => {}
                Err(ConfigError::UnknownKey { nearest, .. }) => shell.unknown.push(format!(
                    "{name} is not passed to the brokers, because it is not a config (the nearest is {nearest})"
                )),
                Err(error) => shell.unknown.push(format!("{name} is not passed to the brokers: {error}")),
            }
        }
        shell
    }
}

impl Assignment {
    /// Parses `KEY=VALUE`.
    pub fn parse(text: &str) -> Result<Self, String> {
        let (key, value) = text.split_once('=').ok_or("write KEY=VALUE, or KEY= to remove a config")?;
        let name = name_of(key.trim());
        match check(&name, value) {
            Ok(Scope::AllBrokers) => Ok(Self { value: with_absolute_path(&name, value.to_owned()), name }),
            Ok(Scope::OneBroker) => {
                Err(format!("tidelog dev chooses {key} for each broker; see --port and --data-dir"))
            }
            Err(ConfigError::UnknownKey { nearest, .. }) => Err(format!(
                "{key} is not a config; the nearest is {nearest}; to list all configs, run: tidelog config print-default"
            )),
            Err(error) => Err(error.to_string()),
        }
    }

    pub fn apply(&self, variables: &mut Variables) {
        if self.value.is_empty() {
            variables.remove(&self.name);
        } else {
            variables.insert(self.name.clone(), self.value.clone());
        }
    }
}

/// Checks whether a broker would read a variable, or refuse to start because of it.
pub(crate) fn is_read_by_brokers(name: &str) -> bool {
    name.starts_with(PREFIX) || OTHERS.contains(&name)
}

/// Returns the variable that sets a config.
pub(crate) fn name_of(key: &str) -> String {
    let name = key.to_ascii_uppercase().replace(['.', '-'], "_");
    if is_read_by_brokers(&name) { name } else { format!("{PREFIX}{name}") }
}

/// Returns a variable as `KEY=VALUE`, without a value that may hold a secret.
pub fn shown(name: &str, value: &str) -> String {
    let key = key_of(name);
    let is_sensitive = BrokerConfigKey::from_key(&key).is_some_and(BrokerConfigKey::is_sensitive);
    format!("{key}={}", if is_sensitive { "(hidden)" } else { value })
}

/// Lists the broker configs that a file or a variable has set.
pub fn keys_set_in(settings: &Settings) -> Vec<String> {
    let set = settings.described().into_iter().filter(|config| config.source != i32::from(ConfigSource::Default));
    set.map(|config| config.key).collect()
}

/// Makes an error name `--set` instead of a variable that the user's shell does not have.
pub(super) fn with_true_source(mut error: ConfigError) -> ConfigError {
    if let ConfigError::Value { source, .. } | ConfigError::Topic { source, .. } = &mut error
        && matches!(source, Source::Variable(name) if env::var_os(&name).is_none())
    {
        *source = Source::Flag("--set".to_owned());
    }
    error
}

/// Which brokers a config can apply to.
enum Scope {
    AllBrokers,
    OneBroker,
}

/// Checks that a variable names something that brokers read. The value is checked later, together with all others.
fn check(name: &str, value: &str) -> Result<Scope, ConfigError> {
    if OTHERS.contains(&name) {
        return Ok(Scope::AllBrokers);
    }
    let mut settings = Settings::default();
    settings.set_flag(&key_of(name), value)?;
    let is_per_broker = keys_set_in(&settings).iter().any(|key| PER_BROKER.contains(&key.as_str()));
    Ok(if is_per_broker { Scope::OneBroker } else { Scope::AllBrokers })
}

fn key_of(name: &str) -> String {
    let Some(key) = name.strip_prefix(PREFIX).map(str::to_ascii_lowercase) else { return name.to_owned() };
    key.strip_prefix("topic_").map_or_else(|| key.clone(), |topic_key| format!("topic.{topic_key}"))
}

/// Makes the value of a config that is a path absolute, because later commands may run in other directories.
fn with_absolute_path(name: &str, value: String) -> String {
    let kind = BrokerConfigKey::from_key(&key_of(name)).map(BrokerConfigKey::kind);
    if !matches!(kind, Some(Kind::File | Kind::Path)) {
        return value;
    }
    let absolute = expanded_path(&value).ok().and_then(|path| path::absolute(path).ok());
    absolute.map_or(value, |path| path.display().to_string())
}
