//! A short run that tests queues: first without faults, then with planned leadership transfers, then with faults.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use tidelog_prove::{Clients, QueueClients, Workers, Workload};
use tokio::time::sleep;

use crate::cluster::{AnyError, FOUNDERS};
use crate::network;

/// The time before each planned transfer and before the first fault, in milliseconds.
const PAUSE_MS: std::ops::Range<u64> = 100..1200;

/// How many requests each producer sends before the first transfer or fault, so that every partition has enough records
/// to check.
const CALM_SENDS: u32 = 5;

/// Runs the clients until the faults are over. To start the faults, it sets `victim` to a broker that is a leader.
///
/// `hop` is the longest time that a message takes.
pub(crate) async fn run(
    clients: Clients,
    addresses: String,
    hop: Duration,
    victim: Rc<Cell<Option<u32>>>,
) -> Result<(), AnyError> {
    let workload = Workload {
        workers: Workers::Erratic,
        partitions: fastrand::u32(1..=2),
        replicas: FOUNDERS,
        is_compacted: fastrand::u8(..5) == 0,
        // A small prefetch builds a backlog, in which priorities and expiry matter.
        prefetch: if fastrand::u8(..4) == 0 { 4 } else { 64 },
        lock_ms: 1_000,
        // Allow six network hops, because a delivery may have to wait for a Raft commit and for the member to request
        // more records.
        latency_max_ms: 100 + 6 * u64::try_from(hop.as_millis())?,
        addresses,
        dial: network::dial,
    };
    let pause = Duration::from_millis(fastrand::u64(80..200)) * workload.partitions;
    let queues = QueueClients::start(Clients { pause, ..clients.clone() }, workload).await?;
    let wait = |factor| sleep(Duration::from_millis(fastrand::u64(PAUSE_MS)) * factor);
    sleep(pause * CALM_SENDS).await;
    wait(1).await;
    for _ in 0..fastrand::u8(..3) {
        queues.transfer().await;
        wait(1).await;
    }
    victim.set(Some(queues.any_leader().await.get()));
    let transfers = async {
        loop {
            wait(4).await;
            // A transfer may fail during faults.
            queues.transfer().await;
        }
    };
    let mut over = clients.over;
    tokio::select! {
        biased;
        _ = over.wait_for(|is_over| *is_over) => {}
        () = transfers => {}
    }
    queues.finish().await
}
