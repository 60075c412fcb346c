//! Stores the lost time, so that a broker knows after its start how long it was down.

use std::io;
use std::path::Path;

use tidelog_log::environment::{Environment, OpenMode, open_if_there};
use tidelog_log::small_file::{self, SmallFileError, SmallFileKind};

use super::{Host, HostError};
use crate::clock::{ClusterClock, LostTime};

const LOST_TIME_FILE: &str = "lost-time";

/// Release 0.4.0 wrote this file while it doubted a jump of the time.
const JUMP_FILE: &str = "clock-jump";

impl Host {
    /// Stores the lost time, and until when the cluster has run. Does nothing until the time is confirmed.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub async fn store_lost_time(&self) -> Result<(), HostError> {
        let clock = self.peers().clock();
        if clock.confirmed().is_none() {
            return Ok(());
        }
        let payload = clock.lost_time().encode();
        self.in_dir(self.path().to_owned(), move |environment, dir| {
            small_file::write(environment, &dir.join(LOST_TIME_FILE), SmallFileKind::LostTime, &payload)
        })
        .await
    }

    /// The former name of [`Host::store_lost_time`].
    ///
    /// # Errors
    /// Fails on an I/O error.
    #[deprecated(since = "0.5.0", note = "use `store_lost_time`")]
    pub async fn store_clock_jump(&self) -> Result<(), HostError> {
        self.store_lost_time().await
    }
}

/// Passes the list of the previous run to the clock. A damaged file counts as a list that knows nothing, which only
/// keeps records longer.
pub(super) fn recall_lost_time(environment: &dyn Environment, dir: &Path, clock: &ClusterClock) -> io::Result<()> {
    let stored = match small_file::read(environment, &dir.join(LOST_TIME_FILE), SmallFileKind::LostTime) {
        Ok(Some(payload)) => Some(LostTime::decode(&payload).unwrap_or_default()),
        Ok(None) => open_if_there(environment, &dir.join(JUMP_FILE), OpenMode::Read)?.map(|_| LostTime::default()),
        Err(SmallFileError::Io { error, .. }) => return Err(error),
        Err(error) => {
            tracing::warn!(%error, "list of lost time is damaged: ages start again, unless another broker knows them");
            Some(LostTime::default())
        }
    };
    clock.recall(stored);
    Ok(())
}
