//! `tidelog dev up`: brings the local cluster to the requested size and settings.

use std::path::{Path, PathBuf};
use std::{env, fs};

use clap::Args;
use serde_json::json;
use tidelog_command::error::{CommandError, DevError, UsageError};
use tidelog_command::flags::values;
use tidelog_command::session::dev_cluster::ProcessState;
use tidelog_command::session::dev_cluster::process::{self, POLL_INTERVAL};
use tidelog_command::session::dev_cluster::settings::{ConfigFile, DevSettings};
use tidelog_command::session::dev_cluster::variables::{self, Assignment, ShellVariables};
use tidelog_command::session::dev_cluster::{DevNode, DevState};
use tidelog_command::terminal::{Output, listed, note};
use tokio::time::{Instant, sleep};

use super::cluster::{self, DevCluster};
use super::ports::{self, FIRST_PORT_MAX, Ports};
use super::survey::{BrokerState, Survey};
use super::{access, start};

/// The number of brokers of a new cluster.
const DEFAULT_SIZE: u32 = 3;

#[derive(Clone, Debug, Args)]
pub(crate) struct Up {
    /// Number of brokers [default: 3 for a new cluster; an existing cluster keeps its size].
    #[arg(short = 'n', long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=9))]
    nodes: Option<u32>,
    /// Directory for the data [default: the directory used last time, or ~/.local/share/tidelog/dev].
    #[arg(long, value_name = "DIR", value_parser = values::path())]
    data_dir: Option<PathBuf>,
    /// Config file for all brokers, in the format of `tidelog config print-default` [default: TIDELOG_CONFIG, or the
    /// file used last time]. Every `tidelog dev up` reads it again.
    #[arg(long, value_name = "FILE", value_parser = values::path())]
    config: Option<PathBuf>,
    /// Set a config of all brokers, which overrides the file; repeat it for several. `KEY=` removes it.
    #[arg(long, value_name = "KEY=VALUE", value_parser = Assignment::parse)]
    set: Vec<Assignment>,
    /// Forget the config file and all configs that were set. The ports and --secure stay.
    #[arg(long)]
    reset: bool,
    /// Port of broker 1. The other brokers follow, and each console is 1000 higher [default: the ports used last time,
    /// or the first free ones from 7420].
    #[arg(long, value_name = "FIRST", value_parser = clap::value_parser!(u16).range(1..=i64::from(FIRST_PORT_MAX)))]
    port: Option<u16>,
    /// Create a cluster that requires logins and offers TLS, with a password and a token for the user admin. It stays
    /// secure until `tidelog dev purge`.
    #[arg(long)]
    secure: bool,
    /// Apply new defaults of topics even if they make the brokers delete records that they have kept so far.
    #[arg(short, long)]
    yes: bool,
}

impl Up {
    /// Starts the cluster, and returns its state.
    pub(super) async fn run(&self, output: &mut Output) -> Result<DevState, CommandError> {
        let data_dir = self.data_dir()?;
        let _turn = cluster::wait_for_turn(&data_dir).await?;
        let state = DevState::load_from(&data_dir)?;
        let state = state.unwrap_or_else(|| DevState { data_dir: data_dir.clone(), ..DevState::default() });
        let started = self.start(state, output).await;
        if started.is_err() {
            // This deletes the directory only if it is empty.
            drop(fs::remove_dir(&data_dir));
        }
        started
    }

    async fn start(&self, state: DevState, output: &mut Output) -> Result<DevState, CommandError> {
        let current = state.settings();
        let settings = self.settings(&state, current.clone())?;
        settings.setup(&state.data_dir)?;
        if let Some(key) =
            settings.stricter_retention(&current, &state.data_dir).filter(|_| has_any_data(&state) && !self.yes)
        {
            return Err(DevError::Deletes { key }.into());
        }
        let mut launch = Launch { before: state.clone(), state, settings, started: Vec::new(), output };
        match launch.run(self.nodes).await {
            Ok(()) => Ok(launch.state),
            Err(cause) => Err(launch.clean_up(cause).await?),
        }
    }

    /// Creates the data directory, and returns its canonical path.
    fn data_dir(&self) -> Result<PathBuf, CommandError> {
        let last = DevState::load()?;
        let data_dir = match (&self.data_dir, &last) {
            (Some(dir), _) => dir.clone(),
            (None, Some(last)) => last.data_dir.clone(),
            (None, None) => default_data_dir()?,
        };
        let is_same = |dir: &Path| dir.canonicalize().ok() == data_dir.canonicalize().ok();
        if let Some(other) = last.filter(|last| last.bootstrap().is_some() && !is_same(&last.data_dir)) {
            return Err(DevError::Another { data_dir: other.data_dir }.into());
        }
        fs::create_dir_all(&data_dir).and_then(|()| data_dir.canonicalize()).map_err(CommandError::at(&data_dir))
    }

    /// Returns the remembered settings, changed by the shell's variables and then by the flags.
    fn settings(&self, state: &DevState, mut settings: DevSettings) -> Result<DevSettings, CommandError> {
        if self.secure && !settings.is_secure && has_any_data(state) {
            return Err(DevError::NotNew { data_dir: state.data_dir.clone() }.into());
        }
        settings.is_secure |= self.secure;
        settings.first_port = self.port.or(settings.first_port);
        if self.reset {
            settings.config_file = None;
            settings.variables.clear();
        }
        let had_configs = settings.config_file.is_some() || !settings.variables.is_empty();

        let remembered = settings.config_file.take();
        settings.config_file = self.config_file(remembered.as_ref())?;
        if !had_configs
            || settings.config_file.as_ref().map(|file| &file.path) != remembered.as_ref().map(|it| &it.path)
        {
            settings.working_dir = env::current_dir().ok();
        }

        let shell = ShellVariables::read();
        shell.unknown.iter().for_each(note);
        settings.variables.extend(shell.configs);
        self.set.iter().for_each(|assignment| assignment.apply(&mut settings.variables));
        Ok(settings)
    }

    /// Reads the config file that the user names, or else the remembered one.
    fn config_file(&self, remembered: Option<&ConfigFile>) -> Result<Option<ConfigFile>, CommandError> {
        let of_shell = env::var_os(variables::CONFIG_FILE).filter(|path| !path.is_empty()).map(PathBuf::from);
        let file = match (self.config.clone().or(of_shell), remembered) {
            (Some(path), _) => ConfigFile::read(&path)?,
            (None, Some(file)) if file.path.is_file() => ConfigFile::read(&file.path)?,
            (None, Some(file)) => {
                let path = file.path.display();
                note(format!("{path} is gone, so the brokers keep its last content; to forget it, add --reset"));
                file.clone()
            }
            (None, None) => return Ok(None),
        };
        let mut ignored = variables::keys_set_in(&file.settings()?);
        ignored.retain(|key| key != "join" && variables::PER_BROKER.contains(&key.as_str()));
        if !ignored.is_empty() && remembered != Some(&file) {
            note(format!("tidelog dev chooses these for each broker, and ignores the file's: {}", listed(ignored)));
        }
        Ok(Some(file))
    }
}

/// One run of `tidelog dev up`.
struct Launch<'a> {
    /// The state before this run, whose settings a failure restores.
    before: DevState,
    state: DevState,
    settings: DevSettings,
    /// The brokers that this run has started.
    started: Vec<u32>,
    output: &'a mut Output,
}

impl Launch<'_> {
    async fn run(&mut self, size: Option<u32>) -> Result<(), CommandError> {
        self.resume_paused().await?;
        if self.forget_removed().await?.has_leader() {
            self.check_size(size)?;
        }
        self.apply_settings().await?;

        // Only a running cluster knows its members, so the brokers with data start before the size is decided.
        let data_dir = self.state.data_dir.clone();
        self.start_brokers(|node| process::has_data(&data_dir, node.id)).await?;
        self.forget_removed().await?;
        self.check_size(size)?;
        self.resize(size)?;
        self.start_brokers(|_| true).await?;

        access::create_admin_token(&self.state).await?;
        self.wait_for_cluster().await
    }

    async fn resume_paused(&mut self) -> Result<(), CommandError> {
        let cluster = DevCluster { state: self.state.clone() };
        for node in cluster.state.nodes.iter().filter(|node| node.process_state() == ProcessState::Paused) {
            cluster.resume(node.id).await?;
            self.say(format!("broker {} was paused, and is resumed", node.id), node.id, "resumed")?;
        }
        Ok(())
    }

    /// Stops and forgets the brokers that `tidelog cluster remove` has removed. Returns the survey that found them.
    async fn forget_removed(&mut self) -> Result<Survey, CommandError> {
        let survey = Survey::take(&self.state).await;
        for id in survey.ids_in(BrokerState::Removed) {
            self.forget(id).await?;
        }
        Ok(survey)
    }

    async fn forget(&mut self, id: u32) -> Result<(), CommandError> {
        cluster::end(self.state.node(id).cloned().as_slice()).await;
        self.state.change(|state| {
            state.nodes.retain(|node| node.id != id);
            state.cuts.retain(|(from, _)| *from != id);
            state.removed.push(id);
        })?;
        self.say(format!("broker {id} was removed from the cluster, and stays down"), id, "removed")
    }

    /// Fails if the cluster has more members than `size`.
    fn check_size(&self, size: Option<u32>) -> Result<(), DevError> {
        let members = self.state.nodes.iter().filter(|node| !self.is_unused(node)).count();
        let known = u32::try_from(members).unwrap_or(u32::MAX);
        size.filter(|size| *size < known).map_or(Ok(()), |wanted| Err(DevError::Fewer { known, wanted }))
    }

    /// Checks whether a broker has never been part of the cluster, as after a failed start.
    fn is_unused(&self, node: &DevNode) -> bool {
        let is_down = node.process_state() == ProcessState::Down;
        is_down && !node.has_joined() && !process::has_data(&self.state.data_dir, node.id)
    }

    /// Stops the brokers that run with other configs or ports, and saves the settings.
    async fn apply_settings(&mut self) -> Result<(), CommandError> {
        let checksum = self.settings.checksum();
        let mut planned = self.state.clone();
        let mut outdated = Vec::new();
        for (place, node) in self.state.nodes.iter().enumerate() {
            // Chosen ports may be those that a running broker is about to give up. A search must avoid earlier results.
            let occupied = if self.settings.first_port.is_some() { &self.state } else { &planned };
            let ports = ports::choose(occupied, self.settings.first_port, node.id)?;
            ports.assign_to(&mut planned.nodes[place]);
            let has_other_configs = node.checksum != Some(checksum);
            if node.process_state() != ProcessState::Down && (has_other_configs || ports != Ports::of(node)) {
                outdated.push(node.clone());
            }
        }

        for node in &outdated {
            self.say(
                format!("broker {} is restarted, because its settings have changed", node.id),
                node.id,
                "restarted",
            )?;
        }
        for (old, new) in self.state.nodes.clone().iter().zip(&planned.nodes) {
            if self.settings.first_port.is_none() && Ports::of(old) != Ports::of(new) {
                let text = format!("broker {} leaves {}, because another process uses its ports", old.id, old.address);
                self.say(text, old.id, "moved")?;
            }
        }
        cluster::end(&outdated).await;
        if self.state.nodes.is_empty() {
            // A new cluster is saved once its brokers have ports.
            return Ok(());
        }
        let settings = self.settings.clone();
        self.state.change(|state| {
            state.settings = Some(settings);
            copy_ports(&planned, state);
        })
    }

    /// Adds brokers with the lowest free IDs, or drops unused ones, until the cluster has `size` brokers.
    fn resize(&mut self, size: Option<u32>) -> Result<(), CommandError> {
        let mut planned = self.state.clone();
        let default = planned.nodes.is_empty().then_some(DEFAULT_SIZE);
        let Some(size) = size.or(default).and_then(|size| usize::try_from(size).ok()) else { return Ok(()) };
        while planned.nodes.len() > size
            && let Some(place) = planned.nodes.iter().rposition(|node| self.is_unused(node))
        {
            cluster::delete_files(&planned.data_dir, planned.nodes.remove(place).id)?;
        }
        let mut id = 0;
        while planned.nodes.len() < size {
            id += 1;
            if planned.node(id).is_some() {
                continue;
            }
            let Ports { address, http_address } = ports::choose(&planned, self.settings.first_port, id)?;
            if planned.removed.contains(&id) {
                // The cluster has moved all replicas off a removed broker, and refuses its data directory.
                cluster::delete_files(&planned.data_dir, id)?;
                planned.removed.retain(|removed| *removed != id);
            }
            planned.nodes.push(DevNode::new(id, address, http_address));
        }
        planned.nodes.sort_by_key(|node| node.id);

        let settings = self.settings.clone();
        self.state.change(|state| {
            state.nodes = planned.nodes;
            state.removed = planned.removed;
            state.settings = Some(settings);
        })
    }

    /// Starts the selected brokers that are down, and waits for them.
    async fn start_brokers(&mut self, is_selected: impl Fn(&DevNode) -> bool) -> Result<(), CommandError> {
        let mut starting = Vec::new();
        for node in self.state.nodes.clone() {
            if node.process_state() == ProcessState::Down && is_selected(&node) {
                starting.push(start::spawn(&mut self.state, &self.settings, node.id)?);
                self.started.push(node.id);
            }
        }
        if starting.is_empty() {
            return Ok(());
        }
        for id in start::wait_for_all(starting, &mut self.state).await? {
            self.forget(id).await?;
        }
        Ok(())
    }

    /// Waits until all brokers are ready, and until the metadata group has enough voters to survive the loss of any.
    /// The report says what is missing after the timeout.
    async fn wait_for_cluster(&mut self) -> Result<(), CommandError> {
        let wanted = match self.state.nodes.len() {
            0..=2 => 1,
            3..=4 => 3,
            _ => 5,
        };
        let deadline = Instant::now() + start::READY_TIMEOUT;
        // With cut links, the cluster may never get there.
        while self.state.cuts.is_empty() && Instant::now() < deadline {
            let survey = Survey::take(&self.state).await;
            let is_settled = |state| matches!(state, BrokerState::Up | BrokerState::Down | BrokerState::Removed);
            let needs_login = survey.brokers.iter().any(|broker| broker.needs_login);
            let has_voters = needs_login || survey.voter_count() >= wanted;
            if has_voters && survey.brokers.iter().all(|broker| is_settled(broker.state)) {
                // An interrupted run may have left brokers that have joined since.
                let mut ready = survey.ids_in(BrokerState::Up);
                ready.retain(|id| self.state.node(*id).is_some_and(|node| node.is_joining));
                return ready.into_iter().try_for_each(|id| self.state.change_node(id, |node| node.is_joining = false));
            }
            sleep(5 * POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Undoes a failed run, and returns its error with a description of what is left.
    ///
    /// If the cluster existed with the same settings, its brokers keep running, because the remedy for one broken
    /// broker, such as `tidelog cluster replace`, needs the others.
    async fn clean_up(mut self, cause: CommandError) -> Result<CommandError, CommandError> {
        if self.started.is_empty() && self.state == self.before {
            return Ok(cause);
        }
        let previous = self.before.settings();
        let has_new_settings =
            previous.checksum() != self.settings.checksum() || previous.first_port != self.settings.first_port;
        let is_new_cluster = !self.before.nodes.iter().any(DevNode::has_joined);
        if has_new_settings || is_new_cluster || matches!(cause, CommandError::Dev(DevError::Fewer { .. })) {
            let mut started = self.state.nodes.clone();
            started.retain(|node| self.started.contains(&node.id));
            cluster::end(&started).await;
            let before = self.before;
            self.state.change(|state| {
                // A cluster that was created with logins keeps them.
                let is_secure = state.settings().is_secure && has_any_data(state);
                state.settings = Some(DevSettings { is_secure, ..previous });
                copy_ports(&before, state);
            })?;
        }

        let running: Vec<u32> = self.state.running().map(|node| node.id).collect();
        let mut left = if running.is_empty() {
            "no broker is left running".to_owned()
        } else {
            format!("these brokers keep running: {}; to stop them, run: tidelog dev down", listed(running))
        };
        if has_new_settings {
            left.push_str("; the new settings are not remembered");
        }
        Ok(DevError::UpFailed { cause: Box::new(cause), left }.into())
    }

    fn say(&mut self, text: String, node: u32, event: &str) -> Result<(), CommandError> {
        self.output.line(text, || json!({ "type": "dev", "event": event, "node": node }))?;
        // The next step may take seconds, or fail.
        self.output.flush()
    }
}

/// Gives the brokers of `to` the ports that they have in `from`.
fn copy_ports(from: &DevState, to: &mut DevState) {
    for node in &mut to.nodes {
        if let Some(source) = from.node(node.id) {
            Ports::of(source).assign_to(node);
        }
    }
}

fn has_any_data(state: &DevState) -> bool {
    state.nodes.iter().any(|node| process::has_data(&state.data_dir, node.id))
}

fn default_data_dir() -> Result<PathBuf, CommandError> {
    let set = |name| env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let dir = set("XDG_DATA_HOME").or_else(|| set("HOME").map(|home| home.join(".local/share")));
    Ok(dir.ok_or(UsageError::NoConfigDir)?.join("tidelog/dev"))
}
