//! Administration of users, roles and rules.

use tidelog_proto::api::v1::security_client;
use tidelog_proto::api::{FieldError, v1};
use tidelog_proto::security::scram::{ScramError, Verifier};
use tidelog_proto::security::{Grantee, JWT_PREFIX, Name, Operation, Quota, Resource, Rule, Secret};

use super::{Admin, AdminError, Refusal, Subject};
use crate::cluster::Target;

/// A new password, hashed for the brokers. The password itself never leaves the process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewPassword(Vec<Verifier>);

/// A change of a user.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum UserChange {
    /// Sets the password, and ends the user's sessions.
    Password(NewPassword),
    /// Enables or disables all credentials of the user.
    Enabled(bool),
    /// Adds a role.
    AddRole(Name),
    /// Removes a role.
    RemoveRole(Name),
    /// Lets client certificates with this name identify the user: `dns:NAME` or `uri:URI` for a subject alternative
    /// name, or `subject:DN`, such as `subject:CN=billing,O=Example`.
    AddCertificate(String),
    /// Removes the name of a certificate.
    RemoveCertificate(String),
    /// Ends all sessions of the user. Its API tokens stay valid.
    EndSessions,
    /// Lets JWTs with this subject identify the user.
    AddJwt(String),
    /// Removes the subject of JWTs.
    RemoveJwt(String),
}

/// All users.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released, so its shape is fixed")]
pub struct UserList {
    /// The users, sorted by name.
    pub users: Vec<UserListing>,
    /// The quota of users that have none of their own.
    pub default_quota: Option<Quota>,
}

/// A user.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released, so its shape is fixed")]
pub struct UserListing {
    /// The name.
    pub name: String,
    /// The roles.
    pub roles: Vec<String>,
    /// Whether the user's credentials are accepted.
    pub is_enabled: bool,
    /// Whether the user has a password.
    pub has_password: bool,
    /// The names of the client certificates that identify the user, and its JWT subjects as `jwt:SUBJECT`.
    pub certificate_names: Vec<String>,
    /// The user's own rules, without those of its roles.
    pub rules: Vec<Rule>,
    /// The user's own quota.
    pub quota: Option<Quota>,
}

/// A role.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released, so its shape is fixed")]
pub struct RoleListing {
    /// The name.
    pub name: String,
    /// Whether the role is built in, and cannot be changed.
    pub is_built_in: bool,
    /// The rules.
    pub rules: Vec<Rule>,
}

impl NewPassword {
    /// Hashes a password, which takes tens of milliseconds.
    ///
    /// # Errors
    /// The password does not have 12 to 1,024 printable ASCII characters.
    pub fn new(password: impl Into<String>) -> Result<Self, ScramError> {
        Verifier::all_of(&Secret::new(password)).map(Self)
    }

    fn verifiers(&self) -> Vec<v1::PasswordVerifier> {
        self.0.iter().map(Into::into).collect()
    }
}

impl Admin {
    /// Creates a user. Without a password, only tokens, certificates and JWTs can identify it.
    ///
    /// # Errors
    /// If the user exists, a role does not, the caller is not authorized, or no broker answers.
    pub async fn create_user(
        &self,
        name: &Name,
        roles: &[Name],
        password: Option<&NewPassword>,
    ) -> Result<(), AdminError> {
        let request = v1::CreateUserRequest {
            name: name.to_string(),
            roles: roles.iter().map(Name::to_string).collect(),
            verifiers: password.map_or_default(NewPassword::verifiers),
        };
        self.change_security(security_client::CREATE_USER, request).await
    }

    /// Applies changes to a user, atomically.
    ///
    /// # Errors
    /// If the user or a role does not exist, the caller is not authorized, or no broker answers.
    pub async fn alter_user(
        &self,
        name: &Name,
        changes: impl IntoIterator<Item = UserChange>,
    ) -> Result<(), AdminError> {
        let mut request = v1::AlterUserRequest { name: name.to_string(), ..Default::default() };
        for change in changes {
            match change {
                UserChange::Password(password) => request.verifiers = password.verifiers(),
                UserChange::Enabled(enabled) => request.enabled = Some(enabled),
                UserChange::AddRole(role) => request.add_roles.push(role.to_string()),
                UserChange::RemoveRole(role) => request.remove_roles.push(role.to_string()),
                UserChange::AddCertificate(name) => request.add_certificate_names.push(name),
                UserChange::RemoveCertificate(name) => request.remove_certificate_names.push(name),
                UserChange::AddJwt(subject) => request.add_certificate_names.push(format!("{JWT_PREFIX}{subject}")),
                UserChange::RemoveJwt(subject) => {
                    request.remove_certificate_names.push(format!("{JWT_PREFIX}{subject}"));
                }
                UserChange::EndSessions => request.end_sessions = true,
            }
        }
        self.change_security(security_client::ALTER_USER, request).await
    }

    /// Deletes a user with its rules and tokens.
    ///
    /// # Errors
    /// If the user does not exist, the caller is not authorized, or no broker answers.
    pub async fn delete_user(&self, name: &Name) -> Result<(), AdminError> {
        self.change_security(security_client::DELETE_USER, v1::DeleteUserRequest { name: name.to_string() }).await
    }

    /// Lists the users.
    ///
    /// # Errors
    /// If the caller is not authorized, or no broker answers.
    pub async fn list_users(&self) -> Result<UserList, AdminError> {
        self.about(Subject::Cluster, Target::Any, security_client::LIST_USERS, v1::ListUsersRequest {}, |answer| {
            let listed = |user: v1::User| {
                let v1::User { name, roles, enabled: is_enabled, has_password, certificate_names, rules, quota } = user;
                let rules = received(&rules)?;
                let quota = quota.map(Into::into);
                Ok(UserListing { name, roles, is_enabled, has_password, certificate_names, rules, quota })
            };
            let users = answer.users.into_iter().map(listed).collect::<Result<_, Refusal>>()?;
            Ok(UserList { users, default_quota: answer.default_quota.map(Into::into) })
        })
        .await
    }

    /// Lists the rules of [all users](Grantee::all_users).
    ///
    /// # Errors
    /// If the caller is not authorized, or no broker answers.
    pub async fn list_common_rules(&self) -> Result<Vec<Rule>, AdminError> {
        let read = |answer: v1::ListUsersResponse| Ok(received(&answer.common_rules)?);
        self.about(Subject::Cluster, Target::Any, security_client::LIST_USERS, v1::ListUsersRequest {}, read).await
    }

    /// Creates a role.
    ///
    /// # Errors
    /// If the role exists, the caller is not authorized, or no broker answers.
    pub async fn create_role(&self, name: &Name, rules: &[Rule]) -> Result<(), AdminError> {
        self.change_security(
            security_client::CREATE_ROLE,
            v1::CreateRoleRequest { name: name.to_string(), rules: sent(rules) },
        )
        .await
    }

    /// Deletes a role with its rules, and takes it from all users.
    ///
    /// # Errors
    /// If the role does not exist or is built in, the caller is not authorized, or no broker answers.
    pub async fn delete_role(&self, name: &Name) -> Result<(), AdminError> {
        self.change_security(security_client::DELETE_ROLE, v1::DeleteRoleRequest { name: name.to_string() }).await
    }

    /// Lists the roles, those that are built in first.
    ///
    /// # Errors
    /// If the caller is not authorized, or no broker answers.
    pub async fn list_roles(&self) -> Result<Vec<RoleListing>, AdminError> {
        self.about(Subject::Cluster, Target::Any, security_client::LIST_ROLES, v1::ListRolesRequest {}, |answer| {
            let listed = |role: v1::Role| {
                Ok(RoleListing { rules: received(&role.rules)?, name: role.name, is_built_in: role.built_in })
            };
            answer.roles.into_iter().map(listed).collect()
        })
        .await
    }

    /// Adds and removes rules of a user or role, atomically. Open streams lose a removed permission at once.
    ///
    /// # Errors
    /// If the user or role does not exist, the caller is not authorized, or no broker answers.
    pub async fn change_rules(&self, grantee: &Grantee, add: &[Rule], remove: &[Rule]) -> Result<(), AdminError> {
        let request = v1::ChangeRulesRequest { grantee: grantee.to_string(), add: sent(add), remove: sent(remove) };
        self.change_security(security_client::CHANGE_RULES, request).await
    }

    /// Returns the rule that decides about an operation of a user, and its holder. Without a rule, it is denied.
    ///
    /// # Errors
    /// If the user does not exist, the caller is not authorized, or no broker answers.
    pub async fn check_access(
        &self,
        user: &Name,
        operation: Operation,
        resource: Resource<'_>,
    ) -> Result<Option<(Rule, Grantee)>, AdminError> {
        let request = v1::CheckAccessRequest {
            user: user.to_string(),
            operation: operation.to_string(),
            resource: resource.to_string(),
        };
        self.about(Subject::Cluster, Target::Any, security_client::CHECK_ACCESS, request, |answer| {
            Ok(received(answer.rule.as_slice())?.pop().zip(answer.grantee.parse().ok()))
        })
        .await
    }
}

fn sent(rules: &[Rule]) -> Vec<v1::Rule> {
    rules.iter().map(Into::into).collect()
}

fn received(rules: &[v1::Rule]) -> Result<Vec<Rule>, FieldError> {
    rules.iter().map(|rule| Rule::try_from(rule).map_err(|_| FieldError::Missing { field: "rules" })).collect()
}
