//! The stored state of the local cluster: `dev.json` in its data directory. Another `dev.json`, beside the user's
//! contexts, holds the path of that directory.

pub mod process;
pub mod secrets;
pub mod settings;
pub mod store;
pub mod variables;

use std::fs::File;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tidelog_broker::config::{BrokerConfig, TlsMode};

pub use self::process::ProcessState;
use self::process::ServerProcess;
use self::settings::DevSettings;
use crate::error::CommandError;
use crate::session::{contexts_path, state_file};

/// Two files have this name. The one in the data directory holds the state. The one beside the user's contexts holds
/// the path of the data directory.
const FILE: &str = "dev.json";

/// The lock file in the data directory. A process locks it while updating the state file.
const LOCK: &str = "dev.lock";

/// The copy of the config file that brokers read.
const CONFIG_COPY: &str = "dev-config.toml";

/// The local cluster, as last stored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct DevState {
    #[serde(skip)]
    pub data_dir: PathBuf,
    /// The brokers in the order of their IDs.
    pub nodes: Vec<DevNode>,
    /// Cut links, as pairs of source and destination.
    pub cuts: Vec<(u32, u32)>,
    /// `None` in the state of releases up to 0.4, until the next `tidelog dev up`.
    #[serde(default)]
    pub settings: Option<DevSettings>,
    /// The IDs of brokers that were removed from the cluster. Their files stay until a purge, or until a new broker
    /// takes the ID.
    #[serde(default)]
    pub removed: Vec<u32>,
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct DevNode {
    pub id: u32,
    /// The gRPC address. Users and contexts refer to it, so a restart changes it only if another process has taken the
    /// port.
    pub address: SocketAddr,
    pub http_address: SocketAddr,
    /// The broker's most recently started process.
    #[serde(flatten)]
    pub process: Option<ServerProcess>,
    /// The [checksum](DevSettings::checksum) of the configs of that process; `None` if a release up to 0.4 started it.
    #[serde(default)]
    pub checksum: Option<u32>,
    /// Whether the broker was added, and has not been ready yet.
    #[serde(default)]
    pub is_joining: bool,
}

impl DevNode {
    /// Returns a broker that has never been started.
    pub const fn new(id: u32, address: SocketAddr, http_address: SocketAddr) -> Self {
        Self { id, address, http_address, process: None, checksum: None, is_joining: true }
    }

    /// Returns the state of the broker's process.
    pub fn process_state(&self) -> ProcessState {
        self.process.map_or(ProcessState::Down, ServerProcess::state)
    }

    /// Checks whether the broker has been a member of the cluster.
    pub const fn has_joined(&self) -> bool {
        !self.is_joining && self.process.is_some()
    }
}

impl DevState {
    /// The files in the data directory that do not belong to a broker.
    pub const FILES: [&str; 3] = [FILE, LOCK, CONFIG_COPY];

    /// Loads the cluster that was started last; `None` if there is none.
    pub fn load() -> Result<Option<Self>, CommandError> {
        let Some(pointer) = read::<Value>(&pointer_path()?)? else { return Ok(None) };
        let data_dir = pointer["data_dir"].as_str().map(PathBuf::from);
        data_dir.map_or(Ok(None), |data_dir| Self::load_from(&data_dir))
    }

    /// Loads the cluster in a data directory; `None` if there is none.
    pub fn load_from(data_dir: &Path) -> Result<Option<Self>, CommandError> {
        let state = read::<Self>(&data_dir.join(FILE))?;
        Ok(state.map(|state| Self { data_dir: data_dir.to_owned(), ..state }))
    }

    /// Loads the current state, changes it and stores it. A lock excludes changes by other processes.
    pub fn change(&mut self, change: impl FnOnce(&mut Self)) -> Result<(), CommandError> {
        let path = self.data_dir.join(LOCK);
        let lock = File::create(&path).and_then(|file| file.lock().map(|()| file));
        let _lock = lock.map_err(CommandError::at(&path))?;
        if let Some(now) = Self::load_from(&self.data_dir)? {
            *self = now;
        }
        change(self);
        self.store()
    }

    /// Saves the state, and makes this cluster the target of subsequent `tidelog dev` commands.
    pub fn store(&self) -> Result<(), CommandError> {
        // A config may hold a secret.
        state_file::write_private(&self.data_dir.join(FILE), json!(self).to_string().as_bytes())?;
        let pointer = json!({ "data_dir": self.data_dir.display().to_string() });
        state_file::write(&pointer_path()?, pointer.to_string().as_bytes())
    }

    pub fn node(&self, id: u32) -> Option<&DevNode> {
        self.nodes.iter().find(|node| node.id == id)
    }

    /// Changes the stored state of one broker.
    pub fn change_node(&mut self, id: u32, change: impl FnOnce(&mut DevNode)) -> Result<(), CommandError> {
        self.change(|state| {
            if let Some(node) = state.nodes.iter_mut().find(|node| node.id == id) {
                change(node);
            }
        })
    }

    /// Returns the remembered settings.
    pub fn settings(&self) -> DevSettings {
        self.settings.clone().unwrap_or_default()
    }

    /// Returns the configs that the brokers share; `None` if they are invalid.
    pub fn config(&self) -> Option<BrokerConfig> {
        self.settings().setup(&self.data_dir).ok().map(|setup| setup.config)
    }

    /// Returns the file with the admin's password, if the cluster was created with one.
    pub fn password_file(&self) -> Option<PathBuf> {
        Some(self.settings().resolve(&self.config()?.admin_password_file?))
    }

    /// Returns the command line that logs in at this cluster.
    pub fn login_command(&self) -> String {
        match self.password_file() {
            Some(file) => format!("tidelog login --user admin --password-stdin < {file:?}"),
            None => "tidelog login".to_owned(),
        }
    }

    /// Returns the CA certificate that commands need: if the brokers require TLS, and issue their own certificates.
    pub(crate) fn required_ca_file(&self) -> Option<PathBuf> {
        let config = self.config()?;
        let is_required = config.tls == TlsMode::Required && config.tls_cert_file.is_none();
        is_required.then(|| secrets::ca_path(&self.data_dir))
    }

    /// Returns the brokers whose processes run.
    pub fn running(&self) -> impl Iterator<Item = &DevNode> {
        self.nodes.iter().filter(|node| node.process.is_some_and(ServerProcess::is_alive))
    }

    /// Returns the addresses of the running brokers; `None` if none runs.
    pub fn bootstrap(&self) -> Option<String> {
        let addresses: Vec<String> = self.running().map(|node| node.address.to_string()).collect();
        (!addresses.is_empty()).then(|| addresses.join(","))
    }
}

/// Returns the path of the file that records the data directory of the last cluster.
fn pointer_path() -> Result<PathBuf, CommandError> {
    Ok(contexts_path()?.with_file_name(FILE))
}

fn read<T: DeserializeOwned>(path: &Path) -> Result<Option<T>, CommandError> {
    let Some(bytes) = state_file::read(path)? else { return Ok(None) };
    serde_json::from_slice(&bytes).map(Some).map_err(|_| {
        let damaged = "the file is not a state of tidelog dev; remove it";
        CommandError::at(path)(io::Error::new(io::ErrorKind::InvalidData, damaged))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_state_is_read_back() {
        let node = |id: u16, process| DevNode {
            id: id.into(),
            address: SocketAddr::from(([127, 0, 0, 1], 7000 + id)),
            http_address: SocketAddr::from(([127, 0, 0, 1], 8000 + id)),
            process,
            checksum: Some(5),
            is_joining: false,
        };
        let nodes = vec![node(1, Some(ServerProcess { pid: 12, started: 34 })), node(2, None)];
        let settings = Some(DevSettings { first_port: Some(7001), ..DevSettings::default() });
        let state = DevState { data_dir: PathBuf::new(), nodes, cuts: vec![(1, 2)], settings, removed: vec![3] };
        assert_eq!(DevState::deserialize(json!(state)).unwrap(), state);
        assert!(DevState::deserialize(json!({ "nodes": [{}], "cuts": [] })).is_err());
    }

    #[test]
    fn the_state_of_a_release_is_read() {
        let released = r#"{"cuts":[[1,2]],"nodes":[
            {"address":"127.0.0.1:7420","http_address":"127.0.0.1:8420","id":1,"pid":12,"started":34}]}"#;
        let state: DevState = serde_json::from_str(released).unwrap();
        assert_eq!(state.settings, None);
        assert_eq!(state.nodes[0].process, Some(ServerProcess { pid: 12, started: 34 }));
        assert!(state.nodes[0].has_joined());
    }
}
