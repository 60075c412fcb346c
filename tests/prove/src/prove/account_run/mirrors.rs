//! Mirrors in both directions between the cluster and a single broker without faults.
//!
//! In each direction, one mirror lasts for a generation and ends with a planned promotion. Another one lasts for a
//! round, and is promoted by force during its faults.

use std::ffi::OsString;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use futures_util::future::try_join_all;
use tidelog_client::Client;
use tidelog_prove::{Account, Books, Direction, MirroredAccount};
use tidelog_testkit::Broker;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::Outcome;
use super::cluster::Cluster;
use crate::process::Launch;

/// The delays of a forced promotion. With the short ones, it races with the start of a fault.
const PROMOTION_DELAYS_MS: [u64; 6] = [0, 50, 500, 1_500, 3_000, 5_000];

pub(super) struct Mirrors {
    other: Broker,
    books: Arc<Books>,
    /// The direction out of the cluster, and the one into it. The lists of mirrors have the same order.
    directions: [Direction; 2],
    planned: Vec<MirroredAccount>,
    forced: Vec<MirroredAccount>,
    promotions: JoinSet<Result<Promoted, String>>,
}

struct Promoted {
    mirror: MirroredAccount,
    ends: Vec<u64>,
}

/// Returns the variable that makes a broker look for the files of sources in the directory of the run.
pub(super) fn variable(dir: &Path) -> io::Result<(&'static str, OsString)> {
    Ok(("TIDELOG_MIRROR_SOURCES_DIR", std::path::absolute(dir)?.into()))
}

impl Mirrors {
    /// Starts the other broker, and writes the files of both sources.
    pub(super) async fn start(launch: &Launch, cluster: &Cluster, books: &Arc<Books>, dir: &Path) -> Outcome<Self> {
        let id = u32::try_from(cluster.machines.len())? + 1;
        let mut other = launch.prepare(id, dir, &dir.join(id.to_string()));
        let (name, value) = variable(dir)?;
        other.set_variable(name, value);
        other.start()?;
        let login = "user = \"admin\"\npassword_file = \"admin.password\"\n";
        fs::write(dir.join("outbound.toml"), format!("bootstrap = {:?}\n{login}", cluster.bootstrap))?;
        fs::write(dir.join("inbound.toml"), format!("bootstrap = {:?}\n", other.address()))?;
        let client = Client::connect(other.address()).await?;
        let directions = [
            Direction { name: "outbound", source: cluster.client.clone(), target: client.clone() },
            Direction { name: "inbound", source: client, target: cluster.client.clone() },
        ];
        let books = Arc::clone(books);
        Ok(Self { other, books, directions, planned: Vec::new(), forced: Vec::new(), promotions: JoinSet::new() })
    }

    /// Creates the mirrors of a generation. Returns the account whose source is the cluster.
    pub(super) async fn open_planned(&mut self, generation: usize) -> Outcome<Account> {
        self.planned = self.open(&format!("planned-{generation}")).await?;
        Ok(self.planned[0].account())
    }

    /// Creates the mirrors of a round. Returns the accounts of all mirrors.
    pub(super) async fn open_forced(&mut self, round: usize) -> Outcome<Vec<Account>> {
        self.forced = self.open(&format!("forced-{round}")).await?;
        Ok(self.planned.iter().chain(&self.forced).map(MirroredAccount::account).collect())
    }

    /// Promotes the mirrors of the round in the background, each after a random delay.
    pub(super) fn force(&mut self) {
        for mut mirror in self.forced.drain(..) {
            let delay = Duration::from_millis(fastrand::choice(PROMOTION_DELAYS_MS).unwrap_or_default());
            self.promotions.spawn(async move {
                sleep(delay).await;
                let ends = mirror.promote(true).await?;
                Ok(Promoted { mirror, ends })
            });
        }
    }

    /// Waits for the forced promotions, and audits their mirrors.
    pub(super) async fn close_forced(&mut self) -> Outcome {
        if self.other.has_exited() {
            return Err(format!("broker {} has exited", self.other.id()).into());
        }
        let promotions = std::mem::take(&mut self.promotions).join_all().await;
        let closed = promotions.into_iter().map(async |promoted| {
            let Promoted { mirror, ends } = promoted?;
            mirror.close(&ends).await
        });
        try_join_all(closed).await?;
        Ok(())
    }

    /// Promotes the mirrors of the generation without force, and audits them.
    pub(super) async fn close_planned(&mut self) -> Outcome {
        let closed = self.planned.drain(..).map(async |mut mirror| {
            let ends = mirror.promote(false).await?;
            mirror.close(&ends).await
        });
        try_join_all(closed).await?;
        Ok(())
    }

    async fn open(&self, suffix: &str) -> Result<Vec<MirroredAccount>, String> {
        let directions = self.directions.iter();
        try_join_all(directions.map(|it| MirroredAccount::open(it, &self.books, format!("{}-{suffix}", it.name)))).await
    }
}
