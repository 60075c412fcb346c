//! Reads the configs of the source's topics, share groups and brokers, and converts those of topics.

use std::collections::BTreeMap;

use tidelog_kafka::admin::topic_configs::change;
use tidelog_kafka::codec::describe_configs::{self, DescribeConfigsResourceResult as Described};
use tidelog_proto::ids::TopicName;
use tidelog_raft::metadata::{KafkaConfig, TOPIC_BATCH_BYTES_MAX, TopicConfigError, TopicConfigs, canonical_config};

use super::error::{SourceError, check};
use super::{ITEMS_MAX, Source};
use crate::differences::{Difference, Differences};

/// Kafka's types of resources.
pub(crate) const BROKER: i8 = 4;
pub(crate) const GROUP: i8 = 32;
const TOPIC: i8 = 2;

/// Kafka's source of a config that is set for the topic itself, and so is no default.
const SET_FOR_TOPIC: i8 = 1;

/// Kafka's value for no limit of a time.
const LONG_MAX: &str = "9223372036854775807";

/// The configs that decide which records a topic takes and keeps. They are copied even if they are defaults of the
/// source, because those of this cluster may differ.
const DECISIVE: [&str; 11] = [
    "cleanup.policy",
    "decompressed.batch.bytes.max",
    "delete.retention.ms",
    "headers.max",
    "max.compaction.lag.ms",
    "max.message.bytes",
    "message.timestamp.after.max.ms",
    "message.timestamp.type",
    "min.compaction.lag.ms",
    "retention.bytes",
    "retention.ms",
];

/// These are copied also if they are defaults of the source, unless they set no limit.
const TIMESTAMP_LIMITS: [&str; 2] = ["message.timestamp.before.max.ms", "message.timestamp.difference.max.ms"];

/// The prefixes of the configs that depend on the source's brokers and object store, and so are not copied.
const LEFT_OUT: [&str; 6] =
    ["follower.replication.", "leader.replication.", "local.retention.", "min.insync.replicas", "remote.", "tier"];

/// The configs that an application may rely on, and that Tidelog would store without their effect.
const ONLY_STORED: [&str; 2] = ["errors.deadletterqueue.group.enable", "max.decompressed.message.bytes"];

/// Why the configs of a topic are not copied.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConfigsError {
    #[error(transparent)]
    Source(#[from] SourceError),
    #[error("the source's {name} cannot be set here: {error}")]
    Unsupported { name: String, error: TopicConfigError },
    /// The configs were read, but a shorter retention could delete records that only the copy still has.
    #[error("the source may lack copied records")]
    PossiblyDiverged,
}

impl Source {
    /// Returns the configs of each topic, or why they are unknown. Adds those that have no equivalent to `differences`.
    pub(crate) async fn configs(
        &mut self,
        topics: &[TopicName],
        differences: &mut Differences,
    ) -> Result<BTreeMap<String, Result<TopicConfigs, ConfigsError>>, SourceError> {
        let mut all = BTreeMap::new();
        for topics in topics.chunks(ITEMS_MAX) {
            for topic in self.describe_configs(topics).await? {
                let checked = check("describe configs", topic.error_code).map_err(ConfigsError::from);
                let configs = checked.and_then(|()| converted(&topic.resource_name, &topic.configs, differences));
                all.insert(topic.resource_name, configs);
            }
        }
        Ok(all)
    }

    /// Returns the effective configs of a broker or a group; `None` if the source refuses to describe them.
    pub(crate) async fn configs_of(
        &mut self,
        address: &str,
        resource_type: i8,
        name: &str,
    ) -> Result<Option<BTreeMap<String, String>>, SourceError> {
        let resource = describe_configs::DescribeConfigsResource {
            resource_type,
            resource_name: name.to_owned(),
            configuration_keys: None,
        };
        let request = describe_configs::Request { resources: vec![resource], ..Default::default() };
        let described = self.call(address, &request, 4).await?.results.pop().filter(|it| it.error_code == 0);
        Ok(described.map(|it| it.configs.into_iter().filter_map(|config| Some((config.name, config.value?))).collect()))
    }

    /// Checks whether any of these topics has a config that only Tidelog has; `None` if none can be described.
    pub(super) async fn is_tidelog(&mut self, topics: &[TopicName]) -> Result<Option<bool>, SourceError> {
        for topics in topics.chunks(ITEMS_MAX) {
            if let Some(topic) = self.describe_configs(topics).await?.iter().find(|topic| topic.error_code == 0) {
                return Ok(Some(topic.configs.iter().any(|config| config.name == "flush.mode")));
            }
        }
        Ok(None)
    }

    async fn describe_configs(
        &mut self,
        topics: &[TopicName],
    ) -> Result<Vec<describe_configs::DescribeConfigsResult>, SourceError> {
        let address = match self.connections.keys().next().cloned() {
            Some(address) => address,
            None => self.connect_any().await?,
        };
        let resources = topics.iter().map(|name| describe_configs::DescribeConfigsResource {
            resource_type: TOPIC,
            resource_name: name.to_string(),
            configuration_keys: None,
        });
        let request = describe_configs::Request { resources: resources.collect(), ..Default::default() };
        Ok(self.call(&address, &request, 4).await?.results)
    }
}

/// Converts the configs of a topic. Those of other vendors are left out.
fn converted(
    topic: &str,
    described: &[Described],
    differences: &mut Differences,
) -> Result<TopicConfigs, ConfigsError> {
    let mut differs = |message: String, remedy: &str| {
        differences.add(Difference::change("topic-config", message, remedy), [topic]);
    };
    let effective = |name: &str| described.iter().find(|config| config.name == name)?.value.as_deref();
    if let Some(codec) = effective("compression.type").filter(|codec| !["producer", "uncompressed"].contains(codec)) {
        let message = format!("compression.type is {codec}, but Tidelog stores batches as their producers send them");
        differs(message, "set compression.type in the producers");
    }
    let batch_bytes_max = effective("max.message.bytes").and_then(|bytes| bytes.parse::<u64>().ok());
    if let Some(bytes) = batch_bytes_max.filter(|bytes| *bytes > TOPIC_BATCH_BYTES_MAX) {
        let message = format!("max.message.bytes is {bytes} at the source, and {TOPIC_BATCH_BYTES_MAX} here");
        differs(message, "check that no producer sends larger batches");
    }

    let mut configs = TopicConfigs::default();
    for (name, value) in wanted_values(described) {
        let failure = match change(topic, name, Some(value)) {
            Ok(None) => continue,
            Ok(Some(_)) if is_only_stored(name, value) => None,
            Ok(Some(own)) => {
                let own = canonical_config(own.key, own.value);
                let Err(error) = configs.set(&own.key, own.value.as_deref()) else { continue };
                Some(error)
            }
            Err(_) => None,
        };
        if let Some(error) = failure.filter(|_| DECISIVE.contains(&name)) {
            return Err(ConfigsError::Unsupported { name: name.to_owned(), error });
        }
        differs(format!("{name} has no equivalent here, and is not copied"), "check that no application needs it");
    }
    Ok(configs)
}

/// Checks whether a value asks for an effect that Tidelog lacks.
fn is_only_stored(name: &str, value: &str) -> bool {
    ONLY_STORED.contains(&name) && KafkaConfig::from_name(name).is_some_and(|config| config.default_value() != value)
}

/// Returns the values to copy, by their names in Kafka.
fn wanted_values(described: &[Described]) -> BTreeMap<&str, &str> {
    let is_wanted = |config: &&Described| {
        let name = config.name.as_str();
        let is_limit = TIMESTAMP_LIMITS.contains(&name) && config.value.as_deref() != Some(LONG_MAX);
        let is_set = config.config_source == SET_FOR_TOPIC || DECISIVE.contains(&name) || is_limit;
        is_set && !LEFT_OUT.iter().any(|start| name.starts_with(start))
    };
    let mut values: BTreeMap<&str, &str> =
        described.iter().filter(is_wanted).filter_map(|it| Some((it.name.as_str(), it.value.as_deref()?))).collect();

    // Kafka keeps everything of a topic without a policy.
    if values.get("cleanup.policy") == Some(&"") {
        values.extend([("cleanup.policy", "delete"), ("retention.ms", "-1"), ("retention.bytes", "-1")]);
    }
    // Kafka does not limit headers, and before 3.6 it had no limit of its own for timestamps in the future.
    values.entry("headers.max").or_insert("4096");
    values.entry("message.timestamp.after.max.ms").or_insert(LONG_MAX);
    for name in ["max.compaction.lag.ms", "message.timestamp.after.max.ms"] {
        if values.get(name) == Some(&LONG_MAX) {
            values.insert(name, "none");
        }
    }
    values
}

#[cfg(test)]
mod tests {
    use super::*;

    const DEFAULT: i8 = 5;

    fn convert(configs: &[(&str, &str, i8)]) -> (BTreeMap<String, String>, Vec<String>) {
        let described = configs.iter().map(|(name, value, config_source)| Described {
            name: (*name).to_owned(),
            value: Some((*value).to_owned()),
            config_source: *config_source,
            ..Described::default()
        });
        let mut differences = Differences::default();
        let configs = converted("t", &described.collect::<Vec<_>>(), &mut differences).unwrap().as_changes();
        let messages = differences.into_report().into_iter().map(|difference| difference.message).collect();
        (configs.into_iter().map(|config| (config.key, config.value.unwrap())).collect(), messages)
    }

    /// Regression: after a promotion, producers were refused records like those that had just been copied.
    #[test]
    fn topic_takes_and_erases_what_it_did_in_kafka() {
        let (configs, differences) = convert(&[
            ("max.compaction.lag.ms", "2592000000", DEFAULT),
            ("message.timestamp.after.max.ms", LONG_MAX, DEFAULT),
            ("message.timestamp.before.max.ms", LONG_MAX, DEFAULT),
            ("compression.type", "producer", DEFAULT),
            ("segment.bytes", "1073741824", DEFAULT),
        ]);
        let expected =
            [("headers_max", "4096"), ("max_compaction_lag_ms", "2592000000"), ("timestamp_ahead_max_ms", "none")];
        assert_eq!(configs, expected.map(|(key, value)| (key.to_owned(), value.to_owned())).into());
        assert_eq!(differences, [""; 0]);
    }

    #[test]
    fn config_without_an_equivalent_is_reported() {
        let (_, differences) = convert(&[
            ("compression.type", "zstd", DEFAULT),
            ("confluent.value.schema.validation", "true", SET_FOR_TOPIC),
            ("max.message.bytes", "52428800", SET_FOR_TOPIC),
        ]);
        let names: Vec<_> = differences.iter().filter_map(|message| message.split(' ').next()).collect();
        assert_eq!(names, ["compression.type", "confluent.value.schema.validation", "max.message.bytes"]);
    }
}
