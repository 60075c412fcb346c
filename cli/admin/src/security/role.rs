//! `tidelog role`.

use clap::Subcommand;
use serde_json::json;
use tidelog_client::{Effect, Name, Operation, ResourcePattern, Rule};
use tidelog_command::error::CommandError;
use tidelog_command::options::{Options, Outcome};
use tidelog_command::session::{Connection, running};
use tidelog_command::terminal::{Table, or_dash};

#[derive(Clone, Debug, Subcommand)]
pub enum RoleCommand {
    /// Create a role: a set of rules that several users can share.
    #[command(after_help = "Examples:
  tidelog role create team-a --prefix team-a.
  tidelog role create shop --vhost shop
  tidelog role create auditor
  tidelog acl allow role:auditor read topic:__audit")]
    Create {
        /// Name of the role.
        name: Name,
        /// Allow everything on the topics, groups and queues whose names start with this text.
        #[arg(long, value_name = "TEXT", value_parser = prefix)]
        prefix: Option<[ResourcePattern; 2]>,
        /// Allow AMQP clients everything in this virtual host, such as shop or /.
        #[arg(long, value_name = "NAME", value_parser = virtual_host)]
        vhost: Option<ResourcePattern>,
        #[command(flatten)]
        connection: Connection,
    },
    /// List the roles with their rules.
    List(Connection),
    /// Delete a role with its rules, and take it from all users.
    #[command(after_help = "Example:
  tidelog role delete team-a")]
    Delete {
        /// Name of the role.
        name: Name,
        #[command(flatten)]
        connection: Connection,
    },
}

fn prefix(text: &str) -> Result<[ResourcePattern; 2], String> {
    let text = Some(text.trim_end_matches('*')).filter(|text| !text.is_empty()).ok_or("the prefix is empty")?;
    let pattern = |kind| format!("{kind}:{text}*").parse().map_err(|_| "no topic can start with this text".to_owned());
    Ok([pattern("topic")?, pattern("group")?])
}

fn virtual_host(name: &str) -> Result<ResourcePattern, &'static str> {
    let pattern = format!("vhost:{name}").parse::<ResourcePattern>().ok();
    pattern.filter(|it| it.exact().is_some()).ok_or("expected the name of one virtual host, such as shop or /")
}

impl RoleCommand {
    pub fn run(self, options: Options) -> Result<Outcome, CommandError> {
        let done = |kind: &str, name: &Name| {
            options.print_line(format!("role {name} was {kind}"), || json!({ "type": kind, "role": name.as_str() }))
        };
        running::run(async {
            match self {
                Self::Create { name, prefix, vhost, connection } => {
                    let rule = |resource| Rule { effect: Effect::Allow, resource, operation: Operation::All };
                    let rules: Vec<Rule> = prefix.into_iter().flatten().chain(vhost).map(rule).collect();
                    let admin = connection.admin().await?;
                    admin.create_role(&name, &rules).await?;
                    if !rules.is_empty() {
                        super::acl::note_if_open(&admin).await;
                    }
                    done("created", &name)
                }
                Self::List(connection) => {
                    let mut table = Table::new(&["ROLE", "BUILT IN", "RULES"]);
                    for role in connection.admin().await?.list_roles().await? {
                        let rules: Vec<String> = role.rules.iter().map(Rule::to_string).collect();
                        let object =
                            json!({ "type": "role", "role": role.name, "built_in": role.is_built_in, "rules": rules });
                        let built_in = if role.is_built_in { "yes" } else { "no" }.to_owned();
                        table
                            .row([role.name, built_in, or_dash((!rules.is_empty()).then(|| rules.join(", ")))], object);
                    }
                    options.print(|output| table.write(output))
                }
                Self::Delete { name, connection } => {
                    connection.admin().await?.delete_role(&name).await?;
                    done("deleted", &name)
                }
            }
        })
    }
}
