//! Runs a `tidelog dev` cluster for one test. The modules test `tidelog dev` itself.

mod logins;
mod logs;
mod settings;
mod states;

use std::fs;
use std::net::TcpListener;
use std::ops::Deref;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError, TryLockError};
use std::time::Duration;

use serde_json::{Value, json};
use tempfile::TempDir;
use tidelog_testkit::{PATIENCE, free_addresses, within};

use crate::shell::Shell;

/// A `tidelog dev` cluster with its own home directory. Its methods run commands against this cluster.
pub(crate) struct DevCluster {
    pub(crate) home: TempDir,
    shell: Shell,
    _turn: MutexGuard<'static, ()>,
}

/// Limits how many clusters with reserved ports run at a time, so that two cores still keep their timeouts.
static TURNS: [Mutex<()>; 2] = [const { Mutex::new(()) }; 2];

/// Only one cluster at a time searches for ports. Otherwise another could take the port of a stopped broker.
static SEARCHING: Mutex<()> = Mutex::new(());

fn turn() -> MutexGuard<'static, ()> {
    let try_turn = |turn: &'static Mutex<()>| match turn.try_lock() {
        Err(TryLockError::Poisoned(poisoned)) => Some(poisoned.into_inner()),
        locked => locked.ok(),
    };
    within(Duration::MAX, || TURNS.iter().find_map(try_turn)).unwrap()
}

/// Returns a value for `--port` that leaves room for five brokers. It is below the ports that the system assigns by
/// itself, and no other test of this process gets it.
pub(crate) fn free_first_port() -> u16 {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    let is_free = |port: u16| TcpListener::bind(("127.0.0.1", port)).is_ok();
    // Test processes that run at the same time start at different ports.
    let base = 10_000 + 2000 * u16::try_from(std::process::id() % 7).unwrap();
    loop {
        let first = base + NEXT.fetch_add(5, Ordering::Relaxed);
        if (first..first + 5).all(|port| is_free(port) && is_free(port + 1000)) {
            return first;
        }
    }
}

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
                eprintln!("broker {} reports: {:?}", place + 1, Shell::at(address).run("topic describe t"));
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
        let cluster = Self::new(configs, turn());
        // `dev up` keeps the ports that its state names.
        let nodes = (1..=brokers).map(|id| {
            let [address, http_address] = free_addresses();
            json!({ "id": id, "address": address, "http_address": http_address })
        });
        let state = json!({ "nodes": nodes.collect::<Vec<_>>(), "cuts": [] });
        fs::create_dir_all(cluster.data_dir()).unwrap();
        fs::write(cluster.data_dir().join("dev.json"), state.to_string()).unwrap();
        cluster.done(&format!("dev up -n {brokers}"));
        cluster
    }

    /// Starts three brokers on ports that `dev up` chooses. A test that adds brokers or a new cluster needs this.
    pub(crate) fn up_on_default_ports() -> Self {
        let cluster = Self::new("", SEARCHING.lock().unwrap_or_else(PoisonError::into_inner));
        cluster.done("dev up -n 3");
        cluster
    }

    /// Returns a home directory without a cluster. Start one with `dev up --port`, at a [`free_first_port`].
    pub(crate) fn not_started() -> Self {
        Self::new("", turn())
    }

    /// Returns a shell in this home directory that has only the variables for `configs`.
    fn shell_with(&self, configs: &str) -> Shell {
        Shell::with(configs).in_home(self.home.path())
    }

    /// Returns a field of each broker in `dev status`.
    fn column(&self, field: &str) -> Vec<Value> {
        self.json("dev status", "broker").iter().map(|broker| broker[field].clone()).collect()
    }

    fn new(configs: &str, turn: MutexGuard<'static, ()>) -> Self {
        let home = tempfile::tempdir().unwrap();
        let shell = Shell::with(&format!("disk_reserve_bytes=0 {configs}")).in_home(home.path());
        Self { home, shell, _turn: turn }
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
