//! Checks the sources and the target of a route.

use std::time::Duration;

use tidelog_client::{Client, ConsumeError, ErrorCode, Offset, Position, TopicDescription, TopicListing};
use tidelog_console::views::error::RequestError;
use tokio::time::timeout;

use super::Route;
use crate::error::{CommandError, RouteError};
use crate::ranges::topic_in_use;
use crate::terminal::note;

/// How long the check of the right to read waits for a leader. A topic without an answer counts as readable.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

impl Route {
    /// Returns the topics that the route reads now.
    pub(super) async fn sources(&self, source: &Client) -> Result<Vec<TopicListing>, CommandError> {
        for topic in &self.from {
            source.admin().describe_topic(topic).await?;
        }
        let topics = source.admin().list_topics(true).await?;
        let (mut named, mut matched): (Vec<_>, Vec<_>) =
            topics.into_iter().partition(|it| self.names(it.name.as_str()));
        matched.retain(|it| !it.internal && self.matches(it.name.as_str()));
        retain_readable(source, &mut matched).await?;
        if !matched.is_empty() {
            let names: Vec<_> = matched.iter().map(|it| it.name.as_str()).collect();
            note(format_args!("--from-pattern matches {}", names.join(", ")));
        } else if named.is_empty() {
            note(format_args!("no topic matches --from-pattern yet"));
        }
        named.append(&mut matched);
        Ok(named)
    }

    /// Checks that the target can take the records, and prints how its copy will differ.
    pub(super) async fn check_target(
        &self,
        client: &Client,
        sources: &[TopicListing],
        is_mirror: bool,
    ) -> Result<(), CommandError> {
        let (topic, count) = (&self.into, sources.iter().map(|topic| topic.partition_count).max());
        let (target, count) = (topic_in_use(client, topic, count).await, count.unwrap_or(1));
        let target = match target {
            Err(CommandError::Request(RequestError::UnknownTopic(topic))) if is_mirror => {
                return Err(RouteError::NoTarget { topic, count, cluster: self.target_flag() }.into());
            }
            target => target?,
        };
        if is_mirror && target.partitions.len() < count as usize {
            return Err(self.too_few_partitions(count).into());
        }
        if config(&target, "timestamp_type") == Some("log_append_time") {
            note(format_args!("topic {topic} replaces timestamps, because its timestamp_type is log_append_time"));
        }
        if config(&target, "cleanup_policy").is_some_and(|policy| policy.contains("compact"))
            && self.filter.as_ref().is_some_and(|it| it.as_str().contains("value") && !it.as_str().contains("!value"))
        {
            note(format_args!(
                "a filter on values can drop tombstones, so topic {topic} may keep deleted keys; to copy them, start \
                 the filter with: !value ||"
            ));
        }
        Ok(())
    }

    /// Refuses a source that only the pattern selects, and that receives the dead letters of a queue on the target.
    pub(super) async fn check_dead_letters(&self, client: &Client, sources: &[&str]) -> Result<(), RouteError> {
        if sources.iter().all(|it| self.names(it)) {
            return Ok(());
        }
        // A failed lookup must not stop a running route.
        for queue in client.queues().await.into_iter().flatten().filter(|queue| queue.topic == self.into) {
            if let Some(topic) = queue.dead_letter_topic.filter(|it| sources.contains(&it.as_str()) && !self.names(it))
            {
                return Err(RouteError::DeadLetterLoop { topic, queue: queue.name });
            }
        }
        Ok(())
    }

    pub(super) fn too_few_partitions(&self, count: u32) -> RouteError {
        RouteError::TooFewPartitions { topic: self.into.clone(), count, cluster: self.target_flag() }
    }

    pub(super) fn names(&self, topic: &str) -> bool {
        self.from.iter().any(|it| it == topic)
    }

    pub(super) fn matches(&self, topic: &str) -> bool {
        self.from_pattern.as_ref().is_some_and(|it| it.is_match(topic))
    }

    /// Returns the flag with which other commands select the cluster of a mirror.
    fn target_flag(&self) -> String {
        match &self.into_context {
            Some(context) => format!("--context {context}"),
            None => format!("--bootstrap {}", self.into_bootstrap.as_deref().unwrap_or_default()),
        }
    }
}

pub(super) fn config<'a>(topic: &'a TopicDescription, key: &str) -> Option<&'a str> {
    topic.configs.iter().find(|config| config.key == key)?.value.as_deref()
}

/// Removes and prints the topics that the user may not read. A group leaves them out of a pattern without an error.
async fn retain_readable(client: &Client, topics: &mut Vec<TopicListing>) -> Result<(), CommandError> {
    if topics.is_empty() {
        return Ok(());
    }
    // A fetch beyond the log end fails at once, even in an empty topic, and its error shows whether it was authorized.
    let beyond = Position::Offset(Offset::new(1 << 62));
    let mut consumer = client.consumer().assign(topics.iter().map(|it| (it.name.as_str(), 0, beyond))).build().await?;
    while let Ok(Some(Err(error))) = timeout(PROBE_TIMEOUT, consumer.next_batch()).await {
        if let ConsumeError::Refused { topic, error, .. } = error
            && error.code == Some(ErrorCode::TopicAuthorizationFailed)
        {
            note(format_args!("the route skips topic {topic}: {error}"));
            topics.retain(|it| it.name != topic);
        }
    }
    Ok(())
}
