//! Tests transactions under faults and leadership transfers.

use std::error::Error;
use std::time::Duration;

use clap::Args;
use tidelog_prove::{Clients, OUTPUTS, PARTITIONS, TransactionClients, TransactionWorkload, dial};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use crate::nemesis::{Fault, Nemesis};

/// The default faults for a run that tests transactions.
pub(crate) const FAULTS: [Fault; 7] =
    [Fault::Kill, Fault::KillAll, Fault::Pause, Fault::Cut, Fault::OneWayCut, Fault::Reassign, Fault::Exchange];

/// Before and after each fault, each role gets time for this many commits, so that a busy machine makes progress too.
const CALM_COMMITS: u32 = 3;

/// The longest wait for those commits. The checker reports a lasting lack of progress.
const CALM_MAX: Duration = Duration::from_secs(20);

/// Lengthens pauses and cuts, so that many of them outlast the election of a new leader.
const EXTRA_SILENCE: Duration = Duration::from_secs(1);

/// The mean pause of a producer between two transactions. It keeps the history of an hour below 100 MB.
const PAUSE: Duration = Duration::from_millis(250);

/// The mean time between two leadership transfers.
const TRANSFER_INTERVAL: Duration = Duration::from_secs(2);

/// The options of a run with transactions.
#[derive(Args)]
pub(crate) struct TransactionRun {
    /// Tests transactions: transfers between accounts, a consumer group that copies them, and a queue that forwards
    /// them.
    #[arg(long, conflicts_with_all = ["audit", "queues", "heal"])]
    pub(crate) transactions: bool,
    /// Injects further faults until this many minutes have passed.
    #[arg(long, default_value_t = 0, requires = "transactions")]
    minutes: u32,
}

impl TransactionRun {
    pub(crate) fn duration(&self) -> Duration {
        Duration::from_secs(60) * self.minutes
    }

    /// Starts the clients, disturbs the cluster, and records the final state. Adds further faults to `faults`.
    pub(crate) async fn run(
        &self,
        nemesis: &mut Nemesis,
        (clients, over): (Clients, watch::Sender<bool>),
        faults: &mut Vec<Fault>,
        kinds: &[Fault],
    ) -> Result<(), Box<dyn Error>> {
        let workload = TransactionWorkload {
            partitions: PARTITIONS,
            replicas: u32::try_from(nemesis.brokers.len().min(3))?,
            configs: &[("segment_ms", "10000"), ("cleanup_policy", "compact"), ("min_cleanable_dirty_ratio", "0.02")],
            timeout: Duration::from_secs(4),
            failure_interval: 50,
            addresses: nemesis.brokers.bootstrap_with_spares(),
            dial,
        };
        let mut running = TransactionClients::start(Clients { pause: PAUSE, ..clients.clone() }, workload).await?;
        running.administer(TRANSFER_INTERVAL, false);
        nemesis.extra_silence = EXTRA_SILENCE;
        nemesis.other_topic = Some(OUTPUTS);
        let calm = async || timeout(CALM_MAX, running.progress(CALM_COMMITS)).await.ok();
        calm().await;
        let end = Instant::now() + self.duration();
        let further = std::iter::from_fn(|| fastrand::choice(kinds).copied().filter(|_| Instant::now() < end));
        for fault in std::mem::take(faults).into_iter().chain(further) {
            nemesis.inject(fault, fastrand::usize(..nemesis.brokers.len()), &clients.recorder).await?;
            faults.push(fault);
            calm().await;
        }
        over.send_replace(true);
        running.finish().await
    }
}
