//! `tidelog queue alter`, `pause` and `resume`, and the flags that set a queue's configs.

use std::time::Duration;

use clap::Args;
use serde_json::json;
use tidelog_client::{Name, Queue, QueueBuilder};
use tidelog_command::error::{CommandError, UsageError};
use tidelog_command::flags::values;
use tidelog_command::flags::values::key_value;
use tidelog_command::losses::{Loss, Losses, Preview, readers};
use tidelog_command::session::Connection;
use tidelog_command::terminal::{Output, listed, printable};
use tidelog_command::views::queues::{NONE, config, config_text, with_config};
use tidelog_raft::metadata::canonical_queue_config;

#[derive(Clone, Debug, Default, PartialEq, Eq, Args)]
pub(super) struct Policy {
    /// Number of failures after which a record becomes a dead letter, or `none` for no limit. The default for a new
    /// queue is 5.
    #[arg(long, value_name = "N")]
    attempts: Option<String>,
    /// Delay before a failed record is retried. It starts at FIRST and doubles with each failure, up to MAX. For a
    /// constant delay, give one duration instead of a range. Random jitter shortens each delay by up to half. The
    /// default for a new queue is 1s..10m.
    #[arg(long, value_name = "FIRST..MAX", value_parser = backoff)]
    backoff: Option<(Duration, Duration)>,
    /// How long a delivered record stays locked for its consumer. Unless the consumer acknowledges the record or renews
    /// the lock in that time, the record is delivered again. The default for a new queue is 30s.
    #[arg(long, value_name = "TIME", value_parser = values::seconds)]
    lock: Option<Duration>,
    /// Delivery order. With `key`, records with the same key are delivered in order, one at a time. With `none`, no
    /// order is guaranteed.
    #[arg(long, value_parser = ["none", "key"])]
    order: Option<String>,
    /// Deliver records with a higher priority first. Every 8th delivery takes the oldest record instead, unless the
    /// mode is `strict`.
    #[arg(long, value_name = "MODE", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[arg(value_parser = ["true", "false", "strict"])]
    priority: Option<String>,
    /// Age at which an unprocessed record expires, such as 1h, or `none` for no expiry.
    #[arg(long, value_name = "TIME", value_parser = ttl)]
    ttl: Option<String>,
    /// Maximum delivery rate of the whole queue, such as 50 (per second) or 10/min, or `none` for no limit.
    /// Brokers have fixed shares of it, so a backlog in only some partitions can get less.
    #[arg(long, value_name = "N", value_parser = rate)]
    rate: Option<String>,
    /// Maximum number of records that wait in each partition, or `none` for no limit.
    #[arg(long, value_name = "N", alias = "max-length")]
    length_max: Option<String>,
    /// Maximum size of the values that wait in each partition, such as 1GiB, or `none` for no limit.
    #[arg(long, value_name = "SIZE", alias = "max-length-bytes")]
    length_bytes_max: Option<String>,
    /// What happens at these limits. With `drop-oldest`, the default, the oldest records become dead letters. With
    /// `refuse`, the partition refuses new records, also for other readers, and producers retry until their timeout.
    /// With `alert`, only the alert queue-full fires.
    #[arg(long, value_parser = ["drop-oldest", "refuse", "alert"])]
    on_overflow: Option<String>,
    /// Deliver only the records that match this expression; see `tidelog consume --help` for the syntax. `none` removes
    /// the filter.
    #[arg(long, value_name = "EXPR", value_parser = filter)]
    filter: Option<String>,
    /// Deliver only the records whose key matches this pattern, such as 'orders.*.paid'. A pattern consists of words
    /// separated by dots, where * matches one word and # matches any number of words. If the flag is repeated, a key
    /// must match at least one pattern.
    #[arg(long, value_name = "PATTERN")]
    binding: Vec<String>,
    /// Deliver only the records that match no other queue of the topic. This uses the other queues' current filters, so
    /// set it again if they change.
    #[arg(long)]
    unroutable: bool,
    /// Config to set; `tidelog queue describe` lists all configs. An empty value resets the config to its default. Can
    /// be repeated.
    #[arg(short, long, value_name = "KEY=VALUE", value_parser = key_value)]
    config: Vec<(String, String)>,
}

#[derive(Clone, Debug, Args)]
pub struct Alter {
    /// Name of the queue.
    queue: String,
    /// User with whose permissions the queue reads its topic and writes dead letters. Naming another user than yourself
    /// needs the permission alter on security. A suspended queue then copies its withheld records to its dead-letter
    /// topic, so first check which users may read that.
    #[arg(long, value_name = "USER")]
    owner: Option<Name>,
    /// Dead-letter topic for a queue that has none, or whose topic was deleted. It is created if it does not exist.
    #[arg(long, value_name = "TOPIC")]
    dead_letter_topic: Option<String>,
    #[command(flatten)]
    policy: Policy,
    #[command(flatten)]
    preview: Preview,
    #[command(flatten)]
    connection: Connection,
}

#[derive(Clone, Debug, Args)]
pub struct Pause {
    /// Name of the queue.
    queue: String,
    #[command(flatten)]
    connection: Connection,
}

impl Policy {
    /// Rejects a config that is set twice: once by its own flag and once by `--config`.
    pub(super) fn check(&self) -> Result<(), UsageError> {
        let is_routed = self.filter.is_some() || self.unroutable || !self.binding.is_empty();
        let mut keys = self.flag_configs().map(|(key, _)| key).chain(is_routed.then_some("filter"));
        let repeated = keys.find(|key| self.config.iter().any(|(other, _)| other.replace('.', "_") == *key));
        repeated.map_or(Ok(()), |key| Err(UsageError::ConfigTwice { key }))
    }

    pub(super) fn apply(&self, queue: QueueBuilder) -> QueueBuilder {
        let queue = self.flag_configs().fold(queue, |queue, (key, value)| queue.config(key, value));
        let queue = self.config.iter().fold(queue, |queue, (key, value)| with_config(queue, key, value));
        let queue = self.binding.iter().fold(queue, QueueBuilder::binding);
        let queue = if self.unroutable { queue.unroutable() } else { queue };
        self.filter.iter().fold(queue, QueueBuilder::filter)
    }

    /// Names the changes after which the queue may not deliver records of its backlog.
    async fn losses(&self, queue: &Queue) -> Losses {
        let flags = self.flag_configs().map(|(key, value)| (key.to_owned(), value));
        let changes =
            flags.chain(self.config.iter().map(|(key, value)| (canonical_queue_config(key, None).key, value.clone())));
        let changes = changes.chain(self.filter.clone().map(|filter| ("filter".to_owned(), filter)));
        let stricter = changes.filter(|(key, new)| readers::may_be_stricter(key, config(queue.listing(), key), new));
        let mut keys: Vec<_> = stricter.map(|(key, _)| key).collect();
        keys.extend((self.unroutable || !self.binding.is_empty()).then(|| "filter".to_owned()));
        keys.dedup();
        let records = if keys.is_empty() { Some(0) } else { readers::backlog(queue).await? };
        let text = format!(
            "queue {} may lose up to {} of its backlog to {}",
            queue.name(),
            readers::counted(records),
            listed(&keys)
        );
        let loss = Loss::new(text, json!({ "queue": queue.name(), "records": records, "configs": keys }));
        Ok(if records == Some(0) { Vec::new() } else { vec![loss] })
    }

    fn flag_configs(&self) -> impl Iterator<Item = (&'static str, String)> {
        let ms = |time: Duration| time.as_millis().to_string();
        let configs = [
            ("attempts_max", self.attempts.clone()),
            ("backoff_ms", self.backoff.map(|(first, _)| ms(first))),
            ("backoff_max_ms", self.backoff.map(|(_, max)| ms(max))),
            ("lock_ms", self.lock.map(ms)),
            ("order", self.order.clone()),
            ("priority", self.priority.clone()),
            ("ttl_ms", self.ttl.clone()),
            ("rate", self.rate.clone()),
            ("length_max", self.length_max.clone()),
            ("length_bytes_max", self.length_bytes_max.clone()),
            ("on_overflow", self.on_overflow.clone()),
        ];
        configs.into_iter().filter_map(|(key, value)| Some((key, value?)))
    }
}

impl Alter {
    pub(super) async fn run(&self, output: &mut Output) -> Result<(), CommandError> {
        if self.policy == Policy::default() && self.owner.is_none() && self.dead_letter_topic.is_none() {
            return Err(UsageError::NothingToAlter.into());
        }
        self.policy.check()?;
        let client = self.connection.connect().await?;
        let before = client.queue(&self.queue).open().await?;
        if self.preview.ends_with(self.policy.losses(&before), output).await? {
            return Ok(());
        }
        // The configs go first, so that an invalid one changes nothing.
        let after = self.policy.apply(client.queue(&self.queue)).open().await?;
        if let Some(owner) = &self.owner {
            super::owner::warn_if_withheld(&before, owner).await?;
            before.set_owner(owner).await?;
            super::owner::print(&before, output).await?;
        }
        if let Some(topic) = &self.dead_letter_topic {
            let topic = Some(topic.as_str()).filter(|topic| *topic != NONE);
            before.attach_dead_letter_topic(topic.unwrap_or_default()).await?;
            output.line(
                format_args!("queue {}: its dead-letter topic is {}", self.queue, topic.unwrap_or(NONE)),
                || json!({ "type": "queue", "queue": self.queue, "dead_letter_topic": topic }),
            )?;
        }
        if self.policy == Policy::default() {
            return Ok(());
        }
        let (mut lines, mut changed) = (Vec::new(), json!({}));
        for (key, (value, _)) in &after.listing().configs {
            let old = config(before.listing(), key);
            if old != value {
                let [old, new] = [old, value].map(|value| printable(&config_text(key, value)));
                lines.push(format!("queue {}: {key} changed from {old} to {new}", self.queue));
                changed[key] = json!(value);
            }
        }
        if lines.is_empty() {
            lines.push(format!("queue {} already has these configs", self.queue));
        }
        output.line(lines.join("\n"), || json!({ "type": "altered", "queue": self.queue, "configs": changed }))
    }
}

impl Pause {
    pub(super) async fn run(&self, is_paused: bool, output: &mut Output) -> Result<(), CommandError> {
        let (name, queue) = (&self.queue, self.connection.queue(&self.queue).await?);
        let text = if is_paused {
            queue.pause().await?;
            format!("queue {name} is paused; to resume it, run: tidelog queue resume {name}")
        } else {
            queue.resume().await?;
            format!("queue {name} is resumed")
        };
        output.line(text, || json!({ "type": "queue", "queue": name, "paused": is_paused }))
    }
}

fn backoff(text: &str) -> Result<(Duration, Duration), String> {
    let (first, max) = text.split_once("..").unwrap_or((text, text));
    // Reject a third dot: `1s...5m` would otherwise be parsed as the range from `1s` to `.5m`.
    if max.starts_with('.') && max != text {
        return Err("a range has two dots, such as 1s..10m".to_owned());
    }
    let time = |text| values::seconds(text).map_err(|error| format!("{error}; a range is such as 1s..10m"));
    let (first, max) = (time(first)?, time(max)?);
    if first <= max { Ok((first, max)) } else { Err("the first delay is longer than the maximum".to_owned()) }
}

fn ttl(text: &str) -> Result<String, String> {
    or_none(text, values::seconds(text).map(|time| time.as_millis()))
}

fn rate(text: &str) -> Result<String, String> {
    or_none(text, values::record_rate(text))
}

fn filter(text: &str) -> Result<String, String> {
    or_none(text, values::filter(text).map(|filter| filter.as_str().to_owned()))
}

fn or_none(text: &str, parsed: Result<impl ToString, impl ToString>) -> Result<String, String> {
    match parsed {
        _ if text == NONE => Ok(NONE.to_owned()),
        Ok(value) => Ok(value.to_string()),
        Err(error) => Err(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backoff_is_a_range_or_one_time() {
        for (text, first_ms, max_ms) in [("1s..10m", 1000, 600_000), ("0.5..1.5", 500, 1500), ("5s", 5000, 5000)] {
            assert_eq!(backoff(text), Ok((Duration::from_millis(first_ms), Duration::from_millis(max_ms))));
        }
        for text in ["10m..1s", "1s..", "..1s", "1s...5m", "1s-5m", ""] {
            assert!(backoff(text).is_err(), "{text}");
        }
    }
}
