//! Administration of tokens, quotas, and of which callers a cluster serves.

use std::time::Duration;

use tidelog_proto::api::v1::security_client;
use tidelog_proto::api::{FieldError, v1};
use tidelog_proto::ids::BrokerId;
use tidelog_proto::security::{AccessMode, Name, Quota, Secret};

use super::{Admin, AdminError, Refusal, Subject};
use crate::cluster::Target;

/// The identity of a client.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released, so its shape is fixed")]
pub struct Caller {
    /// The user; `None` if the client is anonymous.
    pub user: Option<String>,
    /// The roles in force for the client's credentials.
    pub roles: Vec<String>,
    /// The kind of the credentials: `password`, `token`, `certificate`, `jwt` or `cluster-secret`.
    pub method: String,
    /// When the credentials expire, in milliseconds since the Unix epoch.
    pub expires_ms: Option<i64>,
    /// The access mode of the cluster.
    pub mode: AccessMode,
}

/// An API token to create.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released, so its shape is fixed")]
pub struct NewToken {
    /// The user that the token identifies; `None` for the caller.
    pub user: Option<Name>,
    /// Restricts the token to these roles of the user. The user's own rules then only deny.
    pub roles: Vec<Name>,
    /// How long the token is valid; `None` for one year.
    pub lifetime: Option<Duration>,
    /// What the token is for.
    pub description: String,
}

/// An API token, without its secret.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released, so its shape is fixed")]
pub struct TokenListing {
    /// The ID, which follows `tidelog_` in the token.
    pub id: String,
    /// The user that the token identifies.
    pub user: String,
    /// The roles to which the token is restricted; empty if it is not restricted.
    pub roles: Vec<String>,
    /// When the token expires, in milliseconds since the Unix epoch.
    pub expires_ms: i64,
    /// What the token is for.
    pub description: String,
}

/// The access settings of the cluster and of one broker.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released, so its shape is fixed")]
pub struct AccessDescription {
    /// The access mode of the cluster.
    pub mode: AccessMode,
    /// Whether brokers must prove to each other that they know the cluster secret.
    pub brokers_authenticate: bool,
    /// The broker's config `tls`.
    pub tls: String,
    /// A warning, if other hosts can use the broker without a login.
    pub exposure: Option<String>,
    /// When a password was last reset with the cluster secret, in milliseconds since the Unix epoch.
    pub recovered_ms: Option<i64>,
    /// The broker's callers that a required login would refuse, the most recent first.
    pub callers: Vec<UnauthorizedCaller>,
}

/// Calls that a required login would refuse.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released, so its shape is fixed")]
pub struct UnauthorizedCaller {
    /// The caller's IP address.
    pub address: String,
    /// The user; `None` if the caller is anonymous.
    pub user: Option<String>,
    /// The permission that the user lacks, such as `write topic:orders`.
    pub permission: String,
    /// The number of calls.
    pub calls: u64,
    /// The time of the last call, in milliseconds since the Unix epoch.
    pub last_ms: i64,
}

impl Admin {
    /// Describes this client as the cluster sees it.
    ///
    /// # Errors
    /// If the credentials are refused, or no broker answers.
    pub async fn describe_caller(&self) -> Result<Caller, AdminError> {
        self.about(
            Subject::Cluster,
            Target::Any,
            security_client::DESCRIBE_CALLER,
            v1::DescribeCallerRequest {},
            |answer| {
                let v1::DescribeCallerResponse { user, roles, method, expires_ms, mode: number } = answer;
                Ok(Caller { user, roles, method, expires_ms, mode: mode(number)? })
            },
        )
        .await
    }

    /// Creates an API token. Brokers store only its hash, so it cannot be read again.
    ///
    /// # Errors
    /// If the user does not exist or lacks a role, the caller is not authorized, or no broker answers.
    pub async fn create_token(&self, token: NewToken) -> Result<(Secret, TokenListing), AdminError> {
        let request = v1::CreateTokenRequest {
            user: token.user.map_or_default(|user| user.to_string()),
            roles: token.roles.iter().map(Name::to_string).collect(),
            lifetime_ms: lifetime_ms(token.lifetime),
            description: token.description,
        };
        self.about(Subject::Cluster, Target::Any, security_client::CREATE_TOKEN, request, |answer| {
            Ok((Secret::new(answer.token), listing(answer.listed.ok_or(FieldError::Missing { field: "listed" })?)))
        })
        .await
    }

    /// Revokes an API token. Streams that use it end.
    ///
    /// # Errors
    /// If the token does not exist, the caller is not authorized, or no broker answers.
    pub async fn revoke_token(&self, id: &str) -> Result<(), AdminError> {
        self.change_security(security_client::DELETE_TOKEN, v1::DeleteTokenRequest { id: id.to_owned() }).await
    }

    /// Lists all API tokens, or the caller's own if it may not describe `security`.
    ///
    /// # Errors
    /// If no broker answers.
    pub async fn list_tokens(&self) -> Result<Vec<TokenListing>, AdminError> {
        let read = |answer: v1::ListTokensResponse| Ok(answer.tokens.into_iter().map(listing).collect());
        self.about(Subject::Cluster, Target::Any, security_client::LIST_TOKENS, v1::ListTokensRequest {}, read).await
    }

    /// Creates a token with which one new broker gets the cluster secret. Returns it with its expiry, in milliseconds
    /// since the Unix epoch. The default lifetime is one hour.
    ///
    /// # Errors
    /// If the caller is not logged in as an admin, or no broker answers.
    pub async fn create_join_token(
        &self,
        broker: Option<BrokerId>,
        lifetime: Option<Duration>,
    ) -> Result<(Secret, i64), AdminError> {
        let request =
            v1::CreateJoinTokenRequest { broker_id: broker.map(BrokerId::get), lifetime_ms: lifetime_ms(lifetime) };
        let read = |answer: v1::CreateJoinTokenResponse| Ok((Secret::new(answer.token), answer.expires_ms));
        self.about(Subject::Cluster, Target::Any, security_client::CREATE_JOIN_TOKEN, request, read).await
    }

    /// Sets which clients the cluster serves. [`AccessMode::Login`] also requires brokers to authenticate.
    ///
    /// # Errors
    /// If the caller would lock itself out, a broker is offline or lacks the cluster secret, or no broker answers.
    pub async fn set_access_mode(&self, mode: AccessMode) -> Result<(), AdminError> {
        self.change_security(
            security_client::SET_ACCESS,
            v1::SetAccessRequest { mode: mode.to_field(), brokers_authenticate: None },
        )
        .await
    }

    /// Sets whether brokers must prove to each other that they know the cluster secret.
    ///
    /// # Errors
    /// If a broker is offline or lacks the secret, the caller is not authorized, or no broker answers.
    pub async fn set_brokers_authenticate(&self, required: bool) -> Result<(), AdminError> {
        self.change_security(
            security_client::SET_ACCESS,
            v1::SetAccessRequest { mode: 0, brokers_authenticate: Some(required) },
        )
        .await
    }

    /// Describes which callers a broker serves.
    ///
    /// # Errors
    /// If the caller may not describe the cluster, or the broker does not answer.
    pub async fn describe_access(&self, broker: BrokerId) -> Result<AccessDescription, AdminError> {
        let request = v1::DescribeAccessRequest {};
        self.about(
            Subject::Broker(broker),
            Target::Broker(broker),
            security_client::DESCRIBE_ACCESS,
            request,
            |answer| {
                let v1::DescribeAccessResponse {
                    mode: number,
                    brokers_authenticate,
                    tls,
                    exposure,
                    recovered_ms,
                    callers,
                    warnings: _,
                } = answer;
                let caller = |v1::UnauthorizedCaller { address, user, permission, calls, last_ms }| {
                    UnauthorizedCaller { address, user, permission, calls, last_ms }
                };
                let callers = callers.into_iter().map(caller).collect();
                Ok(AccessDescription {
                    mode: mode(number)?,
                    brokers_authenticate,
                    tls,
                    exposure,
                    recovered_ms,
                    callers,
                })
            },
        )
        .await
    }

    /// Lists security settings that still work but should be changed, each with its remedy.
    ///
    /// # Errors
    /// If the caller is not authorized, or the broker does not answer.
    pub async fn security_warnings(&self, broker: BrokerId) -> Result<Vec<String>, AdminError> {
        let subject = Subject::Broker(broker);
        let request = v1::DescribeAccessRequest {};
        let read = |answer: v1::DescribeAccessResponse| Ok(answer.warnings);
        self.about(subject, Target::Broker(broker), security_client::DESCRIBE_ACCESS, request, read).await
    }

    /// Sets or removes the quota of a user. Without a user, sets the default for users that have no quota of their own.
    ///
    /// # Errors
    /// If the user does not exist, the caller is not authorized, or no broker answers.
    pub async fn set_quota(&self, user: Option<&Name>, quota: Option<Quota>) -> Result<(), AdminError> {
        let request = v1::SetQuotaRequest { user: user.map(Name::to_string), quota: quota.map(Into::into) };
        self.change_security(security_client::SET_QUOTA, request).await
    }
}

fn mode(number: i32) -> Result<AccessMode, Refusal> {
    AccessMode::from_field(number).ok_or(FieldError::Missing { field: "mode" }.into())
}

/// Converts a lifetime for a request, in which 0 stands for the default.
fn lifetime_ms(lifetime: Option<Duration>) -> u64 {
    lifetime.map_or(0, |lifetime| u64::try_from(lifetime.as_millis()).unwrap_or(u64::MAX).max(1))
}

fn listing(v1::Token { id, user, roles, expires_ms, description }: v1::Token) -> TokenListing {
    TokenListing { id, user, roles, expires_ms, description }
}
