//! The commands of `tidelog cluster` that secure it: its secret, its certificate authority and its access mode.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use futures_util::future::join_all;
use serde_json::json;
use tidelog_broker::access::ClusterSecret;
use tidelog_client::{AccessMode, BrokerId, UnauthorizedCaller};
use tidelog_command::error::{CommandError, SecurityError};
use tidelog_command::flags::values;
use tidelog_command::options::{Options, Outcome};
use tidelog_command::session::{Connection, running, state_file};
use tidelog_command::terminal::{Table, note, or_dash};
use tidelog_port::recovery;
use tidelog_port::tls::authority_pem;
use tidelog_proto::text::Timestamp;
use tidelog_records::RunError;

use super::token::hand_over;

#[derive(Clone, Debug, Subcommand)]
pub enum AccessCommand {
    /// Manage the secret that all brokers share.
    #[command(subcommand)]
    Secret(SecretCommand),
    /// Require brokers to prove to each other that they know the cluster secret. All brokers must be online.
    #[command(after_help = "Example:
  tidelog cluster secure")]
    Secure {
        /// Accept other brokers without the secret again.
        #[arg(long)]
        off: bool,
        #[command(flatten)]
        connection: Connection,
    },
    /// Refuse clients that are not logged in, and enforce the rules. Log in as an admin first.
    ///
    /// This also does what `tidelog cluster secure` does. It takes effect at once, also for open streams.
    #[command(after_help = "Examples:
  tidelog cluster require-login --dry-run
  tidelog cluster require-login")]
    RequireLogin {
        /// Refuse nothing, but record what would be refused. `tidelog cluster logins` lists it.
        #[arg(long, conflicts_with = "off")]
        dry_run: bool,
        /// Allow every client to do everything again.
        #[arg(long)]
        off: bool,
        #[command(flatten)]
        connection: Connection,
    },
    /// Show the access mode, and list the clients that a required login would refuse.
    Logins(Connection),
    /// Create a token with which one new broker gets the cluster secret.
    #[command(after_help = "Example:
  tidelog cluster join-token --node-id 4 --out join.token
  tidelog serve --node-id 4 --data-dir DIR --join BROKER1:7420 \\
    --join-token-file join.token")]
    JoinToken {
        /// ID of the broker that may use the token [default: the first that presents it].
        #[arg(long, value_name = "N")]
        node_id: Option<u32>,
        /// How long the token is valid [default: 1h].
        #[arg(long, value_name = "DURATION", value_parser = values::seconds)]
        ttl: Option<Duration>,
        /// Write the token to this file, which only you can read, instead of printing it.
        #[arg(long, value_name = "FILE", value_parser = values::path())]
        out: Option<PathBuf>,
        #[command(flatten)]
        connection: Connection,
    },
    /// Print the certificate with which clients verify brokers that issue their own. Run it on a broker's machine.
    #[command(after_help = "Example:
  tidelog cluster ca --data-dir /var/lib/tidelog > ca.pem")]
    Ca {
        #[command(flatten)]
        location: SecretLocation,
        /// Write the certificate to this file, instead of printing it.
        #[arg(long, value_name = "FILE", value_parser = values::path())]
        out: Option<PathBuf>,
    },
}

#[derive(Clone, Debug, Subcommand)]
pub enum SecretCommand {
    /// Create a new secret. Copy its file into the data directory of every broker, as cluster.key.
    #[command(after_help = "Example:
  tidelog cluster secret create --out cluster.key")]
    Create {
        /// File to create, which only you can read. It must not exist.
        #[arg(long, value_name = "FILE", value_parser = values::path())]
        out: PathBuf,
    },
}

/// Where the cluster secret is.
#[derive(Clone, Debug, Args)]
#[group(required = true, multiple = false)]
pub struct SecretLocation {
    /// Data directory of a broker, which holds the cluster secret.
    #[arg(long, value_name = "DIR", value_parser = values::path())]
    data_dir: Option<PathBuf>,
    /// File of the cluster secret, if it is not in a data directory.
    #[arg(long, value_name = "FILE", value_parser = values::path())]
    secret_file: Option<PathBuf>,
}

impl SecretLocation {
    /// Returns the address of the broker whose data directory this is.
    pub(super) fn broker_address(&self) -> Option<String> {
        recovery::advertised_address(self.data_dir.as_ref()?)
    }

    pub(super) fn read(&self) -> Result<ClusterSecret, SecurityError> {
        let path = self.data_dir.as_ref().map(|dir| dir.join(ClusterSecret::FILE)).or_else(|| self.secret_file.clone());
        Ok(ClusterSecret::read(&path.unwrap_or_default())?)
    }
}

impl AccessCommand {
    pub fn run(self, options: Options) -> Result<Outcome, CommandError> {
        running::run(async {
            match self {
                Self::Secret(SecretCommand::Create { out }) => {
                    if out.exists() {
                        return Err(SecurityError::SecretExists { path: out }.into());
                    }
                    state_file::write_private(&out, ClusterSecret::generate().text().expose().as_bytes())?;
                    options.print_line(
                        format!("a new secret was written to {}", out.display()),
                        || json!({ "type": "secret", "path": out.display().to_string() }),
                    )
                }
                Self::Secure { off, connection } => {
                    connection.admin().await?.set_brokers_authenticate(!off).await?;
                    options
                        .print_line(about_brokers(!off), || json!({ "type": "access", "brokers_authenticate": !off }))
                }
                Self::RequireLogin { dry_run, off, connection } => {
                    let mode = match (off, dry_run) {
                        (true, _) => AccessMode::Open,
                        (_, true) => AccessMode::DryRun,
                        _ => AccessMode::Login,
                    };
                    connection.admin().await?.set_access_mode(mode).await?;
                    options.print_line(about_clients(mode), || json!({ "type": "access", "mode": mode.to_string() }))
                }
                Self::Logins(connection) => logins(&connection, options).await,
                Self::JoinToken { node_id, ttl, out, connection } => {
                    let (token, expires_ms) =
                        connection.admin().await?.create_join_token(node_id.map(BrokerId::new), ttl).await?;
                    let about = format!("the join token is valid until {}", Timestamp(expires_ms));
                    hand_over(
                        &token,
                        out.as_deref(),
                        (about, json!({ "type": "join_token", "expires_ms": expires_ms })),
                        options,
                    )
                }
                Self::Ca { location, out } => {
                    let pem = authority_pem(&location.read()?).map_err(SecurityError::Authority)?;
                    let text = match out {
                        Some(out) => {
                            fs::write(&out, &pem).map_err(CommandError::at(&out))?;
                            format!("the certificate was written to {}", out.display())
                        }
                        None => pem.trim_end().to_owned(),
                    };
                    options.print_line(text, || json!({ "type": "ca", "pem": pem }))
                }
            }
        })
    }
}

const fn about_brokers(authenticate: bool) -> &'static str {
    if authenticate { "brokers must know the cluster secret" } else { "any program can act as a broker" }
}

const fn about_clients(mode: AccessMode) -> &'static str {
    match mode {
        AccessMode::Open => "every client may do everything",
        AccessMode::DryRun => "every client may do everything, and brokers record what a required login would refuse",
        AccessMode::Login => "clients must log in, and may do what their rules allow",
    }
}

async fn logins(connection: &Connection, options: Options) -> Result<Outcome, CommandError> {
    let admin = connection.admin().await?;
    let brokers = admin.describe_cluster().await?.brokers;
    let answers = join_all(brokers.iter().map(|broker| admin.describe_access(broker.id))).await;
    let settings =
        answers.iter().find(|answer| answer.is_ok()).or(answers.first()).cloned().ok_or(RunError::Broken)??;
    let mut table = Table::new(&["BROKER", "ADDRESS", "USER", "LACKS", "CALLS", "LAST"]);
    for (broker, answer) in brokers.iter().zip(answers) {
        let left_out = |error: &_| note(format!("the clients of broker {} are not listed: {error}", broker.id));
        let callers = answer.inspect_err(left_out).map(|access| access.callers);
        for UnauthorizedCaller { address, user, permission, calls, last_ms } in callers.unwrap_or_default() {
            let lacks = match (&user, permission.as_str()) {
                (Some(_), _) => permission,
                (None, "") => "credentials".to_owned(),
                (None, reason) => format!("credentials: {reason}"),
            };
            let object = json!({
                "type": "caller",
                "broker": broker.id.get(),
                "address": address,
                "user": user,
                "lacks": lacks,
                "calls": calls,
                "last_ms": last_ms,
            });
            table.row(
                [
                    broker.id.to_string(),
                    address,
                    or_dash(user),
                    lacks,
                    calls.to_string(),
                    Timestamp(last_ms).to_string(),
                ],
                object,
            );
        }
    }
    let (mode, brokers_authenticate) = (settings.mode, settings.brokers_authenticate);
    options.print(|output| {
        let text = format!("{}; {}", about_clients(mode), about_brokers(brokers_authenticate));
        output.line(
            text,
            || json!({ "type": "access", "mode": mode.to_string(), "brokers_authenticate": brokers_authenticate }),
        )?;
        if table.is_empty() { Ok(()) } else { table.write(output) }
    })
}
