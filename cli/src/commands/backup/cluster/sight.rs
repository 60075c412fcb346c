//! Checks that a user sees the whole cluster. Brokers leave out of their lists what the caller may not describe, while
//! any other missing permission makes a call fail.

use tidelog_client::{AccessMode, Admin, Caller, Effect, Operation, Resource, ResourcePattern, Rule};
use tidelog_command::error::{BackupError, CommandError};
use tidelog_proto::security::{TRANSACTION_PREFIX, VIRTUAL_HOST_PREFIX};

pub(super) async fn check(admin: &Admin, caller: &Caller) -> Result<(), CommandError> {
    if caller.mode != AccessMode::Login {
        return Ok(());
    }
    let user = caller.user.clone().unwrap_or_default();
    let rules = rules_of(admin, caller, &user).await?;
    if let Some(rule) = rules.iter().find(|rule| hides(rule)) {
        return Err(BackupError::Hidden { user, reason: format!("of the rule \"{rule}\"") }.into());
    }
    // Only the pattern `*` matches the empty name.
    for (resource, pattern) in [(Resource::Topic(""), "topic:*"), (Resource::Group(""), "group:*")] {
        if !rules.iter().any(|rule| rule.applies(Operation::Describe, resource)) {
            return Err(BackupError::Hidden {
                user,
                reason: format!("none of its roles allows describe on {pattern}"),
            }
            .into());
        }
    }
    Ok(())
}

/// Returns all rules that deny the caller something, and those that certainly allow.
async fn rules_of(admin: &Admin, caller: &Caller, user: &str) -> Result<Vec<Rule>, CommandError> {
    let mut rules = admin.list_common_rules().await?;
    let stored = admin.list_users().await?.users.into_iter().find(|listed| listed.name == user);
    rules.extend(stored.iter().flat_map(|stored| stored.rules.clone()));
    // These rules allow nothing to a token that is restricted to roles, and brokers do not say which token this is.
    let tokens = admin.list_tokens().await?;
    if caller.method == "token" && tokens.iter().any(|token| token.user == user && !token.roles.is_empty()) {
        rules.retain(|rule| rule.effect == Effect::Deny);
    }
    for role in admin.list_roles().await? {
        if caller.roles.contains(&role.name) {
            rules.extend(role.rules);
        } else if stored.as_ref().is_some_and(|stored| stored.roles.contains(&role.name)) {
            rules.extend(role.rules.into_iter().filter(|rule| rule.effect == Effect::Deny));
        }
    }
    Ok(rules)
}

fn hides(rule: &Rule) -> bool {
    let is_listed = match &rule.resource {
        ResourcePattern::Topic(_) => true,
        ResourcePattern::Group(pattern) => {
            ![TRANSACTION_PREFIX, VIRTUAL_HOST_PREFIX].iter().any(|prefix| pattern.text().starts_with(prefix))
        }
        ResourcePattern::Cluster | ResourcePattern::Security => false,
    };
    is_listed && rule.effect == Effect::Deny && matches!(rule.operation, Operation::All | Operation::Describe)
}
