//! The object store that the brokers of the local cluster share.

use std::path::Path;
use std::process::Command;
use std::{env, fs};

use tidelog_server::config::Settings;

use crate::error::CommandError;
use crate::session::state_file;

const DIR: &str = "tier";

/// This file exists if [`DIR`] did not before the cluster. Otherwise that directory may hold other files.
const OWNED: &str = "tier.owned";

const VARIABLE: &str = "TIDELOG_TIER_URL";

/// Gives a broker the shared store, unless the user has set `tier_url`.
pub(super) fn provide(data_dir: &Path, broker: &mut Command) -> Result<(), CommandError> {
    if env::var_os(VARIABLE).is_some() || is_in_config_file() {
        return Ok(());
    }
    let dir = data_dir.join(DIR);
    if !dir.exists() {
        state_file::write(&data_dir.join(OWNED), b"")?;
    }
    broker.env(VARIABLE, dir);
    Ok(())
}

/// Deletes the shared store, if it was created for this cluster.
pub(crate) fn purge(data_dir: &Path) -> Result<(), CommandError> {
    let owned = data_dir.join(OWNED);
    if owned.exists() {
        let dir = data_dir.join(DIR);
        state_file::if_exists(fs::remove_dir_all(&dir)).map_err(CommandError::at(&dir))?;
        state_file::remove(&owned)?;
    }
    Ok(())
}

/// Checks whether the brokers' config file sets `tier_url`. The broker itself reports an invalid file.
fn is_in_config_file() -> bool {
    let Some(Ok(bytes)) = env::var_os("TIDELOG_CONFIG").map(fs::read) else { return false };
    let mut settings = Settings::default();
    settings.read_file_bytes("", &bytes).is_ok() && settings.has_tier_url()
}
