//! Loads a cluster through Tidelog's own client.

use std::path::{Path, PathBuf};

use serde_json::Value;
use tidelog_benches::{Outcome, broker_process};
use tidelog_client::{Client, NewTopic};
use tidelog_testkit::{PATIENCE, within};
use tokio::runtime::Runtime;

use super::figures::Pass;
use crate::tidelog::ends;

pub(super) const TOPIC: &str = "load";

/// A connection to a cluster, and the `tidelog` executable that generates the load.
pub(super) struct OwnClient {
    pub(super) client: Client,
    pub(super) runtime: Runtime,
    pub(super) bootstrap: String,
    program: PathBuf,
    partitions: u32,
}

impl OwnClient {
    pub(super) fn connect(program: &Path, bootstrap: String, partitions: u32) -> Outcome<Self> {
        let runtime = Runtime::new()?;
        let client = runtime.block_on(Client::connect(&bootstrap))?;
        Ok(Self { client, runtime, bootstrap, program: program.to_owned(), partitions })
    }

    /// Creates the topic as soon as enough brokers have joined, and waits for its leaders.
    pub(super) fn create_topic(&self, replicas: u32, flush_mode: &str) -> Outcome<()> {
        let create = || {
            let topic = NewTopic::new(TOPIC).partitions(self.partitions).replication_factor(replicas);
            self.runtime.block_on(self.client.admin().create_topic(topic.config("flush_mode", flush_mode)))
        };
        within(PATIENCE, || create().ok()).map_or_else(create, Ok)?;
        self.stored().map(drop)
    }

    pub(super) fn delete_topic(&self) -> Outcome<()> {
        self.runtime.block_on(self.client.admin().delete_topic(TOPIC))?;
        Ok(())
    }

    /// Produces `rate` records per second without a linger, or in bulk. Passes of more than a second start with a
    /// second of warm-up, which keeps connecting out of latency and throughput.
    pub(super) fn produce(&self, rate: Option<u32>, seconds: u32) -> Outcome<Pass> {
        let pace = rate.map_or_default(|rate| format!("--rate {rate} --linger 0"));
        let before = self.stored()?;
        let pass = self.bench(&format!("produce {pace} --warm-up {}", u32::from(seconds > 1)), seconds)?;
        Ok(Pass { records: (self.stored()? - before) as f64, ..pass })
    }

    /// Reads the topic from its start, again and again.
    pub(super) fn consume(&self, seconds: u32) -> Outcome<Pass> {
        self.bench("consume --warm-up 0", seconds)
    }

    fn bench(&self, load: &str, seconds: u32) -> Outcome<Pass> {
        let arguments = format!("bench {load} --topic {TOPIC} --duration {seconds}");
        let report = broker_process::run_program(&self.program, &self.bootstrap, &arguments)?;
        let number = |value: &Value| value.as_f64().unwrap_or(f64::NAN);
        Ok(Pass {
            records: number(&report["records"]),
            records_per_second: number(&report["records_per_second"]),
            latency_ms: ["p50", "p99"].map(|share| number(&report["latency_ms"][share])),
        })
    }

    /// Returns the number of records in the topic.
    fn stored(&self) -> Outcome<u64> {
        let ends = self.runtime.block_on(ends(&self.client, TOPIC, self.partitions))?;
        Ok(ends.into_iter().map(tidelog_client::Offset::get).sum())
    }
}
