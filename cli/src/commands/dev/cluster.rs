//! The local cluster: its faults, and the ways to stop it.

use std::env;
use std::fs::{self, File, TryLockError};
use std::path::Path;
use std::time::Duration;

use rustix::process::Signal;
use tidelog_client::BrokerId;
use tidelog_command::error::{CommandError, DevError};
use tidelog_command::session::dev_cluster::ProcessState;
use tidelog_command::session::dev_cluster::process::{self, POLL_INTERVAL, ServerProcess, log_path};
use tidelog_command::session::dev_cluster::settings::{ConfigFile, DevSettings};
use tidelog_command::session::dev_cluster::variables::{self, Assignment, ShellVariables};
use tidelog_command::session::dev_cluster::{DevNode, DevState, secrets, store};
use tidelog_command::session::{Trust, sessions, state_file};
use tidelog_command::terminal::warn;
use tidelog_console::{Fault, LocalBroker, LocalCluster};
use tokio::time::{Instant, sleep};

use super::survey::{self, BrokerState};
use super::{access, ports, start};

/// How long a clean shutdown may take before the brokers are killed.
const DOWN_TIMEOUT: Duration = Duration::from_secs(20);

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
        let broker = |node: &DevNode| LocalBroker {
            id: node.id,
            http_address: node.http_address,
            process: node.process_state(),
        };
        let (brokers, cuts) = (self.state.nodes.iter().map(broker).collect(), self.state.cuts.clone());
        let inject = move |fault| async move {
            let done = match fault {
                Fault::Kill(id) => self.kill(id).await,
                Fault::Pause(id) => self.pause(id).await,
                Fault::Resume(id) => self.resume(id).await,
                Fault::Restart(id) => self.restart(id, &[]).await.map(drop),
                Fault::Cut(one, other) => self.cut(one, other, false).await,
                Fault::Heal => self.heal().await,
            };
            done.map_err(|error| error.to_string())
        };
        LocalCluster { brokers, cuts, inject: Box::new(|fault| Box::pin(inject(fault))) }
    }

    /// Kills a broker (SIGKILL).
    pub(crate) async fn kill(&self, id: u32) -> Result<(), CommandError> {
        kill(self.alive(id)?).await;
        Ok(())
    }

    /// Restarts a broker with a clean shutdown, or starts it if it is down. The shell's variables and `overrides` apply
    /// to this start only. Returns the state that the broker has reached.
    pub(super) async fn restart(&mut self, id: u32, overrides: &[Assignment]) -> Result<BrokerState, CommandError> {
        let _turn = wait_for_turn(&self.state.data_dir).await?;
        self.state = DevState::load_from(&self.state.data_dir)?.ok_or(DevError::None)?;
        let node = self.find(id)?.clone();
        let mut settings = with_shell(self.state.settings.clone())?;
        overrides.iter().for_each(|assignment| assignment.apply(&mut settings.variables));
        // An invalid config must not cost a running broker.
        settings.setup(&self.state.data_dir)?;
        if let Some(key) = settings.stricter_retention(&self.state.settings(), &self.state.data_dir) {
            warn_of_retention(key);
        }

        end(std::slice::from_ref(&node)).await;
        ports::wait_until_free(&self.state, &node).await?;
        let starting = start::spawn(&mut self.state, &settings, id)?;
        match starting.wait(&self.state).await? {
            BrokerState::Removed => Err(DevError::Removed { id, count: self.state.nodes.len() }.into()),
            state => Ok(state),
        }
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
        while node.process_state() == state {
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
        // First check that every sending broker answers. Otherwise a paused one could leave the link half cut.
        for &(id, _) in links {
            if survey::state_of(self.running(id)?).await == BrokerState::Starting {
                return Err(DevError::Starting { id }.into());
            }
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
            let node = self.find(id)?;
            let outcome = match node.process_state() {
                // A starting broker has no cut links, and may not answer until other links are restored.
                ProcessState::Running if survey::state_of(node).await == BrokerState::Starting => Ok(()),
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
        let client = access::connect(&self.state, node).await?;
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
        for id in self.state.nodes.iter().map(|node| node.id).chain(self.state.removed.iter().copied()) {
            delete_files(data_dir, id)?;
        }
        // The next cluster on these ports would refuse a session of this one.
        for node in &self.state.nodes {
            sessions::remove(Trust::default().destination(&node.address.to_string()))?;
        }
        secrets::purge(data_dir)?;
        store::purge(data_dir)?;
        DevState::FILES.iter().try_for_each(|name| state_file::remove(&data_dir.join(name)))?;
        // The directory stays if it holds other files.
        drop(fs::remove_dir(data_dir));
        Ok(())
    }

    fn find(&self, id: u32) -> Result<&DevNode, CommandError> {
        let known: Vec<u32> = self.state.nodes.iter().map(|node| node.id).collect();
        if self.state.removed.contains(&id) {
            return Err(DevError::Removed { id, count: known.len() + 1 }.into());
        }
        Ok(self.state.node(id).ok_or(DevError::UnknownNode { id, known })?)
    }

    fn alive(&self, id: u32) -> Result<&DevNode, CommandError> {
        let node = self.find(id)?;
        if node.process_state() == ProcessState::Down {
            return Err(DevError::Down { id }.into());
        }
        Ok(node)
    }

    fn running(&self, id: u32) -> Result<&DevNode, CommandError> {
        let node = self.alive(id)?;
        if node.process_state() == ProcessState::Paused {
            return Err(DevError::Paused { id }.into());
        }
        Ok(node)
    }
}

/// Waits until no other command starts brokers in `data_dir`, and returns the lock that keeps others waiting. Otherwise
/// two commands could start the same broker, and the state could name the process that lost the port.
pub(super) async fn wait_for_turn(data_dir: &Path) -> Result<File, CommandError> {
    let dir = File::open(data_dir).map_err(CommandError::at(data_dir))?;
    loop {
        match dir.try_lock() {
            Ok(()) => return Ok(dir),
            Err(TryLockError::WouldBlock) => sleep(POLL_INTERVAL).await,
            Err(TryLockError::Error(error)) => return Err(CommandError::at(data_dir)(error)),
        }
    }
}

fn warn_of_retention(key: &str) {
    warn(format_args!(
        "the new {key} also applies to existing topics that do not set it, and may delete their records"
    ));
}

/// Adds the shell's config variables to the remembered settings. A cluster of a release up to 0.4 remembers none.
fn with_shell(remembered: Option<DevSettings>) -> Result<DevSettings, CommandError> {
    let mut settings =
        remembered.unwrap_or_else(|| DevSettings { working_dir: env::current_dir().ok(), ..DevSettings::default() });
    settings.variables.extend(ShellVariables::read().configs);
    if let Some(path) = env::var_os(variables::CONFIG_FILE).filter(|path| !path.is_empty()) {
        let file = ConfigFile::read(Path::new(&path))?;
        // An edit of the cluster's own file must reach all brokers at once.
        if settings.config_file.as_ref().is_none_or(|own| own.path != file.path) {
            settings.config_file = Some(file);
            settings.working_dir = env::current_dir().ok();
        }
    }
    Ok(settings)
}

/// Deletes the data directory and the log of a broker.
pub(super) fn delete_files(data_dir: &Path, id: u32) -> Result<(), CommandError> {
    let dir = process::data_dir(data_dir, id);
    state_file::if_exists(fs::remove_dir_all(&dir)).map_err(CommandError::at(&dir))?;
    state_file::remove(&log_path(data_dir, id))
}

/// Kills the process of a broker, if it runs.
async fn kill(node: &DevNode) {
    node.process.inspect(|process| process.signal(Signal::KILL));
    while node.process.is_some_and(ServerProcess::is_alive) {
        sleep(POLL_INTERVAL).await;
    }
}

/// Shuts all broker processes down cleanly, in parallel. Kills any that are still running after the timeout.
pub(super) async fn end(nodes: &[DevNode]) {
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
