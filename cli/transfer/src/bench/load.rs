//! The flags that define the load, and the topic of a benchmark.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use tidelog_client::{Client, NewTopic, TopicDescription};
use tidelog_command::error::CommandError;
use tidelog_command::flags::values;
use tidelog_command::session::connection::Connection;
use tidelog_command::views::error::RequestError;

/// The largest record value that a benchmark may send. It is slightly below the highest batch size limit of a topic.
const VALUE_BYTES_MAX: u32 = 8_000_000;

#[derive(Clone, Debug, Args)]
pub struct Load {
    /// Topic to use.
    #[arg(long, default_value = "tidelog-bench")]
    pub(super) topic: String,
    /// Number of clients, each with its own connections.
    #[arg(long, default_value_t = 1, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=500))]
    pub(super) clients: u32,
    /// How long to measure, from one second to one day, such as 30s. A plain number is in seconds.
    #[arg(long, default_value = "10", value_name = "DURATION",
        value_parser = |text: &str| whole_seconds(text, 1, 86_400))]
    pub(super) duration: Duration,
    /// How long to warm up before the measurement, at most one hour.
    #[arg(long, default_value = "2", value_name = "DURATION", value_parser = |text: &str| whole_seconds(text, 0, 3600))]
    pub(super) warm_up: Duration,
    /// Total records per second of all clients; unlimited by default.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(super) rate: Option<u32>,
    /// Write a chart of the results to this file, as SVG.
    #[arg(long, value_name = "FILE")]
    pub(super) chart: Option<PathBuf>,
    #[command(flatten)]
    pub(super) connection: Connection,
}

/// Parses a duration of whole seconds, because results are reported once a second.
fn whole_seconds(text: &str, min: u64, max: u64) -> Result<Duration, String> {
    let duration = values::seconds(text).map_err(|error| error.to_string())?;
    let is_allowed = duration.subsec_millis() == 0 && (min..=max).contains(&duration.as_secs());
    if is_allowed { Ok(duration) } else { Err(format!("allowed are whole seconds from {min} to {max}")) }
}

/// Parses `SIZE` or `SIZE..SIZE`.
pub(super) fn value_sizes(text: &str) -> Result<(u32, u32), String> {
    let (from, to) = text.split_once("..").unwrap_or((text, text));
    let (from, to) = (values::bytes(from)?, values::bytes(to)?);
    if from <= to && to <= VALUE_BYTES_MAX {
        return Ok((from, to));
    }
    Err(format!("a size is a number of bytes up to {VALUE_BYTES_MAX}, or a range such as 100..2000"))
}

/// The topic of a benchmark.
pub(super) struct BenchTopic {
    pub(super) client: Client,
    pub(super) described: TopicDescription,
    is_temporary: bool,
}

impl BenchTopic {
    pub(super) async fn find(load: &Load) -> Result<Self, CommandError> {
        let client = load.connection.connect().await?;
        let described = client.admin().describe_topic(&load.topic).await.map_err(|error| match error.into() {
            RequestError::UnknownTopic(topic) => CommandError::NothingToRead { topic },
            error => error.into(),
        })?;
        Ok(Self { client, described, is_temporary: false })
    }

    pub(super) async fn find_or_create(load: &Load, partitions: u32, is_kept: bool) -> Result<Self, CommandError> {
        match Self::find(load).await {
            Err(CommandError::NothingToRead { .. }) => {}
            outcome => return outcome,
        }
        let client = load.connection.connect().await?;
        client.admin().create_topic(NewTopic::new(&load.topic).partitions(partitions)).await?;
        let described = client.admin().describe_topic(&load.topic).await?;
        Ok(Self { client, described, is_temporary: !is_kept })
    }

    pub(super) fn name(&self) -> &str {
        self.described.name.as_str()
    }

    pub(super) fn partition_count(&self) -> u32 {
        u32::try_from(self.described.partitions.len()).unwrap_or(u32::MAX)
    }

    /// Deletes the topic if the benchmark created it, unless --keep is set.
    pub(super) async fn delete_if_temporary(&self) {
        if self.is_temporary
            && let Err(error) = self.client.admin().delete_topic(self.name()).await
        {
            tracing::warn!(topic = self.name(), %error, "cannot delete the topic of the benchmark");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::value_sizes;

    #[test]
    fn sizes_are_read() {
        assert_eq!([value_sizes("1KB"), value_sizes("1..9")], [Ok((1000, 1000)), Ok((1, 9))]);
        for text in ["", "9..1", "-1", "1..", "99999999999", "1x"] {
            assert!(value_sizes(text).is_err(), "{text}");
        }
    }
}
