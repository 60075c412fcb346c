//! A run that accounts for every confirmed record, under pairs of faults or during an upgrade.
//!
//! Each round has new producers and a new delay queue. After a few rounds, all accounts get their final audit, and new
//! ones take their place.

mod cluster;
mod drivers;
mod faults;
mod load;
mod mirrors;
mod store;
mod upgrade;

use std::error::Error;
use std::fs::File;
use std::io::BufReader;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use clap::Args;
use tidelog_checker::{Status, check_accounts};
use tidelog_prove::{Accounts, Books, Recorder};
use tokio::time::{Instant, sleep};

use self::cluster::Cluster;
use self::faults::{Kind, Pair};
use self::load::{Load, PARTITIONS};
use self::mirrors::Mirrors;
use self::store::{Store, StoreFault};
use crate::HISTORY;
use crate::process::Launch;

/// How many pairs of faults the same accounts live through.
const ROUNDS_PER_GENERATION: usize = 5;

/// How long a pair lasts: enough for an election and a few runs of retention.
const FAULT_TIME: Duration = Duration::from_secs(6);

/// How long a pair with slow disks lasts: until well after the delay queue has expired.
const SLOW_FAULT_TIME: Duration = Duration::from_secs(18);

/// The messages of a delay queue. With slow disks it gets more than it can forward before it expires.
const BURST: usize = 20;
const LARGE_BURST: usize = 2_500;

type Outcome<T = ()> = Result<T, Box<dyn Error>>;

/// The options of a run with accounts.
#[derive(Args)]
pub(crate) struct AccountRun {
    /// Checks that each confirmed record of five clients is readable, settled, or removed by a rule that was due. Faults
    /// come in pairs.
    #[arg(long, conflicts_with_all = ["kinds", "hurry", "audit", "queues", "transactions", "heal"])]
    pub(crate) accounts: bool,
    /// With --accounts: pairs to inject before the random faults, such as pause+clock-ahead.
    #[arg(long = "pair", value_delimiter = ',', requires = "accounts")]
    pairs: Vec<Pair>,
    /// With --accounts: starts the cluster with this earlier release. Instead of faults, it restarts each broker with
    /// --tidelog, rolls back, and upgrades.
    #[arg(long, value_name = "PROGRAM", requires = "accounts", conflicts_with_all = ["pairs", "faults"])]
    upgrade_from: Option<PathBuf>,
    /// With --accounts: tiers all topics without a tail, and adds a fault of the store to two of three pairs. With
    /// GENERATION, tiers the accounts from that generation on; each lasts five pairs.
    #[arg(long, value_name = "GENERATION", num_args = 0..=1, require_equals = true, default_missing_value = "0")]
    #[arg(requires = "accounts", conflicts_with = "upgrade_from")]
    tiered: Option<usize>,
    /// With --accounts: mirrors topics to and from one more broker, and promotes the copies, also during faults.
    #[arg(long, requires = "accounts", conflicts_with = "upgrade_from")]
    mirrors: bool,
    /// With --accounts: adds queues whose members are the share consumers of Java and librdkafka.
    #[arg(long, requires = "accounts", conflicts_with = "upgrade_from")]
    share_consumers: bool,
    /// With --accounts: where to install the clients in Java and Python [default: `drivers` beside this program].
    #[arg(long, value_name = "FOLDER", requires = "accounts")]
    drivers: Option<PathBuf>,
}

/// A cluster with its clients.
struct Run {
    cluster: Cluster,
    load: Load,
    mirrors: Option<Mirrors>,
    has_share_consumers: bool,
    recorder: Arc<Recorder>,
    books: Arc<Books>,
    begun: Instant,
}

impl AccountRun {
    /// Starts `brokers`, injects the named pairs and `faults` more, and checks the history.
    pub(crate) async fn run(
        &self,
        launch: &Launch,
        dir: &Path,
        brokers: u32,
        faults: u32,
        seed: u64,
    ) -> Outcome<Status> {
        if brokers < 3 {
            return Err("--accounts needs at least three brokers".into());
        }
        let installed = self.drivers.clone().unwrap_or(std::env::current_exe()?.with_file_name("drivers"));
        let installed = drivers::install(&installed)?;
        let program = self.upgrade_from.as_ref().unwrap_or(&launch.program).clone();
        let store = self.tiered.map(|generation| Store::new(dir, generation)).transpose()?;
        let mut variables = store.as_ref().map_or_default(Store::variables);
        variables.extend(self.mirrors.then(|| mirrors::variable(dir)).transpose()?);
        let cluster = Cluster::start(&Launch { program, ..*launch }, brokers, dir, &installed, &variables).await?;
        let begun = Instant::now();
        let recorder = Arc::new(Recorder::create(&dir.join(HISTORY), move || begun.elapsed())?);
        let books = Books::new(Arc::clone(&recorder));
        let load = Load::start(&cluster, &books, &installed, dir)?;
        let mirrors = if self.mirrors { Some(Mirrors::start(launch, &cluster, &books, dir).await?) } else { None };
        let has_share_consumers = self.share_consumers;
        let mut run =
            Run { cluster, load, mirrors, has_share_consumers, recorder: Arc::clone(&recorder), books, begun };
        let outcome = match &self.upgrade_from {
            Some(release) => run.upgrade(release, &launch.program).await,
            None => run.campaign(&self.pairs, faults, store.as_ref(), fastrand::Rng::with_seed(seed)).await,
        };
        drop(run);
        recorder.finish()?;
        // Even a run that has failed may show a loss.
        let statement = check_accounts(BufReader::new(File::open(dir.join(HISTORY))?))?;
        print!("{statement}");
        outcome.map(|()| statement.status())
    }
}

impl Run {
    /// Injects all pairs. Only they and their victims come from `random`, so a seed repeats them.
    async fn campaign(
        &mut self,
        named: &[Pair],
        faults: u32,
        store: Option<&Store>,
        mut random: fastrand::Rng,
    ) -> Outcome {
        let mut pairs = named.to_vec();
        pairs.extend(Pair::shuffled(&mut random).take(faults.div_ceil(2) as usize));
        for (generation, pairs) in pairs.chunks(ROUNDS_PER_GENERATION).enumerate() {
            let mut accounts = self.open(generation).await?;
            let store = store.filter(|store| generation >= store.first_generation);
            if store.is_some() {
                store::tier(&self.cluster, &accounts).await?;
            }
            for (round, pair) in (generation * ROUNDS_PER_GENERATION..).zip(pairs) {
                random.shuffle(&mut self.cluster.machines);
                let outage = store.zip(store::FAULTS[round % store::FAULTS.len()]);
                if let Some(mirrors) = &mut self.mirrors {
                    accounts.mirrored = mirrors.open_forced(round).await?;
                }
                self.round(&accounts, *pair, outage).await?;
                if let Some(mirrors) = &mut self.mirrors {
                    mirrors.close_forced().await?;
                }
            }
            self.close(accounts, store).await?;
        }
        let seconds = self.begun.elapsed().as_secs();
        println!(
            "{} brokers, {seconds} s, {} pairs, {} faults",
            self.cluster.machines.len(),
            pairs.len(),
            2 * pairs.len()
        );
        Ok(())
    }

    /// Injects a pair under load. The first machine is the main victim, and leads a partition of each account.
    async fn round(&mut self, accounts: &Accounts, pair: Pair, outage: Option<(&Store, StoreFault)>) -> Outcome {
        let Self { cluster, load, mirrors, recorder, begun, .. } = self;
        let ids = cluster.ids();
        accounts.lead(&ids).await;
        let producer = load.renew(accounts, &cluster.login).await?;
        load.delay(if pair.has(Kind::SlowDisks) { LARGE_BURST } else { BURST }).await?;
        let faults = pair.faults();
        let mut named = Vec::from(faults.map(|fault| format!("{} at {}", fault.kind, ids[fault.victim])));
        named.extend(outage.map(|(_, fault)| fault.name().to_owned()));
        println!("{:5} s: {}", begun.elapsed().as_secs(), named.join(" + "));
        accounts.send(&producer, SystemTime::now());
        for fault in faults {
            recorder.fault(&fault.kind.to_string(), "begun");
            // The main victim's fault begins last.
            if let Some(mirrors) = mirrors.as_mut().filter(|_| fault.victim == 0) {
                mirrors.force();
            }
            fault.begin(cluster, accounts).await?;
            if fault.kind == Kind::ReplacedUser {
                load.renew(accounts, &cluster.login).await?;
            }
        }
        // A move needs the store, so its outage begins last and ends first.
        if let Some((store, fault)) = outage {
            recorder.fault(fault.name(), "begun");
            store.begin(fault)?;
        }
        let healed = async {
            let end = Instant::now() + if pair.has(Kind::SlowDisks) { SLOW_FAULT_TIME } else { FAULT_TIME };
            while Instant::now() < end {
                sleep(FAULT_TIME / 6).await;
                if pair.misleads() {
                    accounts.lead(&ids[..1]).await;
                }
            }
            if let Some((store, fault)) = outage {
                store.heal(fault)?;
                recorder.fault(fault.name(), "healed");
            }
            for fault in faults {
                fault.heal(cluster)?;
            }
            for fault in faults {
                fault.revert(cluster, accounts).await?;
                recorder.fault(&fault.kind.to_string(), "healed");
            }
            cluster.recover(accounts).await?;
            if outage.is_some() {
                store::recover(cluster).await?;
            }
            Ok(())
        };
        load.during(accounts, &producer, healed).await
    }

    async fn open(&mut self, generation: usize) -> Outcome<Accounts> {
        self.load.open(generation);
        let mut accounts = Accounts::open(&self.cluster.client, &self.books, generation, PARTITIONS).await?;
        if self.has_share_consumers {
            self.load.open_share_queues(&mut accounts, generation).await?;
        }
        if let Some(mirrors) = &mut self.mirrors {
            self.load.mirrored = Some(mirrors.open_planned(generation).await?);
        }
        Ok(accounts)
    }

    async fn close(&mut self, mut accounts: Accounts, store: Option<&Store>) -> Outcome {
        self.load.renew(&accounts, &self.cluster.login).await?;
        if store.is_some() {
            store::wait_until_cold(&self.cluster, &accounts).await?;
        }
        accounts.close().await?;
        self.load.close();
        if let Some(mirrors) = &mut self.mirrors {
            mirrors.close_planned().await?;
        }
        if let Some(store) = store {
            store.settle(&self.cluster, &accounts).await?;
        }
        accounts.delete().await;
        Ok(self.recorder.finish()?)
    }
}
