//! Measures Tidelog end to end, from the client crate to a broker process. For comparison, the same run measures what
//! this machine's disk and gRPC achieve without Tidelog.
//!
//! `benches/README.md` describes each row.

#![forbid(unsafe_code)]

mod bare_client;
mod bare_server;
mod bare_store;
mod consume;
mod latency;
mod life;
mod peers;
mod produce;
mod queues;
mod replicated;
mod scale;
mod scaling;
mod security;
mod shape;
mod tidelog;
mod values;
mod workload;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Parser, Subcommand, ValueEnum};
use tidelog_benches::program::{self, Options};
use tidelog_benches::report::Report;
use tidelog_benches::{Outcome, broker_process};

use bare_server::ServeBare;
use replicated::everyday::{Everyday, Selection};
use scale::Scale;
use tidelog::Tidelog;

/// Measures Tidelog end to end, and compares it with what this machine's disk and gRPC achieve alone.
#[derive(Parser)]
#[command(name = "end-to-end")]
struct Arguments {
    #[command(flatten)]
    options: Options,
    /// Number of times to measure each system.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,
    /// Benchmarks to run [default: all].
    #[arg(long, value_delimiter = ',')]
    only: Vec<Part>,
    /// Systems to compare with [default: all that are installed].
    #[arg(long, value_delimiter = ',', value_parser = ["none", "iggy", "kafka", "nats", "rabbitmq", "redis"])]
    peers: Vec<String>,
    /// The `tidelog` executable to measure [default: the release build beside this program].
    #[arg(long, value_name = "PROGRAM", value_parser = |path: &str| fs::canonicalize(path))]
    tidelog: Option<PathBuf>,
    /// Another `tidelog` executable, which `replicated`, `everyday`, `fan-out` and `housekeeping` measure in turns
    /// with the first.
    #[arg(long, value_name = "PROGRAM", value_parser = |path: &str| fs::canonicalize(path))]
    baseline: Option<PathBuf>,
    #[command(flatten)]
    selection: Selection,
    #[command(subcommand)]
    command: Option<Hidden>,
}

/// Commands for processes that this program starts.
#[derive(Clone, Debug, Subcommand)]
enum Hidden {
    /// Serves gRPC without storing anything.
    #[command(hide = true)]
    ServeBare(ServeBare),
}

/// A benchmark.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Part {
    /// Throughput of producing records that are synced to disk before they are acknowledged.
    Produce,
    /// Throughput of consuming records that are already in the log.
    Consume,
    /// Latency at a modest rate.
    Latency,
    /// Start time, restart time and memory use of a broker.
    Life,
    /// How throughput and latency change with partition count, record size, produce rate and broker count.
    Scaling,
    /// Throughput with permissions, and with TLS.
    Security,
    /// Comparison with Redis, NATS, RabbitMQ, Kafka and Iggy, if they are installed.
    Peers,
    /// Throughput and latency of queues, compared with Redis, NATS, RabbitMQ and Kafka, if they are installed.
    Queues,
    /// Queue performance against its targets in four cases: three brokers, one ack at a time, delayed records, and idle
    /// consumers.
    QueueTargets,
    /// CPU time, wake-ups and system calls for each record, with three replicas and with one.
    Replicated,
    /// Latency, CPU time and disk writes of keyed records in 1 to 1,000 partitions on three brokers, beside Kafka.
    Everyday,
    /// The same figures for an AMQP fan-out to 100 queues, beside RabbitMQ.
    FanOut,
    /// Latency of a quiet topic while others roll, compact, move, or write in bulk.
    Housekeeping,
    /// Three brokers, compared with three nodes of Kafka, NATS and RabbitMQ, if they are installed.
    ReplicatedPeers,
}

fn main() -> ExitCode {
    let mut arguments = Arguments::parse();
    if let Some(Hidden::ServeBare(serve)) = arguments.command.take() {
        return program::exit("end-to-end", serve.run().map(|()| true));
    }
    program::run("end-to-end", &arguments.options, |dir, report| arguments.measure(dir, report))
}

impl Arguments {
    /// Runs the requested benchmarks, or all of them.
    fn measure(&self, dir: &Path, report: &mut Report) -> Outcome<()> {
        let scale = &if self.options.quick { Scale::quick() } else { Scale::full(self.rounds.into()) };
        if let Some(program) = &self.tidelog {
            broker_process::choose(program);
        }
        let tidelog = Tidelog::start(dir)?;
        let baseline = self.baseline.as_deref();
        let everyday = Everyday { dir, scale, selection: &self.selection, baseline, peers: &self.peers };
        for part in program::parts(&self.only) {
            match part {
                Part::Produce => report.add(produce::measure(dir, &tidelog, scale)?),
                Part::Consume => report.add(consume::measure(&tidelog, scale)?),
                Part::Latency => report.add(latency::measure(dir, &tidelog, scale)?),
                Part::Life => report.add(life::measure(dir, scale)?),
                Part::Scaling => {
                    report.add(scaling::throughput(dir, &tidelog, scale)?);
                    report.add(latency::by_rate(&tidelog, scale)?);
                    report.add(scaling::three_brokers(dir, &tidelog, scale)?);
                }
                Part::Security => report.add(security::measure(dir, &tidelog, scale)?),
                Part::Peers => peers::measure(dir, scale, &self.peers, report)?,
                Part::Queues => queues::comparison::measure(dir, scale, &self.peers, report)?,
                Part::QueueTargets => report.add(queues::targets::measure(dir, scale)?),
                Part::Replicated => replicated::builds::measure(dir, scale, baseline, report)?,
                Part::Everyday => everyday.topics(report)?,
                Part::FanOut => everyday.fan_out(report)?,
                Part::Housekeeping => everyday.housekeeping(report)?,
                Part::ReplicatedPeers => replicated::comparison::measure(dir, scale, &self.peers, report)?,
            }
        }
        tidelog.stop()
    }
}
