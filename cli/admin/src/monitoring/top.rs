//! `tidelog top`: monitors brokers, topics, groups and queues.

mod frame;
mod screen;

use std::collections::BTreeMap;
use std::future::pending;
use std::time::{Duration, Instant};

use clap::Args;
use serde_json::json;
use tidelog_client::{BrokerStatus, Client, ClientBuilder, GroupListing, IsolationLevel, OffsetSpec, TopicDescription};
use tidelog_command::error::CommandError;
use tidelog_command::options::{Options, Outcome};
use tidelog_command::session::{ANSWER_TIMEOUT, Brokers, Connection, Interrupt, running};
use tidelog_command::terminal::{ByteCount, Output, OutputFormat, Table, or_dash};
use tidelog_command::views::partitions::describe_listed;
use tidelog_command::views::queues::{Queues, Summary};
use tidelog_transfer::queue;

use self::frame::{Frame, shares};
use self::screen::Screen;
use crate::group::list;

/// Outside full-screen mode, the tables of topics, groups and queues each show at most this many rows.
const ROWS_MAX: usize = 20;

#[derive(Clone, Debug, Args)]
pub struct Top {
    /// Seconds between two updates.
    #[arg(short, long, default_value_t = 2, value_name = "SECONDS",
        value_parser = clap::value_parser!(u64).range(1..=3600))]
    interval: u64,
    /// Number of updates; unlimited by default.
    #[arg(short = 'n', long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    rounds: Option<u64>,
    #[command(flatten)]
    connection: Connection,
}

/// The log end offset of each partition that has a leader.
type Ends = BTreeMap<(String, u32), u64>;

/// The state of the cluster at one time.
struct Snapshot {
    /// When the log end offsets were read.
    at: Instant,
    brokers: Brokers,
    /// When the brokers reported their status.
    brokers_at: Instant,
    topics: Vec<TopicDescription>,
    ends: Ends,
    groups: Vec<GroupListing>,
    /// The queues, those with the largest backlog first.
    queues: Vec<Summary>,
    /// What could not be listed, and why.
    unknown: Vec<String>,
}

impl Top {
    pub fn run(self, options: Options) -> Result<Outcome, CommandError> {
        running::run_in_order(move |interrupt| async move { self.watch(options, interrupt).await })
    }

    async fn watch(&self, options: Options, mut interrupt: Interrupt) -> Result<Outcome, CommandError> {
        let set = |builder: ClientBuilder| builder.request_timeout(ANSWER_TIMEOUT).retries_max(1);
        let client = self.connection.connect_with(set).await?;
        let mut before = Snapshot::take(&client).await?;
        // With --rounds, print each update below the previous one, so that all updates remain visible.
        let is_watched = options.output == OutputFormat::Text && self.rounds.is_none();
        let screen = if is_watched { Screen::open() } else { None };
        for round in 1.. {
            let next = async {
                tokio::time::sleep(Duration::from_secs(self.interval)).await;
                Snapshot::take(&client).await
            };
            let quit = async { if let Some(screen) = &screen { screen.quit().await } else { pending().await } };
            let now = tokio::select! {
                () = interrupt.asked() => break,
                () = quit => break,
                now = next => now?,
            };
            let is_closed = if let Some(screen) = &screen {
                screen.draw(&now.frame(&before));
                false
            } else {
                let mut output = Output::new(options.output);
                now.print(&before, &mut output)?;
                output.flush()?;
                output.is_closed()
            };
            if is_closed || self.rounds == Some(round) {
                break;
            }
            before = now;
        }
        Ok(Outcome::Done)
    }
}

impl Snapshot {
    async fn take(client: &Client) -> Result<Self, CommandError> {
        let admin = client.admin();
        let brokers = Brokers::ask(&admin, ANSWER_TIMEOUT).await?;
        let brokers_at = Instant::now();
        let described = describe_listed(&admin, &admin.list_topics(false).await?).await;
        // Ignore errors, because a topic may have been deleted since it was listed.
        let topics: Vec<_> = described.into_iter().flatten().collect();
        let latest = OffsetSpec::Latest(IsolationLevel::ReadUncommitted);
        let partitions = topics.iter().flat_map(|topic| {
            topic.partitions.iter().map(|partition| (topic.name.to_string(), partition.partition.get()))
        });
        let partitions: Vec<(String, u32)> = partitions.collect();
        let queries = partitions.iter().map(|(topic, partition)| (topic.clone(), *partition, latest));
        let listed = admin.list_offsets(queries).await;
        let at = Instant::now();
        let ends = partitions.into_iter().zip(listed);
        let ends: Ends = ends.filter_map(|(partition, listed)| Some((partition, listed.ok()?.offset?.get()))).collect();

        let mut unknown = Vec::new();
        // Listing groups fails while any broker is down, because the groups that it coordinates would be missing.
        let groups = admin.list_groups().await.map_err(|error| unknown.push(format!("groups are not known: {error}")));
        let queues = Queues::list(client).await.map_err(|error| unknown.push(format!("queues are not known: {error}")));
        let queues = match queues {
            Ok(queues) => queues.by_backlog(&queues.sources(), ANSWER_TIMEOUT).await,
            Err(()) => Vec::new(),
        };
        Ok(Self { at, brokers, brokers_at, topics, ends, groups: groups.unwrap_or_default(), queues, unknown })
    }

    /// Returns the log end offsets of a topic, as far as they are known.
    fn ends_of<'a>(&'a self, topic: &'a str) -> impl Iterator<Item = (&'a (String, u32), u64)> {
        self.ends.range((topic.to_owned(), 0)..=(topic.to_owned(), u32::MAX)).map(|(partition, end)| (partition, *end))
    }

    /// Returns how many bytes per second were produced to and fetched from a broker; `None` if the broker has restarted
    /// or did not answer.
    fn traffic(&self, before: &Self, status: &BrokerStatus) -> Option<(u64, u64)> {
        let is_same =
            |other: &&BrokerStatus| (other.broker.id, other.started_ms) == (status.broker.id, status.started_ms);
        let (now, then) = (status.traffic, before.brokers.statuses.iter().flatten().find(is_same)?.traffic);
        let ms = (self.brokers_at - before.brokers_at).as_millis().max(1);
        let rate = |now: u64, then: u64| u64::try_from(u128::from(now.saturating_sub(then)) * 1000 / ms).ok();
        Some((rate(now.produced_bytes, then.produced_bytes)?, rate(now.fetched_bytes, then.fetched_bytes)?))
    }

    /// Prints this snapshot, with the rates since the snapshot `before`.
    fn print(&self, before: &Self, output: &mut Output) -> Result<(), CommandError> {
        self.brokers_table(before).write(output)?;
        output.heading("")?;
        self.topics_table(before, ROWS_MAX).write(output)?;
        if !self.groups.is_empty() {
            output.heading("")?;
            self.groups_table(ROWS_MAX).write(output)?;
        }
        if !self.queues.is_empty() {
            output.heading("")?;
            queue::list::table(&self.queues[..self.queues.len().min(ROWS_MAX)]).write(output)?;
        }
        self.unknown.iter().try_for_each(|unknown| output.heading(format_args!("\n{unknown}")))
    }

    /// Returns the lines of a screen, with as many rows as fit.
    fn frame(&self, before: &Self) -> Vec<String> {
        let size = Screen::size();
        // The table of queues takes a heading and a blank line, and is left out if there are none.
        let rows = size.rows.saturating_sub(if self.queues.is_empty() { 0 } else { 2 });
        let [brokers, topics, groups, queues] =
            shares(rows, [self.brokers.statuses.len(), self.topics.len(), self.groups.len(), self.queues.len()]);
        let mut frame = Frame::new(size);
        frame.add(self.brokers_table(before), brokers);
        frame.add(self.topics_table(before, usize::MAX), topics);
        frame.add(self.groups_table(usize::MAX), groups);
        if !self.queues.is_empty() {
            frame.add(queue::list::table(&self.queues), queues);
        }
        frame.finish(self.unknown.first().map(String::as_str))
    }

    fn brokers_table(&self, before: &Self) -> Table<8> {
        let mut table = Table::new(&["BROKER", "ADDRESS", "LEADS", "REPLICAS", "IN/S", "OUT/S", "LOGS", "DISK FREE"]);
        for (broker, status) in self.brokers.all() {
            let data_dir = status.and_then(|status| status.data_dir);
            let (leads, replicas) = status.map(|status| (status.leader_count, status.replica_count)).unzip();
            let free = data_dir.map_or_else(|| "no answer".to_owned(), |dir| ByteCount(dir.free_bytes).to_string());
            let logs = data_dir.map_or_else(String::new, |dir| ByteCount(dir.log_bytes).to_string());
            let (bytes_in, bytes_out) = status.and_then(|status| self.traffic(before, status)).unzip();
            let rate = |bytes: Option<u64>| or_dash(bytes.map(ByteCount));
            let (id, address) = (broker.id.to_string(), broker.address.clone());
            table.row(
                [id, address, or_dash(leads), or_dash(replicas), rate(bytes_in), rate(bytes_out), logs, free],
                json!({
                    "type": "broker",
                    "broker": broker.id.get(),
                    "address": broker.address,
                    "answers": status.is_some(),
                    "leads": leads,
                    "replicas": replicas,
                    "produced_bytes_per_second": bytes_in,
                    "fetched_bytes_per_second": bytes_out,
                    "log_bytes": data_dir.map(|dir| dir.log_bytes),
                    "free_bytes": data_dir.map(|dir| dir.free_bytes),
                }),
            );
        }
        table
    }

    /// Lists the topics, those with the most traffic first.
    fn topics_table(&self, before: &Self, rows_max: usize) -> Table<5> {
        let seconds = (self.at - before.at).as_secs_f64().max(0.001);
        let rate = |topic: &str| {
            // Skip partitions missing from the earlier snapshot, for example because they had no leader. Counting them
            // from 0 would report their whole log as new traffic.
            let grown =
                self.ends_of(topic).filter_map(|(place, end)| Some(end.saturating_sub(*before.ends.get(place)?)));
            grown.sum::<u64>() as f64 / seconds
        };
        let mut topics: Vec<(f64, &TopicDescription)> =
            self.topics.iter().map(|topic| (rate(topic.name.as_str()), topic)).collect();
        topics.sort_by(|(one, _), (other, _)| other.total_cmp(one));
        let mut table = Table::new(&["TOPIC", "PARTITIONS", "WITHOUT LEADER", "RECORDS/S", "END"]);
        for (rate, topic) in topics.into_iter().take(rows_max) {
            let (name, partitions) = (topic.name.to_string(), topic.partitions.len());
            // A leader that does not answer is none, even if the metadata still names it.
            let unled = partitions.saturating_sub(self.ends_of(&name).count());
            let end = (unled == 0).then(|| self.ends_of(&name).map(|(_, end)| end).sum::<u64>());
            let object = json!({
                "type": "topic",
                "topic": name,
                "partitions": partitions,
                "partition_count": partitions,
                "without_leader": unled,
                "records_per_second": rate,
                "end": end,
            });
            table.row([name, partitions.to_string(), unled.to_string(), format!("{rate:.0}"), or_dash(end)], object);
        }
        table
    }

    /// Lists the groups, those with the largest lag first.
    fn groups_table(&self, rows_max: usize) -> Table<5> {
        let mut groups: Vec<_> = self.groups.iter().collect();
        groups.sort_by_key(|group| std::cmp::Reverse(group.lag.map(|lag| lag.records)));
        list::table(groups.into_iter().take(rows_max))
    }
}
