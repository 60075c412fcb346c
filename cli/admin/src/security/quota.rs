//! `tidelog quota`: the rates that users may use.

use std::num::NonZeroU64;

use clap::{Args, Subcommand};
use serde_json::json;
use tidelog_client::{Name, Quota};
use tidelog_command::error::CommandError;
use tidelog_command::options::{Options, Outcome};
use tidelog_command::session::{Connection, running};
use tidelog_command::terminal::{ByteCount, Table, or_dash};
use tidelog_raft::metadata::parse_size;

#[derive(Clone, Debug, Subcommand)]
pub enum QuotaCommand {
    /// Set the rates that a user may use on each broker. A rate that is left out is unlimited.
    ///
    /// Brokers slow down a user that produces or fetches faster. They refuse further administrative calls, which
    /// clients retry. Heartbeats and commits are never throttled.
    #[command(after_help = "Examples:
  tidelog quota set ana --produce 10MiB --fetch 20MiB
  tidelog quota set --default --requests 100")]
    Set {
        #[command(flatten)]
        holder: Holder,
        /// Produced bytes per second.
        #[arg(long, value_name = "BYTES", value_parser = bytes)]
        produce: Option<NonZeroU64>,
        /// Fetched bytes per second.
        #[arg(long, value_name = "BYTES", value_parser = bytes)]
        fetch: Option<NonZeroU64>,
        /// Administrative calls per second.
        #[arg(long, value_name = "N")]
        requests: Option<NonZeroU64>,
    },
    /// Remove the quota of a user, so that the default applies, or remove the default.
    #[command(after_help = "Example:
  tidelog quota remove ana")]
    Remove(Holder),
    /// List the quotas.
    List(Connection),
}

#[derive(Clone, Debug, Args)]
pub struct Holder {
    /// Name of the user.
    #[arg(required_unless_present = "default")]
    user: Option<Name>,
    /// The default for all users that have no quota of their own.
    #[arg(long, conflicts_with = "user")]
    default: bool,
    #[command(flatten)]
    connection: Connection,
}

fn bytes(text: &str) -> Result<NonZeroU64, String> {
    let bytes = parse_size(text.trim_end_matches("/s")).map_err(|error| error.to_string())?;
    NonZeroU64::new(bytes).ok_or_else(|| "a rate must be above 0; leave it out for no limit".to_owned())
}

impl QuotaCommand {
    pub fn run(self, options: Options) -> Result<Outcome, CommandError> {
        running::run(async {
            let quotas: Vec<(Option<String>, Quota)> = match self {
                Self::Set { holder: Holder { user, connection, .. }, produce, fetch, requests } => {
                    let quota = Quota { produce_bytes: produce, fetch_bytes: fetch, requests };
                    connection.admin().await?.set_quota(user.as_ref(), Some(quota)).await?;
                    vec![(user.map(|user| user.to_string()), quota)]
                }
                Self::Remove(Holder { user, connection, .. }) => {
                    connection.admin().await?.set_quota(user.as_ref(), None).await?;
                    let user = user.as_ref().map(Name::as_str);
                    return options.print_line("the quota was removed", || json!({ "type": "removed", "user": user }));
                }
                Self::List(connection) => {
                    let list = connection.admin().await?.list_users().await?;
                    let own = list.users.into_iter().filter_map(|user| Some((Some(user.name), user.quota?)));
                    list.default_quota.map(|quota| (None, quota)).into_iter().chain(own).collect()
                }
            };
            let mut table = Table::new(&["USER", "PRODUCE/S", "FETCH/S", "REQUESTS/S"]);
            for (user, Quota { produce_bytes, fetch_bytes, requests }) in quotas {
                let object = json!({
                    "type": "quota",
                    "user": user,
                    "produce_bytes": produce_bytes,
                    "fetch_bytes": fetch_bytes,
                    "requests": requests,
                });
                let [produce, fetch] =
                    [produce_bytes, fetch_bytes].map(|rate| or_dash(rate.map(|rate| ByteCount(rate.get()))));
                table.row([user.unwrap_or_else(|| "(default)".to_owned()), produce, fetch, or_dash(requests)], object);
            }
            options.print(|output| table.write(output))
        })
    }
}
