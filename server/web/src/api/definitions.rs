//! Creates topics and queues, and describes a topic.

use serde_json::json;
use tidelog_broker::access::permission::{DescribeGroup, DescribeTopic, ReadTopic};
use tidelog_broker::cluster::create_topics::create_topics;
use tidelog_broker::queues::calls::definition::put_queue;
use tidelog_broker::queues::share::handover;
use tidelog_client::ErrorCode;
use tidelog_proto::api::v1::create_topics_result::Result as Created;
use tidelog_proto::api::{TopicSelector, v1};
use tokio::time::timeout;

use super::Call;
use super::queues::queue_name;
use super::reply::{self, Reply};
use crate::cluster::PATIENCE;
use crate::cursor::Start;
use crate::failure::{Failure, Result, invalid, unavailable};
use crate::query::Query;
use crate::rights::{on_topic, topic_name};

/// Creates a topic. An existing one stays as it is.
pub(super) async fn create_topic(mut call: Call<'_>) -> Result<Reply> {
    let name = topic_name(&call.names[0])?;
    let partition_count = call.query.number("partitions", 1..=u32::MAX)?;
    let configs = configs(&mut call.query)?.into_iter().map(|(key, value)| v1::NewConfig { key, value }).collect();
    call.no_body().await?;

    let topic = v1::NewTopic { name: name.to_string(), partition_count, configs, ..Default::default() };
    let request = v1::CreateTopicsRequest { topics: vec![topic], validate_only: false };
    let access = call.audited_access()?;
    let mut answer = change(create_topics(call.api.cluster.node(), &access, request)).await?.map_err(unavailable)?;
    let is_created = match answer.results.pop().and_then(|it| it.result) {
        Some(Created::Created(_)) => true,
        Some(Created::Error(error)) if error.known_code() == Some(ErrorCode::TopicAlreadyExists) => false,
        Some(Created::Error(error)) => return Err(Failure::from(*error).of_change()),
        None => return Err(unavailable("the answer lacks the topic").of_change()),
    };
    Ok(reply::json(json!({ "topic": name.as_str(), "created": is_created }).to_string()))
}

pub(super) async fn describe_topic(call: Call<'_>) -> Result<Reply> {
    call.query.finish()?;
    let permit = on_topic::<ReadTopic>(call.rights.full()?, &topic_name(&call.names[0])?)?;
    let (range, _) = call.api.cluster.locate(&permit, &Start::AfterFirst(0), None).await?;
    let offsets = range.cursor.offsets.iter().zip(&range.end.offsets).enumerate();
    let partitions: Vec<_> = offsets
        .map(|(partition, (start, end))| json!({ "partition": partition, "start_offset": start, "end_offset": end }))
        .collect();
    Ok(reply::json(json!({ "topic": range.topic.name.as_str(), "partitions": partitions }).to_string()))
}

/// Creates a queue, or sets the configs of an existing one.
pub(super) async fn create_queue(mut call: Call<'_>) -> Result<Reply> {
    let name = queue_name(&call.names[0])?;
    let topic = topic_name(&call.query.text("topic")?.ok_or_else(|| invalid("this call needs the parameter topic"))?)?;
    let start = match call.query.text("start")?.as_deref() {
        None | Some("latest") => v1::QueueStart::Latest,
        Some("earliest") => v1::QueueStart::Earliest,
        Some(_) => return Err(invalid("start must be earliest or latest")),
    };
    let configs = configs(&mut call.query)?;
    call.no_body().await?;

    let cluster = &call.api.cluster;
    let access = call.audited_access()?;
    let _described = access.permit::<DescribeGroup>(name.clone())?;
    // Another broker may have just created the topic.
    cluster.topic(&on_topic::<DescribeTopic>(&access, &topic)?).await?;
    let request = v1::PutQueueRequest {
        name: name.to_string(),
        topic: Some((&TopicSelector::Name(topic.clone())).into()),
        start: Some(start.into()),
        configs: configs.into_iter().map(|(key, value)| v1::ConfigChange { key, value: Some(value) }).collect(),
        ..Default::default()
    };
    let put = async {
        handover::before_change(cluster.node(), cluster.queue_tasks(), &access, &request).await?;
        put_queue(cluster.node(), &access, request.clone()).await
    };
    let answer = change(put).await?.map_err(|error| Failure::from(error).of_change())?;
    Ok(reply::json(json!({ "queue": name.as_str(), "topic": topic.as_str(), "created": answer.created }).to_string()))
}

/// Waits for a change of the metadata.
async fn change<T>(call: impl Future<Output = T>) -> Result<T> {
    timeout(PATIENCE, Box::pin(call)).await.map_err(|late| Failure::from(late).of_change())
}

fn configs(query: &mut Query) -> Result<Vec<(String, String)>> {
    let pair = |text: &String| text.split_once('=').map(|(key, value)| (key.to_owned(), value.to_owned()));
    query.all("config").iter().map(|text| pair(text).ok_or_else(|| invalid("config must be KEY=VALUE"))).collect()
}
