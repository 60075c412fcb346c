//! Runs a round for each led partition that has work. An idle partition makes no request.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use tidelog_log::LogIdentity;
use tidelog_raft::ReplicatedLog as _;
use tokio::sync::Semaphore;

use super::leader::Leader;
use super::monitor::{replicas, tick};
use super::uplink::Uplink;
use crate::replicas::Node;
use crate::restore::LeaseHolder;

/// How many partitions work at the same time. The others take turns.
const ROUNDS_MAX: usize = 16;

pub(super) async fn run(node: &Node, lease: &LeaseHolder) {
    let uplink = Uplink::new(node.config.tier_rate_bytes);
    let turns = Semaphore::new(ROUNDS_MAX);
    let mut idle = BTreeMap::<LogIdentity, Leader<'_>>::new();
    let mut busy = BTreeSet::new();
    let mut rounds = FuturesUnordered::new();
    loop {
        // A leader that is left in `known` afterwards has lost its partition.
        let mut known = std::mem::take(&mut idle);
        for open in replicas(node) {
            let identity = open.group.identity();
            let leadership = *open.group.leadership().borrow();
            if !leadership.is_serving || busy.contains(&identity) {
                continue;
            }
            let leader =
                known.remove(&identity).filter(|it| it.epoch() == leadership.epoch && Arc::ptr_eq(it.replica(), &open));
            let leader = leader.unwrap_or_else(|| {
                node.plane.cold.faults.rounds.lock().remove(&identity);
                Leader::new(node, lease, &uplink, open, leadership.epoch)
            });
            if leader.has_work() {
                busy.insert(identity);
                rounds.push(work(node, &turns, leader).boxed());
            } else {
                idle.insert(identity, leader);
            }
        }
        for identity in known.into_keys() {
            node.plane.cold.faults.rounds.lock().remove(&identity);
        }

        let mut next_check = tick(node).boxed();
        loop {
            let leader: Leader<'_> = tokio::select! {
                () = &mut next_check => break,
                Some(leader) = rounds.next() => leader,
            };
            busy.remove(&leader.replica().group.identity());
            idle.insert(leader.replica().group.identity(), leader);
        }
    }
}

/// Runs rounds until the leader has no work, or has lost its epoch.
async fn work<'a>(node: &Node, turns: &Semaphore, mut leader: Leader<'a>) -> Leader<'a> {
    let identity = leader.replica().group.identity();
    let epoch = leader.epoch();
    let mut leadership = leader.replica().group.leadership();
    let removed = leader.replica().hosted.removal();
    let rounds = async {
        while leader.has_work() {
            let _turn = turns.acquire().await;
            let outcome = leader.round().await;
            let mut failed = node.plane.cold.faults.rounds.lock();
            match outcome {
                Ok(()) => drop(failed.remove(&identity)),
                Err(error) => {
                    if failed.insert(identity, error.to_string()).is_none() {
                        tracing::warn!(partition = %identity, %error, "tiering failed, will retry");
                    }
                }
            }
        }
    };
    tokio::select! {
        biased;
        () = leadership.wait_for(|now| now.epoch != epoch || !now.is_serving).map(drop) => {}
        () = removed => {}
        () = rounds => {}
    }
    leader
}
