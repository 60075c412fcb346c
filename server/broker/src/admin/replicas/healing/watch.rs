//! Tells lasting problems of brokers from passing ones.

use std::collections::{BTreeMap, BTreeSet};

use tidelog_proto::ids::BrokerId;
use tidelog_raft::metadata::{BootId, MetadataState};
use tokio::time::Instant;

use super::policy::Policy;
use crate::admin::replicas::survey::Survey;

/// What the controller has seen of each broker. A new controller starts without it, and so waits a whole delay.
#[derive(Default)]
pub(super) struct Watch(BTreeMap<BrokerId, History>);

/// The problems that have outlasted the delay.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Diagnosis {
    pub(super) lost: BTreeSet<BrokerId>,
    pub(super) filling: BTreeSet<BrokerId>,
    /// A broker that has stopped or restarted within the delay, as in a rolling restart.
    pub(super) restarting: Option<BrokerId>,
}

#[derive(Default)]
struct History {
    /// `None` before the first observation.
    boot_id: Option<BootId>,
    restarted_at: Option<Instant>,
    offline_since: Option<Instant>,
    filling_since: Option<Instant>,
}

impl Watch {
    /// Notes the state of the brokers at `now`. `is_up` tells whether a broker sends heartbeats.
    pub(super) fn observe(
        &mut self,
        state: &MetadataState,
        survey: &Survey,
        policy: Policy,
        is_up: impl Fn(BrokerId) -> bool,
        now: Instant,
    ) -> Diagnosis {
        self.0.retain(|id, _| state.broker(*id).is_some());
        let is_old = |since: Instant| now.duration_since(since) >= policy.delay;
        let mut diagnosis = Diagnosis::default();
        for (id, broker) in state.brokers() {
            let history = self.0.entry(id).or_default();
            if history.boot_id.replace(broker.boot_id).is_some_and(|known| known != broker.boot_id) {
                history.restarted_at = Some(now);
            }
            history.offline_since = (!is_up(id)).then_some(history.offline_since.unwrap_or(now));
            if let Some(disk) = survey.disks.get(&id) {
                let is_filling = policy.disk_percent.is_some_and(|percent| disk.excess_bytes(percent) > 0);
                history.filling_since = is_filling.then_some(history.filling_since.unwrap_or(now));
                if history.filling_since.is_some_and(is_old) {
                    diagnosis.filling.insert(id);
                }
            }
            if history.offline_since.is_some_and(is_old) {
                diagnosis.lost.insert(id);
            }
            if !history.offline_since.max(history.restarted_at).is_none_or(is_old) {
                diagnosis.restarting = Some(id);
            }
        }
        diagnosis
    }
}
