//! Injects random faults, one or two at a time, with pauses between them.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use clap::ValueEnum;
use rustix::process::Signal;
use tidelog_client::{BrokerId, Client};
use tidelog_prove::{COORDINATOR_COUNT, COORDINATORS, PARTITIONS, Recorder, SHARED, TOPIC, until};
use tidelog_testkit::{Broker, Cluster, succeed};
use tokio::time::{Instant, sleep, timeout};

use crate::disk::Disk;
use crate::injection::{Injection, SYNCS};

/// How long a fault lasts, in milliseconds.
const DURATION_MS: std::ops::Range<u64> = 200..3000;

/// Pause between two faults, in milliseconds.
const PAUSE_MS: std::ops::Range<u64> = 300..2000;

/// Timeout of a call to a broker that may be faulty.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// How long to wait for an operator's command to succeed, or for all replicas to be in sync again.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(120);

/// Interval between two checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// A fault or an operation on a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(crate) enum Fault {
    /// Kills one broker.
    Kill,
    /// Kills all brokers at once.
    KillAll,
    /// Kills the coordinator of a consumer group, and starts it only after the members have committed again.
    KillCoordinator,
    /// Shuts down and starts one broker after the other.
    RollingRestart,
    /// Transfers the leadership of every partition of the clients' topic.
    Transfer,
    /// Pauses one broker process (SIGSTOP), and resumes it later.
    Pause,
    /// Cuts all links of one broker to the others, in both directions.
    Cut,
    /// Cuts the link from one broker to another, in one direction.
    OneWayCut,
    /// Cuts the power of one broker's disk.
    PowerCut,
    /// Cuts the power of all disks at once.
    PowerCutAll,
    /// Fills a disk.
    FullDisk,
    /// Delays every sync of a broker.
    SlowDisk,
    /// Makes syncs fail on one broker.
    FailedSync,
    /// Resets connections of a broker.
    Resets,
    /// Replaces a broker that lost its data directory.
    Replace,
    /// Adds a broker, and removes another one.
    Exchange,
    /// Removes a replica of a partition, adds it again, and changes the preferred leader.
    Reassign,
    /// Restarts all brokers at once, at new addresses.
    NewAddresses,
    /// Deletes the data directories of all brokers but one, and recovers every partition from the survivor.
    LostMajority,
}

impl Fault {
    /// Returns the name of the fault on the command line.
    pub(crate) fn name(self) -> String {
        self.to_possible_value().map_or_else(String::new, |value| value.get_name().to_owned())
    }

    /// Returns whether the clients must stop before this fault. Such a fault destroys records that have not yet reached
    /// the surviving broker.
    pub(crate) const fn needs_stopped_clients(self) -> bool {
        matches!(self, Self::LostMajority)
    }

    /// Returns whether the fault involves consumer group coordinators. A run with queues has none.
    pub(crate) const fn needs_groups(self) -> bool {
        matches!(self, Self::KillCoordinator | Self::Replace | Self::Exchange | Self::Reassign | Self::LostMajority)
    }

    /// Returns whether each broker needs its own file system.
    pub(crate) const fn needs_disk(self) -> bool {
        matches!(self, Self::PowerCut | Self::PowerCutAll | Self::FullDisk)
    }

    /// Returns the minimum number of brokers for this fault.
    pub(crate) const fn brokers_min(self) -> u32 {
        match self {
            Self::Cut | Self::OneWayCut | Self::Transfer => 2,
            Self::KillCoordinator | Self::RollingRestart => 3,
            Self::Replace | Self::Exchange | Self::Reassign | Self::LostMajority => 3,
            _ => 1,
        }
    }

    /// Returns the system calls that this fault affects, and the failure or delay to inject, in `strace` syntax.
    /// Returns `None` if the fault does not use `strace`.
    pub(crate) const fn injection(self) -> Option<(&'static str, &'static str)> {
        match self {
            Self::SlowDisk => Some((SYNCS, "delay_enter=100000")),
            // A single failure would hit the append journal, and a sync of the segments would make up for it.
            Self::FailedSync => Some(("fdatasync", "error=EIO:when=3..4")),
            Self::Resets => Some(("recvfrom", "error=ECONNRESET:when=50+50")),
            _ => None,
        }
    }
}

/// Lists the partitions that clients use, including those of the coordinators.
fn partitions() -> Vec<String> {
    let of_topic =
        |(topic, count): (&str, u32)| (0..count).map(move |partition| format!("{topic}/{partition}")).collect();
    let partitions: [Vec<String>; 2] = [(TOPIC, PARTITIONS), (COORDINATORS, COORDINATOR_COUNT)].map(of_topic);
    partitions.concat()
}

/// Returns an error if `REPAIR_TIMEOUT` has passed since `begun`.
fn within(begun: Instant, what: &str) -> io::Result<()> {
    if begun.elapsed() < REPAIR_TIMEOUT {
        Ok(())
    } else {
        Err(io::Error::new(io::ErrorKind::TimedOut, what.to_owned()))
    }
}

/// Injects faults into brokers and their disks.
pub(crate) struct Nemesis {
    pub(crate) brokers: Cluster,
    /// One disk per broker, in the order of `brokers`. Empty if this machine does not allow mounting.
    pub(crate) disks: Vec<Disk>,
    pub(crate) client: Client,
    /// The factor by which faults and the pauses between them are shortened.
    pub(crate) speedup: u32,
    /// Extra duration for pauses and cuts, because the cluster detects them only through an election timeout.
    pub(crate) extra_silence: Duration,
    /// The id of the next new broker.
    pub(crate) next_id: u32,
    /// A second topic of the clients, which must have all its replicas before another broker loses its data.
    pub(crate) other_topic: Option<&'static str>,
}

impl Nemesis {
    /// Injects a fault into the broker with the index `victim`, waits, and heals it.
    pub(crate) async fn inject(&mut self, fault: Fault, victim: usize, recorder: &Recorder) -> io::Result<()> {
        let victim = if fault == Fault::KillCoordinator { self.coordinator().await } else { victim };
        let other = (victim + fastrand::usize(1..self.brokers.len().max(2))) % self.brokers.len();
        let lasts = Duration::from_millis(fastrand::u64(DURATION_MS)) / self.speedup;
        let mut injection = None;
        recorder.fault(&fault.name(), "begun");
        match fault {
            Fault::Kill | Fault::KillCoordinator => self.brokers[victim].kill(),
            Fault::KillAll => self.brokers.kill_all(),
            Fault::RollingRestart => (0..self.brokers.len()).try_for_each(|broker| self.restart(broker))?,
            Fault::Transfer => self.transfer().await?,
            Fault::Pause => self.brokers[victim].pause()?,
            Fault::Cut => self.isolate(victim).await,
            Fault::OneWayCut => self.cut(victim, &[self.id(other)]).await,
            Fault::PowerCut => self.cut_power(victim)?,
            Fault::PowerCutAll => {
                // Pause all brokers first, because a file system may return wrong results while it shuts down. All
                // disks lose power before the first process is killed.
                self.brokers.iter().try_for_each(Broker::pause)?;
                self.disks.iter().try_for_each(Disk::cut_power)?;
                (0..self.brokers.len()).try_for_each(|broker| self.restore_power(broker))?;
            }
            Fault::FullDisk => self.disks[victim].fill()?,
            Fault::Replace => self.brokers[victim].lose_data()?,
            Fault::Exchange => self.exchange(victim).await?,
            Fault::Reassign => self.reassign(victim).await?,
            Fault::NewAddresses => self.brokers.kill_all(),
            Fault::LostMajority => self.lose_all_but(victim).await?,
            Fault::SlowDisk | Fault::FailedSync | Fault::Resets => {
                let (call, how) = fault.injection().ok_or(io::ErrorKind::InvalidInput)?;
                injection = Some(Injection::begin(&self.brokers[victim], call, how).await?);
            }
        }
        recorder.fault(&fault.name(), "acted");
        let is_silent = matches!(fault, Fault::Pause | Fault::Cut);
        sleep(if is_silent { lasts + self.extra_silence } else { lasts }).await;
        match fault {
            Fault::Kill | Fault::PowerCut => self.start(victim)?,
            Fault::KillCoordinator => {
                self.wait_for_commit().await;
                self.start(victim)?;
            }
            Fault::KillAll | Fault::PowerCutAll => self.brokers.start_all()?,
            Fault::NewAddresses => {
                self.brokers.iter_mut().for_each(Broker::change_address);
                self.brokers.start_all()?;
            }
            Fault::Pause => self.brokers[victim].resume()?,
            Fault::Cut | Fault::OneWayCut => self.heal().await,
            Fault::FullDisk => self.disks[victim].empty()?,
            Fault::Replace => self.replace(victim).await?,
            Fault::RollingRestart | Fault::Transfer | Fault::Exchange | Fault::Reassign => {}
            Fault::LostMajority => self.recover(victim).await?,
            Fault::SlowDisk | Fault::Resets => drop(injection),
            // A broker does not retry a failed sync, so it has to restart.
            Fault::FailedSync => {
                drop(injection);
                self.brokers[victim].kill();
                self.start(victim)?;
            }
        }
        recorder.fault(&fault.name(), "healed");
        if let Some(broker) = self.brokers.exited() {
            return Err(io::Error::other(format!("broker {broker} exited unexpectedly")));
        }
        sleep(Duration::from_millis(fastrand::u64(PAUSE_MS)) / self.speedup).await;
        Ok(())
    }

    /// Starts a broker, which joins its cluster through the others.
    fn start(&mut self, broker: usize) -> io::Result<()> {
        let id = self.brokers[broker].id();
        self.brokers.start(id)
    }

    /// Shuts a broker down cleanly, which transfers its leaderships, and starts it again.
    pub(crate) fn restart(&mut self, broker: usize) -> io::Result<()> {
        self.brokers[broker].signal(Signal::TERM)?;
        self.brokers[broker].wait()?;
        self.start(broker)
    }

    /// Waits until `tidelog cluster health` succeeds.
    pub(crate) async fn wait_until_healthy(&self) -> io::Result<()> {
        self.operate(&["cluster", "health"]).await
    }

    /// Returns the index of the broker that coordinates the group [`SHARED`].
    async fn coordinator(&self) -> usize {
        until("the group has a coordinator", async || {
            let group = self.client.admin().describe_group(SHARED).await.ok()?;
            (0..self.brokers.len()).find(|broker| self.id(*broker) == group.coordinator)
        })
        .await
    }

    /// Waits until the committed offsets of the group [`SHARED`] advance.
    async fn wait_for_commit(&self) {
        let committed = async || {
            let group = self.client.admin().describe_group(SHARED).await.ok()?;
            let commits = group.partitions.into_iter().filter_map(|partition| partition.committed);
            Some(commits.map(|commit| commit.offset.get()).sum::<u64>())
        };
        let before = until("the group has a coordinator", &committed).await;
        until("the group commits", async || committed().await.filter(|now| *now > before)).await;
    }

    async fn transfer(&self) -> io::Result<()> {
        for partition in 0..PARTITIONS {
            self.operate(&["cluster", "transfer-leader", &format!("{TOPIC}/{partition}")]).await?;
        }
        Ok(())
    }

    /// Starts a broker with an empty data directory, and waits until it has caught up. Until then no other broker may
    /// lose its data.
    async fn replace(&mut self, replaced: usize) -> io::Result<()> {
        let id = self.brokers[replaced].id().to_string();
        self.operate(&["cluster", "replace", &id]).await?;
        self.start(replaced)?;
        self.wait_until_whole().await
    }

    /// Adds a new broker to the cluster, and then removes the broker with the index `old`.
    async fn exchange(&mut self, old: usize) -> io::Result<()> {
        let old_id = self.brokers[old].id();
        let new_id = self.next_id;
        self.next_id += 1;

        // The successor has the same rack and the same disk.
        let data_dir = self.brokers[old].data_dir().with_file_name(format!("data-{new_id}"));
        let successor = self.brokers[old].twin(new_id, &data_dir, &format!("{new_id}.log"));
        self.brokers.add(successor);
        self.brokers.start(new_id)?;

        self.operate(&["cluster", "add", &new_id.to_string()]).await?;
        self.operate(&["cluster", "remove", &old_id.to_string()]).await?;
        self.brokers.remove(old_id).lose_data()?;
        self.wait_until_whole().await
    }

    /// Removes a replica of a partition for a while, then reorders the replicas.
    async fn reassign(&mut self, victim: usize) -> io::Result<()> {
        let partition = fastrand::choice(partitions()).ok_or(io::ErrorKind::NotFound)?;
        let mut ids: Vec<String> = self.brokers.iter().map(|broker| broker.id().to_string()).collect();
        fastrand::shuffle(&mut ids);
        // Skip coordinator partitions: the cluster manages their replication factor itself.
        if partition.starts_with(TOPIC) {
            let fewer: Vec<String> =
                ids.iter().filter(|id| **id != self.brokers[victim].id().to_string()).cloned().collect();
            self.operate(&["cluster", "reassign", &partition, &fewer.join(",")]).await?;
        }
        self.operate(&["cluster", "reassign", &partition, &ids.join(",")]).await
    }

    /// Waits until `survivor` has caught up, then deletes the data directories of all other brokers.
    async fn lose_all_but(&mut self, survivor: usize) -> io::Result<()> {
        let (admin, begun) = (self.client.admin(), Instant::now());
        for partition in partitions() {
            let (topic, number) = partition.split_once('/').ok_or(io::ErrorKind::InvalidData)?;
            let number = number.parse().map_err(io::Error::other)?;
            let has_all = async || {
                let mut ends = BTreeSet::new();
                for broker in self.brokers.iter() {
                    ends.insert(admin.log_end(topic, number, BrokerId::new(broker.id())).await.ok());
                }
                ends.len() == 1 && !ends.contains(&None)
            };
            while !has_all().await {
                within(begun, "the replicas do not reach the same end offset")?;
                sleep(CHECK_INTERVAL).await;
            }
        }
        let lost = self.brokers.iter_mut().enumerate().filter(|(broker, _)| *broker != survivor);
        lost.map(|(_, broker)| broker).try_for_each(Broker::lose_data)
    }

    /// Recovers the cluster from the data of one broker, as operators do after the loss of a quorum.
    async fn recover(&mut self, survivor: usize) -> io::Result<()> {
        self.brokers[survivor].kill();
        let mut command = self.brokers[survivor].command();
        command.args(["cluster", "recover", "--accept-loss", "--data-dir"]).arg(self.brokers[survivor].data_dir());
        succeed(&mut command)?;
        self.brokers[survivor].set_join("");
        self.brokers[survivor].start()?;
        for partition in partitions() {
            self.operate(&["cluster", "recover", &partition, "--accept-loss"]).await?;
        }
        for lost in (0..self.brokers.len()).filter(|broker| *broker != survivor) {
            let id = self.brokers[lost].id().to_string();
            self.operate(&["cluster", "replace", &id]).await?;
            self.start(lost)?;
        }
        self.wait_until_whole().await
    }

    /// Runs a `tidelog` command until it succeeds.
    async fn operate(&self, words: &[&str]) -> io::Result<()> {
        let begun = Instant::now();
        loop {
            let mut command = self.brokers[0].command();
            let Err(error) = succeed(command.args(words).env("TIDELOG_BOOTSTRAP", self.brokers.bootstrap())) else {
                return Ok(());
            };
            within(begun, &error.to_string())?;
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// Waits until every partition has all its replicas.
    async fn wait_until_whole(&self) -> io::Result<()> {
        let (admin, begun) = (self.client.admin(), Instant::now());
        for topic in [TOPIC, COORDINATORS].into_iter().chain(self.other_topic) {
            let is_whole = async || {
                let described = timeout(CALL_TIMEOUT, admin.describe_topic(topic)).await;
                matches!(described, Ok(Ok(topic)) if topic.partitions.iter().all(|partition| !partition.is_moving))
            };
            while !is_whole().await {
                within(begun, &format!("{topic} does not have all its replicas"))?;
                sleep(CHECK_INTERVAL).await;
            }
        }
        Ok(())
    }

    fn cut_power(&mut self, victim: usize) -> io::Result<()> {
        self.brokers[victim].pause()?;
        self.disks[victim].cut_power()?;
        self.restore_power(victim)
    }

    fn restore_power(&mut self, victim: usize) -> io::Result<()> {
        self.brokers[victim].kill();
        self.disks[victim].restore_power()
    }

    fn id(&self, broker: usize) -> BrokerId {
        BrokerId::new(self.brokers[broker].id())
    }

    fn ids_but(&self, victim: usize) -> Vec<BrokerId> {
        (0..self.brokers.len()).filter(|broker| *broker != victim).map(|broker| self.id(broker)).collect()
    }

    /// Cuts all links of a broker, in both directions.
    async fn isolate(&self, victim: usize) {
        self.cut(victim, &self.ids_but(victim)).await;
        for broker in (0..self.brokers.len()).filter(|broker| *broker != victim) {
            self.cut(broker, &[self.id(victim)]).await;
        }
    }

    /// Cuts the links from a broker to others.
    async fn cut(&self, from: usize, to: &[BrokerId]) {
        let admin = self.client.admin();
        // Ignore errors and timeouts: the run continues even if the links could not be cut.
        drop(timeout(CALL_TIMEOUT, admin.set_link_cuts(self.id(from), to)).await);
    }

    /// Restores all links, and retries until every broker has confirmed it.
    async fn heal(&self) {
        let admin = self.client.admin();
        for broker in 0..self.brokers.len() {
            let begun = Instant::now();
            while !matches!(timeout(CALL_TIMEOUT, admin.set_link_cuts(self.id(broker), &[])).await, Ok(Ok(()))) {
                assert!(begun.elapsed() < Duration::from_secs(60), "broker {broker} does not respond");
                sleep(Duration::from_millis(50)).await;
            }
        }
    }
}
