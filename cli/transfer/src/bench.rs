//! `tidelog bench`: puts load on a cluster, and measures throughput and latency.
//!
//! | File | Content |
//! |---|---|
//! | `load` | the flags that define the load, and the topic |
//! | `ranges` | the offsets that consumers read |
//! | `report`, `chart` | the output |
//!
//! The clients are in `clients`.

mod chart;
mod clients;
mod load;
mod ranges;
mod report;

use std::fs;
use std::path::Path;
use std::sync::Arc;

use clap::{Args, Subcommand};
use futures_util::future::try_join_all;
use tidelog_client::{Client, Partitioning};
use tidelog_command::error::CommandError;
use tidelog_command::error::interrupted::Interrupted;
use tidelog_command::options::{Options, Outcome};
use tidelog_command::session::producer_options::ProducerOptions;
use tidelog_command::session::{Interrupt, running};
use tidelog_command::terminal::output::Output;
use tidelog_command::terminal::unoptimised;
use tidelog_proto::text::DurationText;
use tidelog_records::RunError;
use tokio::time::{Instant, interval_at};

use self::clients::{Clients, Measured, SECOND, Schedule, Senders, follow_all, start_over};
use self::load::{BenchTopic, Load};
use self::report::Report;

#[derive(Clone, Debug, Subcommand)]
pub enum BenchCommand {
    /// Produce records at a fixed rate, or as fast as possible.
    ///
    /// With --rate, each record is due at a fixed time, whether earlier ones are acknowledged or not, and its latency
    /// is measured from that time. A pause of the cluster thus shows in the latencies of all records that were due
    /// during the pause.
    #[command(after_help = "Examples:
  tidelog bench produce --duration 30s
  tidelog bench produce --rate 5000 --size 100..2000 --clients 4 --chart latency.svg")]
    Produce(Sending),
    /// Consume a topic from its start, again and again, at a fixed rate or as fast as possible.
    #[command(after_help = "Example:
  tidelog bench produce --topic filled --keep
  tidelog bench consume --topic filled --clients 2")]
    Consume(Load),
    /// Produce and consume at the same time, and measure the latency from producer to consumer.
    #[command(after_help = "Example:
  tidelog bench e2e --rate 2000 --duration 30")]
    E2e(Sending),
}

#[derive(Clone, Debug, Args)]
pub struct Sending {
    #[command(flatten)]
    load: Load,
    /// Number of partitions if the topic is created.
    #[arg(short, long, default_value_t = 6, value_name = "N")]
    partitions: u32,
    /// Keep the topic if the benchmark created it.
    #[arg(long)]
    keep: bool,
    /// Size of each record's value, such as 1KB, or a range of random sizes in bytes, such as 100..2000.
    #[arg(long, default_value = "1024", value_name = "SIZE", value_parser = load::value_sizes)]
    size: (u32, u32),
    #[command(flatten)]
    producer: ProducerOptions,
}

/// A running benchmark of any kind.
struct Run {
    load: Load,
    topic: BenchTopic,
    schedule: Schedule,
    measured: Arc<Measured>,
}

impl BenchCommand {
    pub fn run(self, options: Options) -> Result<Outcome, CommandError> {
        running::run_in_order(move |interrupt| async move {
            let topic = match &self {
                Self::Produce(sending) | Self::E2e(sending) => {
                    BenchTopic::find_or_create(&sending.load, sending.partitions, sending.keep).await?
                }
                Self::Consume(load) => BenchTopic::find(load).await?,
            };
            match self.start(&topic).await {
                Ok((schedule, measured, clients)) => {
                    unoptimised::warn();
                    let run = Run { load: self.load().clone(), topic, schedule, measured };
                    run.end(&self, clients, interrupt, options).await
                }
                Err(error) => {
                    topic.delete_if_temporary().await;
                    Err(error)
                }
            }
        })
    }

    const fn name(&self) -> &'static str {
        match self {
            Self::Produce(_) => "produce",
            Self::Consume(_) => "consume",
            Self::E2e(_) => "e2e",
        }
    }

    const fn load(&self) -> &Load {
        match self {
            Self::Produce(sending) | Self::E2e(sending) => &sending.load,
            Self::Consume(load) => load,
        }
    }

    /// Checks whether acknowledgements are off, so that counted records may not be stored.
    fn is_without_acks(&self) -> bool {
        match self {
            Self::Produce(sending) => !sending.producer.has_acks(),
            Self::Consume(_) | Self::E2e(_) => false,
        }
    }

    /// Connects all clients, and starts them at the same time.
    async fn start(&self, topic: &BenchTopic) -> Result<(Schedule, Arc<Measured>, Clients), CommandError> {
        let load = self.load();
        let connect = async |count| -> Result<Vec<Client>, CommandError> {
            try_join_all((0..count).map(|_| load.connection.connect())).await
        };
        let schedule_all = |clients| {
            let schedule = Schedule::new(clients, load.rate, load.warm_up, load.duration);
            (schedule, Arc::new(Measured::new(&schedule)))
        };
        let mut clients = Clients::new();
        let (schedule, measured) = match self {
            Self::Produce(sending) => {
                let senders = connect(load.clients).await?;
                let (schedule, measured) = schedule_all(load.clients);
                sending.start(senders, topic, &measured, false, &mut clients).await?;
                (schedule, measured)
            }
            Self::Consume(_) => {
                let ranges = ranges::filled(topic).await?;
                // Start at most one consumer per partition, since any further consumer would be idle.
                let count = load.clients.min(u32::try_from(ranges.len()).unwrap_or(u32::MAX));
                let readers = connect(count).await?;
                let (schedule, measured) = schedule_all(count);
                start_over(&readers, topic.name(), &ranges, &measured, &mut clients);
                (schedule, measured)
            }
            Self::E2e(sending) => {
                let (readers, senders) = (connect(load.clients).await?, connect(load.clients).await?);
                let consumers = ranges::consumers(&readers, topic).await?;
                let (schedule, measured) = schedule_all(load.clients);
                follow_all(consumers, &measured, sending.producer.has_acks(), &mut clients);
                sending.start(senders, topic, &measured, true, &mut clients).await?;
                (schedule, measured)
            }
        };
        Ok((schedule, measured, clients))
    }
}

impl Sending {
    /// Starts the producing clients. With `is_stamped`, keys carry the send time and the consumers measure latency.
    async fn start(
        &self,
        connected: Vec<Client>,
        topic: &BenchTopic,
        measured: &Arc<Measured>,
        is_stamped: bool,
        clients: &mut Clients,
    ) -> Result<(), CommandError> {
        let senders =
            Senders::new(topic.name(), topic.partition_count(), self.size, self.producer.batch_bytes, is_stamped);
        for (number, client) in (0..).zip(connected) {
            let producer = self.producer.build(&client, &topic.described, Partitioning::Manual).await?;
            senders.start(number, producer, measured, clients);
        }
        Ok(())
    }
}

impl Run {
    /// Prints results once a second until the benchmark ends, then prints the totals.
    async fn end(
        self,
        command: &BenchCommand,
        mut clients: Clients,
        mut interrupt: Interrupt,
        options: Options,
    ) -> Result<Outcome, CommandError> {
        // The results of each second are printed one second late, so that all clients have added their counts.
        let mut ticks = interval_at(Instant::from_std(self.schedule.start) + 2 * SECOND, SECOND);
        let (mut reported, mut failed, mut is_interrupted) = (0, None, false);
        while failed.is_none() {
            tokio::select! {
                biased;
                () = interrupt.asked() => {
                    // `stop` ends the measured period early, so it is called only on an interrupt. In a normal run,
                    // clients may finish slightly ahead of schedule, but the whole period still counts.
                    self.measured.stop();
                    is_interrupted = true;
                    break;
                }
                ended = clients.join_next() => match ended {
                    None => break,
                    Some(ended) => failed = ended.unwrap_or(Err(RunError::Broken)).err(),
                },
                _ = ticks.tick() => {
                    self.report_second(reported, options)?;
                    reported += 1;
                }
            }
        }
        clients.shutdown().await;
        self.topic.delete_if_temporary().await;
        if let Some(error) = failed {
            return Err(error.into());
        }
        if matches!(command, BenchCommand::E2e(sending) if sending.producer.has_acks() && !is_interrupted) {
            self.measured.give_up_unread();
        }
        for second in reported..self.measured.seconds_begun() {
            self.report_second(second, options)?;
        }
        let report = Report::of(command.name(), &self.measured, command.is_without_acks());
        let mut output = Output::new(options.output);
        report.write(&mut output)?;
        output.finish()?;
        if let Some(path) = &self.load.chart {
            write_chart(path, command.name(), &self.measured)?;
        }
        let outcome = report.into_outcome()?;
        if is_interrupted {
            let duration = DurationText(self.load.duration);
            return Err(Interrupted::after(format_args!("a part of {duration}; the results cover that part")).into());
        }
        Ok(outcome)
    }

    fn report_second(&self, number: u64, options: Options) -> Result<(), CommandError> {
        let second = self.measured.close_second(number);
        if options.quiet {
            return Ok(());
        }
        let mut output = Output::new(options.output);
        let (warm_up, duration) = (self.load.warm_up.as_secs(), self.load.duration.as_secs());
        report::second(&mut output, number, warm_up..warm_up + duration, &second)?;
        output.flush()
    }
}

fn write_chart(path: &Path, what: &str, measured: &Measured) -> Result<(), CommandError> {
    let written = fs::write(path, chart::draw(what, &measured.seconds()));
    written.map_err(|error| CommandError::Io { path: path.to_owned(), error })
}
