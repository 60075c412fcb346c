//! Brokers on simulated machines, and the faults that can affect them.

use std::cell::{Cell, RefCell};
use std::error::Error;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use fastrand::Rng;
use futures_util::future::pending;
use tidelog_log::environment::Environment as _;
use tidelog_log::environment::simulated::{FaultTarget, SimulatedEnvironment};
use tidelog_server::config::Settings;
use tidelog_server::{Broker, Platform};
use tidelog_tier::Store;
use tokio::time::sleep;
use turmoil::Sim;

use crate::clock::{self, Clock};
use crate::network::CLIENTS;
use crate::tiering::Tiering;
use crate::{disk, network};

/// The data directory of a broker.
const DATA_DIR: &str = "/data";

/// Number of brokers that form the cluster.
pub(crate) const FOUNDERS: u32 = 3;

/// Size of a disk.
const DISK_BYTES: u64 = 1 << 40;

/// The most free space that is left on a disk after a fault has filled it.
const LEFT_BYTES_MAX: u64 = 128 * 1024;

/// How long to wait before restarting a broker that failed to start on a full disk.
const RESTART_AFTER: Duration = Duration::from_secs(1);

/// The boxed error type that the simulator requires from its hosts and clients.
pub(crate) type AnyError = Box<dyn Error>;

/// The brokers of a cluster, numbered from 1, each on its own host.
pub(crate) struct Cluster {
    name: ClusterName,
    /// The hosts outside the cluster that call its brokers, or that its brokers call.
    outside_hosts: Vec<String>,
    machines: Vec<Rc<SimulatedMachine>>,
    /// Whether the disks record their operations.
    is_traced: bool,
    /// The store of all brokers, if the topics are tiered.
    pub(crate) tiering: Option<Rc<Tiering>>,
}

/// What the names of a cluster's hosts start with.
#[derive(Clone, Copy)]
pub(crate) struct ClusterName(&'static str);

/// How to start a cluster.
pub(crate) struct Setup {
    pub(crate) name: ClusterName,
    pub(crate) brokers: u32,
    /// The true time at the start of the simulation.
    pub(crate) epoch: Duration,
    /// Whether the disks record their operations.
    pub(crate) is_traced: bool,
    pub(crate) tiering: Option<Rc<Tiering>>,
    pub(crate) mirror_sources_dir: Option<PathBuf>,
}

/// The simulated machine of one broker. It persists across restarts of the broker.
struct SimulatedMachine {
    /// The broker's simulated disk and clocks. If the broker is down, it uses them at its next start.
    life: RefCell<SimulatedEnvironment>,
    slowness: Rc<Cell<Duration>>,
    clock: Rc<Clock>,
    has_other_config: Cell<bool>,
    /// Whether the cluster has ever accepted the broker.
    has_joined: Cell<bool>,
    /// Whether a sync is to fail before the next restart.
    fails_a_sync: Cell<bool>,
}

impl ClusterName {
    /// The cluster that every run has.
    pub(crate) const MAIN: Self = Self("broker");

    /// The cluster that mirrors the main one.
    pub(crate) const TARGET: Self = Self("target");

    /// Returns the address of a broker.
    pub(crate) fn address(self, id: u32) -> String {
        format!("{}:{}", self.host(id), network::PORT)
    }

    /// Returns the addresses of brokers 1 to `count`.
    pub(crate) fn addresses(self, count: u32) -> Vec<String> {
        (1..=count).map(|id| self.address(id)).collect()
    }

    fn host(self, id: u32) -> String {
        format!("{}-{id}", self.0)
    }
}

impl Default for Setup {
    /// Returns the main cluster, with its founders alone.
    fn default() -> Self {
        Self {
            name: ClusterName::MAIN,
            brokers: FOUNDERS,
            epoch: clock::EPOCH,
            is_traced: false,
            tiering: None,
            mirror_sources_dir: None,
        }
    }
}

impl Cluster {
    /// Starts brokers with empty disks. A fourth broker, if any, stays down until `restart` starts it.
    pub(crate) fn start(sim: &mut Sim<'_>, setup: Setup) -> Result<Self, AnyError> {
        let Setup { name, brokers, epoch, is_traced, tiering, mirror_sources_dir } = setup;
        tidelog_raft::block_in_place_on_this_thread();
        tidelog_mirror::connect_on_this_thread(network::dial_source);

        let mut machines = Vec::new();
        for id in 1..=brokers {
            let environment = SimulatedEnvironment::new(fastrand::u64(..));
            if is_traced {
                environment.start_trace();
            }
            let machine = Rc::new(SimulatedMachine {
                life: RefCell::new(environment),
                slowness: Rc::default(),
                clock: Rc::new(Clock { epoch, ahead_ms: Cell::new(0) }),
                has_other_config: Cell::new(false),
                has_joined: Cell::new(false),
                fails_a_sync: Cell::new(false),
            });
            machines.push(Rc::clone(&machine));
            let mut settings = settings(name, id)?;
            if let Some(dir) = &mirror_sources_dir {
                settings.set_flag("mirror_sources_dir", &dir.to_string_lossy())?;
            }
            let tiering = tiering.clone();
            sim.host(name.host(id), move || serve(Rc::clone(&machine), settings.clone(), tiering.clone()));
            if id > FOUNDERS {
                sim.crash(name.host(id));
            }
        }
        Ok(Self { name, outside_hosts: vec![CLIENTS.to_owned()], machines, is_traced, tiering })
    }

    /// Makes the brokers of each cluster outside hosts of the other, so that faults also cut the links of a mirror.
    pub(crate) fn link(&mut self, other: &mut Self) {
        self.outside_hosts.extend(other.brokers().map(|id| other.host(id)));
        other.outside_hosts.extend(self.brokers().map(|id| self.host(id)));
    }

    pub(crate) fn outside_hosts(&self) -> impl Iterator<Item = &str> {
        self.outside_hosts.iter().map(String::as_str)
    }

    pub(crate) fn host(&self, id: u32) -> String {
        self.name.host(id)
    }

    pub(crate) fn addresses(&self) -> Vec<String> {
        self.name.addresses(*self.brokers().end())
    }

    pub(crate) fn brokers(&self) -> std::ops::RangeInclusive<u32> {
        1..=u32::try_from(self.machines.len()).unwrap_or(u32::MAX)
    }

    fn machine(&self, id: u32) -> &SimulatedMachine {
        &self.machines[id as usize - 1]
    }

    pub(crate) fn has_joined(&self, id: u32) -> bool {
        self.machine(id).has_joined.get()
    }

    /// Kills the process of a broker. Its machine keeps running.
    pub(crate) fn kill(&self, sim: &mut Sim<'_>, id: u32) {
        self.end(sim, id, SimulatedEnvironment::kill);
    }

    /// Kills a broker and removes its disk. The next start uses an empty disk.
    pub(crate) fn take_disk(&self, sim: &mut Sim<'_>, id: u32, seed: u64) {
        self.end(sim, id, |_| SimulatedEnvironment::new(seed));
    }

    /// Cuts the power of a broker's machine. Unsynced data may be lost in whole or in part.
    pub(crate) fn cut_power(&self, sim: &mut Sim<'_>, id: u32, seed: u64) {
        self.end(sim, id, |life| life.crash(seed));
    }

    fn end(&self, sim: &mut Sim<'_>, id: u32, next: impl FnOnce(&SimulatedEnvironment) -> SimulatedEnvironment) {
        let mut life = self.machine(id).life.borrow_mut();
        let next = next(&life);
        if self.is_traced {
            next.start_trace();
        }
        // Creating `next` has shut down the old environment, so the broker's tasks cannot write to the disk while they
        // are dropped here.
        sim.crash(self.host(id));
        *life = next;
        self.machine(id).fails_a_sync.set(false);
    }

    /// Starts a stopped broker.
    pub(crate) fn restart(&self, sim: &mut Sim<'_>, id: u32) {
        sim.bounce(self.host(id));
    }

    /// Delays each operation of the broker's disk by a random time of at most `by`.
    pub(crate) fn slow_down(&self, id: u32, by: Duration) {
        self.machine(id).slowness.set(by);
    }

    /// Fills a disk, except for a little space.
    pub(crate) fn fill_disk(&self, id: u32, random: &mut Rng) {
        let life = self.machine(id).life.borrow();
        let space =
            life.total_bytes(Path::new(DATA_DIR)).and_then(|total| Ok((total, life.free_bytes(Path::new(DATA_DIR))?)));
        let (total_bytes, free_bytes) = space.unwrap_or((DISK_BYTES, DISK_BYTES));
        life.set_capacity_bytes(total_bytes - free_bytes + random.u64(..LEFT_BYTES_MAX));
    }

    /// Frees the space of a disk.
    pub(crate) fn empty_disk(&self, id: u32) {
        self.machine(id).life.borrow().set_capacity_bytes(DISK_BYTES);
    }

    /// Makes one of the next syncs fail.
    pub(crate) fn fail_sync(&self, id: u32, random: &mut Rng) {
        let which = random.u64(..10);
        self.machine(id).life.borrow().fail(FaultTarget::Sync, which..which + 1);
        self.machine(id).fails_a_sync.set(true);
    }

    /// Sets how far the wall clock of a machine is ahead of the true time.
    pub(crate) fn set_clock(&self, id: u32, ahead_ms: i64) {
        self.machine(id).clock.ahead_ms.set(ahead_ms);
    }

    /// Restarts a broker, with the usual config or with one whose default retention is very short.
    pub(crate) fn reconfigure(&self, sim: &mut Sim<'_>, id: u32, has_other_config: bool) {
        self.kill(sim, id);
        self.machine(id).has_other_config.set(has_other_config);
        self.restart(sim, id);
    }

    /// Flips some bits in a sealed segment. Returns `false` if the broker has no sealed segment. The last segment is
    /// left out: a broker cannot distinguish damage at the end of the log from an incomplete write.
    pub(crate) fn rot(&self, id: u32, random: &mut Rng) -> bool {
        let life = self.machine(id).life.borrow();
        let logs: Vec<PathBuf> =
            life.files().into_iter().filter(|path| path.extension().is_some_and(|ending| ending == "log")).collect();
        let sealed: Vec<&PathBuf> =
            logs.windows(2).filter(|pair| pair[0].parent() == pair[1].parent()).map(|pair| &pair[0]).collect();
        let Some(path) = random.choice(sealed) else { return false };
        let len_bytes = life.read_contents(path).map_or(0, |contents| contents.len() as u64);
        for _ in 0..random.u32(1..4) {
            if len_bytes > 0 {
                life.flip_bit(path, random.u64(..len_bytes), random.u8(..8));
            }
        }
        len_bytes > 0
    }

    /// Stops all machines, and returns their disks.
    pub(crate) fn end_all(&self) -> Vec<SimulatedEnvironment> {
        self.machines.iter().map(|machine| machine.life.borrow().kill()).collect()
    }

    /// Returns the disk operations since the last call.
    pub(crate) fn take_trace(&self) -> Vec<String> {
        self.machines.iter().flat_map(|machine| machine.life.borrow().take_trace()).collect()
    }
}

/// Runs a broker until its host stops.
async fn serve(
    machine: Rc<SimulatedMachine>,
    mut settings: Settings,
    tiering: Option<Rc<Tiering>>,
) -> Result<(), AnyError> {
    for (key, value) in tiering.iter().flat_map(|tiering| tiering.configs()) {
        settings.set_flag(key, value)?;
    }
    let store = tiering.as_ref().map(|tiering| tiering.store.clone() as Arc<dyn Store>);
    if machine.has_other_config.get() {
        settings.set_flag("topic.retention_ms", "300")?;
    }
    let environment = machine.life.borrow().clone();
    tokio::task::spawn_local(disk::work(environment.clone(), Rc::clone(&machine.slowness)));
    Rc::clone(&machine.clock).drive(environment.clone());
    let broker = loop {
        let (disk, connector) = (Arc::new(environment.clone()), network::connector());
        let platform = Platform { environment: disk, listen: network::listen, connector };
        match Broker::start_with_store(platform, store.clone(), &settings).await {
            Ok(broker) => break broker,
            // A new broker cannot start on a full disk. Try again later, as a process supervisor would.
            Err(_) if environment.free_bytes(Path::new(DATA_DIR)).is_ok_and(|free| free <= LEFT_BYTES_MAX) => {
                sleep(RESTART_AFTER).await;
            }
            // A failed sync may end a start. The end of that fault restarts the broker.
            Err(error) if machine.fails_a_sync.get() && error.to_string().contains("(os error 5)") => pending().await,
            Err(error) => return Err(error.into()),
        }
    };
    machine.has_joined.set(true);
    if let Some(tiering) = tiering {
        return Err(tiering.watch(&broker).await.into());
    }
    pending::<()>().await;
    drop(broker);
    Ok(())
}

fn settings(name: ClusterName, id: u32) -> Result<Settings, AnyError> {
    let mut settings = Settings::default();
    let own = [("node_id", id.to_string()), ("advertise", name.address(id))];
    let join = (id > 1).then(|| ("join", name.address(1)));
    let equal = [
        ("data_dir", DATA_DIR.to_owned()),
        ("listen", format!("0.0.0.0:{}", network::PORT)),
        ("http_listen", format!("0.0.0.0:{}", network::PORT + 1)),
        ("disk_reserve_bytes", "0".to_owned()),
        ("cleanup_interval_ms", "300".to_owned()),
        ("rack", tidelog_prove::rack(id)),
    ];
    for (key, value) in own.into_iter().chain(join).chain(equal) {
        settings.set_flag(key, &value)?;
    }
    Ok(settings)
}
