//! `tidelog user`.

use clap::{Args, Subcommand};
use serde_json::json;
use tidelog_client::{Client, ClientBuilder, Credentials, Name, UserChange};
use tidelog_command::error::CommandError;
use tidelog_command::options::{Options, Outcome};
use tidelog_command::session::{ChosenBy, Connection, running};
use tidelog_command::terminal::{Table, or_dash};
use tidelog_port::recovery;
use tidelog_proto::security::{JWT_PREFIX, Secret};

use super::cluster::SecretLocation;
use super::password::{PasswordSource, shown};

/// The retry limit for a request of `reset-admin`, which outlasts an election.
const RETRIES_MAX: u32 = 5;

#[derive(Clone, Debug, Subcommand)]
pub enum UserCommand {
    /// Create a user. It may do what its roles and its own rules allow.
    #[command(after_help = "Examples:
  tidelog user create admin --role admin
  tidelog user create billing --no-password")]
    Create {
        #[command(flatten)]
        user: User,
        /// Role of the user; repeat it for several. `tidelog role list` shows them.
        #[arg(long = "role", value_name = "ROLE", value_delimiter = ',')]
        roles: Vec<Name>,
        #[command(flatten)]
        source: PasswordSource,
        /// Set no password, for a service that uses a token or a certificate.
        #[arg(long, conflicts_with = "password_stdin")]
        no_password: bool,
    },
    /// List the users.
    List(Connection),
    /// Change the roles, certificates and JWT subjects of a user, disable it, or end its sessions.
    #[command(
        override_usage = "tidelog user alter <NAME> <OPTIONS>",
        after_help = "Examples:
  tidelog user alter ana --add-role reader
  tidelog user alter billing --add-certificate dns:billing.example.org
  tidelog user alter billing --add-certificate subject:CN=billing,OU=shop,O=Example
  tidelog user alter billing --add-jwt system:serviceaccount:shop:billing"
    )]
    Alter {
        #[command(flatten)]
        user: User,
        #[command(flatten)]
        changes: Changes,
    },
    /// Set a new password, which ends the user's sessions. Users may set their own within five minutes after a login.
    #[command(after_help = "Example:
  tidelog user password ana --password-stdin")]
    Password {
        #[command(flatten)]
        user: User,
        #[command(flatten)]
        source: PasswordSource,
    },
    /// Delete a user with its rules and tokens.
    #[command(after_help = "Example:
  tidelog user delete ana")]
    Delete(User),
    /// Recover from a lost admin password with the cluster secret. Run it on a broker's machine, while the broker runs.
    ///
    /// The user gets a new password and the role admin, and loses its other roles, its rules, tokens, certificates and
    /// JWT subjects. It is created if it does not exist. The audit log records the reset, and `tidelog cluster health`
    /// shows it for a week.
    ///
    /// The command needs no context and no CA file: it calls the address that the data directory records.
    #[command(override_usage = "tidelog user reset-admin [OPTIONS] --data-dir <DIR> [NAME]")]
    #[command(after_help = "Example:
  tidelog user reset-admin --data-dir /var/lib/tidelog")]
    ResetAdmin {
        /// Name of the user.
        #[arg(default_value = "admin")]
        name: Name,
        #[command(flatten)]
        secret: SecretLocation,
        #[command(flatten)]
        source: PasswordSource,
        #[command(flatten)]
        connection: Connection,
    },
}

#[derive(Clone, Debug, Args)]
pub struct User {
    /// Name of the user.
    name: Name,
    #[command(flatten)]
    connection: Connection,
}

#[derive(Clone, Debug, Args)]
#[group(required = true, multiple = true)]
pub struct Changes {
    /// Role to give to the user.
    #[arg(long, value_name = "ROLE", value_delimiter = ',')]
    add_role: Vec<Name>,
    /// Role to take from the user.
    #[arg(long, value_name = "ROLE", value_delimiter = ',')]
    remove_role: Vec<Name>,
    /// Let client certificates with this alternative name or subject identify the user.
    #[arg(long, value_name = "dns:NAME|uri:URI|subject:DN")]
    add_certificate: Vec<String>,
    /// Remove the name of a certificate.
    #[arg(long, value_name = "dns:NAME|uri:URI|subject:DN")]
    remove_certificate: Vec<String>,
    /// Let JWTs with this subject identify the user. The broker config `jwt_user_claim` names the claim.
    #[arg(long, value_name = "SUBJECT", allow_hyphen_values = true)]
    add_jwt: Vec<String>,
    /// Remove the subject of JWTs.
    #[arg(long, value_name = "SUBJECT", allow_hyphen_values = true)]
    remove_jwt: Vec<String>,
    /// Refuse all credentials of the user.
    #[arg(long, conflicts_with = "enable")]
    disable: bool,
    /// Accept the credentials of the user again.
    #[arg(long)]
    enable: bool,
    /// End all logins of the user. Its tokens stay valid.
    #[arg(long)]
    end_sessions: bool,
}

impl UserCommand {
    pub fn run(self, options: Options) -> Result<Outcome, CommandError> {
        let done = |kind: &str, name: &Name, what: &str, generated: Option<Secret>| {
            let password = generated.as_ref().map(Secret::expose);
            options.print_line(
                format!("user {name} {what}{}", shown(generated.as_ref())),
                || json!({ "type": kind, "user": name.as_str(), "password": password }),
            )
        };
        running::run(async {
            match self {
                Self::Create { user: User { name, connection }, roles, source, no_password } => {
                    let (password, generated) = (!no_password).then(|| source.password()).transpose()?.unzip();
                    connection.admin().await?.create_user(&name, &roles, password.as_ref()).await?;
                    done("created", &name, "was created", generated.flatten())
                }
                Self::List(connection) => list(&connection, options).await,
                Self::Alter { user: User { name, connection }, changes } => {
                    connection.admin().await?.alter_user(&name, changes.all()).await?;
                    done("altered", &name, "was changed", None)
                }
                Self::Password { user: User { name, connection }, source } => {
                    let (password, generated) = source.password()?;
                    connection.admin().await?.alter_user(&name, [UserChange::Password(password)]).await?;
                    done("altered", &name, "must log in again", generated)
                }
                Self::Delete(User { name, connection }) => {
                    connection.admin().await?.delete_user(&name).await?;
                    done("deleted", &name, "was deleted", None)
                }
                Self::ResetAdmin { name, secret, source, connection } => {
                    let (password, generated) = source.password()?;
                    let client = recover(&secret, &connection).await?;
                    client.admin().alter_user(&name, [UserChange::Password(password)]).await?;
                    done("altered", &name, "is an admin", generated)
                }
            }
        })
    }
}

/// Connects with the cluster secret. Unless flags or variables say otherwise, the data directory names the address, and
/// the secret names the authority.
async fn recover(location: &SecretLocation, connection: &Connection) -> Result<Client, CommandError> {
    let (secret, cluster) = (location.read()?, connection.cluster()?);
    let credentials = Credentials::token(secret.recovery_token().expose());
    let is_default =
        matches!(cluster.chosen_by, ChosenBy::ContextInUse(_) | ChosenBy::LocalCluster(_) | ChosenBy::Default);
    if let Some(addresses) = location.broker_address().filter(|_| is_default) {
        let builder = Client::builder(addresses.clone()).connect_by(recovery::connector(&secret));
        let connected = builder.credentials(credentials).retries_max(RETRIES_MAX).connect().await;
        return connected.map_err(|error| {
            CommandError::unauthenticated(&error).unwrap_or(CommandError::Connect { addresses, error })
        });
    }
    let has_tls = connection.trust(&cluster)?.tls.is_some();
    let set = |builder: ClientBuilder| if has_tls { builder } else { builder.connect_by(recovery::connector(&secret)) };
    connection.connect_with(|builder| set(builder.credentials(credentials))).await
}

impl Changes {
    fn all(self) -> impl Iterator<Item = UserChange> {
        let roles = self
            .add_role
            .into_iter()
            .map(UserChange::AddRole)
            .chain(self.remove_role.into_iter().map(UserChange::RemoveRole));
        let added = self.add_certificate.into_iter().map(|name| UserChange::AddCertificate(certificate_name(&name)));
        let removed =
            self.remove_certificate.into_iter().map(|name| UserChange::RemoveCertificate(certificate_name(&name)));
        let enabled = (self.enable || self.disable).then_some(UserChange::Enabled(self.enable));
        let subjects = self
            .add_jwt
            .into_iter()
            .map(UserChange::AddJwt)
            .chain(self.remove_jwt.into_iter().map(UserChange::RemoveJwt));
        let ended = self.end_sessions.then_some(UserChange::EndSessions);
        roles.chain(added).chain(removed).chain(subjects).chain(enabled).chain(ended)
    }
}

/// Also accepts the spelling of OpenSSL, `DNS:Name` and `URI:...`, and those of Kafka, `CN=name` and `User:CN=name`.
fn certificate_name(text: &str) -> String {
    match text.split_once(':') {
        Some((kind, uri)) if kind.eq_ignore_ascii_case("uri") => format!("uri:{uri}"),
        Some((kind, subject)) if ["subject", "user"].contains(&kind.to_ascii_lowercase().as_str()) => {
            format!("subject:{subject}")
        }
        _ if text.split(':').next().is_some_and(|start| start.contains('=')) => format!("subject:{text}"),
        _ => text.to_ascii_lowercase(),
    }
}

async fn list(connection: &Connection, options: Options) -> Result<Outcome, CommandError> {
    let mut table = Table::new(&["USER", "ROLES", "STATE", "PASSWORD", "RULES", "CERTIFICATES", "JWT SUBJECTS"]);
    let joined = |texts: &[String]| or_dash((!texts.is_empty()).then(|| texts.join(",")));
    for mut user in connection.admin().await?.list_users().await?.users {
        let subjects: Vec<String> =
            user.certificate_names.iter().filter_map(|name| name.strip_prefix(JWT_PREFIX)).map(str::to_owned).collect();
        user.certificate_names.retain(|name| !name.starts_with(JWT_PREFIX));
        let object = json!({
            "type": "user",
            "user": user.name,
            "roles": user.roles,
            "enabled": user.is_enabled,
            "has_password": user.has_password,
            "rule_count": user.rules.len(),
            "certificate_names": user.certificate_names,
            "jwt_subjects": subjects,
        });
        let state = if user.is_enabled { "enabled" } else { "disabled" }.to_owned();
        let password = if user.has_password { "yes" } else { "no" }.to_owned();
        table.row(
            [
                user.name,
                joined(&user.roles),
                state,
                password,
                user.rules.len().to_string(),
                joined(&user.certificate_names),
                joined(&subjects),
            ],
            object,
        );
    }
    options.print(|output| table.write(output))
}
