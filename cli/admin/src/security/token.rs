//! `tidelog token`: API tokens for programs.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Subcommand;
use serde_json::{Value, json};
use tidelog_client::{Name, NewToken, TokenListing};
use tidelog_command::error::CommandError;
use tidelog_command::flags::values;
use tidelog_command::options::{Options, Outcome};
use tidelog_command::session::{Connection, running, state_file};
use tidelog_command::terminal::{Table, note, or_dash};
use tidelog_proto::security::Secret;
use tidelog_proto::text::Timestamp;

#[derive(Clone, Debug, Subcommand)]
pub enum TokenCommand {
    /// Create a token with which a program acts as a user. It is shown only once.
    #[command(after_help = "Example:
  tidelog token create billing --out billing.token
  TIDELOG_TOKEN_FILE=billing.token tidelog topic list")]
    Create {
        /// The user that the token identifies [default: you].
        user: Option<Name>,
        /// Restrict the token to this role of the user; repeat it for several.
        #[arg(long = "role", value_name = "ROLE", value_delimiter = ',')]
        roles: Vec<Name>,
        /// How long the token is valid, such as 30d [default: 365d, or the broker's `token_lifetime_max_ms` if that is
        /// less].
        #[arg(long, value_name = "DURATION", value_parser = values::seconds)]
        ttl: Option<Duration>,
        /// What the token is for.
        #[arg(long, value_name = "TEXT")]
        description: Option<String>,
        /// Write the token to this file, which only you can read, instead of printing it.
        #[arg(long, value_name = "FILE", value_parser = values::path())]
        out: Option<PathBuf>,
        #[command(flatten)]
        connection: Connection,
    },
    /// List all tokens, or your own if you may not describe `security`.
    List(Connection),
    /// Revoke a token. Open streams that use it end.
    #[command(after_help = "Example:
  tidelog token revoke 3f2a9c1e5b7d4086")]
    Revoke {
        /// ID of the token, as `tidelog token list` shows it.
        id: String,
        #[command(flatten)]
        connection: Connection,
    },
}

impl TokenCommand {
    pub fn run(self, options: Options) -> Result<Outcome, CommandError> {
        running::run(async {
            match self {
                Self::Create { user, roles, ttl, description, out, connection } => {
                    let token = NewToken { user, roles, lifetime: ttl, description: description.unwrap_or_default() };
                    let (token, listed) = connection.admin().await?.create_token(token).await?;
                    let about = format!(
                        "token {} of {} is valid until {}",
                        listed.id,
                        listed.user,
                        Timestamp(listed.expires_ms)
                    );
                    hand_over(&token, out.as_deref(), (about, object(&listed)), options)
                }
                Self::List(connection) => {
                    let mut table = Table::new(&["ID", "USER", "ONLY ROLES", "EXPIRES", "DESCRIPTION"]);
                    for token in connection.admin().await?.list_tokens().await? {
                        let (object, roles) =
                            (object(&token), or_dash((!token.roles.is_empty()).then(|| token.roles.join(","))));
                        table.row(
                            [token.id, token.user, roles, Timestamp(token.expires_ms).to_string(), token.description],
                            object,
                        );
                    }
                    options.print(|output| table.write(output))
                }
                Self::Revoke { id, connection } => {
                    connection.admin().await?.revoke_token(&id).await?;
                    options.print_line(format!("token {id} was revoked"), || json!({ "type": "revoked", "id": id }))
                }
            }
        })
    }
}

/// Writes a new token to a file, or else prints it alone, so that a script can capture it.
pub(super) fn hand_over(
    token: &Secret,
    out: Option<&Path>,
    (about, mut object): (String, Value),
    options: Options,
) -> Result<Outcome, CommandError> {
    let Some(path) = out else {
        note(about);
        object["token"] = token.expose().into();
        return options.print_line(token.expose(), || object);
    };
    state_file::write_private(path, format!("{}\n", token.expose()).as_bytes())?;
    options.print_line(format!("{about}, and was written to {}", path.display()), || object)
}

fn object(token: &TokenListing) -> Value {
    let TokenListing { id, user, roles, expires_ms, description } = token;
    json!({
        "type": "token",
        "id": id,
        "user": user,
        "roles": roles,
        "expires_ms": expires_ms,
        "description": description,
    })
}
