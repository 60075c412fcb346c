//! Keeps the [truncated records](truncated) of a replica for their week, after the replica is moved or rebuilt.

use tidelog_log::LogIdentity;
use tidelog_proto::ids::TopicId;

use super::old_replicas::or_none;
use super::{Host, HostError};
use crate::consensus::log_store::truncated;
use crate::snapshot::files::state_dir;
use crate::{ConfirmedTime, RunningTime};

/// In this folder of the data directory, the name of each file starts with `{topic_id}_{partition}_`.
const TRUNCATED_DIR: &str = "truncated";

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

    /// Deletes the detached records that were saved over a week ago, and returns the number of their files.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub async fn expire_truncated_records(&self, now: ConfirmedTime) -> Result<u64, HostError> {
        self.remove_old_detached(now.ms()).await
    }

    /// Like [`Host::expire_truncated_records`], but lost time does not count towards the week.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub async fn expire_aged_truncated_records(&self, now: &RunningTime) -> Result<u64, HostError> {
        self.remove_old_detached(truncated::counted_now_ms(now)).await
    }

    async fn remove_old_detached(&self, now_ms: i64) -> Result<u64, HostError> {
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
