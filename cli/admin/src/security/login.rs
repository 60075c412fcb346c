//! `tidelog login`, `tidelog logout` and `tidelog whoami`.

use std::io::{self, IsTerminal as _};

use clap::Args;
use serde_json::json;
use tidelog_client::{AccessMode, Caller, Credentials, Name};
use tidelog_command::error::{CommandError, SecurityError};
use tidelog_command::options::{Options, Outcome};
use tidelog_command::session::{ChosenBy, Connection, Trust, as_operator, running, sessions};
use tidelog_command::terminal::note;
use tidelog_proto::text::Timestamp;
use tidelog_records::RunError;

use super::acl::NOT_ENFORCED;
use super::password;

#[derive(Clone, Debug, Args)]
pub struct Login {
    /// Name of the user. At a terminal, it is asked for if it is missing.
    #[arg(long, short, env = "TIDELOG_USER", value_name = "NAME")]
    user: Option<Name>,
    /// Read the password from the standard input instead of asking for it.
    #[arg(long)]
    password_stdin: bool,
    #[command(flatten)]
    connection: Connection,
}

impl Login {
    pub fn run(&self, options: Options) -> Result<Outcome, CommandError> {
        let cluster = self.connection.cluster()?;
        let trust = self.connection.trust(&cluster)?;
        if !(io::stdin().is_terminal() || self.password_stdin && self.user.is_some()) {
            return Err(SecurityError::NoTerminal.into());
        }
        let user = self.user.as_ref().map_or_else(|| password::ask("User: "), |user| Ok(user.to_string()))?;
        let credentials = Credentials::password(user, password::read("Password: ")?.expose());
        running::run(async {
            let client =
                self.connection.connect_with(|builder| as_operator(builder).credentials(credentials.clone())).await?;
            let admin = client.admin();
            let (caller, brokers) = (admin.describe_caller().await?, admin.describe_cluster().await?.brokers);
            let token = credentials.current_token().ok_or(RunError::Broken)?;
            sessions::store(
                trust.destination(&cluster.addresses),
                brokers.iter().map(|broker| broker.address.as_str()),
                &token,
            )?;
            if trust.has_token {
                note("commands use the token from a flag, a variable or the context, not this login");
            }
            print(&caller, options)
        })
    }
}

pub fn logout(connection: &Connection, options: Options) -> Result<Outcome, CommandError> {
    let cluster = connection.cluster()?;
    let had_session = sessions::remove(Trust::default().destination(&cluster.addresses))?;
    let text =
        if had_session { format!("logged out of {cluster}") } else { format!("there was no login at {cluster}") };
    options.print_line(text, || json!({ "type": "logout", "had_session": had_session }))
}

pub fn whoami(connection: &Connection, options: Options) -> Result<Outcome, CommandError> {
    running::run(async {
        let caller = connection.admin().await?.describe_caller().await?;
        let is_local = matches!(connection.chosen_by()?, ChosenBy::LocalCluster(_));
        if is_local && Credentials::from_environment().is_some() {
            note("TIDELOG_TOKEN and TIDELOG_TOKEN_FILE do not apply to the cluster of tidelog dev; use --token-file");
        }
        print(&caller, options)
    })
}

fn print(caller: &Caller, options: Options) -> Result<Outcome, CommandError> {
    let Caller { user, roles, method, expires_ms, mode } = caller;
    let text = match user {
        None => format!("not logged in; the access mode of the cluster is {mode}"),
        Some(user) => {
            let roles = if roles.is_empty() { "no roles".to_owned() } else { format!("roles: {}", roles.join(", ")) };
            let until = expires_ms.map_or_default(|ms| format!(" until {}", Timestamp(ms)));
            let open = if *mode == AccessMode::Login { String::new() } else { format!("; {NOT_ENFORCED}") };
            format!("logged in as {user} ({roles}) by {method}{until}{open}")
        }
    };
    options.print_line(text, || {
        json!({
            "type": "caller",
            "user": user,
            "roles": roles,
            "method": method,
            "expires_ms": expires_ms,
            "mode": mode.to_string(),
        })
    })
}
