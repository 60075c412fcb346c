//! Runs a cluster of broker processes.

use std::path::{Path, PathBuf};

use tidelog_testkit::{BrokerProcess, PATIENCE};

use crate::Outcome;
use crate::broker_process;
use crate::process_usage::ProcessUsage;

const BROKERS: usize = 3;

/// The brokers, in the order of their ids.
#[derive(Debug)]
pub struct ClusterProcess {
    program: PathBuf,
    /// A shared library that is preloaded into each broker.
    library: Option<PathBuf>,
    /// The directory that the brokers use as their object store.
    store: Option<PathBuf>,
    dir: PathBuf,
    brokers: Vec<BrokerProcess>,
    addresses: Vec<String>,
}

impl ClusterProcess {
    /// Starts three brokers, each with its own folder in `dir`.
    ///
    /// # Errors
    /// If a broker does not start.
    pub fn start(dir: &Path) -> Outcome<Self> {
        Self::start_program(&broker_process::program()?, dir, BROKERS)
    }

    /// Starts `count` brokers of the executable `program`.
    ///
    /// # Errors
    /// If a broker does not start.
    pub fn start_program(program: &Path, dir: &Path, count: usize) -> Outcome<Self> {
        Self::start_with(program, None, None, dir, count)
    }

    /// Does the same as [`Self::start_program`], and preloads the shared library `library` into the brokers. They upload
    /// tiered topics to the directory `store`.
    ///
    /// # Errors
    /// If a broker does not start.
    pub fn start_with(
        program: &Path,
        library: Option<&Path>,
        store: Option<&Path>,
        dir: &Path,
        count: usize,
    ) -> Outcome<Self> {
        let mut cluster = Self {
            program: program.to_owned(),
            library: library.map(Path::to_owned),
            store: store.map(Path::to_owned),
            dir: dir.to_owned(),
            brokers: Vec::new(),
            addresses: Vec::new(),
        };
        for number in 0..count {
            let broker = cluster.start_broker(number, "127.0.0.1:0")?;
            cluster.addresses.push(broker.address.clone());
            cluster.brokers.push(broker);
        }
        Ok(cluster)
    }

    fn start_broker(&self, number: usize, listen: &str) -> Outcome<BrokerProcess> {
        let id = (number + 1).to_string();
        let first = self.addresses.first().map(String::as_str);
        let configs = [("node_id", id.as_str()), ("listen", listen)];
        let join = first.filter(|_| number > 0).map(|first| ("join", first));
        let store = self.store.as_deref().and_then(Path::to_str).map(|store| ("tier_url", store));
        let configs: Vec<(&str, &str)> = configs.into_iter().chain(join).chain(store).collect();
        broker_process::start_program(&self.program, self.library.as_deref(), &self.dir.join(&id), &configs)
    }

    /// Returns the addresses of all brokers, for clients.
    #[must_use]
    pub fn bootstrap(&self) -> String {
        self.addresses.join(",")
    }

    /// Returns the process group of each broker.
    #[must_use]
    pub fn process_groups(&self) -> Vec<u32> {
        self.brokers.iter().map(|broker| broker.process.0.id()).collect()
    }

    /// Shuts a broker down cleanly, and starts it again at the same address.
    ///
    /// # Errors
    /// If it does not exit cleanly, or does not start.
    pub fn restart(&mut self, number: usize) -> Outcome<()> {
        self.brokers.remove(number).process.stop(PATIENCE)?;
        let broker = self.start_broker(number, &self.addresses[number])?;
        self.brokers.insert(number, broker);
        Ok(())
    }

    /// Returns the CPU time of all brokers, in seconds.
    ///
    /// # Errors
    /// If a broker has exited.
    pub fn cpu_seconds(&self) -> Outcome<f64> {
        self.brokers.iter().map(|broker| Ok(ProcessUsage::of(broker.process.0.id())?.cpu_seconds)).sum()
    }

    /// Shuts all brokers down cleanly.
    ///
    /// # Errors
    /// If a broker does not exit cleanly.
    pub fn stop(self) -> Outcome<()> {
        for broker in self.brokers {
            broker.process.stop(PATIENCE)?;
        }
        Ok(())
    }
}
