//! The files of a local cluster with logins or TLS: the cluster secret, the CA certificate, and the admin's password
//! and token.

use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use tidelog_broker::access::ClusterSecret;
use tidelog_broker::config::{BrokerConfig, TlsMode};
use tidelog_port::tls::authority_pem;
use tidelog_proto::security::crypto::random;

use super::{DevState, process};
use crate::error::{CommandError, SecurityError};
use crate::session::state_file;

/// Returns the path of the admin's password.
pub(crate) fn password_path(data_dir: &Path) -> PathBuf {
    data_dir.join("dev-admin.password")
}

/// Returns the path of the admin's API token.
pub fn token_path(data_dir: &Path) -> PathBuf {
    data_dir.join("dev-admin.token")
}

/// Returns the path of the CA certificate with which clients verify the brokers.
pub fn ca_path(data_dir: &Path) -> PathBuf {
    data_dir.join("dev-ca.pem")
}

/// Checks whether this CPU can run TLS.
pub(crate) fn is_tls_supported() -> bool {
    authority_pem(&ClusterSecret::generate()).is_ok()
}

/// Returns the secret of the cluster; `None` if no broker has one.
pub fn cluster_secret(state: &DevState, config: &BrokerConfig) -> Option<ClusterSecret> {
    if let Some(file) = &config.cluster_secret_file {
        return ClusterSecret::read(&state.settings().resolve(file)).ok();
    }
    state.nodes.iter().find_map(|node| ClusterSecret::read(&secret_path(state, node.id)).ok())
}

/// Writes the files that broker `id` needs for its configs, unless they exist.
pub(super) fn provide(state: &DevState, id: u32, config: &BrokerConfig) -> Result<(), CommandError> {
    let password = password_path(&state.data_dir);
    if config.admin_password_file.as_ref() == Some(&password) && !password.exists() {
        // The `p` keeps the password from starting with a dash, which other programs would take for a flag.
        state_file::write_private(&password, format!("p{}\n", BASE64.encode(random::<18>())).as_bytes())?;
    }

    let has_own_file = config.cluster_secret_file.is_some();
    let needs_secret = config.tls != TlsMode::Off || config.admin_password_file.is_some();
    let generated = || (needs_secret && !has_own_file).then(ClusterSecret::generate);
    let Some(secret) = cluster_secret(state, config).or_else(generated) else { return Ok(()) };
    let path = secret_path(state, id);
    if !has_own_file && !path.exists() {
        state_file::write_private(&path, secret.text().expose().as_bytes())?;
    }

    if config.tls != TlsMode::Off {
        let pem = authority_pem(&secret).map_err(SecurityError::Authority)?;
        state_file::write(&ca_path(&state.data_dir), pem.as_bytes())?;
    }
    Ok(())
}

/// Deletes the password, the token and the CA certificate.
pub fn purge(data_dir: &Path) -> Result<(), CommandError> {
    [password_path, token_path, ca_path].into_iter().try_for_each(|path| state_file::remove(&path(data_dir)))
}

fn secret_path(state: &DevState, id: u32) -> PathBuf {
    process::data_dir(&state.data_dir, id).join(ClusterSecret::FILE)
}
