//! The flags that select among the everyday loads.

use clap::{Args, ValueEnum, value_parser};

use super::disk::Disk;
use super::load::{Load, Rate};
use super::route::Generator;
use crate::scale::Scale;

/// The loads to measure. Without its flag, a list has all values, or only the first with `--quick`.
#[derive(Debug, Args)]
#[command(next_help_heading = "Loads of `everyday`, `fan-out` and `housekeeping`")]
pub(crate) struct Selection {
    /// Partitions of the topic in `everyday` and `housekeeping` [default: 1,6,100,1000].
    #[arg(long, value_delimiter = ',', value_parser = value_parser!(u32).range(1..=1000))]
    partitions: Vec<u32>,
    /// Clients that load Tidelog in `everyday` [default: all].
    #[arg(long, value_delimiter = ',')]
    clients: Vec<Client>,
    /// Queues of the exchange in `fan-out` [default: 100].
    #[arg(long, value_delimiter = ',', value_parser = value_parser!(u32).range(1..=1000))]
    queues: Vec<u32>,
    /// Rates of the producer [default: all].
    #[arg(long, value_delimiter = ',')]
    rates: Vec<Rate>,
    /// Disks of the servers [default: all].
    #[arg(long, value_delimiter = ',')]
    disks: Vec<Disk>,
}

/// A client for a topic.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum Client {
    /// The client crate.
    Own,
    /// Kafka's Java client.
    Kafka,
}

impl Selection {
    pub(super) fn topic_loads(&self, scale: &Scale) -> Vec<Load> {
        self.loads(self.partitions(scale), scale)
    }

    pub(super) fn partitions(&self, scale: &Scale) -> &[u32] {
        if self.partitions.is_empty() { scale.everyday_partitions } else { &self.partitions }
    }

    pub(super) fn fan_out_loads(&self, scale: &Scale) -> Vec<Load> {
        self.loads(if self.queues.is_empty() { scale.fan_out_queues } else { &self.queues }, scale)
    }

    pub(super) fn topic_generators(&self, scale: &Scale) -> Vec<Generator> {
        let generator = |client: &Client| match client {
            Client::Own => Generator::Own,
            Client::Kafka => Generator::Kafka,
        };
        or_default(&self.clients, scale).iter().map(generator).collect()
    }

    pub(super) fn disks(&self, scale: &Scale) -> &[Disk] {
        or_default(&self.disks, scale)
    }

    fn loads(&self, widths: &[u32], scale: &Scale) -> Vec<Load> {
        let seconds = scale.everyday_seconds;
        let of_rate = |&rate: &Rate| widths.iter().map(move |&width| Load { width, rate, seconds });
        or_default(&self.rates, scale).iter().flat_map(of_rate).collect()
    }
}

fn or_default<'a, T: ValueEnum>(chosen: &'a [T], scale: &Scale) -> &'a [T] {
    match chosen {
        [] if scale.has_everyday_variants => T::value_variants(),
        [] => &T::value_variants()[..1],
        chosen => chosen,
    }
}
