//! `Admin.DescribeConfigs`.

use tidelog_proto::api::v1;
use tidelog_raft::metadata::TopicConfigs;

use crate::access::Access;
use crate::access::permission::{DescribeClusterConfigs, DescribeTopicConfigs};
use crate::cluster::checks::{check_count, find_topic, invalid};
use crate::replicas::{Node, defaults};
use crate::reply_error::CallError;

pub async fn describe_configs(
    node: &Node,
    access: &Access,
    request: v1::DescribeConfigsRequest,
) -> Result<v1::DescribeConfigsResponse, CallError> {
    check_count("resources", request.resources.len())?;
    let describe_one = |(place, resource): (usize, &v1::ConfigResource)| match configs(node, access, place, resource) {
        Ok(configs) => v1::DescribeConfigsResult { configs, error: None },
        Err(error) => v1::DescribeConfigsResult { configs: Vec::new(), error: Some(error) },
    };
    Ok(v1::DescribeConfigsResponse { results: request.resources.iter().enumerate().map(describe_one).collect() })
}

fn configs(
    node: &Node,
    access: &Access,
    place: usize,
    resource: &v1::ConfigResource,
) -> Result<Vec<v1::Config>, v1::Error> {
    let path = format!("resources[{place}]");
    match &resource.resource {
        None => Err(invalid(path, "either topic or broker_id must be set")),
        Some(v1::config_resource::Resource::Topic(topic)) => {
            let (topic, _) = find_topic::<DescribeTopicConfigs>(node, access, Some(topic), &path)?;
            Ok(topic.configs.describe(&node.defaults().topic).map(v1::Config::from).collect())
        }
        Some(v1::config_resource::Resource::BrokerId(broker_id)) => {
            access.permit::<DescribeClusterConfigs>(())?;
            let me = node.config.node_id.get();
            if *broker_id != me {
                let message = format!("this is broker {me}; send the request to broker {broker_id}");
                return Err(invalid(format!("{path}.broker_id"), message));
            }
            let own = defaults::own_configs(&node.config);
            let mut configs = node.described.clone();
            for default in TopicConfigs::default().describe(&own.topic) {
                configs.push(v1::Config { key: format!("topic.{}", default.key), read_only: true, ..default.into() });
            }
            configs.sort_unstable_by(|one, other| one.key.cmp(&other.key));
            Ok(configs)
        }
    }
}
