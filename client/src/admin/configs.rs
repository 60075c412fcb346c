//! Configs of topics and brokers.

use tidelog_proto::api::v1::{self, admin_client};
use tidelog_proto::ids::BrokerId;

use super::{Admin, AdminError, Subject, done, only, topic_name, topic_ref};
use crate::cluster::Target;

/// The effective value of a config.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released, so its shape is fixed")]
pub struct ConfigEntry {
    /// The key of the config.
    pub key: String,
    /// The value as text; `None` if the config is secret, or if it is not set and has no default.
    pub value: Option<String>,
    /// The source of the value.
    pub source: ConfigSource,
    /// Whether the broker must be restarted to change this config.
    pub read_only: bool,
    /// Whether the value is secret.
    pub sensitive: bool,
}

/// The source of a config's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[expect(clippy::exhaustive_enums, reason = "released, so its shape is fixed")]
pub enum ConfigSource {
    /// The built-in default.
    Default,
    /// The broker's config file, environment or flags.
    Broker,
    /// The configs of the topic.
    Topic,
    /// A source that this version of the client does not know.
    Unknown,
}

/// A change of one config.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "released, so its shape is fixed")]
pub enum ConfigChange {
    /// Sets the value.
    Set {
        /// The key of the config.
        key: String,
        /// The new value as text.
        value: String,
    },
    /// Resets the value to the default.
    Reset {
        /// The key of the config.
        key: String,
    },
}

impl From<v1::Config> for ConfigEntry {
    fn from(config: v1::Config) -> Self {
        let source = match config.source() {
            v1::ConfigSource::Default => ConfigSource::Default,
            v1::ConfigSource::Broker => ConfigSource::Broker,
            v1::ConfigSource::Topic => ConfigSource::Topic,
            v1::ConfigSource::Unspecified => ConfigSource::Unknown,
        };
        let read_only = config.read_only;
        let sensitive = config.sensitive;
        Self { key: config.key, value: config.value, source, read_only, sensitive }
    }
}

impl From<ConfigChange> for v1::ConfigChange {
    fn from(change: ConfigChange) -> Self {
        match change {
            ConfigChange::Set { key, value } => Self { key, value: Some(value) },
            ConfigChange::Reset { key } => Self { key, value: None },
        }
    }
}

impl Admin {
    /// Changes configs of a topic atomically.
    ///
    /// # Errors
    /// If the topic does not exist, a key or value is invalid, or no broker answers.
    pub async fn alter_topic_configs(
        &self,
        topic: &str,
        changes: impl IntoIterator<Item = ConfigChange>,
    ) -> Result<(), AdminError> {
        self.alter(topic, changes.into_iter().collect(), false).await
    }

    /// Checks whether configs of a topic can be changed, without changing them.
    ///
    /// # Errors
    /// See [`Admin::alter_topic_configs`].
    pub async fn check_topic_configs(
        &self,
        topic: &str,
        changes: impl IntoIterator<Item = ConfigChange>,
    ) -> Result<(), AdminError> {
        self.alter(topic, changes.into_iter().collect(), true).await
    }

    async fn alter(&self, topic: &str, changes: Vec<ConfigChange>, validate_only: bool) -> Result<(), AdminError> {
        let name = topic_name(topic)?;
        let changes = changes.into_iter().map(v1::ConfigChange::from).collect();
        let topics = vec![v1::TopicConfigChanges { topic: Some(topic_ref(&name)), changes }];
        let request = v1::AlterTopicConfigsRequest { topics, validate_only };
        let read = |answer: v1::AlterTopicConfigsResponse| done(only(answer.results)?.error);
        self.about(Subject::Topic(name), Target::Any, admin_client::ALTER_TOPIC_CONFIGS, request, read).await
    }

    /// Returns the effective configs of a topic, ordered by key.
    ///
    /// # Errors
    /// If the topic does not exist, or no broker answers.
    pub async fn describe_topic_configs(&self, topic: &str) -> Result<Vec<ConfigEntry>, AdminError> {
        let name = topic_name(topic)?;
        let resource = v1::config_resource::Resource::Topic(topic_ref(&name));
        self.describe_configs(Subject::Topic(name), Target::Any, resource).await
    }

    /// Returns the effective configs of a broker, ordered by key.
    ///
    /// # Errors
    /// If the broker does not exist or does not answer.
    pub async fn describe_broker_configs(&self, broker: BrokerId) -> Result<Vec<ConfigEntry>, AdminError> {
        let resource = v1::config_resource::Resource::BrokerId(broker.get());
        self.describe_configs(Subject::Broker(broker), Target::Broker(broker), resource).await
    }

    async fn describe_configs(
        &self,
        subject: Subject,
        target: Target<'_>,
        resource: v1::config_resource::Resource,
    ) -> Result<Vec<ConfigEntry>, AdminError> {
        let resources = vec![v1::ConfigResource { resource: Some(resource) }];
        let request = v1::DescribeConfigsRequest { resources };
        self.about(subject, target, admin_client::DESCRIBE_CONFIGS, request, |answer| {
            let result = only(answer.results)?;
            done(result.error)?;
            Ok(result.configs.into_iter().map(ConfigEntry::from).collect())
        })
        .await
    }
}
