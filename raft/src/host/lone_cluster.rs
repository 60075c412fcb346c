//! A broker that is started without its peers creates a cluster of its own. This module lets it discard that cluster,
//! as long as the cluster is empty.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tidelog_log::environment::Environment;
use tidelog_state::metadata::{Address, METADATA_LOG};
use tokio::time::timeout;

use super::{Host, HostError};
use crate::directory::{DirectoryError, DirectoryIdentity};
use crate::metadata_group::MetadataGroup;
use crate::peers::AddressBook;
use crate::tasks::blocking;

/// How long to wait for a lone broker to become the leader of its metadata group.
const LEAD_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the identity of the data directory if its broker created the cluster and has never had peers; otherwise
/// `None`.
///
/// # Errors
/// Fails if the directory cannot be read or its identity is damaged.
pub fn lone_founder(environment: &Arc<dyn Environment>, dir: &Path) -> Result<Option<DirectoryIdentity>, HostError> {
    let identity = DirectoryIdentity::read(environment.as_ref(), dir).map_err(HostError::Directory)?;
    let Some(identity) = identity.filter(|identity| identity.is_founder) else { return Ok(None) };
    let known = AddressBook::open(Arc::clone(environment), dir, BTreeMap::new());
    let known = known.map_err(|error| HostError::Directory(DirectoryError::File(error)))?.all();
    Ok(Some(identity).filter(|identity| known.keys().all(|broker| *broker == identity.broker_id)))
}

/// Returns the address that the broker of a data directory has last advertised, if the directory records it.
#[must_use]
pub fn advertised_address(environment: &Arc<dyn Environment>, dir: &Path) -> Option<Address> {
    let identity = DirectoryIdentity::read(environment.as_ref(), dir).ok()??;
    AddressBook::open(Arc::clone(environment), dir, BTreeMap::new()).ok()?.all().get(&identity.broker_id).cloned()
}

impl Host {
    /// Deletes the cluster that this broker created, provided that the cluster has no other broker, and was never
    /// used. No replica may be open during the call.
    ///
    /// Returns `true` if the cluster was deleted. The data directory is then uninitialized again and must be reopened.
    ///
    /// # Errors
    /// Fails if the metadata cannot be read or a file cannot be removed.
    pub fn leave_empty_cluster(&self) -> BoxFuture<'_, Result<bool, HostError>> {
        async move {
            let metadata = self.open_metadata().await?;
            let is_empty = holds_nothing(&metadata).await;
            let audit_logs: Vec<_> = metadata.state().borrow().replicas_on(self.me().identity.broker_id).collect();
            let io_error = |error| HostError::Io { path: self.dir.path().to_owned(), error };
            metadata.close().await.map_err(io_error)?;
            if !is_empty {
                return Ok(false);
            }
            for (log, _) in audit_logs {
                self.remove_group(log).await?;
            }
            // Remove the identity last. After a crash before that step, the broker restarts with the same cluster ID
            // and no metadata.
            self.remove_group(METADATA_LOG).await?;
            let (environment, dir) = (Arc::clone(&self.environment), self.dir.path().to_owned());
            let forget = move || -> io::Result<()> {
                AddressBook::remove(environment.as_ref(), &dir)?;
                DirectoryIdentity::remove(environment.as_ref(), &dir)
            };
            blocking(forget).await.and_then(|outcome| outcome).map_err(io_error)?;
            Ok(true)
        }
        .boxed()
    }
}

/// Checks whether a single-broker cluster is empty; `false` if this cannot be determined.
async fn holds_nothing(metadata: &MetadataGroup) -> bool {
    let mut leadership = metadata.leadership();
    let led = timeout(LEAD_TIMEOUT, leadership.wait_for(|leadership| leadership.is_serving)).await;
    let is_led = matches!(led, Ok(Ok(_)));
    drop(led);
    // The barrier waits until every committed command is applied.
    let is_current = is_led && metadata.read_barrier().await.is_ok();
    is_current && metadata.state().borrow().holds_nothing()
}
