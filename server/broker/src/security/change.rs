//! Changes the security settings of the cluster.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use tidelog_proto::api::{peer, v1};
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::ids::{BrokerId, RaftIndex};
use tidelog_proto::security::{AccessMode, Effect, JWT_PREFIX, Name, Operation, Resource};
use tidelog_raft::blocking;
use tidelog_raft::metadata::security::{Roles, Security, SecurityCommand, Token};
use tidelog_raft::metadata::{MetadataCommand, MetadataState};
use tokio::time::timeout;

use super::files::{Files, remember_requirement};
use super::follower::followed;
use crate::access::ClusterSecret;
use crate::access::identity::Identity;
use crate::access::permission::Permission;
use crate::access::permit::Permit;
use crate::clock::now_ms;
use crate::cluster::change;
use crate::config::BrokerConfig;
use crate::replicas::Node;
use crate::reply_error::{CallError, invalid_request};

/// How long a broker waits for a change of the metadata that another one asks it to confirm.
pub const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);

/// How often a change is derived before concurrent changes make it fail.
const DERIVED_TRIES_MAX: u32 = 20;

/// The operations on `security` that an admin needs. Removing a rule starts with listing the rules.
const ADMINISTER: [Operation; 2] = [Operation::Alter, Operation::Describe];

/// Applies a change, and waits until all online brokers have applied it too. A new token or rule therefore works at
/// once on every broker, and a revoked one on none.
pub async fn apply(
    node: &Node,
    permit: &Permit<impl Permission>,
    command: SecurityCommand,
) -> Result<v1::SecurityChanged, CallError> {
    apply_at(node, permit, command, None).await
}

/// Applies the change, if any, that `derive` makes of the current settings. Starts again if they change meanwhile, so
/// that concurrent changes do not overwrite each other.
pub async fn apply_derived<E: From<CallError>>(
    node: &Node,
    permit: &Permit<impl Permission>,
    derive: impl Fn(&Security) -> Result<Option<SecurityCommand>, E>,
) -> Result<(), E> {
    let _turn = node.security_turn.lock().await;
    catch_up(node).await?;
    let (mut security, mut tries_left) = (node.metadata.security(), DERIVED_TRIES_MAX);
    loop {
        let seen = Arc::clone(&security.borrow_and_update());
        let Some(command) = derive(&seen)? else { return Ok(()) };
        tries_left -= 1;
        match apply_at(node, permit, command, Some(seen.version)).await {
            Err(CallError::Refused(error)) if error.known_code() == Some(ErrorCode::Overloaded) && tries_left > 0 => {
                drop(timeout(Duration::from_secs(1), security.changed()).await);
            }
            applied => return Ok(applied.map(drop)?),
        }
    }
}

/// Waits until this broker has all committed changes. Otherwise a lagging broker would take a change for needless.
pub async fn catch_up(node: &Node) -> Result<(), CallError> {
    let nothing = MetadataCommand::Security(SecurityCommand::SetAccess { mode: None, brokers_authenticate: None });
    node.metadata.propose(&nothing).await.map_err(|error| change::propose_error(&error))?;
    Ok(())
}

async fn apply_at(
    node: &Node,
    permit: &Permit<impl Permission>,
    command: SecurityCommand,
    version: Option<u64>,
) -> Result<v1::SecurityChanged, CallError> {
    permit.describe(super::audited::parts(&command));
    keeps_an_admin(node, permit.changer(), &command).inspect_err(|error| {
        permit.conclude(Some(&v1::Error::new(ErrorCode::InvalidRequest, error.to_string())));
    })?;
    let command = match version {
        Some(version) => MetadataCommand::SecurityIf { version, command },
        None => MetadataCommand::Security(command),
    };
    change::apply(node, permit, &command, false).await?;
    // A broker that fails to confirm applies the change as soon as it can.
    tokio::join!(confirmations(node), remember_requirement(node), followed(node));
    Ok(v1::SecurityChanged {})
}

/// Returns the settings after a command; `None` if it is rejected.
fn applied(state: &MetadataState, command: &SecurityCommand) -> Option<Arc<Security>> {
    let mut next = state.clone();
    next.apply(RaftIndex::new(state.metadata_version().get() + 1), &MetadataCommand::Security(command.clone())).ok()?;
    Some(Arc::clone(next.security()))
}

/// Rejects a command after which no caller could alter `security` any more.
fn keeps_an_admin(node: &Node, caller: Option<&Identity>, command: &SecurityCommand) -> Result<(), CallError> {
    let config = &node.config;
    let metadata = node.metadata.state().borrow().clone();
    let state = &metadata;
    // The caller may have its roles from a JWT, which the settings do not show.
    let is_kept = |security: &Security, caller: &Identity| {
        !caller.is_revoked(security)
            && ADMINISTER.iter().all(|it| caller.effect(security, *it, Resource::Security) == Some(Effect::Allow))
    };
    let is_locked = |security: &Security| {
        (security.mode == AccessMode::Login || security.has_admin())
            && !caller.is_some_and(|caller| is_kept(security, caller))
            && !has_keyholder(config, security)
    };
    if applied(state, command).is_none_or(|after| !is_locked(&after)) || is_locked(state.security()) {
        return Ok(());
    }
    if matches!(command, SecurityCommand::ChangeRules { grantee, .. } if grantee.is_all_users()) {
        let message = "the rules of * apply to admins too, so no user could alter security afterwards";
        return Err(invalid_request(message, None));
    }
    let message = "no user that can log in could alter security afterwards; first create another admin: tidelog user \
                   create NAME --role admin";
    Err(invalid_request(message, None))
}

/// Checks whether some credentials that this broker accepts allow altering `security`.
fn has_keyholder(config: &BrokerConfig, security: &Security) -> bool {
    let may_alter = |name: &Name, roles: &Roles| {
        let decisions = ADMINISTER.map(|operation| security.decide(name, roles, operation, Resource::Security));
        decisions.into_iter().all(|decision| decision.is_some_and(|decision| decision.rule.effect == Effect::Allow))
    };
    let is_accepted = |name: &String| match name.starts_with(JWT_PREFIX) {
        true => config.accepts_jwts(),
        false => config.tls_client_ca_file.is_some(),
    };
    let by_user = security.users.iter().any(|(name, user)| {
        let is_namesake = config.accepts_unprefixed_jwts() && security.jwt_namesakes().contains(name);
        let logs_in = !user.verifiers.is_empty() || is_namesake || user.certificate_names.iter().any(is_accepted);
        user.enabled && logs_in && may_alter(name, &Roles::Own)
    });
    let by_token = |token: &Arc<Token>| {
        let roles = if token.roles.is_empty() { Roles::Own } else { Roles::Only(token.roles.clone()) };
        token.expires_ms > now_ms() && security.enabled_user(&token.user).is_some() && may_alter(&token.user, &roles)
    };
    by_user || security.tokens.values().any(by_token)
}

/// Asks every other broker to confirm that it has this broker's metadata. Returns for each whether it has the same
/// secret; `None` if it is offline.
pub(crate) async fn confirmations(node: &Node) -> Vec<(BrokerId, Option<bool>)> {
    let state = node.metadata.state().borrow().clone();
    let request = peer::ConfirmRequest { metadata_version: state.metadata_version().get() };
    let others = state.brokers().map(|(id, _)| id).filter(|id| *id != node.config.node_id);
    let confirm = |id| async move {
        let call = async { node.plane.other_brokers()?.confirm(node.peers(), id, request).await };
        let answer = if node.is_up(id) { timeout(CONFIRM_TIMEOUT * 2, call).await.ok() } else { None };
        (id, answer.and_then(|answer| Some(answer.ok()?.authenticated)))
    };
    join_all(others.map(confirm)).await
}

/// Returns the cluster secret. The only broker of a cluster creates it when it is first needed.
pub async fn secret(node: &Node) -> Result<&ClusterSecret, CallError> {
    /// Keeps two calls from writing different secrets.
    static CREATING: Mutex<()> = Mutex::new(());
    let gate = &node.plane.gate;
    if gate.secret.get().is_none() && node.metadata.state().borrow().brokers().len() == 1 {
        let (gate, files) =
            (gate.clone(), Files { environment: node.host.environment().clone(), dir: node.config.data_dir.clone() });
        let create = move || {
            let _only = CREATING.lock();
            // An operator may have put the file there since the start.
            let secret = files.secret()?.map_or_else(
                || {
                    let secret = ClusterSecret::generate();
                    files.write_secret(&secret).map(|()| secret)
                },
                Ok,
            );
            secret.map(|secret| drop(gate.secret.set(secret)))
        };
        let created = blocking(create).await.map_err(|error| error.to_string());
        let created = created.and_then(|created| created.map_err(|error| error.to_string()));
        created.map_err(|message| CallError::from(v1::Error::new(ErrorCode::StorageError, message)))?;
    }
    gate.secret.get().ok_or_else(|| invalid_request(lacks_secret(node.config.node_id), None))
}

/// Returns the message for a broker without the cluster's secret.
pub(super) fn lacks_secret(broker: BrokerId) -> String {
    format!(
        "broker {broker} does not have the cluster secret: run \"tidelog cluster secret create --out cluster.key\" \
         once, copy that file into the data directory of every broker, and restart them one by one"
    )
}
