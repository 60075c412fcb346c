//! Tests queue members first with planned leadership transfers, and then with faults.

use std::error::Error;
use std::time::Duration;

use clap::Args;
use tidelog_prove::{Clients, PARTITIONS, QueueClients, Workers, Workload, dial, planned_transfer};
use tokio::sync::watch;
use tokio::time::sleep;

use crate::nemesis::{Fault, Nemesis};

/// The default faults for a run that tests queues.
pub(crate) const FAULTS: [Fault; 5] = [Fault::Kill, Fault::KillAll, Fault::Pause, Fault::Cut, Fault::OneWayCut];

/// Length of the fault-free periods at the start and the end of a run.
const CALM: Duration = Duration::from_secs(2);

/// Lengthens pauses and cuts, so that most of them outlast the election of a new leader.
const EXTRA_SILENCE: Duration = Duration::from_secs(2);

/// Pause after a planned transfer, in milliseconds.
const PAUSE_MS: std::ops::Range<u64> = 100..800;

/// The options of a run with queues.
#[derive(Args)]
pub(crate) struct QueueRun {
    /// Tests queues instead of consumer groups. WORKERS selects how the queue members behave. Each fault hits the
    /// leader of a partition.
    #[arg(long, value_name = "WORKERS", conflicts_with = "audit")]
    pub(crate) queues: Option<Workers>,
    /// Number of planned leadership transfers before the faults. A transfer must not cause a record to be delivered
    /// twice.
    #[arg(long, default_value_t = 0, requires = "queues")]
    pub(crate) transfers: u32,
    /// Number of clean restarts of a leader before the faults. Like a planned transfer, a restart must not cause a
    /// record to be delivered twice.
    #[arg(long, default_value_t = 0, requires = "queues")]
    pub(crate) restarts: u32,
}

impl QueueRun {
    /// Starts the clients, disturbs the cluster, and records the final state.
    pub(crate) async fn run(
        &self,
        workers: Workers,
        nemesis: &mut Nemesis,
        (clients, over): (Clients, watch::Sender<bool>),
        faults: &[Fault],
    ) -> Result<(), Box<dyn Error>> {
        let workload = Workload {
            workers,
            partitions: PARTITIONS,
            replicas: u32::try_from(nemesis.brokers.len().min(3))?,
            is_compacted: false,
            prefetch: 512,
            // Members that never fail (`Steady`) get locks that outlast any fault, so that no fault makes a lock
            // expire.
            lock_ms: if workers == Workers::Steady { 10_000 } else { 3_000 },
            // A busy machine can stall a process or a sync for more than a second.
            latency_max_ms: 2_000,
            addresses: nemesis.brokers.bootstrap_with_spares(),
            dial,
        };
        let queues = QueueClients::start(Clients { pause: clients.pause * 3, ..clients.clone() }, workload).await?;
        sleep(CALM).await;
        for number in 0..self.transfers + self.restarts {
            if number >= self.transfers {
                let leader = any_leader(&queues, nemesis).await;
                planned_transfer(&clients.recorder, 0..PARTITIONS, async { nemesis.restart(leader) }).await?;
            } else if !queues.transfer().await {
                return Err("a leadership transfer failed without a fault".into());
            }
            sleep(Duration::from_millis(fastrand::u64(PAUSE_MS))).await;
        }
        nemesis.extra_silence = EXTRA_SILENCE;
        for fault in faults {
            let leader = any_leader(&queues, nemesis).await;
            nemesis.inject(*fault, leader, &clients.recorder).await?;
        }
        sleep(CALM).await;
        over.send_replace(true);
        queues.finish().await
    }
}

/// Returns the index of a broker that leads a partition.
async fn any_leader(queues: &QueueClients, nemesis: &Nemesis) -> usize {
    let leader = queues.any_leader().await.get();
    nemesis.brokers.iter().position(|broker| broker.id() == leader).unwrap_or(0)
}
