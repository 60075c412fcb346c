//! The operations on the local cluster.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::Child;
use std::time::Duration;
use std::{fs, thread};

use rustix::process::Signal;
use tidelog_client::{BrokerId, BrokerStatus, Client};
use tokio::time::{Instant, sleep, timeout};

use super::majority;
use crate::console::{Fault, LocalBroker, LocalCluster, ProcessState};
use crate::error::{CommandError, DevError};
use crate::records::RunError;
use crate::session::dev_cluster::process::{self, ServerProcess, log_path};
use crate::session::dev_cluster::{DevNode, DevState, store};
use crate::session::state_file;

/// How long brokers may take to start.
const UP_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a clean shutdown may take before the brokers are killed.
const DOWN_TIMEOUT: Duration = Duration::from_secs(20);

/// How long to wait for the status of a broker.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// How long an exiting broker may keep its port.
const PORT_TIMEOUT: Duration = Duration::from_secs(5);

/// Interval between two checks of a broker's state.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The search for a free gRPC port starts here.
const FIRST_PORT: u16 = 7420;

/// The HTTP port of a broker is its gRPC port plus this number.
const HTTP_PORT_DISTANCE: u16 = 1000;

/// The local cluster of `tidelog dev`. Its methods save every change to the cluster's state file.
#[derive(Debug)]
pub(crate) struct DevCluster {
    pub(crate) state: DevState,
}

impl DevCluster {
    /// Opens the cluster that was started last.
    pub(crate) fn last() -> Result<Self, CommandError> {
        let state = DevState::load()?.ok_or(DevError::None)?;
        Ok(Self { state })
    }

    /// Opens the local cluster that the broker with this data directory belongs to; `None` if there is none.
    pub(crate) fn around(data_dir: &Path) -> Option<Self> {
        let state = DevState::load_from(data_dir.parent()?).ok()??;
        let is_known = state.nodes.iter().any(|node| process::data_dir(&state.data_dir, node.id) == data_dir);
        is_known.then_some(Self { state })
    }

    /// Describes the cluster for the console, which can then inject a fault.
    pub(crate) fn for_console(mut self) -> LocalCluster {
        let broker =
            |node: &DevNode| LocalBroker { id: node.id, http_address: node.http_address, process: self.state_of(node) };
        let (brokers, cuts) = (self.state.nodes.iter().map(broker).collect(), self.state.cuts.clone());
        let inject = move |fault| async move {
            let done = match fault {
                Fault::Kill(id) => self.kill(id).await,
                Fault::Pause(id) => self.pause(id).await,
                Fault::Resume(id) => self.resume(id).await,
                Fault::Restart(id) => self.restart(id).await,
                Fault::Cut(one, other) => self.cut(one, other, false).await,
                Fault::Heal => self.heal().await,
            };
            done.map_err(|error| error.to_string())
        };
        LocalCluster { brokers, cuts, inject: Box::new(|fault| Box::pin(inject(fault))) }
    }

    /// Opens the cluster in `data_dir`, or creates one there. `nodes` is the requested number of brokers.
    pub(crate) fn open(data_dir: PathBuf, nodes: Option<u32>) -> Result<Self, CommandError> {
        if let Some(other) = DevState::load()?.filter(|last| last.data_dir != data_dir && last.bootstrap().is_some()) {
            return Err(DevError::Another { data_dir: other.data_dir }.into());
        }
        fs::create_dir_all(&data_dir).map_err(CommandError::at(&data_dir))?;
        let data_dir = data_dir.canonicalize().map_err(CommandError::at(&data_dir))?;
        let known = DevState::load_from(&data_dir)?;
        let mut state = known.unwrap_or_else(|| DevState { data_dir, nodes: Vec::new(), cuts: Vec::new() });
        let known = u32::try_from(state.nodes.len()).unwrap_or(u32::MAX);
        let wanted = nodes.unwrap_or(if known == 0 { 3 } else { known });
        if wanted < known {
            return Err(DevError::Fewer { known, wanted }.into());
        }
        // While a broker was down, another process may have taken its ports.
        for place in 0..state.nodes.len() {
            let node = &state.nodes[place];
            let is_down = !node.process.is_some_and(ServerProcess::is_alive);
            if is_down && !(is_free(node.address) && is_free(node.http_address)) {
                let (address, http_address) = free_ports(&state)?;
                (state.nodes[place].address, state.nodes[place].http_address) = (address, http_address);
            }
        }
        for id in known + 1..=wanted {
            let (address, http_address) = free_ports(&state)?;
            state.nodes.push(DevNode { id, address, http_address, process: None });
        }
        state.store()?;
        Ok(Self { state })
    }

    /// Starts the brokers that are down. Waits until all are ready, and until the metadata group has enough voters to
    /// survive the loss of any broker.
    pub(crate) async fn up(&mut self) -> Result<(), CommandError> {
        let mut started = Vec::new();
        for place in 0..self.state.nodes.len() {
            if self.state_of(&self.state.nodes[place]) == ProcessState::Down {
                started.push((self.state.nodes[place].id, self.start(place)?));
            }
        }
        for (id, child) in &mut started {
            self.wait_until_served(*id, child).await?;
        }
        let wanted = match self.state.nodes.len() {
            0..=2 => 1,
            3..=4 => 3,
            _ => 5,
        };
        let deadline = Instant::now() + UP_TIMEOUT;
        let client = self.client().await?;
        while client.admin().describe_cluster().await?.voters.len() < wanted && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Starts one broker. This also restores any of its outgoing links that were cut.
    fn start(&mut self, place: usize) -> Result<Child, CommandError> {
        let node = &self.state.nodes[place];
        // If another broker is running, join its cluster. Otherwise a broker that has lost its data directory would
        // create a second cluster.
        let is_there = |other: &&DevNode| other.id != node.id && self.state_of(other) == ProcessState::Running;
        let join = self.state.nodes.iter().find(is_there);
        let (child, process) = process::start(&self.state.data_dir, node, join)?;
        let id = node.id;
        self.state.change(|state| {
            state.nodes[place].process = Some(process);
            state.cuts.retain(|(from, _)| *from != id);
        })?;
        Ok(child)
    }

    async fn wait_until_served(&self, id: u32, child: &mut Child) -> Result<(), CommandError> {
        let node = self.find(id)?;
        let deadline = Instant::now() + UP_TIMEOUT;
        loop {
            // A broker answers once it has joined its cluster and its partitions have leaders.
            let connected = Client::builder(node.address.to_string()).request_timeout(STATUS_TIMEOUT).retries_max(0);
            if connected.connect().await.is_ok() {
                return Ok(());
            }
            if child.try_wait().map_err(RunError::Runtime)?.is_some() || Instant::now() >= deadline {
                return Err(DevError::NotUp { id, log: log_path(&self.state.data_dir, id) }.into());
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Kills a broker (SIGKILL).
    pub(crate) async fn kill(&self, id: u32) -> Result<(), CommandError> {
        kill(self.alive(id)?).await;
        Ok(())
    }

    /// Restarts a broker with a clean shutdown, or starts it if it is down.
    pub(crate) async fn restart(&mut self, id: u32) -> Result<(), CommandError> {
        let node = self.find(id)?.clone();
        let addresses = [node.address, node.http_address];
        end(&[node]).await;
        // The answer of another cluster's broker on this port would pass for a successful start.
        let deadline = Instant::now() + PORT_TIMEOUT;
        while let Some(address) = addresses.into_iter().find(|address| !is_free(*address)) {
            if Instant::now() >= deadline {
                return Err(DevError::PortTaken { id, address }.into());
            }
            sleep(POLL_INTERVAL).await;
        }
        let place = self.state.nodes.iter().position(|node| node.id == id).unwrap_or_default();
        let mut child = self.start(place)?;
        let served = self.wait_until_served(id, &mut child).await;
        // This process may outlive the broker, and must reap it.
        thread::spawn(move || child.wait());
        served
    }

    /// Pauses a broker (SIGSTOP).
    pub(crate) async fn pause(&self, id: u32) -> Result<(), CommandError> {
        self.alive(id)?.process.inspect(|process| process.signal(Signal::STOP));
        self.leave(id, ProcessState::Running).await
    }

    /// Resumes a paused broker (SIGCONT).
    pub(crate) async fn resume(&self, id: u32) -> Result<(), CommandError> {
        self.alive(id)?.process.inspect(|process| process.signal(Signal::CONT));
        self.leave(id, ProcessState::Paused).await
    }

    /// Waits until a broker's process is no longer in `state`. Signals take effect asynchronously.
    async fn leave(&self, id: u32, state: ProcessState) -> Result<(), CommandError> {
        let node = self.find(id)?;
        while self.state_of(node) == state {
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Cuts the link between two brokers, in one or both directions.
    pub(crate) async fn cut(&mut self, from: u32, to: u32, is_one_way: bool) -> Result<(), CommandError> {
        self.find(from)?;
        self.find(to)?;
        if from == to {
            return Err(DevError::SameNode { id: from }.into());
        }
        let both = [(from, to), (to, from)];
        let links = &both[..if is_one_way { 1 } else { 2 }];
        // First check that every sending broker is running. Otherwise a paused one could leave the link half cut.
        for (from, _) in links {
            self.running(*from)?;
        }
        for &(from, to) in links {
            let before = self.state.cuts.iter().filter(|cut| cut.0 == from && cut.1 != to);
            let cut_off: Vec<u32> = before.map(|cut| cut.1).chain([to]).collect();
            self.set_cuts(from, &cut_off).await?;
            // Save the cut only now that the broker has applied it.
            self.state.change(|state| {
                state.cuts.retain(|cut| *cut != (from, to));
                state.cuts.push((from, to));
            })?;
        }
        Ok(())
    }

    /// Restores all links. If this fails for one broker, its links stay cut, but the other links are still restored.
    pub(crate) async fn heal(&mut self) -> Result<(), CommandError> {
        let mut healed = Ok(());
        for id in self.state.nodes.iter().map(|node| node.id).collect::<Vec<_>>() {
            let has_cuts = self.state.cuts.iter().any(|cut| cut.0 == id);
            let outcome = match self.state_of(self.find(id)?) {
                ProcessState::Running => self.set_cuts(id, &[]).await,
                ProcessState::Paused if has_cuts => Err(DevError::Paused { id }.into()),
                // A broker that is down needs no request, because link cuts do not survive a restart.
                ProcessState::Paused | ProcessState::Down => Ok(()),
            };
            match outcome {
                Ok(()) => self.state.change(|state| state.cuts.retain(|cut| cut.0 != id))?,
                Err(error) => healed = healed.and(Err(error)),
            }
        }
        healed
    }

    /// Makes broker `id` stop sending to the brokers in `cut_off`. The list replaces any earlier one.
    async fn set_cuts(&self, id: u32, cut_off: &[u32]) -> Result<(), CommandError> {
        let node = self.running(id)?;
        let cut_off: Vec<BrokerId> = cut_off.iter().copied().map(BrokerId::new).collect();
        let client = connect(&node.address.to_string()).await?;
        Ok(client.admin().set_link_cuts(BrokerId::new(id), &cut_off).await?)
    }

    /// Stops all brokers with a clean shutdown.
    pub(crate) async fn down(&mut self) -> Result<(), CommandError> {
        end(&self.state.nodes).await;
        self.state.change(|state| state.cuts.clear())
    }

    /// Kills all brokers, and deletes the files of the cluster.
    pub(crate) async fn purge(&mut self) -> Result<(), CommandError> {
        for node in &self.state.nodes {
            kill(node).await;
        }
        let data_dir = &self.state.data_dir;
        for node in &self.state.nodes {
            let dir = process::data_dir(data_dir, node.id);
            state_file::if_exists(fs::remove_dir_all(&dir)).map_err(CommandError::at(&dir))?;
            state_file::remove(&log_path(data_dir, node.id))?;
        }
        store::purge(data_dir)?;
        DevState::FILES.iter().try_for_each(|name| state_file::remove(&data_dir.join(name)))?;
        // The directory stays if it holds other files.
        drop(fs::remove_dir(data_dir));
        Ok(())
    }

    /// Returns a warning if the cluster cannot accept records because too few brokers are up and connected.
    pub(super) fn lost_majority(&self) -> Option<String> {
        let is_up = |id| self.state.node(id).is_some_and(|node| self.state_of(node) == ProcessState::Running);
        majority::lost_majority(&self.state, is_up)
    }

    /// Returns the state of a broker's process.
    pub(crate) fn state_of(&self, node: &DevNode) -> ProcessState {
        node.process.map_or(ProcessState::Down, ServerProcess::state)
    }

    /// Fetches the status of a broker; `None` if it does not answer.
    pub(crate) async fn ask(&self, node: &DevNode) -> Option<BrokerStatus> {
        if self.state_of(node) != ProcessState::Running {
            return None;
        }
        let asked = async {
            let client = connect(&node.address.to_string()).await.ok()?;
            client.admin().describe_broker(BrokerId::new(node.id)).await.ok()
        };
        timeout(STATUS_TIMEOUT, asked).await.ok()?
    }

    async fn client(&self) -> Result<Client, CommandError> {
        connect(&self.state.bootstrap().unwrap_or_default()).await
    }

    fn find(&self, id: u32) -> Result<&DevNode, CommandError> {
        let count = self.state.nodes.len();
        Ok(self.state.node(id).ok_or(DevError::UnknownNode { id, count })?)
    }

    fn alive(&self, id: u32) -> Result<&DevNode, CommandError> {
        let node = self.find(id)?;
        if self.state_of(node) == ProcessState::Down {
            return Err(DevError::Down { id }.into());
        }
        Ok(node)
    }

    fn running(&self, id: u32) -> Result<&DevNode, CommandError> {
        let node = self.alive(id)?;
        if self.state_of(node) == ProcessState::Paused {
            return Err(DevError::Paused { id }.into());
        }
        Ok(node)
    }
}

async fn connect(addresses: &str) -> Result<Client, CommandError> {
    let connected = Client::connect(addresses).await;
    connected.map_err(|error| CommandError::Connect { addresses: addresses.to_owned(), error })
}

/// Kills the process of a broker, if it runs.
async fn kill(node: &DevNode) {
    node.process.inspect(|process| process.signal(Signal::KILL));
    while node.process.is_some_and(ServerProcess::is_alive) {
        sleep(POLL_INTERVAL).await;
    }
}

/// Shuts all broker processes down cleanly, in parallel. Kills any that are still running after the timeout.
async fn end(nodes: &[DevNode]) {
    let processes: Vec<_> = nodes.iter().filter_map(|node| node.process).collect();
    for process in &processes {
        process.signal(Signal::TERM);
        // A paused process handles SIGTERM only after SIGCONT.
        process.signal(Signal::CONT);
    }
    let (deadline, mut is_killed) = (Instant::now() + DOWN_TIMEOUT, false);
    while processes.iter().any(|process| process.is_alive()) {
        if Instant::now() >= deadline && !is_killed {
            is_killed = true;
            tracing::warn!(seconds = DOWN_TIMEOUT.as_secs(), "a clean shutdown timed out, and the broker was killed");
            processes.iter().for_each(|process| process.signal(Signal::KILL));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Finds a free gRPC port and a free HTTP port for a broker.
fn free_ports(state: &DevState) -> Result<(SocketAddr, SocketAddr), CommandError> {
    let taken: Vec<u16> = state.nodes.iter().flat_map(|node| [node.address.port(), node.http_address.port()]).collect();
    let at = |port| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    let mut pairs = (FIRST_PORT..FIRST_PORT + HTTP_PORT_DISTANCE).map(|port| (port, port + HTTP_PORT_DISTANCE));
    let is_free = |port: u16| !taken.contains(&port) && is_free(at(port));
    let found = pairs.find(|(port, http_port)| is_free(*port) && is_free(*http_port));
    let (port, http_port) = found.ok_or(DevError::NoPort { first: FIRST_PORT })?;
    Ok((at(port), at(http_port)))
}

/// Checks whether an address is free to listen on.
fn is_free(address: SocketAddr) -> bool {
    TcpListener::bind(address).is_ok()
}
