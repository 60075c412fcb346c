//! Measures how long a quiet topic waits for its acknowledgements, while other topics cause housekeeping.

use std::thread;
use std::time::{Duration, Instant};

use tidelog_benches::spread::percentiles;
use tidelog_benches::stalls::BareSync;
use tidelog_benches::{Outcome, broker_process, interrupt};
use tidelog_client::{Producer, Record};

use super::load::{REPLICAS, VALUE_BYTES};
use crate::replicated::own_client::{OwnClient, TOPIC};

pub(super) const COLUMNS: [&str; 5] = ["p50, ms", "p99, ms", "longest, ms", "elections", "longest bare sync, ms"];

/// The quiet topic gets a record at this interval.
const INTERVAL: Duration = Duration::from_millis(10);

/// The `segment_ms` of the topic that rolls.
const SEGMENT_AGE: Duration = Duration::from_secs(1);

/// The default of `cleanup_interval_ms`, and some time for the compaction.
const COMPACTION_TIME: Duration = Duration::from_secs(35);

/// How long the uploads may take.
const UPLOAD_PATIENCE: Duration = Duration::from_secs(300);

/// The work of other topics. Each case uses what the earlier ones have left.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Case {
    Nothing,
    Writes,
    Rolls,
    Checkpoints,
    Topics,
    Bulk,
    Moves,
    Compaction,
    Uploads,
}

/// A cluster with the quiet topic, and with the topic `wide`.
pub(super) struct Neighbours {
    quiet: Producer,
    others: Producer,
    own: OwnClient,
    partitions: u32,
    /// The length of the cases that last for a time.
    seconds: u32,
}

impl Case {
    pub(super) const ALL: [Self; 9] = [
        Self::Nothing,
        Self::Writes,
        Self::Rolls,
        Self::Checkpoints,
        Self::Topics,
        Self::Bulk,
        Self::Moves,
        Self::Compaction,
        Self::Uploads,
    ];

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Nothing => "nothing",
            Self::Writes => "a write to each partition",
            Self::Rolls => "the same, and each rolls",
            Self::Checkpoints => "their checkpoints",
            Self::Topics => "creating and deleting 100 partitions",
            Self::Bulk => "20 MB/s in large batches",
            Self::Moves => "copying those to new replicas",
            Self::Compaction => "compacting them",
            Self::Uploads => "uploading as many to a directory",
        }
    }
}

impl Neighbours {
    pub(super) fn open(bootstrap: String, partitions: u32, seconds: u32) -> Outcome<Self> {
        let own = OwnClient::connect(&broker_process::program()?, bootstrap, 1)?;
        own.create_topic(REPLICAS, "commit")?;
        let quiet = own.runtime.block_on(own.client.producer().linger_ms(0).build())?;
        // A client of its own keeps the quiet topic's records from queueing behind the others.
        let others = own.runtime.block_on(async {
            Outcome::Ok(tidelog_client::Client::connect(&own.bootstrap).await?.producer().build().await?)
        })?;
        let neighbours = Self { quiet, others, own, partitions, seconds };
        neighbours.command(&format!("topic create wide -p {partitions}"))?;
        neighbours.command("topic create bulk -p 6 -c segment_bytes=8MiB")?;
        neighbours.command("cluster health --exit-when-healthy --timeout 300")?;
        neighbours.write_to_each_partition()?;
        Ok(neighbours)
    }

    /// Returns the figures of [`COLUMNS`].
    pub(super) fn measure(&self, case: Case, bare_sync: &BareSync) -> Outcome<Vec<f64>> {
        self.prepare(case)?;
        let epochs = self.epochs()?;
        let probe_during_work = || {
            thread::scope(|scope| {
                let work = scope.spawn(|| self.run(case));
                let waits = self.own.runtime.block_on(self.probe(|| work.is_finished()));
                work.join().unwrap_or_else(|_| Err("the thread of the load panicked".into()))?;
                waits
            })
        };
        let (waits, watched) = bare_sync.watch(probe_during_work)?;
        let mut figures = percentiles(waits, [500, 990, 1000]).map(|nanos| nanos as f64 / 1e6).to_vec();
        figures.push((self.epochs()? - epochs) as f64);
        figures.push(1e3 * watched.longest.as_secs_f64());
        Ok(figures)
    }

    fn prepare(&self, case: Case) -> Outcome<()> {
        match case {
            Case::Rolls => self.command(&format!("topic alter wide -c segment_ms={}", SEGMENT_AGE.as_millis())),
            Case::Moves => {
                self.command("topic alter bulk --replication-factor 1")?;
                self.command("cluster health --exit-when-healthy --timeout 300")
            }
            Case::Uploads => {
                self.command("topic create history -p 6 -c segment_bytes=8MiB")?;
                self.write_bulk("history")?;
                // This seals the last segments, so that all records can be uploaded.
                self.command("topic alter history -c segment_ms=1000")
            }
            _ => Ok(()),
        }
    }

    fn run(&self, case: Case) -> Outcome<()> {
        let time = Duration::from_secs(self.seconds.into());
        match case {
            Case::Nothing | Case::Checkpoints => wait(time),
            Case::Writes | Case::Rolls => (0..3).try_for_each(|_| {
                wait(SEGMENT_AGE)?;
                self.write_to_each_partition()
            }),
            Case::Topics => (0..3).try_for_each(|_| {
                self.command("topic create passing -p 100")?;
                wait(Duration::from_secs(1))?;
                self.command("topic delete passing --yes")?;
                wait(Duration::from_secs(1))
            }),
            Case::Bulk => self.write_bulk("bulk"),
            Case::Moves => {
                self.command(&format!("topic alter bulk --replication-factor {REPLICAS}"))?;
                self.command("cluster health --exit-when-healthy --timeout 300")
            }
            Case::Compaction => {
                self.command("topic alter bulk -c cleanup_policy=compact")?;
                wait(COMPACTION_TIME.min(2 * time))
            }
            Case::Uploads => {
                self.command("topic alter history -c tiered=true")?;
                self.await_uploads("history")
            }
        }
    }

    /// Writes to the quiet topic until the work `has_ended`. Returns the nanoseconds that each record has waited.
    async fn probe(&self, has_ended: impl Fn() -> bool) -> Outcome<Vec<u64>> {
        let mut ticks = tokio::time::interval(INTERVAL);
        let mut deliveries = Vec::new();
        while deliveries.is_empty() || !has_ended() {
            ticks.tick().await;
            let sent_at = Instant::now();
            let delivery = self.quiet.send(Record::to(TOPIC).value(vec![0; VALUE_BYTES])).await?;
            deliveries.push(tokio::spawn(async move { delivery.await.map(|_| sent_at.elapsed()) }));
        }
        let mut waits = Vec::new();
        for delivery in deliveries {
            waits.push(u64::try_from(delivery.await??.as_nanos())?);
        }
        Ok(waits)
    }

    fn write_to_each_partition(&self) -> Outcome<()> {
        self.own.runtime.block_on(async {
            for partition in 0..self.partitions {
                drop(self.others.send(Record::to("wide").partition(partition).value("x")).await?);
            }
            Ok(self.others.flush().await?)
        })
    }

    /// Writes 1 MB every 50 ms. Half of the keys repeat, so that compaction has to rewrite the segments.
    fn write_bulk(&self, topic: &str) -> Outcome<()> {
        let time = Duration::from_secs(self.seconds.into()) / 2;
        self.own.runtime.block_on(async {
            let mut ticks = tokio::time::interval(Duration::from_millis(50));
            for tick in 0..time.as_millis() / 50 {
                ticks.tick().await;
                interrupt::check()?;
                for number in 0..100 {
                    let key = format!("{}-{number}", tick / 2);
                    drop(self.others.send(Record::to(topic).key(key).value(vec![0; 10_000])).await?);
                }
            }
            Ok(self.others.flush().await?)
        })
    }

    /// Waits until each partition of `topic` has objects, and no segment waits for its upload.
    fn await_uploads(&self, topic: &str) -> Outcome<()> {
        let admin = self.own.client.admin();
        let topic = self.own.runtime.block_on(admin.describe_topic(topic))?;
        let deadline = Instant::now() + UPLOAD_PATIENCE;
        while Instant::now() < deadline {
            wait(Duration::from_millis(250))?;
            let tiers = self.own.runtime.block_on(admin.describe_tier(&topic, UPLOAD_PATIENCE));
            let done = tiers.iter().filter(|tier| tier.stored_bytes > 0 && tier.waiting_bytes == 0);
            if done.count() == topic.partitions.len() {
                return Ok(());
            }
        }
        Err("the uploads have not ended in time".into())
    }

    /// Returns the sum of the leader epochs of `wide`.
    fn epochs(&self) -> Outcome<u64> {
        let wide = self.own.runtime.block_on(self.own.client.admin().describe_topic("wide"))?;
        Ok(wide.partitions.iter().map(|partition| u64::from(partition.leader_epoch.get())).sum())
    }

    fn command(&self, arguments: &str) -> Outcome<()> {
        broker_process::run(&self.own.bootstrap, arguments).map(drop)
    }
}

fn wait(time: Duration) -> Outcome<()> {
    let end = Instant::now() + time;
    while let Some(left) = end.checked_duration_since(Instant::now()) {
        interrupt::check()?;
        thread::park_timeout(left.min(Duration::from_millis(100)));
    }
    Ok(())
}
