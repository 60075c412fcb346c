//! Three servers of Tidelog or of a peer. They run through all rounds, so that JVMs keep their compiled code, and
//! append journals their size.

use std::path::Path;

use tempfile::TempDir;
use tidelog_benches::{Outcome, broker_process};
use tidelog_testkit::Process;

use super::disk::check_loaded;
use super::load::REPLICAS;
use crate::peers::{FIRST_CLUSTER_PORT, Peer};

/// Dropping a cluster kills its servers, and then deletes their files.
pub(super) struct Cluster {
    servers: Servers,
    _dir: TempDir,
}

enum Servers {
    Tidelog(tidelog_testkit::Cluster),
    Peer(Process),
}

impl Cluster {
    /// Starts brokers of the executable `program`, and preloads `library` into them.
    pub(super) fn of_tidelog(program: &Path, dir: &Path, library: Option<&Path>) -> Outcome<Self> {
        Self::start_tidelog(program, tempfile::tempdir_in(dir)?, library, None)
    }

    /// Does the same as [`Self::of_tidelog`], and gives the brokers a directory as their object store.
    pub(super) fn with_store(program: &Path, dir: &Path, library: Option<&Path>) -> Outcome<Self> {
        let dir = tempfile::tempdir_in(dir)?;
        let store = std::path::absolute(dir.path().join("store"))?;
        std::fs::create_dir(&store)?;
        Self::start_tidelog(program, dir, library, Some(&store))
    }

    fn start_tidelog(program: &Path, dir: TempDir, library: Option<&Path>, store: Option<&Path>) -> Outcome<Self> {
        let mut brokers = broker_process::prepare_cluster(program, dir.path(), REPLICAS.try_into()?);
        for broker in brokers.iter_mut() {
            if let Some(library) = library {
                broker.set_variable("LD_PRELOAD", library);
            }
            if let Some(store) = store {
                broker.set_variable("TIDELOG_TIER_URL", store);
            }
        }
        brokers.form()?;
        Self { servers: Servers::Tidelog(brokers), _dir: dir }.checked(library)
    }

    /// Starts the servers of `peer`, and preloads `library` into them.
    pub(super) fn of_peer(mut peer: Peer, dir: &Path, library: Option<&Path>) -> Outcome<Self> {
        let dir = tempfile::tempdir_in(dir)?;
        if let Some(library) = library {
            peer.set("LD_PRELOAD", library.display());
        }
        let servers = peer.start_cluster(dir.path(), FIRST_CLUSTER_PORT)?;
        Self { servers: Servers::Peer(servers), _dir: dir }.checked(library)
    }

    /// Returns the addresses of all servers, separated by commas.
    pub(super) fn bootstrap(&self) -> String {
        match &self.servers {
            Servers::Tidelog(brokers) => brokers.bootstrap(),
            Servers::Peer(_) => [0, 1, 2].map(|node| format!("127.0.0.1:{}", FIRST_CLUSTER_PORT + node)).join(","),
        }
    }

    pub(super) fn process_groups(&self) -> Vec<u32> {
        match &self.servers {
            Servers::Tidelog(brokers) => broker_process::process_ids(brokers),
            Servers::Peer(servers) => vec![servers.0.id()],
        }
    }

    fn checked(self, library: Option<&Path>) -> Outcome<Self> {
        if let Some(library) = library {
            self.process_groups().into_iter().try_for_each(|leader| check_loaded(library, leader))?;
        }
        Ok(self)
    }
}
