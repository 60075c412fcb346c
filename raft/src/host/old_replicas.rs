//! The data that a broker sets aside instead of deleting it: replaced replicas, superseded metadata, truncated records.
//!
//! The files of a replaced replica move to `{partition}.damaged`, then `{partition}.damaged-2`, and so on. They may
//! hold the last copy of some records. So a broker deletes them only if a marker names the replica that supersedes
//! them. All others stay until an operator deletes them or their topic.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tidelog_log::environment::{Environment, OpenMode, Shortage};
use tidelog_log::{LogIdentity, SegmentName};
use tidelog_proto::ids::TopicId;
use tidelog_state::ReplicaId;
use tidelog_state::metadata::METADATA_LOG;

use super::{Host, HostError, remove_directory};
use crate::RunningTime;
use crate::consensus::log_store::truncated;
use crate::directory::DirectoryIdentity;
use crate::metadata_group::MetadataGroup;
use crate::snapshot::files::state_dir;
use crate::tasks::blocking;

/// How many old replicas of one partition a broker keeps. A further rebuild waits until one is deleted.
const OLD_REPLICAS_MAX: u32 = 8;

/// An empty file that marks a log with committed entries that its leader lacks.
const CONFLICT: &str = "conflict";

/// The name of an empty file, before the incarnation of the replica that supersedes the log once it has caught up.
const SUPERSEDED_BY: &str = "superseded-by-";

/// An empty file in the data directory. While it exists, a start sets the metadata log aside.
const SUPERSEDED_METADATA_FILE: &str = "metadata-superseded";

/// In this folder of the data directory, the name of each file starts with `{topic_id}_{partition}_`.
const TRUNCATED_DIR: &str = "truncated";

/// The files of a replica that was replaced.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct OldReplica {
    /// The partition.
    pub identity: LogIdentity,
    /// The directory of the files.
    pub dir: PathBuf,
    /// Whether they have committed entries that the partition has lost.
    pub has_conflict: bool,
    /// The incarnation of the replica that has all their committed records once it has caught up, if that is certain.
    pub superseded_by: Option<u32>,
}

impl Host {
    /// Records durably that a replica has committed entries that its leader lacks, so that a rebuild keeps its files.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub async fn mark_conflict(&self, identity: LogIdentity) -> Result<(), HostError> {
        self.in_dir(identity.dir(self.path()), |environment, dir| mark(environment, dir, CONFLICT)).await
    }

    /// Sets the files of a closed replica aside, and deletes the rest of its state, so that it can be rebuilt. Returns
    /// their new directory.
    ///
    /// # Errors
    /// Fails if a file cannot be moved or the journal has failed.
    pub async fn quarantine(&self, identity: LogIdentity) -> Result<PathBuf, HostError> {
        self.quarantine_until(identity, None).await
    }

    /// Like [`Host::quarantine`]. Unless they are in conflict, the files may be deleted once `successor` has caught up.
    ///
    /// # Errors
    /// See [`Host::quarantine`].
    pub async fn quarantine_until(
        &self,
        identity: LogIdentity,
        successor: Option<ReplicaId>,
    ) -> Result<PathBuf, HostError> {
        let dir = identity.dir(self.path());
        let append_journal = self.append_journal().clone();
        let aside = self.in_dir(dir, move |environment, dir| {
            match append_journal.complete(identity) {
                Ok(()) => {}
                Err(error) if error.kind() == io::ErrorKind::StorageFull || Shortage::of(&error).is_some() => {
                    return Err(error);
                }
                // A segment that cannot be written is a reason for a rebuild, and must not prevent it.
                Err(error) => {
                    tracing::warn!(partition = %identity, %error, "old replica is set aside without its newest entries");
                }
            }
            set_aside(environment, dir, successor)
        });
        let aside = aside.await?;
        self.remove_group(identity).await?;
        Ok(aside)
    }

    /// Checks whether this broker has segments of a partition, apart from old replicas.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub async fn has_log(&self, identity: LogIdentity) -> Result<bool, HostError> {
        let files = self.in_dir(identity.dir(self.path()), |environment, dir| or_none(environment.list_files(dir)));
        Ok(files.await?.iter().any(|file| SegmentName::parse_log(file).is_some()))
    }

    /// Lists the old replicas of some partitions.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub async fn old_replicas(&self, partitions: Vec<LogIdentity>) -> Result<Vec<OldReplica>, HostError> {
        self.in_dir(self.path().to_owned(), move |environment, data_dir| {
            let mut found = Vec::new();
            for identity in partitions {
                for dir in aside_dirs(&identity.dir(data_dir)) {
                    let files = or_none(environment.list_files(&dir))?;
                    let has_conflict = files.iter().any(|file| file == CONFLICT);
                    let superseded_by = files.iter().find_map(|file| file.strip_prefix(SUPERSEDED_BY)?.parse().ok());
                    found.extend((!files.is_empty()).then_some(OldReplica {
                        identity,
                        dir,
                        has_conflict,
                        superseded_by,
                    }));
                }
            }
            Ok(found)
        })
        .await
    }

    /// Deletes the files of an old replica.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub async fn remove_old_replica(&self, old: &OldReplica) -> Result<(), HostError> {
        self.in_dir(old.dir.clone(), remove_directory).await
    }

    /// Deletes all old replicas of a partition.
    pub(super) async fn remove_old_replicas(&self, identity: LogIdentity) -> Result<(), HostError> {
        self.in_dir(identity.dir(self.path()), |environment, dir| {
            aside_dirs(dir).try_for_each(|aside| remove_directory(environment, &aside))
        })
        .await
    }

    pub(super) async fn in_dir<T: Send + 'static>(
        &self,
        path: PathBuf,
        work: impl FnOnce(&dyn Environment, &Path) -> io::Result<T> + Send + 'static,
    ) -> Result<T, HostError> {
        let environment = Arc::clone(&self.environment);
        let dir = path.clone();
        blocking(move || work(environment.as_ref(), &dir))
            .await
            .flatten()
            .map_err(|error| HostError::Io { path, error })
    }
}

// Lets a broker rejoin with its partitions, after a forced recovery has given up metadata that it had committed.
//
// Its replica is only a learner of the recovered group, so it may start again with an empty log. That takes a restart,
// because the rest of the broker relies on metadata that never go back.
impl Host {
    /// Makes the next start copy the metadata from the cluster, if a forced recovery has superseded those of `group`.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub async fn note_superseded_metadata(&self, group: &MetadataGroup) -> Result<(), HostError> {
        if !group.is_superseded() {
            return Ok(());
        }
        // A founder with an empty log would create the cluster a second time.
        let identity = DirectoryIdentity { is_founder: false, ..self.me.identity };
        self.in_dir(self.path().to_owned(), move |environment, dir| {
            identity.write(environment, dir)?;
            mark(environment, dir, SUPERSEDED_METADATA_FILE)
        })
        .await
    }

    /// Sets the metadata log aside, if it is superseded. Idempotent.
    pub(super) async fn set_superseded_metadata_aside(&self) -> Result<(), HostError> {
        if self.has_superseded_metadata().await? {
            let dir = self.quarantine(METADATA_LOG).await?;
            tracing::warn!(dir = %dir.display(), "superseded metadata set aside, copying those of the cluster");
            self.keep_metadata().await?;
        }
        Ok(())
    }

    /// Makes later starts keep the metadata log.
    pub(super) async fn keep_metadata(&self) -> Result<(), HostError> {
        if !self.has_superseded_metadata().await? {
            return Ok(());
        }
        self.in_dir(self.path().to_owned(), |environment, dir| {
            environment.remove_file(&dir.join(SUPERSEDED_METADATA_FILE))?;
            environment.sync_dir(dir)
        })
        .await
    }

    async fn has_superseded_metadata(&self) -> Result<bool, HostError> {
        self.in_dir(self.path().to_owned(), |environment, dir| {
            Ok(environment.list_files(dir)?.iter().any(|file| file == SUPERSEDED_METADATA_FILE))
        })
        .await
    }
}

// Keeps the truncated records of a replica for their week, after the replica is moved or rebuilt.
impl Host {
    /// Checks whether a replica has saved records that it had to truncate.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub async fn has_truncated_records(&self, identity: LogIdentity) -> Result<bool, HostError> {
        let dir = state_dir(&identity.dir(self.path()));
        self.in_dir(dir, |environment, dir| Ok(!or_none(truncated::list(environment, dir))?.is_empty())).await
    }

    /// Moves those records out of a closed replica, durably.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub async fn detach_truncated_records(&self, identity: LogIdentity) -> Result<(), HostError> {
        self.in_dir(self.path().to_owned(), move |environment, data_dir| {
            let from = state_dir(&identity.dir(data_dir));
            let to = data_dir.join(TRUNCATED_DIR);
            for name in or_none(truncated::list(environment, &from))? {
                environment.create_dir_all(&to)?;
                environment.sync_dir(data_dir)?;
                let detached = format!("{}_{}_{name}", identity.topic_id, identity.partition);
                environment.rename(&from.join(name), &to.join(detached))?;
                environment.sync_dir(&to)?;
            }
            Ok(())
        })
        .await
    }

    /// Deletes the detached records that were saved over a week ago, and returns the number of their files. Lost time
    /// does not count towards the week.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub async fn expire_truncated_records(&self, now: &RunningTime) -> Result<u64, HostError> {
        let now_ms = truncated::counted_now_ms(now);
        let is_old = move |name: &str| name.rsplit_once('_').is_some_and(|(_, name)| truncated::is_old(name, now_ms));
        self.remove_detached(is_old).await
    }

    pub(super) async fn remove_truncated_records(&self, topic_id: TopicId) -> Result<(), HostError> {
        self.remove_detached(move |name| name.starts_with(&topic_id.to_string())).await.map(drop)
    }

    async fn remove_detached(&self, is_due: impl Fn(&str) -> bool + Send + 'static) -> Result<u64, HostError> {
        self.in_dir(self.path().join(TRUNCATED_DIR), move |environment, dir| {
            let mut names = or_none(truncated::list(environment, dir))?;
            names.retain(|name| is_due(name));
            names.iter().try_for_each(|name| environment.remove_file(&dir.join(name)))?;
            Ok(names.len() as u64)
        })
        .await
    }
}

/// Moves a log to the first free directory. After an interruption, the rest of its files go to the next one.
fn set_aside(environment: &dyn Environment, dir: &Path, successor: Option<ReplicaId>) -> io::Result<PathBuf> {
    let is_free = |aside: &PathBuf| or_none(environment.list_files(aside)).is_ok_and(|files| files.is_empty());
    let aside = aside_dirs(dir).find(is_free);
    let aside = aside.ok_or_else(|| io::Error::other("too many old replicas are kept; delete one of *.damaged*"))?;
    let mut files = or_none(environment.list_files(dir))?;
    if !files.iter().any(|file| SegmentName::parse_log(file).is_some()) {
        return Ok(aside);
    }
    environment.create_dir_all(&aside)?;
    if files.iter().any(|file| file == CONFLICT) {
        mark(environment, &aside, CONFLICT)?;
        files.retain(|file| file != CONFLICT);
    } else if let Some(successor) = successor {
        mark(environment, &aside, &format!("{SUPERSEDED_BY}{}", successor.incarnation()))?;
    }
    for file in or_none(truncated::list(environment, &state_dir(dir)))? {
        environment.rename(&state_dir(dir).join(&file), &aside.join(&file))?;
    }
    files.iter().try_for_each(|file| environment.rename(&dir.join(file), &aside.join(file)))?;
    environment.sync_dir(&aside)?;
    environment.sync_dir(dir)?;
    Ok(aside)
}

fn aside_dirs(dir: &Path) -> impl Iterator<Item = PathBuf> {
    (1..=OLD_REPLICAS_MAX).map(|number| match number {
        1 => dir.with_extension("damaged"),
        _ => dir.with_extension(format!("damaged-{number}")),
    })
}

pub(super) fn mark(environment: &dyn Environment, dir: &Path, name: &str) -> io::Result<()> {
    environment.open_file(&dir.join(name), OpenMode::CreateEmpty)?.sync_data()?;
    environment.sync_dir(dir)
}

/// Treats a missing directory as an empty one.
pub(super) fn or_none(files: io::Result<Vec<String>>) -> io::Result<Vec<String>> {
    match files {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        files => files,
    }
}
