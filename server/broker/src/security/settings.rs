//! The calls that set and describe which callers the cluster serves, and at which rates.

use tidelog_proto::api::v1;
use tidelog_proto::security::{AccessMode, Effect, Operation, Resource};
use tidelog_raft::metadata::MetadataCommand;
use tidelog_raft::metadata::security::SecurityCommand;

use super::change;
use super::users::{invalid, parsed};
use crate::access::Access;
use crate::access::permission::{AlterClusterConfigs, AlterSecurity, DescribeCluster};
use crate::replicas::Node;
use crate::reply_error::{CallError, invalid_request};

pub async fn set_access(
    node: &Node,
    access: Access,
    request: v1::SetAccessRequest,
) -> Result<v1::SecurityChanged, CallError> {
    let permit = access.permit::<AlterSecurity>(())?;
    let mode = AccessMode::from_field(request.mode);
    if mode.is_none() && request.mode != 0 {
        return Err(invalid("mode", "the mode is unknown to this broker"));
    }
    if mode == Some(AccessMode::DryRun) && node.plane.gate.settings().0 == AccessMode::Login {
        let remedy = "if you want that, first run: tidelog cluster require-login --off";
        return Err(invalid("mode", format!("a dry run would let every client do everything again; {remedy}")));
    }
    let brokers_authenticate = request.brokers_authenticate.or((mode == Some(AccessMode::Login)).then_some(true));
    let command = SecurityCommand::SetAccess { mode, brokers_authenticate };
    let validated = node.metadata.state().borrow().validate(&MetadataCommand::Security(command.clone()));
    validated.map_err(|error| v1::Error::from(&error))?;
    if mode == Some(AccessMode::Login) {
        check_admin(node, &access, "so that you do not lock yourself out")?;
    }
    if brokers_authenticate == Some(true) && !node.plane.gate.settings().1.brokers_authenticate {
        check_secrets(node).await?;
    }
    change::apply(node, &permit, command).await
}

/// Checks that the rules allow the caller to alter `security`, whatever the access mode.
pub(super) fn check_admin(node: &Node, access: &Access, purpose: &str) -> Result<(), CallError> {
    let security = node.plane.gate.settings().1;
    if access.identity().effect(&security, Operation::Alter, Resource::Security) == Some(Effect::Allow) {
        return Ok(());
    }
    let remedy = "run \"tidelog user create admin --role admin\" and \"tidelog login --user admin\"";
    Err(invalid_request(format!("log in as an admin first, {purpose}: {remedy}"), None))
}

/// Checks that all brokers have the same secret. Otherwise, requiring it would split the cluster.
async fn check_secrets(node: &Node) -> Result<(), CallError> {
    change::secret(node).await?;
    for (broker, is_same) in change::confirmations(node).await {
        match is_same {
            Some(true) => {}
            Some(false) => return Err(invalid_request(change::lacks_secret(broker), None)),
            None => {
                let message =
                    format!("broker {broker} is offline, so its cluster secret cannot be checked; start or remove it");
                return Err(invalid_request(message, None));
            }
        }
    }
    Ok(())
}

pub async fn describe_access(
    node: &Node,
    access: Access,
    _: v1::DescribeAccessRequest,
) -> Result<v1::DescribeAccessResponse, CallError> {
    access.permit::<DescribeCluster>(())?;
    let gate = &node.plane.gate;
    let (mode, security) = gate.settings();
    Ok(v1::DescribeAccessResponse {
        mode: mode.to_field(),
        brokers_authenticate: security.brokers_authenticate,
        tls: node.config.tls.to_string(),
        exposure: gate.exposure(),
        recovered_ms: security.recovered_ms,
        callers: if mode == AccessMode::Login { Vec::new() } else { gate.unauthorized.list() },
        warnings: super::warnings::list(node, &access),
    })
}

pub async fn set_quota(
    node: &Node,
    access: Access,
    request: v1::SetQuotaRequest,
) -> Result<v1::SecurityChanged, CallError> {
    let permit = access.permit::<AlterClusterConfigs>(())?;
    let user = request.user.map(|user| parsed("user", &user)).transpose()?;
    change::apply(node, &permit, SecurityCommand::SetQuota { user, quota: request.quota.map(Into::into) }).await
}
