//! A short run that tests transactions under faults, leadership transfers and moves.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use tidelog_prove::{Clients, TransactionClients, TransactionWorkload};
use tokio::time::sleep;

use crate::cluster::{AnyError, FOUNDERS};
use crate::network;

/// The time before the first fault, in milliseconds.
const CALM_MS: std::ops::Range<u64> = 1500..2500;

/// The mean time between two leadership transfers or moves.
const CHANGE_INTERVAL: Duration = Duration::from_secs(1);

/// Runs the clients until the faults are over. To start the faults, it sets `victim` to a broker that is a leader.
pub(crate) async fn run(
    clients: Clients,
    addresses: String,
    brokers: u32,
    victim: Rc<Cell<Option<u32>>>,
) -> Result<(), AnyError> {
    let compacted: &[_] = &[("segment_ms", "500"), ("cleanup_policy", "compact"), ("min_cleanable_dirty_ratio", "0")];
    let workload = TransactionWorkload {
        partitions: 2,
        replicas: FOUNDERS,
        configs: if fastrand::u8(..3) == 0 { compacted } else { &[("segment_ms", "2000")] },
        timeout: Duration::from_millis(fastrand::u64(1500..2500)),
        failure_interval: 20,
        addresses,
        dial: network::dial,
    };
    let pause = Duration::from_millis(fastrand::u64(100..300));
    let mut running = TransactionClients::start(Clients { pause, ..clients }, workload).await?;
    sleep(Duration::from_millis(fastrand::u64(CALM_MS))).await;
    victim.set(Some(running.any_leader().await.get()));
    running.administer(CHANGE_INTERVAL, brokers > FOUNDERS);
    running.finish().await
}
