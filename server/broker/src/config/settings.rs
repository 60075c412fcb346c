//! Config values as text, merged from file, environment and command line.

use std::collections::BTreeMap;
use std::fmt;

use tidelog_proto::api::v1;
use tidelog_proto::text::decode_file;
use tidelog_raft::metadata::{TopicConfigKey, TopicConfigs, canonical_config, nearest, parse_quantity};
use toml::{Table, Value};

use super::environment::{self, IgnoredFor, IgnoredVariable};
use super::error::{ConfigError, topic_key};
use super::kind::Kind;
use super::names::{self, Named, TOPIC_PREFIX};
use super::table::BrokerConfigKey;
use super::value::collector_address;

/// The defaults that the config `dev` changes.
const DEV_DEFAULTS: [(BrokerConfigKey, &str); 3] = [
    (BrokerConfigKey::AutoCreateTopics, "true"),
    // A container for tests often has a small disk, or keeps its data in memory.
    (BrokerConfigKey::DiskReserveBytes, "16777216"),
    // By these names, a container reaches the mapped ports of its host. No public name server resolves them.
    (BrokerConfigKey::ConsoleAllowedHosts, "host.docker.internal,host.containers.internal"),
];

/// Config values by key, each with its source. The source with the highest precedence wins, regardless of the order in
/// which the sources are read.
#[derive(Clone, Debug, Default)]
pub struct Settings {
    set: BTreeMap<BrokerConfigKey, Set>,
    topic: BTreeMap<TopicConfigKey, Set>,
    ignored: Vec<IgnoredVariable>,
}

/// The unparsed value of a config, and where it was set.
#[derive(Clone, Debug)]
struct Set {
    text: String,
    source: Source,
}

/// The source of a value, in order of increasing precedence.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Source {
    /// The built-in default.
    Default,
    /// A standard environment variable that other programs read too, such as `OTEL_EXPORTER_OTLP_ENDPOINT`.
    Shared(String),
    /// A file.
    File(String),
    /// An environment variable of the broker.
    Variable(String),
    /// A command line flag.
    Flag(String),
}

impl Settings {
    /// Reads a configuration file in UTF-8, or in UTF-16 with a byte order mark.
    ///
    /// # Errors
    /// The file is not text, or [`Settings::read_file`] rejects its content.
    pub fn read_file_bytes(&mut self, name: &str, bytes: &[u8]) -> Result<(), ConfigError> {
        let text = decode_file(bytes).ok_or_else(|| ConfigError::Encoding { file: name.to_owned() })?;
        self.read_file(name, &text)
    }

    /// Reads the text of a configuration file.
    ///
    /// # Errors
    /// The text is not TOML, has an unknown key, or has a value of the wrong type.
    pub fn read_file(&mut self, name: &str, text: &str) -> Result<(), ConfigError> {
        let table: Table = text.parse().map_err(|error: toml::de::Error| ConfigError::Syntax {
            file: name.to_owned(),
            message: error.to_string().trim_end().to_owned(),
        })?;
        self.read_table(&Source::File(name.to_owned()), "", table)
    }

    /// Reads the configs in a TOML table. TOML parses a dotted key such as `log.dirs` as a nested table, so the
    /// section's name is prepended to each key again.
    fn read_table(&mut self, source: &Source, section: &str, table: Table) -> Result<(), ConfigError> {
        for (key, value) in table {
            let key = format!("{section}{key}");
            match value {
                // The issuers are one config, whose text is an inline table, as in its environment variable.
                Value::Table(_) if names::find(&key) == Some(Named::Broker(BrokerConfigKey::JwtIssuers)) => {
                    self.set(&key, value.to_string(), source.clone())?;
                }
                Value::Table(inner) => self.read_table(source, &format!("{key}."), inner)?,
                // An empty list is the same as an unset config.
                Value::Array(items) if items.is_empty() && is_list(&key) => {}
                _ if !section.is_empty() && names::find(&key).is_none() && !key.starts_with(TOPIC_PREFIX) => {
                    return Err(ConfigError::UnknownSection { source: source.clone(), key });
                }
                value => {
                    let text = text_of(source, &key, value)?;
                    self.set(&key, text, source.clone())?;
                }
            }
        }
        Ok(())
    }

    /// Reads the variables that start with `TIDELOG_`: `TIDELOG_NODE_ID` is `node_id`, `TIDELOG_TOPIC_RETENTION_MS` is
    /// `topic.retention_ms`. OpenTelemetry's variables for the trace collector set `otlp_endpoint` if no other source
    /// does.
    ///
    /// # Errors
    /// A `TIDELOG_` variable matches no config. Variables that Kubernetes or Docker generate for a service are exempt.
    pub fn read_environment(
        &mut self,
        variables: impl IntoIterator<Item = (String, String)>,
    ) -> Result<(), ConfigError> {
        let variables: Vec<_> = variables.into_iter().collect();
        if let Some((name, endpoint, is_grpc)) = environment::collector(&variables) {
            // Other programs read this OpenTelemetry variable too, so a value that the broker cannot use must not
            // prevent its start.
            if is_grpc && collector_address(endpoint.trim()).is_ok() {
                let source = Source::Shared(name.to_owned());
                let set = Set { text: endpoint.to_owned(), source };
                replace_weaker(&mut self.set, BrokerConfigKey::OtlpEndpoint, set);
            } else {
                self.ignored.push(IgnoredVariable { name: name.to_owned(), reason: IgnoredFor::Collector });
            }
        }
        for (variable, text) in variables {
            let Some(key) = environment::key_of(&variable) else { continue };
            if names::find(&key).is_none() && environment::is_service_link(&variable, &text) {
                self.ignored.push(IgnoredVariable { name: variable, reason: IgnoredFor::ServiceLink });
                continue;
            }
            self.set(&key, text, Source::Variable(variable))?;
        }
        Ok(())
    }

    /// Sets the value of a command line flag, by config key.
    ///
    /// # Errors
    /// The key does not exist.
    pub fn set_flag(&mut self, key: &str, value: &str) -> Result<(), ConfigError> {
        let flag = match key {
            "http_listen" => "--http".to_owned(),
            key => format!("--{}", key.replace('_', "-")),
        };
        self.set(key, value.to_owned(), Source::Flag(flag))
    }

    /// Checks whether the caller must choose a temporary data directory: `dev` is set, and `data_dir` is not.
    #[must_use]
    pub fn needs_temporary_dir(&self) -> bool {
        self.is_dev() && !self.set.contains_key(&BrokerConfigKey::DataDir)
    }

    /// Returns the variables that look like configs but have no effect.
    #[must_use]
    pub fn ignored_variables(&self) -> &[IgnoredVariable] {
        &self.ignored
    }

    /// Returns the text of a config and where it was set. If the config is not set, returns its default.
    pub(super) fn get(&self, key: BrokerConfigKey) -> Option<(&str, Source)> {
        match self.set.get(&key) {
            // Kubernetes passes an empty rack to a pod whose node has no zone.
            Some(set) if key == BrokerConfigKey::Rack && set.text.trim().is_empty() => None,
            Some(set) => Some((set.text.trim(), set.source.clone())),
            None => {
                let of_dev = DEV_DEFAULTS.into_iter().find(|(changed, _)| *changed == key && self.is_dev());
                of_dev.map(|(_, text)| text).or(key.default_value()).map(|text| (text, Source::Default))
            }
        }
    }

    fn is_dev(&self) -> bool {
        self.set.get(&BrokerConfigKey::Dev).is_some_and(|set| set.text.trim().eq_ignore_ascii_case("true"))
    }

    /// Returns every config as clients see it, sorted by key. All are read-only while the broker runs.
    #[must_use]
    pub fn described(&self) -> Vec<v1::Config> {
        let mut configs: Vec<v1::Config> = BrokerConfigKey::ALL
            .iter()
            .map(|key| {
                let set = self.get(*key);
                let is_default = set.as_ref().is_none_or(|(_, source)| *source == Source::Default);
                let source = if is_default { v1::ConfigSource::Default } else { v1::ConfigSource::Broker };
                v1::Config {
                    key: key.to_string(),
                    value: set.filter(|_| !key.is_sensitive()).map(|(text, _)| plain(*key, text)),
                    source: source.into(),
                    read_only: true,
                    sensitive: key.is_sensitive(),
                }
            })
            .collect();
        configs.sort_unstable_by(|one, other| one.key.cmp(&other.key));
        configs
    }

    /// Returns the default configs of all topics.
    pub(super) fn topic_configs(&self) -> Result<TopicConfigs, ConfigError> {
        let mut configs = TopicConfigs::default();
        for (key, set) in &self.topic {
            let refused = |error| ConfigError::Topic { source: set.source.clone(), error };
            configs.set(key.as_str(), Some(&set.text)).map_err(refused)?;
        }
        Ok(configs)
    }

    fn set(&mut self, key: &str, text: String, source: Source) -> Result<(), ConfigError> {
        match names::find(key) {
            Some(Named::Broker(known)) => replace_weaker(&mut self.set, known, Set { text, source }),
            Some(Named::Topic(known)) => {
                let text = canonical_config(known.to_string(), Some(text)).value.unwrap_or_default();
                replace_weaker(&mut self.topic, known, Set { text, source });
            }
            None => {
                // If the key is a Kafka topic config that Tidelog does not support, explain that instead of reporting
                // an unknown key.
                if let Some(topic) = key.strip_prefix(TOPIC_PREFIX)
                    && let Err(error) = TopicConfigs::default().set(topic, Some(&text))
                    && error.is_without_counterpart()
                {
                    return Err(ConfigError::Topic { source, error });
                }
                let known = BrokerConfigKey::ALL.iter().map(|key| key.as_str().to_owned());
                let known = known.chain(TopicConfigKey::ALL.iter().map(|key| topic_key(*key)));
                let nearest = nearest(key, known).unwrap_or_default();
                return Err(ConfigError::UnknownKey { source, key: key.to_owned(), nearest });
            }
        }
        Ok(())
    }
}

/// Returns a value in machine-readable form: a number with a unit becomes a plain number.
fn plain(key: BrokerConfigKey, text: &str) -> String {
    let number = match key.kind() {
        Kind::Number { .. } => parse_quantity(text, key.unit()),
        _ => None,
    };
    number.map_or_else(|| text.to_owned(), |number| number.to_string())
}

fn replace_weaker<K: Ord>(into: &mut BTreeMap<K, Set>, key: K, set: Set) {
    let is_weaker = into.get(&key).is_some_and(|current| rank(&set.source) < rank(&current.source));
    if !is_weaker {
        into.insert(key, set);
    }
}

const fn rank(source: &Source) -> u8 {
    match source {
        Source::Default => 0,
        Source::Shared(_) => 1,
        Source::File(_) => 2,
        Source::Variable(_) => 3,
        Source::Flag(_) => 4,
    }
}

/// Converts a TOML value to text. The items of a list are joined by commas.
fn text_of(source: &Source, key: &str, value: Value) -> Result<String, ConfigError> {
    match value {
        Value::Array(items) if is_list(key) => {
            let items = items.into_iter().map(|item| scalar(source, key, item));
            Ok(items.collect::<Result<Vec<_>, _>>()?.join(","))
        }
        value => scalar(source, key, value),
    }
}

fn is_list(key: &str) -> bool {
    matches!(names::find(key), Some(Named::Broker(known)) if known.is_list())
}

fn scalar(source: &Source, key: &str, value: Value) -> Result<String, ConfigError> {
    match value {
        Value::String(text) => Ok(text),
        Value::Integer(number) => Ok(number.to_string()),
        Value::Float(number) => Ok(number.to_string()),
        Value::Boolean(flag) => Ok(flag.to_string()),
        Value::Datetime(_) | Value::Array(_) | Value::Table(_) => {
            Err(ConfigError::ValueType { source: source.clone(), key: key.to_owned() })
        }
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Default => f.write_str("default"),
            Self::Shared(name) | Self::File(name) | Self::Variable(name) | Self::Flag(name) => f.write_str(name),
        }
    }
}
