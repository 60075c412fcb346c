//! The calls that manage users, roles and rules.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use tidelog_proto::api::v1;
use tidelog_proto::security::scram::Verifier;
use tidelog_proto::security::{Name, ResourcePattern, Rule};
use tidelog_raft::metadata::security::{
    Role, Roles, SUBJECT_PREFIX, SecurityCommand, SecurityError, User, UserChange, built_in_roles,
};

use super::change;
use crate::access::Access;
use crate::access::permission::AlterSecurity;
use crate::access::subject::Subject;
use crate::clock::now_ms;
use crate::replicas::Node;
use crate::reply_error::{CallError, invalid_request};

/// How long after a login a user may change its own password.
const RECENT_LOGIN: Duration = Duration::from_secs(300);

type Changed = Result<v1::SecurityChanged, CallError>;

pub async fn create_user(node: &Node, access: Access, request: v1::CreateUserRequest) -> Changed {
    let permit = access.permit::<AlterSecurity>(())?;
    let (name, roles) = (parsed("name", &request.name)?, names("roles", &request.roles)?);
    change::apply(node, &permit, SecurityCommand::CreateUser { name, roles, verifiers: verifiers(request.verifiers)? })
        .await
}

pub async fn alter_user(node: &Node, access: Access, request: v1::AlterUserRequest) -> Changed {
    let only_password =
        v1::AlterUserRequest { name: request.name.clone(), verifiers: request.verifiers.clone(), ..Default::default() };
    let sets_only_password = request == only_password && !request.verifiers.is_empty();
    let (name, verifiers) = (parsed::<Name>("name", &request.name)?, verifiers(request.verifiers)?);
    if sets_only_password && let Some(permit) = access.recovery() {
        return change::apply(node, &permit, SecurityCommand::Recover { name, verifiers, now_ms: now_ms() }).await;
    }
    let permit = access.credentials_of(sets_only_password.then_some(&name), RECENT_LOGIN)?;
    let command = SecurityCommand::AlterUser(UserChange {
        name,
        verifiers,
        enabled: request.enabled,
        add_roles: names("add_roles", &request.add_roles)?,
        remove_roles: names("remove_roles", &request.remove_roles)?,
        add_certificate_names: certificate_names("add_certificate_names", request.add_certificate_names)?,
        remove_certificate_names: certificate_names("remove_certificate_names", request.remove_certificate_names)?,
        end_sessions: request.end_sessions,
    });
    change::apply(node, &permit, command).await
}

/// Brings the subjects among some names into the spelling in which the broker reads them from certificates.
fn certificate_names(field: &str, names: Vec<String>) -> Result<BTreeSet<String>, CallError> {
    let converted = |name: String| match name.strip_prefix(SUBJECT_PREFIX).map(Subject::parse) {
        Some(Ok(subject)) => Ok(subject.certificate_name()),
        Some(Err(error)) => Err(invalid_request(error.to_string(), Some(field.to_owned()))),
        None => Ok(name),
    };
    names.into_iter().map(converted).collect()
}

pub async fn delete_user(node: &Node, access: Access, request: v1::DeleteUserRequest) -> Changed {
    let permit = access.permit::<AlterSecurity>(())?;
    change::apply(node, &permit, SecurityCommand::DeleteUser { name: parsed("name", &request.name)? }).await
}

pub async fn list_users(
    node: &Node,
    access: Access,
    _: v1::ListUsersRequest,
) -> Result<v1::ListUsersResponse, CallError> {
    let security = node.plane.gate.described(&access.permit(())?);
    let listed = |(name, user): (&Name, &Arc<User>)| v1::User {
        name: name.to_string(),
        roles: user.roles.iter().map(Name::to_string).collect(),
        enabled: user.enabled,
        has_password: !user.verifiers.is_empty(),
        certificate_names: user.certificate_names.iter().cloned().collect(),
        rules: user.rules.iter().map(Into::into).collect(),
        quota: user.quota.map(Into::into),
    };
    Ok(v1::ListUsersResponse {
        users: security.users.iter().map(listed).collect(),
        default_quota: security.default_quota.map(Into::into),
        common_rules: security.common_rules.iter().map(Into::into).collect(),
    })
}

pub async fn create_role(node: &Node, access: Access, request: v1::CreateRoleRequest) -> Changed {
    let permit = access.permit::<AlterSecurity>(())?;
    let command =
        SecurityCommand::CreateRole { name: parsed("name", &request.name)?, rules: rules("rules", &request.rules)? };
    change::apply(node, &permit, command).await
}

pub async fn delete_role(node: &Node, access: Access, request: v1::DeleteRoleRequest) -> Changed {
    let permit = access.permit::<AlterSecurity>(())?;
    change::apply(node, &permit, SecurityCommand::DeleteRole { name: parsed("name", &request.name)? }).await
}

pub async fn list_roles(
    node: &Node,
    access: Access,
    _: v1::ListRolesRequest,
) -> Result<v1::ListRolesResponse, CallError> {
    let security = node.plane.gate.described(&access.permit(())?);
    let listed = |name: &Name, role: &Role, built_in| v1::Role {
        name: name.to_string(),
        built_in,
        rules: role.rules.iter().map(Into::into).collect(),
    };
    let built_in = built_in_roles().iter().map(|(name, role)| listed(name, role, true));
    Ok(v1::ListRolesResponse {
        roles: built_in.chain(security.roles.iter().map(|(name, role)| listed(name, role, false))).collect(),
    })
}

pub async fn change_rules(node: &Node, access: Access, request: v1::ChangeRulesRequest) -> Changed {
    let permit = access.permit::<AlterSecurity>(())?;
    let (add, remove) = (rules("add", &request.add)?, rules("remove", &request.remove)?);
    change::apply(
        node,
        &permit,
        SecurityCommand::ChangeRules { grantee: parsed("grantee", &request.grantee)?, add, remove },
    )
    .await
}

pub async fn check_access(
    node: &Node,
    access: Access,
    request: v1::CheckAccessRequest,
) -> Result<v1::CheckAccessResponse, CallError> {
    let security = node.plane.gate.described(&access.permit(())?);
    let (user, pattern) =
        (parsed::<Name>("user", &request.user)?, parsed::<ResourcePattern>("resource", &request.resource)?);
    let resource =
        pattern.exact().ok_or_else(|| invalid("resource", "a prefix cannot be checked; name one resource"))?;
    if !security.users.contains_key(&user) {
        let error = SecurityError::UnknownUser(user);
        return Err(CallError::from(v1::Error::new(error.code(), error.to_string())));
    }
    Ok(match security.decide(&user, &Roles::Own, parsed("operation", &request.operation)?, resource) {
        Some(decision) => {
            v1::CheckAccessResponse { rule: Some(decision.rule.into()), grantee: decision.grantee.to_string() }
        }
        None => v1::CheckAccessResponse::default(),
    })
}

pub fn parsed<T: FromStr<Err: Display>>(field: &str, text: &str) -> Result<T, CallError> {
    text.parse().map_err(|error| invalid(field, error))
}

pub fn names(field: &str, texts: &[String]) -> Result<BTreeSet<Name>, CallError> {
    texts.iter().map(|text| parsed(field, text)).collect()
}

fn rules(field: &str, sent: &[v1::Rule]) -> Result<BTreeSet<Rule>, CallError> {
    sent.iter().map(|rule| Rule::try_from(rule).map_err(|error| invalid(field, error))).collect()
}

fn verifiers(sent: Vec<v1::PasswordVerifier>) -> Result<Vec<Verifier>, CallError> {
    sent.into_iter().map(|verifier| verifier.try_into().map_err(|error| invalid("verifiers", error))).collect()
}

pub fn invalid(field: &str, reason: impl Display) -> CallError {
    invalid_request(reason.to_string(), Some(field.to_owned()))
}
