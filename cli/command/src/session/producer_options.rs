//! The producer flags that several commands share.

use std::time::Duration;

use clap::{Args, ValueEnum};
use tidelog_client::{Acks, Client, Compression, Partitioning, Producer, ProducerBuilder, TopicDescription};

use crate::error::CommandError;
use crate::flags::values;
use crate::topic_configs::settings;

/// The default of the topic config `batch_bytes_max`.
const BATCH_BYTES_MAX: u32 = 1024 * 1024;

#[derive(Clone, Debug, Args)]
pub struct ProducerOptions {
    /// The compression of batches.
    #[arg(short = 'z', long, value_enum, default_value_t = Codec::None, value_name = "CODEC")]
    compression: Codec,
    /// Acknowledgement to wait for before a record counts as stored.
    #[arg(long, value_enum, default_value_t = AcksName::All, value_name = "ACKS")]
    acks: AcksName,
    /// How long a batch waits for more records while earlier batches are in flight. Give a duration such as 5ms, or a
    /// plain number of milliseconds.
    #[arg(long, default_value = "5", value_name = "DURATION", value_parser = values::milliseconds)]
    linger: Duration,
    /// The size at which a batch is full, as in 64KiB.
    #[arg(long, default_value = "262144", value_name = "BYTES", value_parser = values::bytes)]
    pub batch_bytes: u32,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Codec {
    None,
    Gzip,
    Lz4,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum AcksName {
    /// Waits until a majority of the replicas has synced the record to disk.
    All,
    /// Waits for a majority like `all`, but a retry may store a record twice.
    Leader,
    /// Does not wait for an acknowledgement, so the record may be lost.
    None,
}

impl ProducerOptions {
    /// Builds a producer for a topic.
    pub async fn build(
        &self,
        client: &Client,
        topic: &TopicDescription,
        partitioning: Partitioning,
    ) -> Result<Producer, CommandError> {
        Ok(self.builder(client, topic, partitioning).build().await?)
    }

    /// Returns the settings of a producer for a topic.
    pub fn builder(&self, client: &Client, topic: &TopicDescription, partitioning: Partitioning) -> ProducerBuilder {
        let taken = settings(topic).map_or(BATCH_BYTES_MAX, |it| it.batch_bytes_max);
        let compression = match self.compression {
            Codec::None => Compression::None,
            Codec::Gzip => Compression::Gzip,
            Codec::Lz4 => Compression::Lz4,
        };
        let acks = match self.acks {
            AcksName::All => Acks::All,
            AcksName::Leader => Acks::Leader,
            AcksName::None => Acks::None,
        };
        let builder = client.producer().compression(compression).partitioning(partitioning).acks(acks);
        // Lower the default batch size to the topic's limit if necessary. Any other size was set by the user and is
        // kept.
        let batch_bytes = if self.batch_bytes == 256 * 1024 { self.batch_bytes.min(taken) } else { self.batch_bytes };
        builder
            .linger_ms(u64::try_from(self.linger.as_millis()).unwrap_or(u64::MAX))
            .batch_bytes(batch_bytes)
            .batch_bytes_max(taken)
    }

    /// Returns whether brokers recognise retries.
    pub fn is_idempotent(&self) -> bool {
        self.acks == AcksName::All
    }

    /// Returns whether brokers acknowledge the records.
    pub fn has_acks(&self) -> bool {
        self.acks != AcksName::None
    }
}
