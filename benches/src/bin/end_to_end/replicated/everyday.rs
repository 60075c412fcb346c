//! Measures what applications do every day on three replicas: default clients send small records to many partitions or
//! queues, and consumers wait for them.

mod cluster;
mod comparison;
mod disk;
mod housekeeping;
mod keyed_topic;
mod load;
mod route;
mod selection;
mod turn;

use std::path::Path;

use tidelog_benches::report::{Report, Row, Section};
use tidelog_benches::spread::Spread;
use tidelog_benches::stalls::BareSync;
use tidelog_benches::{Outcome, broker_process};

use super::driver::Driver;
use crate::peers::{self, Peer};
use crate::scale::Scale;
use cluster::Cluster;
use comparison::{BASELINE, Comparison, Contestant, TESTED};
use disk::Disk;
use housekeeping::{Case, Neighbours};
use load::Load;
use route::Generator;
pub(crate) use selection::Selection;

const DRIVER: &str = "EverydayDriver";

/// The settings of the parts `everyday`, `fan-out` and `housekeeping`.
pub(crate) struct Everyday<'a> {
    pub(crate) dir: &'a Path,
    pub(crate) scale: &'a Scale,
    pub(crate) selection: &'a Selection,
    pub(crate) baseline: Option<&'a Path>,
    /// The peers that the command line names. If it names none, all are selected.
    pub(crate) peers: &'a [String],
}

/// The loads of a part.
struct Plan {
    title: &'static str,
    /// What the width of a load counts.
    unit: &'static str,
    loads: Vec<Load>,
    /// The clients that load Tidelog.
    generators: Vec<Generator>,
}

impl Everyday<'_> {
    /// Measures keyed records beside Kafka, and adds a table for each disk.
    pub(crate) fn topics(&self, report: &mut Report) -> Outcome<()> {
        let mut plan = Plan {
            title: "Everyday load, 3 replicas, keyed records of 1,000 B: producer to consumer; Kafka does not sync",
            unit: "partitions",
            loads: self.selection.topic_loads(self.scale),
            generators: self.selection.topic_generators(self.scale),
        };
        let kafka = self.installed("Kafka", report)?;
        let needs_java = kafka.is_some() || plan.generators.contains(&Generator::Kafka);
        let driver = if needs_java { self.start_driver(report)? } else { None };
        if driver.is_none() {
            plan.generators.retain(|generator| *generator == Generator::Own);
        }
        if plan.generators.is_empty() {
            return Ok(());
        }
        // Kafka does not sync records, so one warm cluster on the plain disk serves all tables.
        let kafka =
            kafka.filter(|_| driver.is_some()).map(|peer| Cluster::of_peer(peer, self.dir, None)).transpose()?;
        let kafka = kafka.as_ref().map(|cluster| Contestant { system: "Kafka", cluster, generator: Generator::Kafka });
        let mut comparison = Comparison { dir: self.dir, scale: self.scale, driver };
        if let Some(kafka) = kafka {
            comparison.warm_up(kafka, self.scale.kafka_warm_up_seconds)?;
        }
        for disk in self.selection.disks(self.scale) {
            let library = disk.build_library(self.dir)?;
            report.add(self.table(&plan, disk.name(), library.as_deref(), kafka, &mut comparison)?);
        }
        Ok(())
    }

    /// Measures an AMQP fan-out beside RabbitMQ, and adds a table for each disk.
    pub(crate) fn fan_out(&self, report: &mut Report) -> Outcome<()> {
        let plan = Plan {
            title: "AMQP fan-out, 3 replicas, messages of 1,000 B: publisher to consumers; each copy is a record",
            unit: "queues",
            loads: self.selection.fan_out_loads(self.scale),
            generators: vec![Generator::Amqp],
        };
        let Some(driver) = self.start_driver(report)? else { return Ok(()) };
        let mut comparison = Comparison { dir: self.dir, scale: self.scale, driver: Some(driver) };
        let rabbit = self.installed("RabbitMQ", report)?;
        for &disk in self.selection.disks(self.scale) {
            let library = disk.build_library(self.dir)?;
            // RabbitMQ syncs its files one by one on any file system, so only the delay concerns it.
            let delay = library.as_deref().filter(|_| disk == Disk::SlowSyncs);
            let cluster = rabbit.clone().map(|peer| Cluster::of_peer(peer, self.dir, delay)).transpose()?;
            let peer =
                cluster.as_ref().map(|cluster| Contestant { system: "RabbitMQ", cluster, generator: Generator::Amqp });
            if let Some(peer) = peer {
                comparison.warm_up(peer, self.scale.everyday_warm_up_seconds)?;
            }
            report.add(self.table(&plan, disk.name(), library.as_deref(), peer, &mut comparison)?);
        }
        Ok(())
    }

    /// Measures a quiet topic beside the housekeeping of others, and adds a table for each disk and number of partitions.
    pub(crate) fn housekeeping(&self, report: &mut Report) -> Outcome<()> {
        for disk in self.selection.disks(self.scale) {
            let library = disk.build_library(self.dir)?;
            for &partitions in self.selection.partitions(self.scale) {
                let label = format!("{}, partitions {partitions}", disk.name());
                report.add(self.housekeeping_table(&label, library.as_deref(), partitions)?);
            }
        }
        Ok(())
    }

    /// Runs all cases on a new cluster, for each build in each round.
    fn housekeeping_table(&self, label: &str, library: Option<&Path>, partitions: u32) -> Outcome<Section> {
        let program = broker_process::program()?;
        let mut builds = vec![(TESTED, program.as_path())];
        builds.extend(self.baseline.map(|baseline| (BASELINE, baseline)));
        let bare_sync = BareSync::new(self.dir)?;
        let mut turns = Vec::new();
        for _ in 0..self.scale.rounds {
            for &(build, program) in &builds {
                let cluster = Cluster::with_store(program, self.dir, library)?;
                let neighbours = Neighbours::open(cluster.bootstrap(), partitions, self.scale.everyday_seconds)?;
                for case in Case::ALL {
                    turns.push((case, build, neighbours.measure(case, &bare_sync)?));
                }
            }
        }
        let mut rows = Vec::new();
        for case in Case::ALL {
            for &(build, _) in &builds {
                let own = || turns.iter().filter(|turn| (turn.0, turn.1) == (case, build)).map(|turn| &turn.2);
                let cell = |column: usize| Spread::of(own().map(|figures| figures[column]));
                let cells = (0..housekeeping::COLUMNS.len()).map(cell).collect();
                rows.push(Row { name: format!("{label}, {}: {build}", case.name()), cells });
            }
        }
        let title = "Acknowledgements of a quiet topic, 3 replicas, during the work of other topics";
        Ok(Section { title, columns: housekeeping::COLUMNS.to_vec(), charted: 0, rows, targets: Vec::new() })
    }

    /// Starts a cluster of each build with `library` preloaded, and measures all loads beside a warm peer.
    fn table(
        &self,
        plan: &Plan,
        disk: &str,
        library: Option<&Path>,
        peer: Option<Contestant<'_>>,
        comparison: &mut Comparison<'_>,
    ) -> Outcome<Section> {
        let mut builds = vec![(TESTED, Cluster::of_tidelog(&broker_process::program()?, self.dir, library)?)];
        if let Some(baseline) = self.baseline {
            builds.push((BASELINE, Cluster::of_tidelog(baseline, self.dir, library)?));
        }
        let mut contestants = Vec::new();
        for &generator in &plan.generators {
            for (system, cluster) in &builds {
                let contestant = Contestant { system, cluster, generator };
                comparison.warm_up(contestant, self.scale.everyday_warm_up_seconds)?;
                contestants.push(contestant);
            }
        }
        contestants.extend(peer);
        let mut rows: Vec<Row> = Vec::new();
        for &load in &plan.loads {
            let label = format!("{disk}, {} {}, {}", plan.unit, load.width, load.rate.name());
            rows.extend(comparison.measure(&label, load, &contestants)?);
        }
        Ok(Section { title: plan.title, columns: turn::COLUMNS.to_vec(), charted: 0, rows, targets: Vec::new() })
    }

    /// Returns the system `name` of `peers.toml`, if it is selected and installed.
    fn installed(&self, name: &str, report: &mut Report) -> Outcome<Option<Peer>> {
        let flag = name.to_lowercase();
        if !self.peers.is_empty() && !self.peers.contains(&flag) {
            return Ok(None);
        }
        Ok(peers::installed(self.dir, "cluster", &[flag], report)?.into_iter().find(|peer| peer.name == name))
    }

    /// Starts the JVM of the Java clients, if they are installed.
    fn start_driver(&self, report: &mut Report) -> Outcome<Option<Driver>> {
        // Tidelog is always selected. The driver needs only the variables that all systems have.
        let tidelog = peers::installed(self.dir, "cluster", &["none".to_owned()], report)?.pop();
        let tidelog = tidelog.ok_or("the executable under test does not run")?;
        if !Driver::is_installed(DRIVER, &tidelog, self.dir)? {
            println!("NOT MEASURED: the Java clients are not installed; to install them: benches/peers");
            return Ok(None);
        }
        Driver::start(DRIVER, &tidelog, self.dir).map(Some)
    }
}
