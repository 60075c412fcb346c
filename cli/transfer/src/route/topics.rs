//! Checks the sources and the target of a route.

use std::time::Duration;

use tidelog_client::{
    Client, ConsumeError, ErrorCode, Offset, Position, TimestampType, TopicDescription, TopicListing,
};
use tidelog_command::error::{CommandError, RouteError};
use tidelog_command::ranges::topic_in_use;
use tidelog_command::terminal::note;
use tidelog_command::topic_configs::{Cleanup, Limit, settings};
use tokio::time::timeout;

use super::Route;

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

    /// Returns the target of a route within one cluster. Other rules are the purpose of such a copy, so they are no error.
    pub(super) async fn local_target(
        &self,
        client: &Client,
        sources: &[TopicListing],
    ) -> Result<TopicDescription, CommandError> {
        let target = topic_in_use(client, &self.into, sources.iter().map(|topic| topic.partition_count).max()).await?;
        let is_lasting = |it: Cleanup| it.age_ms().min(it.bytes()) == Limit::Unlimited;
        if !Cleanup::of(&target).is_none_or(is_lasting) {
            for TopicListing { name, .. } in sources {
                let source = client.admin().describe_topic(name.as_str()).await.ok();
                if source.as_ref().and_then(Cleanup::of).is_some_and(|it| it.compacts && is_lasting(it)) {
                    note(format_args!(
                        "topic {name} keeps the last record of each key, but the retention of topic {} deletes its copy",
                        self.into
                    ));
                }
            }
        }
        Ok(target)
    }

    /// Prints how the copies in the target will differ from their originals.
    pub(super) fn note_changed_records(&self, target: &TopicDescription) {
        let topic = &self.into;
        let Some(settings) = settings(target) else { return };
        if settings.timestamp_type == TimestampType::LogAppendTime {
            note(format_args!("topic {topic} replaces timestamps, because its timestamp_type is log_append_time"));
        }
        if settings.cleanup_policy.compacts()
            && self.filter.as_ref().is_some_and(|it| it.as_str().contains("value") && !it.as_str().contains("!value"))
        {
            note(format_args!(
                "a filter on values can drop tombstones, so topic {topic} may keep deleted keys; to copy them, start \
                 the filter with: !value ||"
            ));
        }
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

    pub(super) fn names(&self, topic: &str) -> bool {
        self.from.iter().any(|it| it == topic)
    }

    pub(super) fn matches(&self, topic: &str) -> bool {
        self.from_pattern.as_ref().is_some_and(|it| it.is_match(topic))
    }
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
