//! The faults of a run with accounts. None of them permits the loss of a record.

use std::fmt;
use std::io;
use std::str::FromStr;
use std::time::Duration;

use clap::ValueEnum;
use futures_util::future::try_join_all;
use tidelog_client::BrokerId;
use tidelog_prove::{Accounts, persist};
use tidelog_testkit::Broker;
use tokio::time::sleep;

use super::Outcome;
use super::cluster::{Cluster, USUAL_CONFIG};
use crate::injection::{Injection, Rule, Threads};

/// The error of a wrong clock: more than the default retention of topics and of dead letters.
const CLOCK_ERROR_SECONDS: i64 = 40 * 86_400;

/// More than brokers take for the drift of a clock.
const STEP_SECONDS: i64 = 4;

/// How long a suspend really takes. The checker's clock does not jump, so the brief times to live must end by it too.
const SUSPEND_TIME: Duration = Duration::from_secs(7);

const SYNC_DELAY_MS: i64 = 250;

/// The largest reserve. A disk with less free space than this counts as full.
const RESERVE_BYTES_MAX: u64 = 1 << 40;

/// Defaults under which a topic without configs would lose its records at once.
const OTHER_CONFIG: &str = "[topic]\nretention_ms = 1000\n";

/// The faults of a pair begin in this order, so that those that call the cluster still find a majority.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(super) enum Kind {
    /// The user of the clients in Java and Python is deleted, and a new one takes its place.
    ReplacedUser,
    /// A partition of each account moves away from a broker, and back.
    Move,
    /// A broker reaches no other broker.
    Cut,
    /// The syncs of all brokers are slow.
    SlowDisks,
    /// Writes and allocations fail with `ENOSPC`.
    FullDisk,
    /// A broker restarts with less free space than its reserve.
    LowDisk,
    /// A copy of a broker's data directory starts at another address, beside its original.
    Copy,
    /// All brokers stand still, and wake up many days later.
    Suspend,
    /// All clocks step back by a few seconds, at the start and at the end of the fault.
    ClockSteps,
    Kill,
    Pause,
    /// A broker restarts without its config file.
    NoConfig,
    /// A broker restarts with other defaults for topics.
    OtherConfig,
    /// The clock of a running broker jumps.
    ClockAhead,
    ClockBehind,
    /// A broker restarts with a wrong clock.
    BootAhead,
    BootBehind,
}

/// Two different kinds of faults, in the order in which they begin.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pair {
    first: Kind,
    second: Kind,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Fault {
    pub(super) kind: Kind,
    /// An index of the cluster's machines.
    pub(super) victim: usize,
}

impl Kind {
    const fn clock_ahead_seconds(self) -> i64 {
        match self {
            Self::ClockAhead | Self::BootAhead => CLOCK_ERROR_SECONDS,
            Self::ClockBehind | Self::BootBehind => -CLOCK_ERROR_SECONDS,
            _ => 0,
        }
    }
}

impl Pair {
    /// Returns all pairs in a random order, again and again.
    pub(super) fn shuffled(random: &mut fastrand::Rng) -> impl Iterator<Item = Self> {
        let kinds = Kind::value_variants();
        let all = kinds.iter().flat_map(|&first| kinds.iter().map(move |&second| Self { first, second }));
        let mut all: Vec<Self> = all.filter(|pair| pair.first < pair.second).collect();
        random.shuffle(&mut all);
        all.into_iter().cycle()
    }

    pub(super) fn has(self, kind: Kind) -> bool {
        self.first == kind || self.second == kind
    }

    /// Returns whether the main victim has a wrong clock or config, which does most harm while it leads.
    pub(super) fn misleads(self) -> bool {
        matches!(self.second, Kind::OtherConfig | Kind::NoConfig) || self.second.clock_ahead_seconds() != 0
    }

    /// Returns the faults, for different brokers. Two clocks with the same error would be a majority, which no cluster
    /// can tell from the true time, so those hit the same broker.
    pub(super) fn faults(self) -> [Fault; 2] {
        let error = self.first.clock_ahead_seconds();
        let would_agree = error != 0 && error == self.second.clock_ahead_seconds();
        [Fault { kind: self.first, victim: usize::from(!would_agree) }, Fault { kind: self.second, victim: 0 }]
    }
}

impl Fault {
    pub(super) async fn begin(self, cluster: &mut Cluster, accounts: &Accounts) -> Outcome {
        let mut others = cluster.ids();
        let id = others.remove(self.victim);
        let machine = &mut cluster.machines[self.victim];
        match self.kind {
            Kind::ReplacedUser => cluster.replace_user().await?,
            Kind::Move => assign(cluster, accounts, &others).await?,
            Kind::Cut => cut(cluster, id, &others).await?,
            Kind::SlowDisks => cluster.machines.iter().try_for_each(|machine| machine.delay_syncs(SYNC_DELAY_MS))?,
            Kind::FullDisk => {
                let rule = Rule { calls: "fallocate,pwrite64,pwritev", how: "error=ENOSPC".to_owned() };
                machine.injection = Some(Injection::attach(&machine.broker, &[rule], Threads::All).await?);
            }
            Kind::LowDisk => machine.restart_with_reserve(RESERVE_BYTES_MAX)?,
            Kind::Copy => machine.start_copy()?,
            Kind::Suspend => {
                cluster.processes().try_for_each(Broker::pause)?;
                sleep(SUSPEND_TIME).await;
                cluster.shift_clocks(CLOCK_ERROR_SECONDS)?;
                cluster.processes().try_for_each(Broker::resume)?;
            }
            Kind::ClockSteps => cluster.shift_clocks(-STEP_SECONDS)?,
            Kind::NoConfig => machine.restart_with_config(None)?,
            Kind::Kill => machine.broker.kill(),
            Kind::Pause => machine.broker.pause()?,
            Kind::OtherConfig => machine.restart_with_config(Some(OTHER_CONFIG))?,
            Kind::ClockAhead | Kind::ClockBehind => machine.set_clock(self.kind.clock_ahead_seconds())?,
            Kind::BootAhead | Kind::BootBehind => {
                machine.broker.kill();
                machine.set_clock(self.kind.clock_ahead_seconds())?;
                machine.broker.spawn()?;
            }
        }
        Ok(())
    }

    /// Ends a fault of a machine.
    pub(super) fn heal(self, cluster: &mut Cluster) -> io::Result<()> {
        let machine = &mut cluster.machines[self.victim];
        match self.kind {
            Kind::ReplacedUser | Kind::Move | Kind::Cut | Kind::Suspend => {}
            Kind::Copy => machine.copy.take().map_or(Ok(()), |mut copy| copy.lose_data())?,
            Kind::ClockSteps => cluster.shift_clocks(-STEP_SECONDS)?,
            Kind::SlowDisks => cluster.machines.iter().try_for_each(|machine| machine.delay_syncs(0))?,
            Kind::FullDisk => machine.injection = None,
            Kind::LowDisk => machine.restart_with_reserve(0)?,
            Kind::Kill => machine.broker.spawn()?,
            Kind::Pause => machine.broker.resume()?,
            Kind::OtherConfig | Kind::NoConfig => machine.restart_with_config(Some(USUAL_CONFIG))?,
            Kind::ClockAhead | Kind::ClockBehind | Kind::BootAhead | Kind::BootBehind => machine.set_clock(0)?,
        }
        Ok(())
    }

    /// Ends a fault that needs a call, after all machines have healed.
    pub(super) async fn revert(self, cluster: &Cluster, accounts: &Accounts) -> Outcome {
        match self.kind {
            Kind::Move => assign(cluster, accounts, &cluster.ids()).await,
            Kind::Cut => cut(cluster, cluster.ids()[self.victim], &[]).await,
            _ => Ok(()),
        }
    }
}

impl FromStr for Pair {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let kinds: Vec<_> = text.split('+').map(|name| Kind::from_str(name, false)).collect();
        match kinds[..] {
            [Ok(one), Ok(other)] if one != other => Ok(Self { first: one.min(other), second: one.max(other) }),
            _ => {
                let names: Vec<String> = Kind::value_variants().iter().map(Kind::to_string).collect();
                Err(format!("join two of these with +: {}", names.join(", ")))
            }
        }
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().ok_or(fmt::Error)?.get_name())
    }
}

/// Moves the first partition of each account to at most three of these brokers.
async fn assign(cluster: &Cluster, accounts: &Accounts, brokers: &[BrokerId]) -> Outcome {
    let admin = cluster.client.admin();
    let brokers = &brokers[..brokers.len().min(3)];
    try_join_all(accounts.movable().map(|it| persist("a move", || admin.assign_replicas(&it.name, 0, brokers))))
        .await?;
    Ok(())
}

async fn cut(cluster: &Cluster, from: BrokerId, to: &[BrokerId]) -> Outcome {
    let admin = cluster.client.admin();
    Ok(persist("a change of links", || admin.set_link_cuts(from, to)).await?)
}
