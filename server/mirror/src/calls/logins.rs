//! Gives this cluster's logins to its standby.

use tidelog_broker::access::Access;
use tidelog_broker::access::permission::ReadSecurity;
use tidelog_broker::replicas::Node;
use tidelog_broker::security::change::catch_up;
use tidelog_proto::api::v1;
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::security::{Operation, Resource};

pub(super) async fn export_logins(
    node: &Node,
    access: &Access,
    request: v1::ExportLoginsRequest,
) -> Result<v1::ExportLoginsResponse, v1::Error> {
    // A standby asks every few seconds, so only an export and a refusal take the permit, and enter the audit log.
    let version = node.metadata.state().borrow().security().version;
    let is_current = node.plane.gate.is_current() && node.metadata.leadership().borrow().leader.is_some();
    if is_current && request.known_version == Some(version) && access.may(Operation::Read, Resource::Security) {
        return Ok(v1::ExportLoginsResponse { version, logins: None });
    }

    let _permit = access.permit::<ReadSecurity>(())?;
    // A broker that is cut off must not export a token that is revoked by now.
    let outdated = |_| v1::Error::new(ErrorCode::LeaderNotAvailable, "this broker's logins may be outdated");
    catch_up(node).await.map_err(outdated)?;

    let state = node.metadata.state().borrow().clone();
    let security = state.security();
    if !security.users.is_empty() && !access.is_encrypted() {
        return Err(v1::Error::new(ErrorCode::ClusterAuthorizationFailed, "logins are exported only over TLS"));
    }
    Ok(v1::ExportLoginsResponse { version: security.version, logins: Some(security.encode_logins()) })
}
