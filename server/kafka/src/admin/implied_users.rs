//! The users that Kafka's credentials, ACLs and quotas imply.
//!
//! Kafka has no users, and its tools create and delete those three in any order. So the first of them creates a user, and
//! the deletion of the last one deletes it. Until such a user gets a credential, no caller can act as it, so its rules
//! grant nothing.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};

use tidelog_broker::access::permission::Permission;
use tidelog_broker::access::permit::Permit;
use tidelog_broker::replicas::Node;
use tidelog_broker::security::change::apply_derived;
use tidelog_proto::api::v1;
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::ids::RaftIndex;
use tidelog_proto::security::Name;
use tidelog_raft::metadata::security::{Security, SecurityCommand, User};
use tidelog_raft::metadata::{MetadataCommand, MetadataState};

use crate::failure::Failure;

/// How often a user is created before concurrent deletions make a change fail.
const TRIES_MAX: usize = 4;

/// Applies the change of a user's rules or quota that `derive` returns. Creates the user first if it is missing, and
/// deletes it instead if nothing else would be left of it.
pub(super) async fn change(
    node: &Node,
    permit: &Permit<impl Permission>,
    name: &Name,
    derive: impl Fn(&Security) -> Result<Option<SecurityCommand>, Failure>,
) -> Result<(), Failure> {
    for _ in 0..TRIES_MAX {
        let is_creating = AtomicBool::new(false);
        let next_step = |security: &Security| {
            let steps = derive(security)?.map(|command| steps(node, security, name, command)).transpose()?;
            is_creating.store(steps.as_ref().is_some_and(|steps| steps.len() > 1), Ordering::Relaxed);
            Ok::<_, Failure>(steps.into_iter().flatten().next())
        };
        apply_derived(node, permit, next_step).await?;
        if !is_creating.into_inner() {
            return Ok(());
        }
    }
    Err(Failure::new(ErrorCode::RequestTimedOut, format!("user {name} was deleted at the same time")))
}

/// Returns the commands that carry out a change of a user's rules or quota.
///
/// # Errors
/// The user is missing, and the change would be rejected after its creation, or JWTs may have its name.
pub(super) fn steps(
    node: &Node,
    security: &Security,
    name: &Name,
    command: SecurityCommand,
) -> Result<Vec<SecurityCommand>, Failure> {
    let state = node.metadata.state().borrow().clone();
    let Some(user) = security.users.get(name) else {
        check_no_jwt_has(node, name)?;
        let create = SecurityCommand::CreateUser { name: name.clone(), roles: BTreeSet::new(), verifiers: Vec::new() };
        let steps = vec![create, command];
        // If the settings have changed meanwhile, the first step fails and is derived again.
        if state.security().version == security.version {
            check(state, &steps)?;
        }
        return Ok(steps);
    };
    let mut after = User::clone(user);
    match &command {
        SecurityCommand::ChangeRules { add, remove, .. } => after.rules = &(&user.rules - remove) | add,
        SecurityCommand::SetQuota { quota, .. } => after.quota = *quota,
        _ => {}
    }
    // JWTs stand for a namesake, so it has a login although it has no credential.
    let is_gone =
        after != **user && !security.jwt_namesakes().contains(name) && is_needless(&state, security, name, &after);
    Ok(vec![if is_gone { SecurityCommand::DeleteUser { name: name.clone() } } else { command }])
}

/// Refuses a name that may be the subject of a JWT. A user of that name would lock the JWT's client out. Linking the two
/// unasked would give a later credential's rights to whatever the issuer calls by that name.
fn check_no_jwt_has(node: &Node, name: &Name) -> Result<(), Failure> {
    if !node.plane.gate.jwt.all().iter().any(|(issuer, _)| name.as_str().starts_with(&issuer.subject_prefix)) {
        return Ok(());
    }
    let message = format!(
        "there is no user {name}, and a new one would lock out an OAuth client of that name; for such a client, run: \
         tidelog user create {name} --no-password, and at once: tidelog user alter {name} --add-jwt {name}; for a client \
         with a password, create its SCRAM credential first"
    );
    Err(Failure::new(ErrorCode::InvalidRequest, message))
}

/// Checks whether nothing would be lost with a user. A disabled one keeps its name locked.
pub(super) fn is_needless(state: &MetadataState, security: &Security, name: &Name, user: &User) -> bool {
    let schedules = state.queues().flat_map(|queue| queue.schedules.values().map(|schedule| &schedule.owner));
    let mut owners = state.queues().map(|queue| &queue.owner).chain(schedules).flatten();
    is_blank(security, name, user)
        && user.enabled
        && user.quota.is_none()
        && !owners.any(|owner| owner.user == *name && !owner.is_deleted)
}

/// Checks whether a user has neither permissions nor credentials.
pub(super) fn is_blank(security: &Security, name: &Name, user: &User) -> bool {
    let has_token = security.tokens.values().any(|token| token.user == *name);
    user.rules.is_empty() && user.verifiers.is_empty() && !has_token && !has_roles_or_names(user)
}

/// Checks whether a user has roles, or other logins than its password that work at `now_ms`.
pub(super) fn has_more_than_kafka_shows(security: &Security, name: &Name, user: &User, now_ms: i64) -> bool {
    has_roles_or_names(user) || security.tokens.values().any(|token| token.user == *name && token.expires_ms > now_ms)
}

fn has_roles_or_names(user: &User) -> bool {
    !user.roles.is_empty() || !user.certificate_names.is_empty()
}

/// Tries the commands on a copy of the metadata, so that a rejected change leaves no user behind.
pub(super) fn check(mut state: MetadataState, commands: &[SecurityCommand]) -> Result<(), v1::Error> {
    for command in commands {
        let index = RaftIndex::new(state.metadata_version().get() + 1);
        state.apply(index, &MetadataCommand::Security(command.clone())).map_err(|error| v1::Error::from(&error))?;
    }
    Ok(())
}
