//! Sets up a broker's security before it opens its data directory.
//!
//! | The cluster secret comes from | if |
//! |---|---|
//! | `cluster_secret_file` | that config is set |
//! | `cluster.key` in the data directory | it exists |
//! | another broker | `join_token_file` is set |
//! | a random source | the broker is alone, and needs it for TLS or logins |
//!
//! An open cluster without TLS has no secret.

use std::io;
use std::path::Path;
use std::sync::Arc;

use tidelog_broker::access::gate::Requirement;
use tidelog_broker::access::jwt::JwtIssuers;
use tidelog_broker::access::tokens::JoinToken;
use tidelog_broker::access::{ClusterSecret, read_secret_file};
use tidelog_broker::config::{BrokerConfig, TlsMode};
use tidelog_broker::data_plane::DataPlane;
use tidelog_broker::security::files::Files;
use tidelog_grpc::dial;
use tidelog_grpc::dial::start_error::SecurityStartError;
use tidelog_grpc::founding::{self, Role};
use tidelog_log::environment::{Environment, RealEnvironment};
use tidelog_port::platform::Port;
use tidelog_port::tls::acceptor::Acceptor;
use tidelog_port::tls::authority::authorities;
use tidelog_port::tls::dialer::Dialer;
use tidelog_port::tls::provider::provider;
use tidelog_proto::security::SecretFileError;
use tidelog_proto::security::scram::Verifier;
use tidelog_raft::metadata::Address;
use tidelog_raft::peers::Connector;
use tidelog_raft::{DirectoryIdentity, lone_founder};
use tokio::time::Instant;

use super::{joining, upkeep};

/// What the rest of the start needs.
pub(crate) struct Prepared {
    /// Opens authenticated connections to other brokers.
    pub(crate) connector: Connector,
    pub(crate) dialer: Dialer,
    /// Accepts TLS on the ports; `None` if TLS is off.
    pub(crate) tls: Option<Arc<Acceptor>>,
    /// The verifiers of the first admin, if this broker has yet to create it.
    pub(crate) first_admin: Option<Vec<Verifier>>,
    /// Whether this start creates the cluster.
    pub(crate) is_founder: bool,
}

/// Loads the certificates, and the secret into the data plane. `connector` opens connections without TLS. A new broker
/// waits without a timeout if it has a join token, or if `join` names it; in the second case, it serves `port` meanwhile.
pub(crate) async fn prepare(
    plane: &Arc<DataPlane>,
    environment: &Arc<dyn Environment>,
    connector: Connector,
    advertised: &Address,
    port: Arc<dyn Port>,
) -> Result<Prepared, SecurityStartError> {
    let (config, gate) = (&plane.config, &plane.gate);
    let files = Files { environment: Arc::clone(environment), dir: config.data_dir.clone() };
    joining::leave_for_token(config, &files).await?;
    let is_new = matches!(DirectoryIdentity::read(environment.as_ref(), &files.dir), Ok(None));
    let mut secret = config
        .cluster_secret_file
        .as_deref()
        .map_or_else(|| files.secret(), |file| Ok(Some(ClusterSecret::read(file)?)))?;
    let is_founder = if is_new && config.join.contains(advertised) && config.join_token_file.is_none() {
        let requires_logins = admin_password_file(config).is_some();
        let (dialer, tls) = set_up_tls(plane, secret.as_ref(), advertised)?;
        let plain_or_tls = dial::over(&dialer, connector.clone());
        let role = founding::decide(port, plane, tls, &plain_or_tls, advertised, requires_logins).await;
        // The others could not join a cluster with a secret that this broker has drawn.
        if role == Role::Founder && requires_logins && secret.is_none() && config.join.len() > 1 {
            return Err(SecurityStartError::NoSecret(
                "logins need the cluster secret, and this broker has none".into(),
            ));
        }
        role == Role::Founder
    } else {
        is_new && config.join.is_empty()
    };

    let (remembered, was_founding) = files.requirement()?;
    let first_admin = match admin_password_file(config) {
        Some(file) if is_founder || was_founding => Some(first_admin(file)?),
        Some(_) => {
            tracing::info!("admin_password_file is ignored: it applies only when a broker creates a cluster");
            None
        }
        None if was_founding => return Err(SecurityStartError::NoAdminPassword { dir: files.dir }),
        None => None,
    };
    let requirement = if first_admin.is_some() { Requirement::Login } else { remembered };
    gate.remember(requirement);

    if secret.is_some() && config.join_token_file.is_some() {
        tracing::info!("join_token_file is ignored, because this broker already has a cluster secret");
    }
    if let (None, Some(file)) = (&secret, &config.join_token_file) {
        let redeemed = dial::redeem(config, &connector, advertised, &read_secret_file(file)?).await?;
        files.write_secret(secret.insert(redeemed))?;
    }
    if secret.is_none() && (config.tls != TlsMode::Off || requirement != Requirement::Nothing) {
        let is_alone = config.join.is_empty() && matches!(lone_founder(environment, &files.dir), Ok(Some(_)));
        if !is_founder && !is_alone {
            let what = if requirement == Requirement::Nothing { "TLS needs" } else { "this cluster requires" };
            return Err(SecurityStartError::NoSecret(format!("{what} the cluster secret, and this broker has none")));
        }
        files.write_secret(secret.insert(ClusterSecret::generate()))?;
    }
    if first_admin.is_some() {
        // Written before the directory gets its identity, so that a crash cannot leave an open cluster behind.
        files.write_founding()?;
    }
    let (dialer, tls) = set_up_tls(plane, secret.as_ref(), advertised)?;
    if let Some(secret) = secret {
        drop(gate.secret.set(secret));
    }
    read_jwt_keys(&gate.jwt).await?;
    let connector = dial::authenticating(gate, dial::over(&dialer, connector));
    if gate.secret.get().is_some() && joining::stray(config, &files).is_some() {
        let others: Vec<Address> = config.join.iter().filter(|address| *address != advertised).cloned().collect();
        joining::compare_secrets(&others, &dialer, &connector).await?;
    }
    Ok(Prepared { connector, dialer, tls, first_admin, is_founder })
}

/// Returns how to call other brokers, and how to accept TLS if that is configured.
fn set_up_tls(
    plane: &DataPlane,
    secret: Option<&ClusterSecret>,
    advertised: &Address,
) -> Result<(Dialer, Option<Arc<Acceptor>>), SecurityStartError> {
    let config = &plane.config;
    if config.tls == TlsMode::Off {
        return Ok((Dialer::PLAIN, None));
    }
    let lacking = || SecurityStartError::NoSecret("TLS needs the cluster secret, and this broker has none".to_owned());
    let secret = secret.ok_or_else(lacking)?;
    let acceptor = Acceptor::new(config, secret, advertised.host())?;
    Ok((Dialer::new(config.tls, authorities(secret)?)?, Some(Arc::new(acceptor))))
}

/// Returns the file with the password of the first admin. The image always names one, so with `dev` it may be missing.
pub(crate) fn admin_password_file(config: &BrokerConfig) -> Option<&Path> {
    let is_waived = |file: &Path| config.dev && file.try_exists().is_ok_and(|exists| !exists);
    config.admin_password_file.as_deref().filter(|file| !is_waived(file))
}

fn first_admin(password_file: &Path) -> Result<Vec<Verifier>, SecurityStartError> {
    match read_secret_file(password_file) {
        Ok(password) => Ok(Verifier::all_of(&password)?),
        Err(SecretFileError::Io { path, error }) if error.kind() == io::ErrorKind::NotFound => {
            Err(SecurityStartError::NoPasswordFile { path, error })
        }
        Err(error) => Err(error.into()),
    }
}

/// Reads the files that the configs name, as the next start would, and changes nothing. Blocks on the disk.
///
/// # Errors
/// A file cannot be used.
pub async fn check_files(config: &BrokerConfig) -> Result<(), SecurityStartError> {
    let files = Files { environment: Arc::new(RealEnvironment::new()), dir: config.data_dir.clone() };
    let is_new = matches!(DirectoryIdentity::read(files.environment.as_ref(), &files.dir), Ok(None));
    if let Some(file) = admin_password_file(config).filter(|_| is_new && config.join.is_empty()) {
        first_admin(file)?;
    }
    // An account other than the broker's cannot read the data directory.
    let has_secret = match &config.cluster_secret_file {
        Some(file) => ClusterSecret::read(file).map(|_| true)?,
        None => !matches!(files.secret(), Ok(None)),
    };
    if let Some(file) = config.join_token_file.as_ref().filter(|_| !has_secret) {
        let malformed = || SecurityStartError::JoinToken("this is not the output of tidelog cluster join-token".into());
        JoinToken::read(&read_secret_file(file)?).ok_or_else(malformed)?;
    }
    if let Some(file) = &config.alert_webhook_token_file {
        read_secret_file(file)?;
    }
    if config.tls != TlsMode::Off {
        Acceptor::new(&Arc::new(config.clone()), &ClusterSecret::generate(), "localhost")?;
    }
    read_jwt_keys(&JwtIssuers::new(config)).await
}

async fn read_jwt_keys(issuers: &JwtIssuers) -> Result<(), SecurityStartError> {
    for (issuer, keys) in issuers.all() {
        // An issuer that is offline must not keep the broker from starting, but a wrong file must.
        if upkeep::is_url(&issuer.keys) {
            provider()?;
        } else {
            let began_at = Instant::now();
            let unread = |error| SecurityStartError::JwtKeys(format!("{}: {error}", issuer.config_key("keys")));
            keys.replace(upkeep::fetch_jwt_keys(&issuer.keys).await, began_at).map_err(unread)?;
        }
    }
    Ok(())
}
