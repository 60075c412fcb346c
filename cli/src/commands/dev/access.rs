//! How `tidelog dev` connects to its own brokers, which may require TLS and a login.

use std::io;
use std::time::Duration;

use tidelog_broker::access::read_secret_file;
use tidelog_broker::config::TlsMode;
use tidelog_client::{Client, ClientBuilder, Credentials, NewToken};
use tidelog_command::error::{CommandError, DevError};
use tidelog_command::session::connection::shares_broker;
use tidelog_command::session::dev_cluster::{DevNode, DevState, secrets};
use tidelog_command::session::sessions::{self, Destination};
use tidelog_command::session::{Cluster, Connection, state_file};
use tidelog_port::recovery;
use tokio::net::TcpStream;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);

/// Connects to one broker, with the first credentials that it accepts. All calls of the client go to that broker.
pub(super) async fn connect(state: &DevState, node: &DevNode) -> Result<Client, CommandError> {
    for credentials in candidates(state, node) {
        match builder(state, node).credentials(credentials).connect().await {
            Ok(client) => return Ok(client),
            // The next candidate may be valid, and an expired session must not lock the user out of an open cluster.
            Err(error) if CommandError::unauthenticated(&error).is_some() => {}
            Err(error) => return Err(CommandError::Connect { addresses: node.address.to_string(), error }),
        }
    }
    Err(DevError::NoLogin.into())
}

/// Creates the admin's token for a cluster with `--secure`, unless it exists.
pub(super) async fn create_admin_token(state: &DevState) -> Result<(), CommandError> {
    let path = secrets::token_path(&state.data_dir);
    let is_missing = state.settings().is_secure && !path.exists();
    let Some(password_file) = state.password_file().filter(|_| is_missing) else { return Ok(()) };
    let password = read_secret_file(&password_file).map_err(io::Error::other);
    let password = password.map_err(CommandError::at(&password_file))?;

    let node = state.running().next().ok_or(DevError::None)?;
    let connected = builder(state, node).credentials(Credentials::password("admin", password.expose())).connect().await;
    let client = connected.map_err(|error| {
        CommandError::unauthenticated(&error)
            .unwrap_or(CommandError::Connect { addresses: node.address.to_string(), error })
    })?;
    let token = NewToken { user: None, roles: Vec::new(), lifetime: None, description: "tidelog dev".to_owned() };
    let (token, _) = client.admin().create_token(token).await?;
    state_file::write_private(&path, format!("{}\n", token.expose()).as_bytes())
}

fn builder(state: &DevState, node: &DevNode) -> ClientBuilder {
    let address = node.address;
    let builder = Client::builder(address.to_string()).request_timeout(REQUEST_TIMEOUT);
    // The cluster secret verifies a broker, whichever certificate it shows to clients.
    match state.config().and_then(|config| secrets::cluster_secret(state, &config)) {
        Some(secret) => {
            let connect = recovery::connector(&secret);
            builder.connect_by(move |_| connect(address.to_string()))
        }
        None => builder.connect_by(move |_| async move {
            let stream = TcpStream::connect(address).await?;
            stream.set_nodelay(true).map(|()| stream)
        }),
    }
}

/// Lists the credentials to try: the admin's token of `--secure`, the token with which commands use this cluster, the
/// session of `tidelog login`, and none.
fn candidates(state: &DevState, node: &DevNode) -> Vec<Credentials> {
    let mut candidates = Vec::new();
    let token = secrets::token_path(&state.data_dir);
    if token.exists() {
        candidates.push(Credentials::token_file(token));
    }

    let local = state.bootstrap().unwrap_or_default();
    let in_use = Cluster::in_use().ok().filter(|cluster| shares_broker(&local, &cluster.addresses));
    let trust = in_use.and_then(|cluster| Connection::default().trust(&cluster).ok());
    candidates.extend(trust.filter(|trust| trust.has_token).map(|trust| trust.credentials));

    let is_encrypted = state.config().is_some_and(|config| config.tls != TlsMode::Off);
    let session = sessions::find(Destination { addresses: &node.address.to_string(), is_encrypted });
    candidates.extend(session.map(|token| Credentials::token(token.expose())));
    candidates.push(Credentials::default());
    candidates
}
