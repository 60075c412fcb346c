//! Runs a `tidelog dev` cluster for one test.

use std::fs;
use std::ops::Deref;
use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard, PoisonError};

use tempfile::TempDir;

use crate::process::PATIENCE;
use crate::shell::Shell;

/// A `tidelog dev` cluster with its own home directory. Its methods run commands against this cluster.
pub(crate) struct DevCluster {
    pub(crate) home: TempDir,
    shell: Shell,
    _turn: MutexGuard<'static, ()>,
}

/// Lets only one cluster run at a time. Otherwise another cluster could take the port of a stopped broker.
static TURN: Mutex<()> = Mutex::new(());

impl Deref for DevCluster {
    type Target = Shell;

    fn deref(&self) -> &Shell {
        &self.shell
    }
}

impl Drop for DevCluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            // Print the brokers' state and logs for debugging now, before they are deleted with the cluster.
            for (place, address) in self.bootstrap().split(',').enumerate() {
                eprintln!("broker {} reports: {:?}", place + 1, Shell::at(address).run("topic describe load"));
            }
            for id in 1..=4 {
                let text = fs::read_to_string(self.data_dir().join(format!("broker-{id}.log"))).unwrap_or_default();
                let lines: Vec<&str> = text.lines().collect();
                eprintln!("broker {id}:\n{}", lines[lines.len().saturating_sub(200)..].join("\n"));
            }
        }
        self.run("dev purge --yes");
    }
}

impl DevCluster {
    pub(crate) fn up(brokers: u32) -> Self {
        Self::up_with(brokers, "")
    }

    /// Starts a cluster. `configs` is a space-separated list of `key=value` pairs for every broker.
    pub(crate) fn up_with(brokers: u32, configs: &str) -> Self {
        let turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
        let home = tempfile::tempdir().unwrap();
        let shell = Shell::with(&format!("disk_reserve_bytes=0 {configs}")).in_home(home.path());
        let cluster = Self { home, shell, _turn: turn };
        cluster.done(&format!("dev up -n {brokers}"));
        cluster
    }

    pub(crate) fn data_dir(&self) -> PathBuf {
        self.home.path().join(".local/share/tidelog/dev")
    }

    /// Returns the directory in which `broker` stores `partition`. The cluster must have only one topic.
    pub(crate) fn log_dir(&self, broker: u32, partition: u32) -> PathBuf {
        let dirs = fs::read_dir(self.data_dir().join(format!("broker-{broker}"))).unwrap();
        let mut dirs = dirs.map(|entry| entry.unwrap().path());
        let is_topic = |path: &PathBuf| {
            let name = path.file_name().unwrap().to_string_lossy();
            name.len() == 36 && !name.starts_with("00000000-0000")
        };
        dirs.find(is_topic).expect("the topic has a directory").join(partition.to_string())
    }

    pub(crate) fn bootstrap(&self) -> String {
        let brokers = self.run("dev status --output json").objects_of("broker");
        brokers.iter().map(|broker| broker["address"].as_str().unwrap()).collect::<Vec<_>>().join(",")
    }

    pub(crate) fn wait_until_healthy(&self) {
        self.done(&format!("cluster health --exit-when-healthy --timeout {}", PATIENCE.as_secs()));
    }
}
