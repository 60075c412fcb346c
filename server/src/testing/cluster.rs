//! A cluster within one process, for tests, with fault injection.
//!
//! ```
//! use tidelog_server::TestCluster;
//!
//! # #[tokio::main(flavor = "multi_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let mut cluster = TestCluster::start(3).await?;
//! println!("clients connect to {}", cluster.bootstrap());
//! cluster.kill(2)?;
//! cluster.restart(2).await?;
//! cluster.stop().await?;
//! # Ok(())
//! # }
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{io, mem};

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, try_join_all};
use tempfile::TempDir;
use tidelog_broker::config::{ConfigError, Settings};
use tidelog_broker::platform;
use tidelog_proto::api::TopicSelector;
use tidelog_proto::ids::{BrokerId, Offset, PartitionId, TopicName};
use tokio::net::TcpSocket;
use tokio::runtime::{Builder, Runtime};
use tokio::task::{JoinError, JoinHandle};
use tokio::time::{Instant, sleep};

use crate::{Broker, BrokerError};

/// How long to wait for the cluster to start, or for a killed broker to release its data directory.
const PATIENCE: Duration = Duration::from_secs(30);

/// Polling interval while the test cluster waits for a condition.
const LOOK: Duration = Duration::from_millis(10);

/// Several brokers within this process, each with its own threads, on ports of the loopback interface.
///
/// Dropping the cluster kills the brokers. A temporary data directory is then removed; a permanent one keeps all
/// acknowledged records.
#[derive(Debug)]
pub struct TestCluster {
    path: PathBuf,
    /// The data directory, if it is temporary. Dropping this field deletes it.
    _temporary: Option<TempDir>,
    configs: Vec<(String, String)>,
    brokers: BTreeMap<u32, TestBroker>,
    /// The voters of the metadata group, as last seen. A broker serves only while a majority of them is up.
    voters: BTreeSet<BrokerId>,
}

#[derive(Debug)]
struct TestBroker {
    /// The broker's address, which stays the same across restarts.
    address: SocketAddr,
    state: BrokerState,
    /// Is bound but does not listen, so that the system gives the port to no other socket while the broker is down.
    _reserved: Option<TcpSocket>,
}

#[derive(Debug, Default)]
enum BrokerState {
    #[default]
    Down,
    /// Waits for a majority, or has not been awaited since.
    Starting(Starting),
    Running(Box<Running>),
}

#[derive(Debug)]
struct Starting {
    threads: BrokerThreads,
    started: JoinHandle<Result<Broker, BrokerError>>,
}

/// Dropping it stops the broker without a clean shutdown. The threads are first, so that they stop first.
#[derive(Debug)]
struct Running {
    threads: BrokerThreads,
    broker: Broker,
}

/// The runtime of one broker. Unlike a plain runtime, an async test can drop it, for example at its timeout.
#[derive(Debug)]
struct BrokerThreads(Option<Runtime>);

impl BrokerThreads {
    fn spawn<T: Send + 'static>(&self, task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
        self.0.as_ref().expect("only `drop` takes the runtime").spawn(task)
    }
}

impl Drop for BrokerThreads {
    fn drop(&mut self) {
        self.0.take().into_iter().for_each(Runtime::shutdown_background);
    }
}

impl BrokerState {
    /// Waits until a starting broker serves. If the wait is cancelled, the broker continues to start.
    async fn wait_until_started(&mut self) -> Result<(), TestClusterError> {
        let Self::Starting(starting) = self else { return Ok(()) };
        let outcome = (&mut starting.started).await;
        if let Self::Starting(Starting { threads, .. }) = mem::take(self) {
            *self = Self::Running(Box::new(Running { threads, broker: task_result(outcome)? }));
        }
        Ok(())
    }

    fn running(&self) -> Option<&Running> {
        match self {
            Self::Running(running) => Some(running),
            Self::Down | Self::Starting(_) => None,
        }
    }
}

fn task_result<T>(outcome: Result<Result<T, BrokerError>, JoinError>) -> Result<T, TestClusterError> {
    let result = outcome.map_err(|error| TestClusterError::Io(io::Error::other(error)))?;
    result.map_err(|error| TestClusterError::Broker(Box::new(error)))
}

impl Drop for TestCluster {
    /// Kills the brokers before a temporary directory is removed.
    fn drop(&mut self) {
        self.brokers.clear();
    }
}

impl TestCluster {
    /// Starts brokers 1 to `count` in a temporary directory. Waits until the metadata group has all its voters, so that
    /// a cluster of three or more survives the failure of any one broker.
    ///
    /// # Errors
    /// A broker failed to start.
    pub async fn start(count: u32) -> Result<Self, TestClusterError> {
        let temporary = TempDir::new().map_err(TestClusterError::Io)?;
        let path = temporary.path().to_owned();
        Self::begin(path, Some(temporary), count, &[]).await
    }

    /// Starts a cluster in a permanent directory. `configs` applies to every broker, and uses the keys of
    /// `tidelog.toml`.
    ///
    /// # Errors
    /// A broker failed to start, or a config is invalid.
    pub async fn start_in(path: &Path, count: u32, configs: &[(&str, &str)]) -> Result<Self, TestClusterError> {
        Self::begin(path.to_owned(), None, count, configs).await
    }

    fn begin(
        path: PathBuf,
        temporary: Option<TempDir>,
        count: u32,
        configs: &[(&str, &str)],
    ) -> BoxFuture<'static, Result<Self, TestClusterError>> {
        platform::raise_low_descriptor_limit();
        let configs = configs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        let mut cluster =
            Self { path, _temporary: temporary, configs, brokers: BTreeMap::new(), voters: BTreeSet::new() };
        Box::pin(async move {
            let first = cluster.add(1, None).await?;
            let others = try_join_all((2..=count).map(|id| cluster.add(id, Some(first.address)))).await?;
            cluster.brokers.extend((1..).zip([first].into_iter().chain(others)));
            cluster.wait_for_voters().await?;
            Ok(cluster)
        })
    }

    /// Starts a broker for the first time, on a free port.
    async fn add(&self, id: u32, join: Option<SocketAddr>) -> Result<TestBroker, TestClusterError> {
        let reserve = || {
            let socket = TcpSocket::new_v4()?;
            socket.set_reuseaddr(true)?;
            socket.bind((Ipv4Addr::LOCALHOST, 0).into()).map(|()| socket)
        };
        // Only Linux lets the broker bind the port as well.
        let reserved = platform::IS_LINUX.then(reserve).transpose().map_err(TestClusterError::Io)?;
        let address = reserved.as_ref().and_then(|socket| socket.local_addr().ok());
        let Starting { threads, started } = self.spawn(id, address, join, Duration::ZERO)?;
        let broker = task_result(started.await)?;
        let address = broker.address();
        Ok(TestBroker {
            address,
            state: BrokerState::Running(Box::new(Running { threads, broker })),
            _reserved: reserved,
        })
    }

    /// Begins to start a broker with its own threads. A start that fails is repeated until `retry_for` has passed.
    fn spawn(
        &self,
        id: u32,
        address: Option<SocketAddr>,
        join: Option<SocketAddr>,
        retry_for: Duration,
    ) -> Result<Starting, TestClusterError> {
        let mut settings = Settings::default();
        let listen = address.map_or_else(|| "127.0.0.1:0".to_owned(), |address| address.to_string());
        let data_dir = self.path.join(format!("broker-{id}")).display().to_string();
        let own = [("node_id", id.to_string()), ("data_dir", data_dir), ("listen", listen)];
        let own =
            own.into_iter().chain([("http_listen", "127.0.0.1:0".to_owned()), ("disk_reserve_bytes", "0".to_owned())]);
        let own = own.chain(join.map(|join| ("join", join.to_string())));
        for (key, value) in own {
            settings.set_flag(key, &value).map_err(TestClusterError::Config)?;
        }
        for (key, value) in &self.configs {
            settings.set_flag(key, value).map_err(TestClusterError::Config)?;
        }
        let runtime =
            Builder::new_multi_thread().worker_threads(2).enable_all().build().map_err(TestClusterError::Io)?;
        let threads = BrokerThreads(Some(runtime));
        let started = threads.spawn(async move {
            let deadline = Instant::now() + retry_for;
            loop {
                match Broker::start(&settings).await {
                    Err(_) if Instant::now() < deadline => sleep(LOOK).await,
                    outcome => return outcome,
                }
            }
        });
        Ok(Starting { threads, started })
    }

    /// Waits until the metadata group has its full number of voters.
    async fn wait_for_voters(&self) -> Result<(), TestClusterError> {
        let wanted = match self.brokers.len() {
            0..=2 => 1,
            3..=4 => 3,
            _ => 5,
        };
        let deadline = Instant::now() + PATIENCE;
        let is_ready = |running: &Running| running.broker.node().metadata().voters().len() == wanted;
        while !self.running().all(|(_, running)| is_ready(running)) {
            if Instant::now() >= deadline {
                return Err(TestClusterError::Late);
            }
            sleep(LOOK).await;
        }
        Ok(())
    }

    fn running(&self) -> impl Iterator<Item = (u32, &Running)> {
        self.brokers.iter().filter_map(|(id, broker)| Some((*id, broker.state.running()?)))
    }

    /// Returns the comma-separated addresses of all brokers, for use as a client's bootstrap list.
    #[must_use]
    pub fn bootstrap(&self) -> String {
        let addresses: Vec<String> = self.brokers.values().map(|broker| broker.address.to_string()).collect();
        addresses.join(",")
    }

    /// Returns a running broker; `None` if it was killed, waits for a majority, or does not exist.
    #[must_use]
    pub fn broker(&self, id: u32) -> Option<&Broker> {
        Some(&self.brokers.get(&id)?.state.running()?.broker)
    }

    /// Returns the high watermark of a broker's replica; `None` if the broker has no replica of the partition.
    #[must_use]
    pub fn high_watermark(&self, id: u32, topic: &str, partition: u32) -> Option<Offset> {
        let selector = TopicSelector::Name(TopicName::new(topic).ok()?);
        let topology = self.broker(id)?.topology();
        let hosted = topology.partition(&selector, PartitionId::new(partition)).ok()?;
        Some(*hosted.log().high_watermark().borrow())
    }

    /// Kills a broker without a clean shutdown. No effect if it is not running.
    ///
    /// # Errors
    /// The broker does not exist.
    pub fn kill(&mut self, id: u32) -> Result<(), TestClusterError> {
        if let Some(voters) = self.broker(id).map(|broker| broker.node().metadata().voters()) {
            self.voters = voters;
        }
        self.brokers.get_mut(&id).ok_or(TestClusterError::Unknown { id })?.state = BrokerState::Down;
        Ok(())
    }

    /// Restarts a broker on its address, and waits until it serves clients. A running one is killed first.
    ///
    /// No broker can serve without a majority, so this returns at once while too many others are down. The restart that
    /// completes the majority then waits for all restarted brokers.
    ///
    /// # Errors
    /// The broker does not exist, or a restarted broker failed to start.
    pub fn restart(&mut self, id: u32) -> BoxFuture<'_, Result<(), TestClusterError>> {
        async move {
            self.kill(id)?;
            let address = self.brokers.get(&id).ok_or(TestClusterError::Unknown { id })?.address;
            // Threads of the killed broker may still hold the data directory.
            let starting = self.spawn(id, Some(address), None, PATIENCE)?;
            if let Some(broker) = self.brokers.get_mut(&id) {
                broker.state = BrokerState::Starting(starting);
            }
            if self.has_majority() {
                try_join_all(self.brokers.values_mut().map(|broker| broker.state.wait_until_started())).await?;
            }
            Ok(())
        }
        .boxed()
    }

    fn has_majority(&self) -> bool {
        let is_up =
            |id: &&BrokerId| self.brokers.get(&id.get()).is_some_and(|it| !matches!(it.state, BrokerState::Down));
        2 * self.voters.iter().filter(is_up).count() > self.voters.len()
    }

    /// Cuts the links between a broker and all others, in both directions. Clients still reach it.
    pub fn cut_off(&self, id: u32) {
        for (other, running) in self.running() {
            let to: BTreeSet<BrokerId> = if other == id {
                self.brokers.keys().copied().filter(|broker| *broker != id).map(BrokerId::new).collect()
            } else {
                BTreeSet::from([BrokerId::new(id)])
            };
            running.broker.node().peers().set_cuts(to);
        }
    }

    /// Blocks both workers of a broker until the result is dropped.
    ///
    /// # Panics
    /// The broker does not run.
    #[doc(hidden)]
    pub async fn pause(&self, id: u32) -> [std::sync::mpsc::SyncSender<()>; 2] {
        let (_, running) = self.running().find(|(other, _)| *other == id).expect("the broker runs");
        let block = async || {
            let ((resume, resumed), (begin, begun)) =
                (std::sync::mpsc::sync_channel(0), tokio::sync::oneshot::channel());
            running.threads.spawn(async move { begin.send(()).map(|()| resumed.recv()) });
            begun.await.expect("the broker runs");
            resume
        };
        [block().await, block().await]
    }

    /// Restores all links.
    pub fn heal(&self) {
        self.running().for_each(|(_, running)| running.broker.node().peers().set_cuts(BTreeSet::new()));
    }

    /// Shuts down all brokers cleanly.
    ///
    /// # Errors
    /// A broker failed to close its files. Acknowledged records are on disk nevertheless.
    pub fn stop(mut self) -> BoxFuture<'static, Result<(), TestClusterError>> {
        async move {
            let mut first_error = None;
            for broker in self.brokers.values_mut() {
                // A broker that still waits for a majority has served nothing, so it is killed.
                let BrokerState::Running(running) = mem::take(&mut broker.state) else { continue };
                let Running { threads, broker } = *running;
                if let Err(error) = task_result(threads.spawn(broker.stop()).await) {
                    first_error.get_or_insert(error);
                }
            }
            first_error.map_or(Ok(()), Err)
        }
        .boxed()
    }
}

/// An error of a test cluster.
#[derive(Debug, thiserror::Error)]
pub enum TestClusterError {
    /// A directory or a thread cannot be created.
    #[error("{0}")]
    Io(io::Error),
    /// A config is invalid.
    #[error("{0}")]
    Config(ConfigError),
    /// A broker failed to start or to shut down cleanly.
    #[error("{0}")]
    Broker(Box<BrokerError>),
    /// The broker does not exist.
    #[error("the cluster has no broker {id}")]
    Unknown {
        /// The broker's ID.
        id: u32,
    },
    /// The brokers did not form a cluster in time.
    #[error("the brokers did not form a cluster within {} s", PATIENCE.as_secs())]
    Late,
}
