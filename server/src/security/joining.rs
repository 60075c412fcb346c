//! A broker that was started alone by mistake has a cluster and a secret of its own. With a join token it gives up
//! both, if it was never used. Without one it must not start, or its clients would reach the wrong cluster.

use std::time::Duration;

use futures_util::future::join_all;
use tidelog_broker::access::cluster_secret::Purpose;
use tidelog_broker::access::read_secret_file;
use tidelog_broker::access::tokens::JoinToken;
use tidelog_broker::config::BrokerConfig;
use tidelog_broker::lifecycle::leave_empty_cluster;
use tidelog_broker::security::files::Files;
use tidelog_grpc::dial::start_error::SecurityStartError;
use tidelog_port::tls::dialer::{Dialer, OTHER_SECRET};
use tidelog_raft::metadata::Address;
use tidelog_raft::peers::Connector;
use tidelog_raft::{DirectoryIdentity, lone_founder};
use tokio::time::timeout;
use tonic::Code;

/// How long the start waits for each broker in `join`.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the identity of a broker that has a cluster of its own, although it is configured to join one.
pub(super) fn stray(config: &BrokerConfig, files: &Files) -> Option<DirectoryIdentity> {
    lone_founder(&files.environment, &files.dir).ok()?.filter(|_| !config.join.is_empty())
}

/// Empties the data directory of a stray broker whose join token is of another cluster.
pub(super) async fn leave_for_token(config: &BrokerConfig, files: &Files) -> Result<(), SecurityStartError> {
    // Only the first start needs the token, so its file may be gone.
    let token = config.join_token_file.as_deref().and_then(|file| JoinToken::read(&read_secret_file(file).ok()?));
    let (Some(own), Some(token), None) = (stray(config, files), token, &config.cluster_secret_file) else {
        return Ok(());
    };
    let is_own = |key| JoinToken::of(token.id, &key, Vec::new()).proof(0) == token.proof(0);
    if files.secret()?.is_some_and(|secret| secret.keys(Purpose::JoinToken).any(is_own)) {
        return Ok(());
    }
    let left = leave_empty_cluster(&files.environment, &files.dir, own).await;
    if !left.map_err(|error| SecurityStartError::JoinToken(error.to_string()))? {
        return Err(SecurityStartError::JoinToken(format!(
            "the token is not of cluster {}, whose topics or users the data directory holds; start without --join and \
             the token to keep the data, or with an empty directory to join",
            own.cluster_id
        )));
    }
    tracing::warn!(left = %own.cluster_id, "left the broker's own empty cluster to join that of the join token");
    Ok(files.clear()?)
}

/// Fails if brokers in `join` have another secret than this stray broker, and none has the same.
pub(super) async fn compare_secrets(
    others: &[Address],
    dialer: &Dialer,
    connector: &Connector,
) -> Result<(), SecurityStartError> {
    let has_same = async |address: &Address| {
        if !dialer.is_plain()
            && dialer.clone().connect(address.to_string()).await.is_err_and(|error| error.kind() == OTHER_SECRET)
        {
            return Some(false);
        }
        let broker_id = connector.ask_who_is_at(address).await.ok()?.broker_id;
        match connector.open(Connector::endpoint(address).ok()?, Some(broker_id)).await {
            Ok(_) => Some(true),
            Err(status) => (status.code() == Code::Unauthenticated).then_some(false),
        }
    };
    let mut asked = Vec::new();
    for address in others {
        asked.push(timeout(ANSWER_TIMEOUT, has_same(address)));
    }
    let answers = join_all(asked).await;
    match answers.iter().position(|answer| *answer == Ok(Some(false))) {
        Some(foreign) if !answers.contains(&Ok(Some(true))) => {
            Err(SecurityStartError::OtherSecret(others[foreign].to_string()))
        }
        _ => Ok(()),
    }
}
