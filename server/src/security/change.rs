//! Changes the security settings of the cluster.

use futures_util::future::join_all;
use parking_lot::Mutex;
use tidelog_proto::api::peer::trust_client::TrustClient;
use tidelog_proto::api::{peer, v1};
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::ids::BrokerId;
use tidelog_raft::blocking;
use tidelog_raft::metadata::MetadataCommand;
use tidelog_raft::metadata::security::SecurityCommand;
use tokio::time::timeout;
use tonic::Status;

use super::files::Files;
use super::upkeep::remember_requirement;
use crate::access::ClusterSecret;
use crate::access::permission::Permission;
use crate::access::permit::Permit;
use crate::admin::change;
use crate::replicas::Node;
use crate::reply_error::{invalid_request, status};

/// Applies a change, and waits until all online brokers have applied it too. A new token or rule therefore works at
/// once on every broker, and a revoked one on none.
pub(crate) async fn apply(
    node: &Node,
    permit: &Permit<impl Permission>,
    command: SecurityCommand,
) -> Result<v1::SecurityChanged, Status> {
    // `apply` checks the cluster version first. A broker of the first release would stop at this command.
    change::apply(node, permit, &MetadataCommand::Security(command), false).await.map_err(|error| status(&error))?;
    // A broker that fails to confirm applies the change as soon as it can.
    tokio::join!(confirmations(node), remember_requirement(node));
    Ok(v1::SecurityChanged {})
}

/// Asks every other broker to confirm that it has this broker's metadata. Returns for each whether it has the same
/// secret; `None` if it is offline.
pub(super) async fn confirmations(node: &Node) -> Vec<(BrokerId, Option<bool>)> {
    let state = node.metadata.state().borrow().clone();
    let request = peer::ConfirmRequest { metadata_version: state.metadata_version().get() };
    let others = state.brokers().map(|(id, _)| id).filter(|id| *id != node.config.node_id);
    let confirm = |id| async move {
        let call = async { TrustClient::new(node.peers().channel(id).await?).confirm(request).await };
        let answer = if node.is_up(id) { timeout(super::trust::CONFIRM_TIMEOUT * 2, call).await.ok() } else { None };
        (id, answer.and_then(|answer| Some(answer.ok()?.get_ref().authenticated)))
    };
    join_all(others.map(confirm)).await
}

/// Returns the cluster secret. The only broker of a cluster creates it when it is first needed.
pub(super) async fn secret(node: &Node) -> Result<&ClusterSecret, Status> {
    /// Keeps two calls from writing different secrets.
    static CREATING: Mutex<()> = Mutex::new(());
    let gate = &node.path.gate;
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
        created.map_err(|message| status(&v1::Error::new(ErrorCode::StorageError, message)))?;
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
