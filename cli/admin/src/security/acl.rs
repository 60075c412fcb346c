//! `tidelog acl`: the rules of users and roles.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use serde_json::{Value, json};
use tidelog_client::{AccessMode, Admin, Effect, Grantee, Name, Operation, ResourcePattern, Rule};
use tidelog_command::error::{CommandError, SecurityError};
use tidelog_command::flags::values;
use tidelog_command::options::{Options, Outcome};
use tidelog_command::session::{Connection, running};
use tidelog_command::terminal::{Table, note};

use super::transfer;

/// The warning for a cluster that does not require logins.
pub(super) const NOT_ENFORCED: &str = "rules are not enforced until you run: tidelog cluster require-login";

#[derive(Clone, Debug, Subcommand)]
pub enum AclCommand {
    /// Allow operations. What no rule allows is denied. Read, write, delete and alter include describe.
    #[command(after_help = "Examples:
  tidelog acl allow ana write topic:orders
  tidelog acl allow role:team-a read 'topic:team-a.*' 'group:team-a.*'
  tidelog acl allow '*' describe cluster")]
    Allow(Rules),
    /// Deny operations, whatever other rules allow.
    #[command(after_help = "Example:
  tidelog acl deny ana all topic:salaries")]
    Deny(Rules),
    /// Remove the rules that allow or deny exactly these operations on exactly these resources.
    #[command(after_help = "Example:
  tidelog acl remove ana write topic:orders")]
    Remove(Rules),
    /// List the rules of all users and roles, or those that apply to one of them.
    #[command(after_help = "Example:
  tidelog acl list ana")]
    List {
        /// A user, role:NAME, or * for all users.
        #[arg(value_name = "USER")]
        grantee: Option<Grantee>,
        #[command(flatten)]
        connection: Connection,
    },
    /// Show the rule that decides about an operation of a user. Exit with code 1 if the operation is denied.
    #[command(after_help = "Example:
  tidelog acl check ana write topic:orders")]
    Check {
        /// Name of the user.
        user: Name,
        /// The operation.
        operation: Operation,
        /// topic:NAME, group:NAME, transaction:NAME, cluster or security.
        resource: ResourcePattern,
        #[command(flatten)]
        connection: Connection,
    },
    /// Print all users, roles, rules and quotas as JSON, without passwords and tokens.
    #[command(after_help = "Example:
  tidelog acl export > access.json")]
    Export(Connection),
    /// Add the users, roles, rules and quotas of an export. Nothing is removed, so the command can be repeated.
    ///
    /// New users get no password and no token. Existing ones keep theirs, and stay disabled if they are.
    #[command(after_help = "Example:
  tidelog acl import access.json")]
    Import {
        /// File from `tidelog acl export`.
        #[arg(value_parser = values::path())]
        file: PathBuf,
        #[command(flatten)]
        connection: Connection,
    },
}

#[derive(Clone, Debug, Args)]
pub struct Rules {
    /// A user, role:NAME, or * for all users.
    #[arg(value_name = "USER")]
    grantee: Grantee,
    /// One or more of read, write, create, delete, alter, describe, describe-configs, alter-configs and all, separated
    /// by commas.
    #[arg(value_parser = operations)]
    operations: std::vec::Vec<Operation>,
    /// topic:NAME, group:NAME, transaction:NAME, vhost:NAME, cluster or security. A name that ends in * is a prefix.
    /// Queues count as groups.
    #[arg(required = true)]
    resources: Vec<ResourcePattern>,
    #[command(flatten)]
    connection: Connection,
}

fn operations(text: &str) -> Result<Vec<Operation>, tidelog_proto::security::ParseError> {
    text.split(',').map(str::parse).collect()
}

impl AclCommand {
    pub fn run(self, options: Options) -> Result<Outcome, CommandError> {
        running::run(async {
            let admin = self.connection().admin().await?;
            if !matches!(self, Self::Export(_)) {
                note_if_open(&admin).await;
            }
            let rules = match self {
                Self::Allow(rules) => rules.add(&admin, Effect::Allow).await?,
                Self::Deny(rules) => rules.add(&admin, Effect::Deny).await?,
                Self::Remove(rules) => return rules.remove(&admin, options).await,
                Self::List { grantee, .. } => all_rules(&admin, grantee.as_ref()).await?,
                Self::Check { user, operation, resource, .. } => {
                    return check(&admin, (&user, operation, &resource), options).await;
                }
                Self::Export(_) => return transfer::export(&admin, options).await,
                Self::Import { file, .. } => return transfer::import(&admin, &file, options).await,
            };
            let mut table = Table::new(&["HOLDER", "EFFECT", "OPERATION", "RESOURCE"]);
            for (holder, rule) in rules {
                let cells =
                    [holder.clone(), rule.effect.to_string(), rule.operation.to_string(), rule.resource.to_string()];
                table.row(cells, object("rule", &holder, &rule));
            }
            options.print(|output| table.write(output))
        })
    }

    const fn connection(&self) -> &Connection {
        match self {
            Self::Allow(rules) | Self::Deny(rules) | Self::Remove(rules) => &rules.connection,
            Self::List { connection, .. }
            | Self::Check { connection, .. }
            | Self::Export(connection)
            | Self::Import { connection, .. } => connection,
        }
    }
}

/// Warns that rules have no effect yet, if that is so.
pub(crate) async fn note_if_open(admin: &Admin) {
    if admin.describe_caller().await.is_ok_and(|caller| caller.mode != AccessMode::Login) {
        note(NOT_ENFORCED);
    }
}

impl Rules {
    fn with(&self, effect: Effect) -> Vec<Rule> {
        let on = |resource: &ResourcePattern| -> Vec<Rule> {
            self.operations
                .iter()
                .map(|operation| Rule { effect, resource: resource.clone(), operation: *operation })
                .collect()
        };
        self.resources.iter().flat_map(on).collect()
    }

    async fn add(&self, admin: &Admin, effect: Effect) -> Result<Vec<(String, Rule)>, CommandError> {
        let rules = self.with(effect);
        admin.change_rules(&self.grantee, &rules, &[]).await?;
        Ok(rules.into_iter().map(|rule| (self.grantee.to_string(), rule)).collect())
    }

    async fn remove(&self, admin: &Admin, options: Options) -> Result<Outcome, CommandError> {
        let holder = self.grantee.to_string();
        let held = all_rules(admin, Some(&self.grantee)).await?;
        let mut rules = [self.with(Effect::Allow), self.with(Effect::Deny)].concat();
        rules.retain(|rule| held.iter().any(|held| held.0 == holder && held.1 == *rule));
        // An admin must not believe that a permission is gone while a role or a prefix still grants it.
        if rules.is_empty() {
            return Err(SecurityError::NoSuchRule { grantee: self.grantee.clone() }.into());
        }
        admin.change_rules(&self.grantee, &[], &rules).await?;
        options.print(|output| {
            rules.iter().try_for_each(|rule| {
                output.line(format!("removed from {holder}: {rule}"), || object("removed", &holder, rule))
            })
        })
    }
}

/// Lists rules with their holders. For a user, includes the rules of its roles and of all users.
async fn all_rules(admin: &Admin, of: Option<&Grantee>) -> Result<Vec<(String, Rule)>, CommandError> {
    let (of, mut rules, mut held_roles) = (of.map(Grantee::to_string), Vec::new(), Vec::new());
    for user in admin.list_users().await?.users {
        let holder = format!("user:{}", user.name);
        if of.as_ref().is_none_or(|of| *of == holder) {
            held_roles.extend(user.roles);
            rules.extend(user.rules.into_iter().map(|rule| (holder.clone(), rule)));
        }
    }
    for role in admin.list_roles().await? {
        let holder = format!("role:{}", role.name);
        if held_roles.contains(&role.name) || of.as_ref().map_or(!role.is_built_in, |of| *of == holder) {
            rules.extend(role.rules.into_iter().map(|rule| (holder.clone(), rule)));
        }
    }
    if of.is_none_or(|of| of.starts_with("user:")) {
        rules.extend(admin.list_common_rules().await?.into_iter().map(|rule| (Grantee::all_users().to_string(), rule)));
    }
    Ok(rules)
}

async fn check(
    admin: &Admin,
    (user, operation, pattern): (&Name, Operation, &ResourcePattern),
    options: Options,
) -> Result<Outcome, CommandError> {
    let decision = admin.check_access(user, operation, pattern.exact().ok_or(SecurityError::Prefix)?).await?;
    let is_allowed = decision.as_ref().is_some_and(|(rule, _)| rule.effect == Effect::Allow);
    let why = decision
        .as_ref()
        .map_or_else(|| "no rule applies".to_owned(), |(rule, holder)| format!("{holder} has the rule {rule}"));
    let text = format!("{user} may {}{operation} {pattern}: {why}", if is_allowed { "" } else { "not " });
    options.print_line(text, || {
        let rule = decision.map(|(rule, holder)| object("rule", &holder.to_string(), &rule));
        json!({ "type": "decision", "allowed": is_allowed, "rule": rule })
    })?;
    Ok(if is_allowed { Outcome::Done } else { Outcome::Denied })
}

fn object(kind: &str, holder: &str, rule: &Rule) -> Value {
    let (effect, operation, resource) =
        (rule.effect.to_string(), rule.operation.to_string(), rule.resource.to_string());
    json!({ "type": kind, "holder": holder, "effect": effect, "operation": operation, "resource": resource })
}
