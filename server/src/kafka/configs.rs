//! `DescribeConfigs`, `AlterConfigs` and `IncrementalAlterConfigs`, with Kafka's names and values.

use std::collections::BTreeSet;

use tidelog_proto::api::v1;
use tidelog_proto::api::v1::admin_server::Admin as _;
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::security::{Operation, Resource};
use tidelog_raft::metadata::canonical_config;

use super::call::{Call, each, selector, shortened, topic_ref};
use super::codec::describe_configs::{self, DescribeConfigsResourceResult, DescribeConfigsSynonym};
use super::codec::{alter_configs, create_topics, incremental_alter_configs};
use super::failure::Failure;
use crate::access::permission::AlterTopicConfigs;
use crate::admin::describe;

const TOPIC: i8 = 2;
const BROKER: i8 = 4;

/// The configs whose names in Kafka differ by more than their dots.
const NAMES: [(&str, &str); 5] = [
    ("auto_create_topics", "auto.create.topics.enable"),
    ("batch_bytes_max", "max.message.bytes"),
    ("node_id", "broker.id"),
    ("timestamp_ahead_max_ms", "message.timestamp.after.max.ms"),
    ("timestamp_type", "message.timestamp.type"),
];

/// Topic configs of Kafka that have one value here. Tools set them by habit, so other values are ignored.
const FIXED: [(&str, &str); 11] = [
    ("compression.type", "producer"),
    ("file.delete.delay.ms", "0"),
    ("flush.messages", "1"),
    ("flush.ms", "0"),
    ("message.downconversion.enable", "false"),
    ("message.timestamp.before.max.ms", "9223372036854775807"),
    // A write needs a majority of the replicas, whatever this says.
    ("min.insync.replicas", "1"),
    ("preallocate", "true"),
    ("segment.index.bytes", "10485760"),
    ("segment.jitter.ms", "0"),
    ("unclean.leader.election.enable", "false"),
];

/// Converts a change of a topic's config. Returns `None` for a config with a fixed value.
pub(super) fn change(topic: &str, name: &str, value: Option<&str>) -> Option<v1::ConfigChange> {
    if let Some((_, fixed)) = FIXED.iter().find(|(fixed, _)| *fixed == name) {
        if value.is_some_and(|value| value != *fixed) {
            tracing::debug!(
                topic = shortened(topic),
                config = name,
                "a Kafka client has set a config that has no effect"
            );
        }
        return None;
    }
    let value = value.map(|value| match value.trim() {
        "-1" if name.starts_with("retention.") => "none".to_owned(),
        _ if name == "cleanup.policy" => policies(value).into_iter().collect::<Vec<_>>().join(","),
        value => value.to_owned(),
    });
    Some(v1::ConfigChange { key: name.to_owned(), value })
}

fn policies(list: &str) -> BTreeSet<&str> {
    list.split(',').map(str::trim).filter(|policy| !policy.is_empty()).collect()
}

fn described(config: v1::Config) -> DescribeConfigsResourceResult {
    let renamed = NAMES.iter().find(|(own, _)| *own == config.key);
    let name = renamed.map_or_else(|| config.key.replace('_', "."), |(_, name)| (*name).to_owned());
    let config_source = match config.source() {
        v1::ConfigSource::Topic => 1,
        v1::ConfigSource::Broker => 4,
        v1::ConfigSource::Default | v1::ConfigSource::Unspecified => 5,
    };
    let value = config.value.map(|value| match value.as_str() {
        "none" if name.starts_with("retention.") => "-1".to_owned(),
        "none" if name.starts_with("message.timestamp.") => i64::MAX.to_string(),
        "create_time" => "CreateTime".to_owned(),
        "log_append_time" => "LogAppendTime".to_owned(),
        _ => value,
    });
    let (read_only, is_sensitive) = (config.read_only, config.sensitive);
    // Kafka's types: BOOLEAN, LONG, DOUBLE and STRING.
    let config_type = match value.as_deref().unwrap_or_default() {
        "true" | "false" => 1,
        text if text.parse::<i64>().is_ok() => 5,
        text if text.parse::<f64>().is_ok() => 6,
        _ => 2,
    };
    DescribeConfigsResourceResult {
        name,
        value,
        read_only,
        config_source,
        is_sensitive,
        config_type,
        ..Default::default()
    }
}

/// Returns the current configs of a topic, without checking a permission.
fn current(call: &Call, topic: &str) -> Vec<v1::Config> {
    let state = call.node.metadata.state().borrow().clone();
    let topic = selector(topic).ok().and_then(|selector| state.select(&selector));
    topic.into_iter().flat_map(|topic| topic.configs.describe(&call.node.config.topic)).map(v1::Config::from).collect()
}

pub(super) fn of_new_topic(call: &Call, topic: &str) -> Vec<create_topics::CreatableTopicConfigs> {
    let may_see = call.access.may(Operation::DescribeConfigs, Resource::Topic(topic));
    let configs = current(call, topic).into_iter().filter(|_| may_see).map(described);
    let shortened = |DescribeConfigsResourceResult { name, value, read_only, config_source, is_sensitive, .. }| {
        create_topics::CreatableTopicConfigs { name, value, read_only, config_source, is_sensitive }
    };
    configs.map(shortened).collect()
}

pub(super) async fn describe(call: &Call, request: describe_configs::Request) -> describe_configs::Response {
    use v1::config_resource::Resource;
    let resources = request.resources.iter().map(|asked| match asked.resource_type {
        TOPIC => Some(Resource::Topic(topic_ref(&asked.resource_name))),
        BROKER if asked.resource_name.is_empty() => Some(Resource::BrokerId(call.node.config.node_id.get())),
        BROKER => asked.resource_name.parse().ok().map(Resource::BrokerId),
        _ => None,
    });
    let resources = resources.map(|resource| v1::ConfigResource { resource }).collect();
    let found = call.admin().describe_configs(call.request(v1::DescribeConfigsRequest { resources })).await;
    let found = each(request.resources.len(), found.map(|response| response.into_inner().results));
    let results = request.resources.into_iter().zip(found).map(|(asked, found)| {
        let (mut configs, failure) = match found {
            Ok(found) => (found.configs, Failure::from(found.error)),
            Err(failure) => (Vec::new(), failure),
        };
        if asked.resource_type == TOPIC && failure.code == 0 {
            let fixed = |(key, value): (&str, &str)| (key.to_owned(), Some(value.to_owned()));
            let fixed =
                FIXED.map(fixed).map(|(key, value)| v1::Config { key, value, read_only: true, ..Default::default() });
            configs.extend(fixed);
        }
        // An empty name asks for the dynamic defaults of all brokers, and there are none.
        let configs = configs.into_iter().filter(|_| !asked.resource_name.is_empty()).map(described);
        let wanted = asked.configuration_keys.unwrap_or_default();
        let mut configs: Vec<_> = configs.filter(|config| wanted.is_empty() || wanted.contains(&config.name)).collect();
        for config in configs.iter_mut().filter(|_| request.include_synonyms) {
            let (name, value, source) = (config.name.clone(), config.value.clone(), config.config_source);
            config.synonyms.push(DescribeConfigsSynonym { name, value, source });
        }
        let (resource_type, resource_name) = (asked.resource_type, asked.resource_name);
        let (error_code, error_message) = (failure.code, failure.message);
        describe_configs::DescribeConfigsResult { error_code, error_message, resource_type, resource_name, configs }
    });
    describe_configs::Response { results: results.collect(), throttle_time_ms: 0 }
}

/// Replaces all configs of each topic.
pub(super) async fn replace(call: &Call, request: alter_configs::Request) -> alter_configs::Response {
    let mut responses = Vec::new();
    for alter_configs::AlterConfigsResource { resource_type, resource_name, configs } in request.resources {
        let changes = configs.iter().filter_map(|config| change(&resource_name, &config.name, config.value.as_deref()));
        let mut changes: Vec<_> = changes.collect();
        let named: BTreeSet<_> = changes.iter().map(|change| canonical_config(change.key.clone(), None).key).collect();
        let others = current(call, &resource_name).into_iter().filter(|config| !named.contains(&config.key));
        changes.extend(others.map(|config| v1::ConfigChange { key: config.key, value: None }));
        let Failure { code: error_code, message: error_message } =
            apply(call, (resource_type, &resource_name), Ok(changes), request.validate_only).await;
        responses.push(alter_configs::AlterConfigsResourceResponse {
            error_code,
            error_message,
            resource_type,
            resource_name,
        });
    }
    alter_configs::Response { responses, throttle_time_ms: 0 }
}

pub(super) async fn alter(
    call: &Call,
    request: incremental_alter_configs::Request,
) -> incremental_alter_configs::Response {
    use incremental_alter_configs::{AlterConfigsResource, AlterConfigsResourceResponse};
    let mut responses = Vec::new();
    for AlterConfigsResource { resource_type, resource_name, configs } in request.resources {
        let changes = configs.iter().filter_map(|config| operation(call, &resource_name, config).transpose()).collect();
        let Failure { code: error_code, message: error_message } =
            apply(call, (resource_type, &resource_name), changes, request.validate_only).await;
        responses.push(AlterConfigsResourceResponse { error_code, error_message, resource_type, resource_name });
    }
    incremental_alter_configs::Response { responses, throttle_time_ms: 0 }
}

/// Converts an operation: set (0), delete (1), append (2) or subtract (3).
fn operation(
    call: &Call,
    topic: &str,
    config: &incremental_alter_configs::AlterableConfig,
) -> Result<Option<v1::ConfigChange>, Failure> {
    let value = match config.config_operation {
        0 => config.value.clone(),
        1 => None,
        operation @ (2 | 3) if config.name == "cleanup.policy" => {
            let old = current(call, topic).into_iter().find(|config| config.key == "cleanup_policy");
            let old = old.and_then(|config| config.value).unwrap_or_default();
            let (old, named) = (policies(&old), policies(config.value.as_deref().unwrap_or_default()));
            Some(Vec::from_iter(if operation == 2 { &old | &named } else { &old - &named }).join(","))
        }
        _ => return Err(Failure::new(ErrorCode::InvalidConfig, "only cleanup.policy is a list")),
    };
    Ok(change(topic, &config.name, value.as_deref()))
}

async fn apply(
    call: &Call,
    (resource_type, name): (i8, &str),
    changes: Result<Vec<v1::ConfigChange>, Failure>,
    validate_only: bool,
) -> Failure {
    let topics = match changes {
        // All configs of the request may have fixed values.
        Ok(changes) if resource_type == TOPIC && changes.is_empty() => {
            let state = call.node.metadata.state().borrow().clone();
            let found = |selector| Ok(describe::topic::<AlterTopicConfigs>(&state, &call.access, &selector).map(drop)?);
            return Failure::of(selector(name).and_then(found));
        }
        Ok(changes) if resource_type == TOPIC => vec![v1::TopicConfigChanges { topic: Some(topic_ref(name)), changes }],
        Ok(_) => return Failure::new(ErrorCode::InvalidRequest, "only the configs of topics can change at run time"),
        Err(failure) => return failure,
    };
    match call.admin().alter_topic_configs(call.request(v1::AlterTopicConfigsRequest { topics, validate_only })).await {
        Ok(response) => response.into_inner().results.pop().and_then(|result| result.error).into(),
        Err(status) => status.into(),
    }
}
