//! Changes to the data directory of a stopped broker.

use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use tidelog_log::LogIdentity;
use tidelog_log::environment::{Environment, RealEnvironment};
use tidelog_proto::ids::BrokerId;
use tidelog_raft::{DirectoryIdentity, Host, HostConfig, HostError, METADATA_LOG, Survey, blocking, lone_founder};

use crate::lifecycle::start_error::StartError;

/// Makes the broker that owns `data_dir` the only voter of the metadata group, and returns its ID. Use it after a
/// majority of the voters is permanently lost, or if the metadata or votes of the only broker are damaged. The broker
/// must be stopped. Metadata changes that had not reached this broker, or that follow damage, are lost. The lost voters
/// must never be started again.
///
/// # Errors
/// The directory is in use, does not belong to a broker, or its metadata cannot be read.
pub fn recover_metadata(data_dir: &Path) -> BoxFuture<'_, Result<BrokerId, StartError>> {
    async move {
        let environment: Arc<dyn Environment> = Arc::new(RealEnvironment::new());
        let identity = DirectoryIdentity::read(environment.as_ref(), data_dir);
        let identity = identity.map_err(|error| StartError::Host(HostError::Directory(error)))?;
        let broker_id = identity.ok_or_else(|| StartError::NotABroker { dir: data_dir.to_owned() })?.broker_id;
        let is_alone = lone_founder(&environment, data_dir).map_err(StartError::Host)?.is_some();
        let open = || Host::open(Arc::clone(&environment), data_dir, broker_id, HostConfig::default());
        let host = match open() {
            // A broker without its votes could vote twice, which matters only if there are others.
            Err(error @ HostError::Journal(_)) if error.is_lost() && is_alone => {
                tidelog_raft::discard_votes(environment.as_ref(), data_dir).and_then(|()| open())
            }
            opened => opened,
        }
        .map_err(StartError::Host)?;
        let recovered = recover(&host, is_alone).await;
        let stopped = blocking(move || host.shutdown()).await;
        recovered.map_err(StartError::Host)?;
        stopped.map_err(|_| StartError::Stopped)?.map_err(StartError::Host)?;
        Ok(broker_id)
    }
    .boxed()
}

async fn recover(host: &Host, is_alone: bool) -> Result<(), HostError> {
    let io_error = |log: LogIdentity, error| HostError::Io { path: log.dir(host.path()), error };
    if is_alone {
        for log in logs_in(host.path()).map_err(|error| HostError::Io { path: host.path().to_owned(), error })? {
            host.restore_vote(log).await.map_err(|error| io_error(log, error))?;
        }
    }
    if host.is_metadata_damaged().await? {
        host.salvage(METADATA_LOG, None, None).await.map_err(|error| io_error(METADATA_LOG, error))?;
    }
    host.recover_metadata().await
}

/// Lists the logs in a data directory.
fn logs_in(data_dir: &Path) -> io::Result<Vec<LogIdentity>> {
    let mut logs = Vec::new();
    for topic in fs::read_dir(data_dir)? {
        let topic = topic?.path();
        if LogIdentity::of_dir(&topic.join("0")).is_some() {
            for partition in fs::read_dir(topic)? {
                logs.extend(LogIdentity::of_dir(&partition?.path()));
            }
        }
    }
    Ok(logs)
}

/// Returns what is intact of the metadata in `data_dir`. Blocks on the disk.
///
/// # Errors
/// An I/O error, or a file of a later release.
pub fn survey_metadata(data_dir: &Path) -> io::Result<Survey> {
    let environment: Arc<dyn Environment> = Arc::new(RealEnvironment::new());
    tidelog_raft::survey(&environment, data_dir, METADATA_LOG)
}

/// Makes a copy of a broker's data directory part of a fork: a cluster that never talks to the brokers that it came
/// from. All copies need the same `name` and `owns_store`. Returns the broker's ID and the fork's. Blocks on the disk.
///
/// # Errors
/// The directory is in use, does not belong to a broker, or cannot be written.
pub fn fork_directory(data_dir: &Path, name: &str, owns_store: bool) -> Result<(BrokerId, u64), StartError> {
    let environment: Arc<dyn Environment> = Arc::new(RealEnvironment::new());
    let identity = tidelog_raft::fork_directory(&environment, data_dir, name, owns_store).map_err(StartError::Host)?;
    let identity = identity.ok_or_else(|| StartError::NotABroker { dir: data_dir.to_owned() })?;
    Ok((identity.broker_id, identity.fork.id().unwrap_or(0)))
}
