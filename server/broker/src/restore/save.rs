//! Saves the parts of the cluster's state that this broker leads, while any topic may have objects.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tidelog_proto::api::v1;
use tidelog_proto::group::COORDINATOR_TOPIC;
use tidelog_proto::ids::LeaderEpoch;
use tidelog_proto::security::AMQP_TOPIC;
use tidelog_raft::coordinator::CoordinatorState;
use tidelog_raft::metadata::MetadataState;
use tidelog_raft::{Group, Leadership, ReplicatedLog as _, blocking};
use tokio::time::{Instant, sleep, timeout};

use super::saved::{self, Folder, Part};
use super::{RestoreService, amqp, heartbeat, lease, manifests, ownership, source};
use crate::replicas::Node;
use crate::replicas::append::unavailable;

/// The pause between two rounds while topics become tiered.
const PAUSE: Duration = Duration::from_secs(1);

/// The longest pause after a failure.
const RETRY: Duration = Duration::from_secs(5);

/// How long a leader waits for a quorum to confirm it.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(10);

/// An unchanged part is saved again after this time, because its objects may have been removed from the store.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(60 * 60);

/// What this broker has saved last. A round holds the lock, so that versions are written in their order.
#[derive(Default)]
pub(super) struct Receipts(tokio::sync::Mutex<BTreeMap<Part, Receipt>>);

/// A part of the state, with the Raft group that has it.
struct Duty<'a> {
    node: &'a Node,
    service: &'a RestoreService,
    part: Part,
    /// `None` for the metadata group.
    group: Option<Arc<Group>>,
}

/// What this broker has saved last. In another epoch, another leader may have saved something since.
struct Receipt {
    epoch: LeaderEpoch,
    checksum: Vec<u8>,
    at: Instant,
}

/// Saves the state, and writes heartbeats.
pub async fn run(node: Arc<Node>, service: Arc<RestoreService>) {
    if node.config.tier_url.is_some() {
        ownership::acquire(&node).await;
        tokio::join!(save_changes(&node, &service), heartbeat::run(&node, service.lease()));
    }
}

/// Saves what has changed, at every `tier_save_interval` and when the set of tiered topics changes.
async fn save_changes(node: &Node, service: &RestoreService) {
    let mut metadata = node.metadata.state();
    let interval = node.config.tier_save_interval;

    loop {
        service.sources.clear();
        let tier = Arc::clone(metadata.borrow().tier());
        let failure = save_all(node, service).await;
        let wait = if failure.is_some() { interval.min(RETRY) } else { interval };
        note_fault(node, failure);
        sleep(wait.min(PAUSE)).await;
        drop(timeout(wait.saturating_sub(PAUSE), metadata.wait_for(|state| *state.tier() != tier)).await);
    }
}

pub(super) fn note_fault(node: &Node, failure: Option<String>) {
    let mut fault = node.plane.cold.faults.save.lock();
    if failure.is_some() && fault.is_none() {
        tracing::warn!(error = failure.as_deref(), "failed to save the state of the cluster, will retry");
    }
    *fault = failure;
}

/// Saves every part that this broker leads, if any topic may have objects. Returns the last failure.
pub(super) async fn save_all(node: &Node, service: &RestoreService) -> Option<String> {
    let mut receipts = service.receipts.0.lock().await;
    if node.metadata.state().borrow().tier().store_id.is_none() {
        receipts.clear();
        return None;
    }
    let mut duties = vec![Duty { node, service, part: Part::Metadata, group: None }];
    for open in node.led_coordinators() {
        let part = Part::Offsets(open.group.identity().partition);
        duties.push(Duty { node, service, part, group: Some(Arc::clone(&open.group)) });
    }
    if let Some(group) = amqp::replica(node) {
        duties.push(Duty { node, service, part: Part::Amqp, group: Some(group) });
    }
    let mut failure = None;
    for duty in duties {
        // After a failure, the store may have either version.
        let last = receipts.remove(&duty.part);
        let leadership = duty.leadership();
        if !leadership.is_serving {
            continue;
        }
        match duty.save(leadership.epoch, last).await {
            Ok(receipt) => drop(receipts.insert(duty.part, receipt)),
            Err(_) if !duty.leadership().is_serving => {}
            Err(error) => failure = Some(format!("the state of the cluster is not saved: {}", error.message)),
        }
    }
    failure
}

impl Duty<'_> {
    async fn save(&self, epoch: LeaderEpoch, last: Option<Receipt>) -> Result<Receipt, v1::Error> {
        let bucket = &self.node.plane.cold.bucket;
        let state = source::current(self.node);
        let mut object = self.object(state.without_lease()).await?;
        let receipt = Receipt { epoch, checksum: saved::checksum(&object).to_vec(), at: Instant::now() };
        let is_same = |last: &Receipt| last.epoch == epoch && last.checksum == receipt.checksum;
        if let Some(last) = last.filter(|last| is_same(last) && last.at.elapsed() < RENEWAL_INTERVAL) {
            // This raises the alert in an idle cluster that has lost its lease.
            if self.part == Part::Metadata && state.lease().is_some() {
                lease::checked_listing(self.node, self.service.lease()).await?;
            }
            return Ok(last);
        }
        if self.part == Part::Metadata {
            object = self.object(state).await?;
        }
        bucket.check().await?;
        lease::checked_listing(self.node, self.service.lease()).await?;
        // This comes first, because a restore would combine the new metadata with what the claim has given up.
        if self.part == Part::Metadata && source::current(self.node).lease().is_some_and(|lease| lease.claimed_at > 1) {
            self.confirm_in_time(epoch).await?;
            self.delete_abandoned_parts().await?;
            manifests::supersede_untiered(self.node).await?;
        }
        let folder = Folder::list(bucket, source::own_id(self.node)?, self.part).await?;
        self.confirm_in_time(epoch).await?;
        folder.add(epoch, self.node.clock().now_ms(), object).await?;
        Ok(receipt)
    }

    /// Deletes the parts that no leader of this cluster replaces. After a claim, they are those of another history.
    async fn delete_abandoned_parts(&self) -> Result<(), v1::Error> {
        let bucket = &self.node.plane.cold.bucket;
        let cluster_id = source::own_id(self.node)?;
        let coordinators = saved::coordinators(bucket, cluster_id).await?.into_iter();
        let parts = coordinators.map(|partition| (Part::Offsets(partition), COORDINATOR_TOPIC));
        for (part, topic) in parts.chain([(Part::Amqp, AMQP_TOPIC)]).collect::<Vec<_>>() {
            let has_topic = || source::current(self.node).topics().any(|it| it.name.as_str() == topic);
            if !has_topic() {
                // A leader that appears after the second look writes a version that this listing lacks.
                let folder = Folder::list(bucket, cluster_id, part).await?;
                if !has_topic() {
                    folder.delete().await?;
                }
            }
        }
        Ok(())
    }

    async fn object(&self, state: MetadataState) -> Result<Bytes, v1::Error> {
        let Some(group) = &self.group else {
            return blocking(move || saved::seal(&state.encode())).await.map_err(unavailable);
        };
        if let Some(coordinator) = group.coordinator() {
            let state = coordinator.look(CoordinatorState::clone);
            return blocking(move || saved::seal(&state.encode())).await.map_err(unavailable);
        }
        let entries = amqp::save(self.service, Arc::clone(group)).await?;
        blocking(move || saved::seal(&entries)).await.map_err(unavailable)
    }

    async fn confirm_in_time(&self, epoch: LeaderEpoch) -> Result<(), v1::Error> {
        timeout(CONFIRM_TIMEOUT, self.confirm(epoch)).await.map_err(|_| unavailable("no quorum has answered"))?
    }

    /// Checks that no other broker has led since `epoch` began.
    async fn confirm(&self, epoch: LeaderEpoch) -> Result<(), v1::Error> {
        let confirmed = match &self.group {
            Some(group) => group.read_barrier().await.map(drop),
            None => self.node.metadata.read_barrier().await,
        };
        confirmed.map_err(unavailable)?;
        if self.leadership().epoch == epoch { Ok(()) } else { Err(unavailable("the leader has changed")) }
    }

    fn leadership(&self) -> Leadership {
        match &self.group {
            Some(group) => *group.leadership().borrow(),
            None => *self.node.metadata.leadership().borrow(),
        }
    }
}
