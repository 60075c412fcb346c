//! Compares three Tidelog brokers with three nodes of Kafka, NATS and RabbitMQ.

use std::path::Path;

use tempfile::TempDir;
use tidelog_benches::raw::{settle, wait_for_space};
use tidelog_benches::report::{Bound, Report, Section, Target};
use tidelog_benches::stalls::{BareSync, repeat_stalled};
use tidelog_benches::{Outcome, broker_process};
use tidelog_testkit::Process;

use super::driver::Driver;
use super::figures::{BULK, COMPILERS, Figures, SINGLE, THROUGHPUT, ratio, row, spread, table};
use super::own_client::OwnClient;
use crate::peers::{self, CLUSTER_PORTS, FIRST_CLUSTER_PORT, Peer};
use crate::scale::Scale;

/// The loads, in records per second. `None` is as fast as possible.
const RATES: [Option<u32>; 2] = [None, Some(2000)];

/// A JVM counts as warm if its compilers use at most this share of its CPU time, in percent.
const WARM: Bound = Bound::AtMost(10.0);

/// A row of both tables.
struct Contestant {
    name: &'static str,
    /// The systems of `peers.toml` that provide the servers and the client.
    server: &'static str,
    client: &'static str,
    /// A config of a Kafka topic, as `key=value`, or nothing.
    config: &'static str,
    /// Unmeasured turns, which warm up the JIT compilers of client and servers.
    warm_ups: u32,
}

const SAME_CLIENT: &str = "Tidelog, synced, Kafka's client";
const KAFKA_UNSYNCED: &str = "Kafka, not synced";

const CONTESTANTS: [Contestant; 6] = [
    Contestant { name: "Tidelog, synced", server: "Tidelog", client: "Tidelog", config: "", warm_ups: 0 },
    Contestant { name: SAME_CLIENT, server: "Tidelog", client: "Kafka", config: "", warm_ups: 1 },
    Contestant { name: "Kafka, synced", server: "Kafka", client: "Kafka", config: "flush.messages=1", warm_ups: 4 },
    Contestant { name: KAFKA_UNSYNCED, server: "Kafka", client: "Kafka", config: "", warm_ups: 11 },
    Contestant { name: "NATS, synced", server: "NATS", client: "NATS", config: "", warm_ups: 1 },
    Contestant { name: "RabbitMQ, synced", server: "RabbitMQ", client: "RabbitMQ", config: "", warm_ups: 1 },
];

/// Three servers. They run through all rounds, so that JVMs keep their compiled code.
struct Cluster {
    peer: Peer,
    first_port: u16,
    servers: Process,
    dir: TempDir,
}

/// Measures Tidelog and the selected peers that are installed.
pub(crate) fn measure(dir: &Path, scale: &Scale, selected: &[String], report: &mut Report) -> Outcome<()> {
    let mut clusters = Vec::new();
    for (number, mut peer) in (0..).zip(peers::installed(dir, "cluster", selected, report)?) {
        let dir = tempfile::tempdir_in(dir)?;
        let first_port = FIRST_CLUSTER_PORT + number * CLUSTER_PORTS;
        let servers = peer.start_cluster(dir.path(), first_port)?;
        clusters.push(Cluster { peer, first_port, servers, dir });
    }
    let find = |name: &str| clusters.iter().find(|cluster| cluster.peer.name == name);
    let start_driver = |cluster: &Cluster| Driver::start("ReplicatedDriver", &cluster.peer, cluster.dir.path());
    let mut driver = clusters.iter().find(|it| it.peer.name != "Tidelog").map(start_driver).transpose()?;
    let mut entries = Vec::new();
    for contestant in &CONTESTANTS {
        let Some(cluster) = find(contestant.client).and(find(contestant.server)) else { continue };
        if let Some(driver) = driver.as_mut().filter(|_| scale.warms_up_peers) {
            for rate in (0..contestant.warm_ups).flat_map(|_| RATES) {
                contestant.with_topic(driver, cluster, rate, |driver| driver.run(2 * scale.peer_seconds))?;
            }
        }
        entries.push((contestant, cluster, RATES.map(|_| Vec::new())));
    }
    for _ in 0..scale.rounds {
        for (contestant, cluster, turns) in &mut entries {
            for (rate, turns) in RATES.into_iter().zip(turns) {
                let figures = contestant.turn(cluster, driver.as_mut(), rate, scale);
                turns.push(figures.map_err(|error| format!("{}: {error}", contestant.name))?);
            }
        }
    }
    for (load, rate) in RATES.into_iter().enumerate() {
        let turns: Vec<_> = entries.iter().map(|(contestant, _, turns)| (contestant.name, &turns[load][..])).collect();
        report.add(section(rate, &turns));
    }
    Ok(())
}

fn section(rate: Option<u32>, turns: &[(&str, &[Figures])]) -> Section {
    let (title, columns, charted) = match rate {
        None => ("Three replicas, bulk, 1 KiB, 6 partitions, MB/s of values", BULK, 1),
        Some(_) => ("Three replicas, 2,000 records/s of 1 KiB, 6 partitions, ms until the ack", SINGLE, 2),
    };
    let columns = [&columns[..], &[COMPILERS]].concat();
    let rows = turns.iter().map(|(name, turns)| row(*name, &columns, |column| spread(turns, column))).collect();
    let of = |name: &str| turns.iter().find(|it| it.0 == name).map(|it| it.1);
    let target = of(SAME_CLIENT).zip(of(KAFKA_UNSYNCED)).filter(|_| rate.is_none()).map(|(ours, theirs)| {
        let name = format!("MB/s of {SAME_CLIENT}, to {KAFKA_UNSYNCED}");
        Target::new(name, Bound::AtLeast(1.5), ratio(ours, theirs, THROUGHPUT).median)
    });
    let warm = of(KAFKA_UNSYNCED)
        .map(|turns| Target::new("Kafka is warm: JIT, % of CPU", WARM, spread(turns, COMPILERS).median));
    Section { charted, ..table(title, &columns, rows, target.into_iter().chain(warm).collect()) }
}

impl Contestant {
    /// Measures one load on a new topic.
    fn turn(
        &self,
        cluster: &Cluster,
        driver: Option<&mut Driver>,
        rate: Option<u32>,
        scale: &Scale,
    ) -> Outcome<Figures> {
        let (dir, groups) = (cluster.dir.path(), [cluster.servers.0.id()]);
        wait_for_space(dir)?;
        if rate.is_none() {
            peers::warm_memory(dir, 6 * scale.moved_bytes_min)?;
        }
        settle(dir)?;
        // In bulk, the load itself would delay a bare sync.
        let bare_sync = rate.map(|_| BareSync::new(dir)).transpose()?;
        if let Some(driver) = driver.filter(|_| self.client != "Tidelog") {
            return self.with_topic(driver, cluster, rate, |driver| {
                driver.run(1)?;
                unstalled(bare_sync.as_ref(), || {
                    Figures::measure(&groups, scale.peer_seconds, |seconds| driver.run(seconds))
                })
            });
        }
        let own = OwnClient::connect(&broker_process::program()?, format!("127.0.0.1:{}", cluster.first_port), 6)?;
        own.create_topic(3, "commit")?;
        let load = || Figures::measure(&groups, scale.peer_seconds, |seconds| own.produce(rate, seconds));
        let figures = unstalled(bare_sync.as_ref(), load)?;
        own.delete_topic()?;
        Ok(figures)
    }

    /// Creates a topic and its producer, calls `load`, and deletes the topic.
    fn with_topic<T>(
        &self,
        driver: &mut Driver,
        cluster: &Cluster,
        rate: Option<u32>,
        load: impl FnOnce(&mut Driver) -> Outcome<T>,
    ) -> Outcome<T> {
        let Self { client, config, .. } = self;
        driver.ask(&format!("open {client} {} {} {config}", cluster.first_port, rate.unwrap_or(0)))?;
        let result = load(driver)?;
        driver.ask("close")?;
        Ok(result)
    }
}

/// Measures a load, and again if `bare_sync` stalls meanwhile.
fn unstalled(bare_sync: Option<&BareSync>, mut load: impl FnMut() -> Outcome<Figures>) -> Outcome<Figures> {
    let Some(bare_sync) = bare_sync else { return load() };
    repeat_stalled(|| bare_sync.watch(&mut load).map(|(figures, watched)| (figures, watched.longest)))
}
