//! Checks which object store this broker has, and reports its ID to the cluster. The IDs reveal brokers whose
//! `tier_url` names a private directory instead of a shared store.

use std::pin::pin;
use std::time::Duration;

use tidelog_raft::metadata::{MetadataCommand, StoreId};
use tokio::time::{Instant, sleep, timeout};

use super::monitor::RETRY;
use super::outages;
use crate::cold::ColdError;
use crate::replicas::Node;

/// How often a working store is checked, while the cluster has objects.
const INTERVAL: Duration = Duration::from_secs(15);

/// A check that takes longer is reported, although it goes on.
const CHECK_TIME_MAX: Duration = Duration::from_secs(10);

/// How long the first report may delay the start of a broker.
const START_DELAY_MAX: Duration = Duration::from_secs(2);

/// Waits briefly for the first report, so that a topic can be tiered as soon as the brokers are ready.
pub(crate) async fn await_report(node: &Node) {
    let mut metadata = node.metadata.state();
    if node.config.tier_url.is_some() {
        let reported = metadata.wait_for(|metadata| metadata.tier().stores.contains_key(&node.config.node_id));
        drop(timeout(START_DELAY_MAX, reported).await);
    }
}

pub(super) async fn run(node: &Node) {
    let mut metadata = node.metadata.state();
    node.outage_history.note_store(node.outage_history.is_store_down(), Instant::now());
    loop {
        let is_needed = metadata.borrow().tier().store_id.is_some();
        let mut check = pin!(identify(node, is_needed));
        let found = loop {
            if let Ok(found) = timeout(CHECK_TIME_MAX, &mut check).await {
                break found;
            }
            node.plane.cold.faults.store.lock().get_or_insert(ColdError::Silent);
            outages::note(node, true).await;
        };
        outages::note(node, found.is_err()).await;

        let is_reported = match found {
            Ok(found) | Err(ColdError::OtherStore { found, .. }) => report(node, Some(found)).await,
            Err(ColdError::NoStore | ColdError::NoId) => report(node, None).await,
            // An outage says nothing about which store it is.
            Err(_) => true,
        };

        let fault = found.err().filter(|error| is_needed || *error != ColdError::NoStore);
        let before = std::mem::replace(&mut *node.plane.cold.faults.store.lock(), fault.clone());
        match &fault {
            Some(error) if fault != before => tracing::warn!(%error, "object store unusable, will retry"),
            None if before.is_some() => tracing::info!("object store usable again"),
            _ => {}
        }

        if fault.is_some() || !is_reported {
            sleep(RETRY).await;
        } else if is_needed {
            sleep(INTERVAL).await;
        } else {
            drop(metadata.wait_for(|metadata| metadata.tier().store_id.is_some()).await);
            outages::note(node, false).await;
        }
    }
}

/// Returns the ID of the store. A store without an ID gets a new one, unless the cluster has objects already: the store
/// is then the wrong one, or has lost them.
async fn identify(node: &Node, is_needed: bool) -> Result<StoreId, ColdError> {
    let bucket = &node.plane.cold.bucket;
    match bucket.check().await {
        Err(ColdError::NoId | ColdError::Store(_)) if !is_needed && !node.config.tier_read_only => {}
        checked => return checked,
    }

    let environment = node.host.environment();
    let number = u128::from(environment.random_u64()) << 64 | u128::from(environment.random_u64());
    bucket.create_id(StoreId::new(number.to_be_bytes())).await?;
    bucket.check().await
}

/// Reports the ID of this broker's store. Returns whether the metadata has it.
async fn report(node: &Node, store_id: Option<StoreId>) -> bool {
    let broker_id = node.config.node_id;
    let is_known = node.metadata.state().borrow().tier().stores.get(&broker_id) == store_id.as_ref();
    let boot_id = node.host.me().boot_id;
    is_known || node.propose_or_log(&MetadataCommand::ReportStore { broker_id, boot_id, store_id }).await
}
