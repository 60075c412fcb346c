//! `DescribeConfigs`, `AlterConfigs` and `IncrementalAlterConfigs`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tidelog_broker::access::permission::{AlterTopicConfigs, DescribeGroup};
use tidelog_broker::admin;
use tidelog_broker::cluster::describe;
use tidelog_broker::consumer_groups::offsets::group_id;
use tidelog_broker::queues::share;
use tidelog_proto::api::v1;
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::security::{Operation, Resource};
use tidelog_raft::metadata::{KafkaConfig, KafkaValues, Topic, TopicConfigKey};
use tokio::time::{Instant, timeout_at};

use super::items::{distinct, serve_each};
use super::topic_configs::{self, list};
use super::{described_configs, tiering};
use crate::call::{Call, selector, topic_ref};
use crate::codec::describe_configs::{self, DescribeConfigsResourceResult, DescribeConfigsSynonym};
use crate::codec::{alter_configs, create_topics, incremental_alter_configs};
use crate::failure::Failure;

pub(super) const TOPIC: i8 = 2;
pub(super) const BROKER: i8 = 4;
pub(super) const GROUP: i8 = 32;

/// How long a change of a group is repeated while others overtake it. Clients do not retry it.
const CONFLICT_TIME_MAX: Duration = Duration::from_secs(10);

/// The changes of one resource.
type Changes = Result<Vec<v1::ConfigChange>, Failure>;

/// The new values of a group's configs; `None` resets one.
type GroupChanges<'a> = Result<BTreeMap<&'a str, Option<&'a str>>, Failure>;

/// Returns a topic as it is now, without checking a permission.
fn current(call: &Call, topic: &str) -> Option<Arc<Topic>> {
    call.node.metadata.state().borrow().select(&selector(topic).ok()?).cloned()
}

fn of_topic(call: &Call, topic: &str) -> Vec<DescribeConfigsResourceResult> {
    current(call, topic).map_or_default(|topic| described_configs::of_topic(&call.node, &topic))
}

pub(super) fn of_new_topic(call: &Call, topic: &str) -> Vec<create_topics::CreatableTopicConfigs> {
    let may_see = call.access.may(Operation::DescribeConfigs, Resource::Topic(topic));
    let configs = of_topic(call, topic).into_iter().filter(|_| may_see);
    let shortened = |DescribeConfigsResourceResult { name, value, read_only, config_source, is_sensitive, .. }| {
        create_topics::CreatableTopicConfigs { name, value, read_only, config_source, is_sensitive }
    };
    configs.map(shortened).collect()
}

pub(super) async fn describe(call: &Call, mut request: describe_configs::Request) -> describe_configs::Response {
    use v1::config_resource::Resource;
    // A resource is answered once, and a broker has one name, so that a small request cannot cause a huge response.
    let mut seen = BTreeSet::new();
    request.resources.retain(|asked| seen.insert((asked.resource_type, asked.resource_name.clone())));
    let resources = Vec::from_iter(request.resources.iter().map(|asked| {
        let name = &asked.resource_name;
        let resource = match asked.resource_type {
            TOPIC => Some(Resource::Topic(topic_ref(name))),
            BROKER if name.is_empty() => Some(Resource::BrokerId(call.node.config.node_id.get())),
            BROKER => name.parse::<u32>().ok().filter(|id| id.to_string() == *name).map(Resource::BrokerId),
            _ => None,
        };
        Ok(v1::ConfigResource { resource })
    }));
    let describe = |resources| async move {
        let found = admin::serve(
            &call.node,
            &call.access,
            v1::DescribeConfigsRequest { resources },
            admin::topics::describe_configs::describe_configs,
        )
        .await;
        found.map(|response| response.results)
    };
    let found = serve_each(resources, describe).await;
    let results = request.resources.into_iter().zip(found).map(|(asked, found)| {
        let failure = match asked.resource_type {
            GROUP => Failure::of(of_group(call, &asked.resource_name)),
            _ => found.map_or_else(Failure::from, |found| found.error.into()),
        };
        let mut configs = match asked.resource_type {
            // An empty name asks for the dynamic defaults of all brokers, and there are none.
            _ if failure.code != 0 || asked.resource_name.is_empty() => Vec::new(),
            TOPIC => of_topic(call, &asked.resource_name),
            GROUP => of_group(call, &asked.resource_name).unwrap_or_default(),
            _ => described_configs::of_broker(&call.node),
        };
        let wanted = asked.configuration_keys.unwrap_or_default();
        configs.retain(|config| wanted.is_empty() || wanted.contains(&config.name));
        for config in &mut configs {
            config.documentation.take_if(|_| !request.include_documentation);
            if request.include_synonyms {
                let (name, value, source) = (config.name.clone(), config.value.clone(), config.config_source);
                config.synonyms.push(DescribeConfigsSynonym { name, value, source });
            }
        }
        let (resource_type, resource_name) = (asked.resource_type, asked.resource_name);
        let (error_code, error_message) = (failure.code, failure.message);
        describe_configs::DescribeConfigsResult { error_code, error_message, resource_type, resource_name, configs }
    });
    describe_configs::Response { results: results.collect(), throttle_time_ms: 0 }
}

fn of_group(call: &Call, name: &str) -> Result<Vec<DescribeConfigsResourceResult>, Failure> {
    let permit = call.access.permit::<DescribeGroup>(group_id(name)?)?;
    Ok(described_configs::of_group(share::configs::describe(&call.node, &permit)))
}

async fn alter_group(call: &Call, name: &str, changes: GroupChanges<'_>, validate_only: bool) -> Result<(), Failure> {
    let changes = changes?;
    let access = call.access_for(&changes).await;
    let name = group_id(name)?;
    let deadline = Instant::now() + CONFLICT_TIME_MAX;
    let mut metadata = call.node.metadata.state();
    loop {
        metadata.mark_unchanged();
        let altered = share::configs::alter(&call.node, &access, &name, &changes, validate_only).await;
        let is_conflict = altered.as_ref().is_err_and(|error| error.known_code() == Some(ErrorCode::Overloaded));
        if !is_conflict || Instant::now() >= deadline || timeout_at(deadline, metadata.changed()).await.is_err() {
            return Ok(altered?);
        }
    }
}

fn group_operations(configs: &[incremental_alter_configs::AlterableConfig]) -> GroupChanges<'_> {
    let changes = configs.iter().map(|config| match config.config_operation {
        0 => Ok((config.name.as_str(), config.value.as_deref())),
        1 => Ok((config.name.as_str(), None)),
        _ => Err(Failure::new(ErrorCode::InvalidConfig, "the config is not a list")),
    });
    changes.collect()
}

fn group_replacement(configs: &[alter_configs::AlterableConfig]) -> BTreeMap<&str, Option<&str>> {
    let set = configs.iter().map(|config| (config.name.as_str(), config.value.as_deref()));
    share::configs::names().map(|name| (name, None)).chain(set).collect()
}

/// Replaces all configs of each topic or group.
pub(super) async fn replace(call: &Call, request: alter_configs::Request) -> alter_configs::Response {
    use alter_configs::{AlterConfigsResource, AlterConfigsResourceResponse};
    let asked = Vec::from_iter(request.resources.iter().map(|asked| {
        let (name, changes) = (&asked.resource_name, replacement(call, asked));
        ((asked.resource_type, name), topic_changes(call, asked.resource_type, name, changes))
    }));
    let mut failures = apply(call, distinct(asked), request.validate_only).await;
    for (asked, failure) in request.resources.iter().zip(&mut failures) {
        if asked.resource_type == GROUP {
            let changes = Ok(group_replacement(&asked.configs));
            *failure = Failure::of(alter_group(call, &asked.resource_name, changes, request.validate_only).await);
        }
    }
    let responses = request.resources.into_iter().zip(failures).map(|(asked, failure)| {
        let AlterConfigsResource { resource_type, resource_name, .. } = asked;
        let Failure { code: error_code, message: error_message } = failure;
        AlterConfigsResourceResponse { error_code, error_message, resource_type, resource_name }
    });
    alter_configs::Response { responses: responses.collect(), throttle_time_ms: 0 }
}

/// Returns the changes that set the named configs of a topic, and reset all others that Kafka has.
fn replacement(call: &Call, asked: &alter_configs::AlterConfigsResource) -> Changes {
    let (topic, mut changes) = (&asked.resource_name, Vec::new());
    for config in &asked.configs {
        changes.extend(topic_configs::changes(topic, &config.name, config.value.as_deref())?);
    }
    let shared = TopicConfigKey::shared_with_kafka().map(|(key, _)| key.as_str());
    for name in shared.chain(KafkaConfig::all().map(KafkaConfig::name)) {
        // A tool that predates tiered storage must not stop the uploads.
        if name == tiering::ENABLE && current(call, topic).is_some_and(|topic| topic.configs.is_tiered()) {
            continue;
        }
        let reset = topic_configs::changes(topic, name, None)?.pop();
        changes.extend(reset.filter(|reset| changes.iter().all(|change| change.key != reset.key)));
    }
    Ok(changes)
}

pub(super) async fn alter(
    call: &Call,
    request: incremental_alter_configs::Request,
) -> incremental_alter_configs::Response {
    use incremental_alter_configs::{AlterConfigsResource, AlterConfigsResourceResponse};
    let mut asked = Vec::new();
    for AlterConfigsResource { resource_type, resource_name: name, configs } in &request.resources {
        let each: Result<Vec<_>, _> = configs.iter().map(|config| operation(call, name, config)).collect();
        let changes = each.map(|each| each.concat());
        asked.push(((*resource_type, name), topic_changes(call, *resource_type, name, changes)));
        // A request may have hundreds of thousands of configs.
        tokio::task::consume_budget().await;
    }
    let mut failures = apply(call, distinct(asked), request.validate_only).await;
    for (asked, failure) in request.resources.iter().zip(&mut failures) {
        if asked.resource_type == GROUP {
            let changes = group_operations(&asked.configs);
            *failure = Failure::of(alter_group(call, &asked.resource_name, changes, request.validate_only).await);
        }
    }
    let responses = request.resources.into_iter().zip(failures).map(|(asked, failure)| {
        let AlterConfigsResource { resource_type, resource_name, .. } = asked;
        let Failure { code: error_code, message: error_message } = failure;
        AlterConfigsResourceResponse { error_code, error_message, resource_type, resource_name }
    });
    incremental_alter_configs::Response { responses: responses.collect(), throttle_time_ms: 0 }
}

/// Converts an operation: set (0), delete (1), append (2) or subtract (3).
fn operation(call: &Call, topic: &str, config: &incremental_alter_configs::AlterableConfig) -> Changes {
    let is_list = TopicConfigKey::shared_with_kafka()
        .any(|(_, kafka)| kafka.values == KafkaValues::List && kafka.topic == config.name)
        || KafkaConfig::from_name(&config.name).is_some_and(KafkaConfig::lists_replicas);
    let value = match config.config_operation {
        0 => config.value.clone(),
        1 => None,
        operation @ (2 | 3) if is_list => {
            let old = of_topic(call, topic).into_iter().find(|old| old.name == config.name);
            let old = old.and_then(|config| config.value).unwrap_or_default();
            let named = config.value.as_deref().unwrap_or_default();
            let (both, subtracted) = (format!("{old},{named}"), if operation == 3 { list(named) } else { Vec::new() });
            let subtracted = BTreeSet::from_iter(subtracted);
            Some(Vec::from_iter(list(&both).into_iter().filter(|item| !subtracted.contains(item))).join(","))
        }
        _ => return Err(Failure::new(ErrorCode::InvalidConfig, "the config is not a list")),
    };
    topic_configs::changes(topic, &config.name, value.as_deref())
}

/// Returns what to change in a resource, or else its result, which is a success if there is nothing to change.
fn topic_changes(
    call: &Call,
    resource_type: i8,
    name: &str,
    changes: Changes,
) -> Result<v1::TopicConfigChanges, Failure> {
    if resource_type != TOPIC {
        return Err(Failure::new(
            ErrorCode::InvalidRequest,
            "only the configs of topics and groups can change at run time",
        ));
    }
    let mut changes = changes?;
    if changes.is_empty() {
        let state = call.node.metadata.state().borrow().clone();
        return Err(Failure::of(describe::topic::<AlterTopicConfigs>(&state, &call.access, &selector(name)?)));
    }
    if tiering::is_available(&call.node, current(call, name).as_deref()) {
        tiering::translate(&mut changes);
    }
    Ok(v1::TopicConfigChanges { topic: Some(topic_ref(name)), changes })
}

async fn apply(call: &Call, topics: Vec<Result<v1::TopicConfigChanges, Failure>>, validate_only: bool) -> Vec<Failure> {
    let alter = |topics| async move {
        let asked = v1::AlterTopicConfigsRequest { topics, validate_only };
        admin::serve(&call.node, &call.access, asked, admin::topics::alter_configs::alter_topic_configs)
            .await
            .map(|response| response.results)
    };
    let results = serve_each(topics, alter).await;
    results.into_iter().map(|result| result.map_or_else(Failure::from, |result| result.error.into())).collect()
}
