//! The stored state of the local cluster: `dev.json` in its data directory. Another `dev.json`, beside the user's
//! contexts, holds the path of that directory.

pub(crate) mod process;
pub(crate) mod store;

use std::fs::File;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use self::process::ServerProcess;
use crate::error::CommandError;
use crate::session::{contexts_path, state_file};

/// Two files have this name. The one in the data directory holds the state. The one beside the user's contexts holds
/// the path of the data directory.
const FILE: &str = "dev.json";

/// The lock file in the data directory. A process locks it while updating the state file.
const LOCK: &str = "dev.lock";

/// The local cluster, as last stored.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct DevState {
    #[serde(skip)]
    pub(crate) data_dir: PathBuf,
    /// The brokers in the order of their IDs, which start at 1.
    pub(crate) nodes: Vec<DevNode>,
    /// Cut links, as pairs of source and destination.
    pub(crate) cuts: Vec<(u32, u32)>,
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct DevNode {
    pub(crate) id: u32,
    /// The gRPC address. Users and contexts refer to it, so a restart changes it only if another process has taken the
    /// port.
    pub(crate) address: SocketAddr,
    pub(crate) http_address: SocketAddr,
    /// The broker's most recently started process.
    #[serde(flatten)]
    pub(crate) process: Option<ServerProcess>,
}

impl DevState {
    /// The files in the data directory that do not belong to a broker.
    pub(crate) const FILES: [&str; 2] = [FILE, LOCK];

    /// Loads the cluster that was started last; `None` if there is none.
    pub(crate) fn load() -> Result<Option<Self>, CommandError> {
        let Some(pointer) = read::<Value>(&pointer_path()?)? else { return Ok(None) };
        let data_dir = pointer["data_dir"].as_str().map(PathBuf::from);
        data_dir.map_or(Ok(None), |data_dir| Self::load_from(&data_dir))
    }

    /// Loads the cluster in a data directory; `None` if there is none.
    pub(crate) fn load_from(data_dir: &Path) -> Result<Option<Self>, CommandError> {
        let state = read::<Self>(&data_dir.join(FILE))?;
        Ok(state.map(|state| Self { data_dir: data_dir.to_owned(), ..state }))
    }

    /// Loads the current state, changes it and stores it. A lock excludes changes by other processes.
    pub(crate) fn change(&mut self, change: impl FnOnce(&mut Self)) -> Result<(), CommandError> {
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
    pub(crate) fn store(&self) -> Result<(), CommandError> {
        state_file::write(&self.data_dir.join(FILE), json!(self).to_string().as_bytes())?;
        let pointer = json!({ "data_dir": self.data_dir.display().to_string() });
        state_file::write(&pointer_path()?, pointer.to_string().as_bytes())
    }

    pub(crate) fn node(&self, id: u32) -> Option<&DevNode> {
        self.nodes.iter().find(|node| node.id == id)
    }

    /// Returns the brokers whose processes run.
    pub(crate) fn running(&self) -> impl Iterator<Item = &DevNode> {
        self.nodes.iter().filter(|node| node.process.is_some_and(ServerProcess::is_alive))
    }

    /// Returns the addresses of the running brokers; `None` if none runs.
    pub(crate) fn bootstrap(&self) -> Option<String> {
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
        };
        let nodes = vec![node(1, Some(ServerProcess { pid: 12, started: 34 })), node(2, None)];
        let state = DevState { data_dir: PathBuf::new(), nodes, cuts: vec![(1, 2)] };
        assert_eq!(DevState::deserialize(json!(state)).unwrap(), state);
        assert!(DevState::deserialize(json!({ "nodes": [{}], "cuts": [] })).is_err());
    }
}
