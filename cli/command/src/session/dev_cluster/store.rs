//! The object store that the brokers of the local cluster share.

use std::fs;
use std::path::{Path, PathBuf};

use super::variables::{self, Variables};
use crate::error::CommandError;
use crate::session::state_file;

const DIR: &str = "tier";

/// This file exists if [`DIR`] did not before the cluster. Otherwise that directory may hold other files.
const OWNED: &str = "tier.owned";

/// Returns the directory of the shared store, which is the default of `tier_url`.
pub(super) fn path(data_dir: &Path) -> PathBuf {
    data_dir.join(DIR)
}

/// Notes that the shared store belongs to the cluster, if a broker with these variables is about to create it.
pub(super) fn claim(data_dir: &Path, variables: &Variables) -> Result<(), CommandError> {
    let dir = path(data_dir);
    if variables.get(&variables::name_of("tier_url")).map(Path::new) == Some(&dir) && !dir.exists() {
        state_file::write(&data_dir.join(OWNED), b"")?;
    }
    Ok(())
}

/// Deletes the shared store, if it was created for this cluster.
pub fn purge(data_dir: &Path) -> Result<(), CommandError> {
    let owned = data_dir.join(OWNED);
    if owned.exists() {
        let dir = path(data_dir);
        state_file::if_exists(fs::remove_dir_all(&dir)).map_err(CommandError::at(&dir))?;
        state_file::remove(&owned)?;
    }
    Ok(())
}
