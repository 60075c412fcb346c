//! Charges what a member stores in the partition of its queue, results and reasons, to its quota of produced bytes.

use std::sync::Arc;

use tidelog_proto::api::v1;
use tidelog_proto::api::v1::settlement::Outcome;
use tidelog_proto::security::Name;

use crate::access::Access;
use crate::access::gate::Gate;
use crate::access::quota::{Rate, take};

/// The quota of one member's user.
pub(super) struct StoreQuota {
    gate: Arc<Gate>,
    user: Option<Name>,
}

impl StoreQuota {
    pub(super) fn new(gate: &Arc<Gate>, access: &Access) -> Self {
        Self { gate: Arc::clone(gate), user: access.identity().user().cloned() }
    }

    /// Waits until the user's earlier bytes are paid for, then charges those of a request.
    ///
    /// A request does not wait for its own bytes. Otherwise a large one could time out, and be repeated forever.
    pub(super) async fn admit(&self, request: &v1::ConsumeRequest) {
        let (Some(user), Some(v1::consume_request::Step::Settle(settlements))) = (&self.user, &request.step) else {
            return;
        };
        let bytes = settlements.items.iter().map(stored_bytes).fold(0, u64::saturating_add);
        let rate = || Rate::ProduceBytes.of(self.gate.security().borrow().quota(user));
        if bytes > 0 && rate().is_some() {
            if let (_, Some(wait)) = take(&self.gate, user, Rate::ProduceBytes, 0) {
                wait.pass().await;
            }
            if let Some(per_second) = rate() {
                self.gate.buckets.take(user, Rate::ProduceBytes, per_second, bytes);
            }
        }
    }
}

fn stored_bytes(item: &v1::Settlement) -> u64 {
    let bytes = match &item.outcome {
        Some(Outcome::Accept(accept)) => accept.result.as_ref().map_or(0, bytes::Bytes::len),
        Some(Outcome::Retry(v1::Retry { reason, .. }) | Outcome::Reject(v1::Reject { reason, .. })) => {
            reason.len().min(crate::queues::task::REASON_BYTES_MAX)
        }
        _ => 0,
    };
    bytes as u64 * u64::from(item.count.max(1))
}
