//! A machine for one broker, with a wall clock and a config of its own.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use tempfile::TempDir;
use tidelog_log::environment::{
    Directory, Environment, FileLock, Filesystem, MappingCache, OpenMode, RealEnvironment, StorageFile, Task,
    TaskHandle,
};
use tidelog_server::{Broker, Platform};
use tidelog_testkit::free_addresses;

use crate::brokers::start_broker;

pub(super) struct Machine {
    id: u32,
    pub(super) address: String,
    pub(super) dir: TempDir,
    join: Option<String>,
    environment: Arc<Skewed>,
}

impl Machine {
    /// Returns machines whose brokers join the first.
    pub(super) fn several(count: u32) -> Vec<Self> {
        let mut machines: Vec<Self> = Vec::new();
        for id in 1..=count {
            let [address] = free_addresses();
            machines.push(Self {
                id,
                address,
                dir: TempDir::new().unwrap(),
                join: machines.first().map(|first| first.address.clone()),
                environment: Arc::new(Skewed {
                    real: RealEnvironment::new(),
                    ahead_ms: AtomicI64::new(0),
                    skipped_ms: AtomicU64::new(0),
                    free_bytes_max: AtomicU64::new(u64::MAX),
                }),
            });
        }
        machines
    }

    pub(super) fn set_clock(&self, ahead_ms: i64) {
        self.environment.ahead_ms.store(ahead_ms, Ordering::Relaxed);
    }

    /// Lets time pass at once on both clocks. Timers do not notice it.
    pub(super) fn skip(&self, ms: u32) {
        self.environment.ahead_ms.fetch_add(ms.into(), Ordering::Relaxed);
        self.environment.skipped_ms.fetch_add(ms.into(), Ordering::Relaxed);
    }

    pub(super) fn limit_free_space(&self, bytes: u64) {
        self.environment.free_bytes_max.store(bytes, Ordering::Relaxed);
    }

    pub(super) async fn start(&self, configs: &[(&str, &str)]) -> Broker {
        let id = self.id.to_string();
        let mut all = vec![
            ("node_id", id.as_str()),
            ("listen", &self.address),
            ("cleanup_interval_ms", "100"),
            ("alert_after_ms", "1000"),
        ];
        all.extend(configs);
        all.extend(self.join.as_deref().map(|join| ("join", join)));
        let platform = Platform { environment: self.environment.clone(), ..Platform::default() };
        start_broker(&platform, self.dir.path(), &all).await
    }
}

/// The real environment, with a wall clock that is ahead or behind, and less disk space.
#[derive(Debug)]
struct Skewed {
    real: RealEnvironment,
    ahead_ms: AtomicI64,
    skipped_ms: AtomicU64,
    free_bytes_max: AtomicU64,
}

impl Environment for Skewed {
    fn now_ms(&self) -> i64 {
        self.real.now_ms() + self.ahead_ms.load(Ordering::Relaxed)
    }

    fn monotonic(&self) -> Duration {
        self.real.monotonic() + Duration::from_millis(self.skipped_ms.load(Ordering::Relaxed))
    }

    fn random_u64(&self) -> u64 {
        self.real.random_u64()
    }

    fn spawn(&self, name: &str, task: Box<dyn Task>) -> io::Result<Arc<dyn TaskHandle>> {
        self.real.spawn(name, task)
    }

    fn open_file(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn StorageFile>> {
        self.real.open_file(path, mode)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.real.rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.real.remove_file(path)
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.real.create_dir_all(path)
    }

    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        self.real.remove_dir(path)
    }

    fn list_files(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.real.list_files(dir)
    }

    fn open_dir(&self, dir: &Path) -> io::Result<Box<dyn Directory>> {
        self.real.open_dir(dir)
    }

    fn mapping_cache(&self) -> &MappingCache {
        self.real.mapping_cache()
    }

    fn lock_file(&self, path: &Path) -> io::Result<Box<dyn FileLock>> {
        self.real.lock_file(path)
    }

    fn modified_ms(&self, path: &Path) -> Option<i64> {
        self.real.modified_ms(path)
    }

    fn free_bytes(&self, path: &Path) -> io::Result<u64> {
        Ok(self.real.free_bytes(path)?.min(self.free_bytes_max.load(Ordering::Relaxed)))
    }

    fn total_bytes(&self, path: &Path) -> io::Result<u64> {
        self.real.total_bytes(path)
    }

    fn open_filesystem(&self, dir: &Path) -> io::Result<Arc<dyn Filesystem>> {
        self.real.open_filesystem(dir)
    }
}
