//! Injects random faults into a cluster, with pauses between them.
//!
//! The faults have a generator of their own, so one more retry of a client or broker does not change what is drawn.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use fastrand::Rng;
use tidelog_prove::Recorder;
use turmoil::Sim;

use crate::cluster::{Cluster, FOUNDERS};

/// Faults per run.
const FAULTS: u32 = 8;

/// Faults per short run.
const SHORT_FAULTS: u32 = 3;

/// The factor by which faults and the pauses between them are shortened in a short run.
const SHORT_SPEEDUP: u32 = 2;

/// How long a leader has to be isolated before the other replicas replace it.
const ELECTION: Duration = Duration::from_millis(1500);

/// How long a fault lasts, in milliseconds.
const DURATION_MS: std::ops::Range<u64> = 100..5000;

/// Time until the next fault, in milliseconds. Faults may overlap.
const PAUSE_MS: std::ops::Range<u64> = 0..4000;

/// How far a wrong clock is ahead or behind: seconds, hours, or more than every default retention.
const CLOCK_ERRORS_MS: [i64; 3] = [10_000, 2 * 3_600_000, 40 * 86_400_000];

/// How long a wrong clock or config outlasts the other fault of its pair, so that a broker also restarts with it.
const MISLEADING_LONGER: Duration = Duration::from_secs(3);

/// An active fault.
#[derive(Clone, Debug)]
enum Fault {
    /// The process of a broker was killed.
    Killed(u32),
    /// The machines of some brokers lost power.
    PowerCut(Vec<u32>),
    /// Messages from one broker to another are lost.
    OneWayCut(u32, u32),
    /// A broker is cut off from all others.
    Isolated(u32),
    /// Messages between two brokers are held back.
    Held(u32, u32),
    /// Some messages between two brokers are lost, which breaks their connections.
    Flaky(u32, u32),
    /// A disk is slow.
    SlowDisk(u32),
    /// A disk is full.
    FullDisk(u32),
    /// A sync fails. The broker restarts at the end of the fault.
    FailedSync(u32),
    /// A sealed segment is corrupt.
    Rot(u32),
    /// A broker and the hosts outside its cluster cannot reach each other: clients, and the other side of a mirror.
    Unreachable(u32),
    /// The wall clock of a broker is ahead or behind.
    WrongClock(u32),
    /// A broker runs with another default retention.
    OtherConfig(u32),
    /// A broker lost its disk. The broker is registered as replaced, and restarts with an empty disk.
    Replaced(u32),
    /// A broker has not joined yet.
    Missing(u32),
}

/// Two sets of broker IDs. The first holds the brokers that lost their disks. The second holds those that the cluster
/// has since allowed to rejoin with an empty disk.
#[derive(Clone, Debug, Default)]
pub(crate) struct Replacements(Arc<Mutex<(BTreeSet<u32>, BTreeSet<u32>)>>);

impl Replacements {
    fn request(&self, id: u32) {
        self.lock().0.insert(id);
    }

    fn is_done(&self, id: u32) -> bool {
        self.lock().1.contains(&id)
    }

    /// Returns a broker that still has to be replaced.
    pub(crate) fn next(&self) -> Option<u32> {
        let brokers = self.lock();
        brokers.0.difference(&brokers.1).next().copied()
    }

    /// Records that the cluster now allows this broker to rejoin with a new data directory.
    pub(crate) fn note_done(&self, id: u32) {
        self.lock().1.insert(id);
    }

    fn lock(&self) -> MutexGuard<'_, (BTreeSet<u32>, BTreeSet<u32>)> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Schedules the faults of a run, and tracks which are active.
pub(crate) struct Faults {
    random: Rng,
    /// Whether a wrong clock or config comes with each fault.
    are_paired: bool,
    /// When the faults begin.
    begin: Duration,
    next_at: Duration,
    left: u32,
    /// The factor by which faults and the pauses between them are shortened.
    speedup: u32,
    /// The leader that the next fault must depose. With `None`, the next fault is random.
    victim: Option<u32>,
    acting: Vec<(Duration, Fault)>,
    replacements: Replacements,
    /// Whether a fault has already corrupted a segment or removed a disk. Only one such fault is allowed per run, so
    /// that the other replicas stay intact.
    has_lost_a_copy: bool,
    over_since: Option<Duration>,
}

impl Fault {
    fn name(&self) -> &'static str {
        match self {
            Self::Killed(_) => "kill",
            Self::PowerCut(_) => "power-cut",
            Self::OneWayCut(..) => "one-way-cut",
            Self::Isolated(_) => "isolation",
            Self::Held(..) => "delay",
            Self::Flaky(..) => "flaky-link",
            Self::SlowDisk(_) => "slow-disk",
            Self::FullDisk(_) => "full-disk",
            Self::FailedSync(_) => "failed-sync",
            Self::Rot(_) => "rot",
            Self::Unreachable(_) => "unreachable",
            Self::WrongClock(_) => "wrong-clock",
            Self::OtherConfig(_) => "other-config",
            Self::Replaced(_) => "replacement",
            Self::Missing(_) => "late-broker",
        }
    }

    /// Returns the affected brokers.
    fn brokers(&self) -> Vec<u32> {
        match self {
            Self::Killed(id) | Self::Isolated(id) | Self::SlowDisk(id) | Self::OtherConfig(id) => vec![*id],
            Self::FullDisk(id) | Self::FailedSync(id) | Self::Rot(id) => vec![*id],
            Self::Unreachable(id) | Self::WrongClock(id) | Self::Replaced(id) | Self::Missing(id) => vec![*id],
            Self::PowerCut(ids) => ids.clone(),
            Self::OneWayCut(one, other) | Self::Held(one, other) | Self::Flaky(one, other) => vec![*one, *other],
        }
    }

    /// Picks a random fault.
    fn random(cluster: &Cluster, random: &mut Rng) -> Self {
        let mut brokers: Vec<u32> = cluster.brokers().collect();
        random.shuffle(&mut brokers);
        let (first, second) = (brokers[0], brokers[1]);
        match random.u32(..17) {
            0 => Self::Killed(first),
            1 => Self::PowerCut(vec![first]),
            2 => Self::PowerCut(brokers),
            3 => Self::OneWayCut(first, second),
            4 | 14 | 15 => Self::Isolated(first),
            5 => Self::Held(first, second),
            6 => Self::Flaky(first, second),
            7 => Self::SlowDisk(first),
            8 => Self::FullDisk(first),
            9 => Self::FailedSync(first),
            10 => Self::Unreachable(first),
            11 => Self::WrongClock(first),
            // Never replace broker 1, because the others join the cluster through it.
            12 | 13 => Self::Replaced(first.max(2)),
            // Always corrupt the same broker, so that the other replicas stay intact.
            _ => Self::Rot(1),
        }
    }

    /// Picks a fault that ends the leadership of a broker.
    fn deposing(leader: u32, random: &mut Rng) -> Self {
        match random.u32(..3) {
            0 => Self::Killed(leader),
            1 => Self::PowerCut(vec![leader]),
            _ => Self::Isolated(leader),
        }
    }

    /// Picks a fault that gives one broker a wrong idea of what is due.
    fn misleading(cluster: &Cluster, random: &mut Rng) -> Self {
        let id = random.u32(cluster.brokers());
        if random.u8(..3) == 0 { Self::OtherConfig(id) } else { Self::WrongClock(id) }
    }

    const fn misleads(&self) -> bool {
        matches!(self, Self::WrongClock(_) | Self::OtherConfig(_))
    }

    const fn loses_a_copy(&self) -> bool {
        matches!(self, Self::Rot(_) | Self::Replaced(_))
    }

    /// Picks a duration. Isolation lasts longest: long enough for group sessions to expire, and for the other replicas
    /// to delete entries that the isolated replica lacks. In a short run, isolation lasts only a little longer than an
    /// election.
    fn lasts(&self, speedup: u32, random: &mut Rng) -> Duration {
        let lasts = Duration::from_millis(random.u64(DURATION_MS)) / speedup;
        match self {
            Self::Unreachable(_) | Self::Isolated(_) if speedup == 1 => lasts * 3,
            Self::Isolated(_) => ELECTION + lasts / 2,
            _ => lasts,
        }
    }

    /// Starts the fault. Returns whether that was possible.
    fn begin(&self, sim: &mut Sim<'_>, cluster: &Cluster, random: &mut Rng) -> bool {
        let host = |id| cluster.host(id);
        match self {
            Self::Killed(id) => cluster.kill(sim, *id),
            Self::PowerCut(ids) => ids.iter().for_each(|id| cluster.cut_power(sim, *id, random.u64(..))),
            Self::OneWayCut(from, to) => sim.partition_oneway(host(*from), host(*to)),
            Self::Isolated(id) => others(cluster, *id).for_each(|other| sim.partition(host(*id), host(other))),
            Self::Held(one, other) => sim.hold(host(*one), host(*other)),
            Self::Flaky(one, other) => sim.set_link_fail_rate(host(*one), host(*other), 0.02),
            Self::SlowDisk(id) => cluster.slow_down(*id, Duration::from_millis(random.u64(50..800))),
            Self::FullDisk(id) => cluster.fill_disk(*id, random),
            Self::FailedSync(id) => cluster.fail_sync(*id, random),
            Self::Rot(id) => return cluster.rot(*id, random),
            Self::Unreachable(id) => cluster.outside_hosts().for_each(|other| sim.partition(other, host(*id))),
            Self::WrongClock(id) => {
                let error_ms = CLOCK_ERRORS_MS[random.usize(..CLOCK_ERRORS_MS.len())];
                cluster.set_clock(*id, if random.bool() { error_ms } else { -error_ms });
            }
            Self::OtherConfig(id) => cluster.reconfigure(sim, *id, true),
            // The cluster refuses to replace a broker that it does not know.
            Self::Replaced(id) if !cluster.has_joined(*id) => return false,
            Self::Replaced(id) => cluster.take_disk(sim, *id, random.u64(..)),
            Self::Missing(_) => {}
        }
        true
    }

    fn end(&self, sim: &mut Sim<'_>, cluster: &Cluster) {
        let host = |id| cluster.host(id);
        match self {
            Self::Killed(id) | Self::Replaced(id) | Self::Missing(id) => cluster.restart(sim, *id),
            Self::PowerCut(ids) => ids.iter().for_each(|id| cluster.restart(sim, *id)),
            Self::OneWayCut(from, to) => sim.repair_oneway(host(*from), host(*to)),
            Self::Isolated(id) => others(cluster, *id).for_each(|other| sim.repair(host(*id), host(other))),
            Self::Held(one, other) => sim.release(host(*one), host(*other)),
            Self::Flaky(one, other) => sim.set_link_fail_rate(host(*one), host(*other), 0.0),
            Self::SlowDisk(id) => cluster.slow_down(*id, Duration::ZERO),
            Self::FullDisk(id) => cluster.empty_disk(*id),
            Self::FailedSync(id) => {
                cluster.kill(sim, *id);
                cluster.restart(sim, *id);
            }
            Self::Rot(_) => {}
            Self::WrongClock(id) => cluster.set_clock(*id, 0),
            Self::OtherConfig(id) => cluster.reconfigure(sim, *id, false),
            Self::Unreachable(id) => cluster.outside_hosts().for_each(|other| sim.repair(other, host(*id))),
        }
    }
}

fn others(cluster: &Cluster, id: u32) -> impl Iterator<Item = u32> + use<> {
    cluster.brokers().filter(move |other| *other != id)
}

impl Faults {
    /// Schedules the first fault at `begin`. Brokers beyond the initial three join the cluster while faults are being
    /// injected.
    pub(crate) fn new(begin: Duration, cluster: &Cluster, replacements: Replacements, mut random: Rng) -> Self {
        let late = cluster.brokers().filter(|id| *id > FOUNDERS);
        let acting = late.map(|id| (begin + Duration::from_millis(random.u64(DURATION_MS)) * 2, Fault::Missing(id)));
        Self {
            begin,
            next_at: begin,
            left: FAULTS,
            speedup: 1,
            victim: None,
            acting: acting.collect(),
            random,
            are_paired: false,
            replacements,
            has_lost_a_copy: false,
            over_since: None,
        }
    }

    /// Schedules the faults of a whole run, from now on. The first one deposes this leader.
    pub(crate) fn full(leader: u32, cluster: &Cluster, replacements: Replacements, random: Rng) -> Self {
        Self { victim: Some(leader), ..Self::new(Duration::ZERO, cluster, replacements, random) }
    }

    /// Schedules a few short faults, from now on. The first one deposes this leader.
    pub(crate) fn short(leader: u32, cluster: &Cluster, replacements: Replacements, random: Rng) -> Self {
        Self { left: SHORT_FAULTS, speedup: SHORT_SPEEDUP, ..Self::full(leader, cluster, replacements, random) }
    }

    /// Schedules pairs of faults, from now on. The first one deposes this leader.
    pub(crate) fn paired(leader: u32, cluster: &Cluster, replacements: Replacements, random: Rng) -> Self {
        Self { are_paired: true, ..Self::full(leader, cluster, replacements, random) }
    }

    /// Returns when the last fault ended; `None` while faults are active or still to come.
    pub(crate) fn over_since(&self) -> Option<Duration> {
        self.over_since
    }

    /// Ends and starts faults that are due.
    pub(crate) fn act(&mut self, sim: &mut Sim<'_>, cluster: &Cluster, recorder: &Recorder) {
        let now = sim.elapsed();
        let store = cluster.tiering.as_ref().map(|tiering| &tiering.store);
        if let Some(store) = store {
            store.act(now, now >= self.begin && self.left > 0, recorder);
        }
        let replacements = &self.replacements;
        let may_end = |fault: &Fault| !matches!(fault, Fault::Replaced(id) if !replacements.is_done(*id));
        for (_, fault) in self.acting.extract_if(.., |(until, fault)| *until <= now && may_end(fault)) {
            fault.end(sim, cluster);
            if !matches!(fault, Fault::Missing(_)) {
                recorder.fault(fault.name(), "healed");
            }
        }
        if self.left == 0 {
            if self.acting.is_empty() && store.is_none_or(|store| !store.is_failing()) {
                self.over_since.get_or_insert(now);
            }
            return;
        }
        if now < self.next_at {
            return;
        }
        // Each attempt has a generator of its own, so that its outcome does not change the later ones.
        let mut random = self.random.fork();
        self.next_at = now + Duration::from_millis(random.u64(PAUSE_MS)) / self.speedup;
        let fault = match self.victim.take() {
            Some(leader) => Fault::deposing(leader, &mut random),
            None => Fault::random(cluster, &mut random),
        };
        let until = now + fault.lasts(self.speedup, &mut random);
        let companion = Fault::misleading(cluster, &mut random);
        let mut faults = vec![fault];
        faults.extend(self.are_paired.then_some(companion));
        for fault in faults {
            if self.allows(&fault) && fault.begin(sim, cluster, &mut random.fork()) {
                self.has_lost_a_copy |= fault.loses_a_copy();
                if let Fault::Replaced(id) = fault {
                    self.replacements.request(id);
                }
                recorder.fault(fault.name(), "begun");
                recorder.fault(fault.name(), "acted");
                let longer = if self.are_paired && fault.misleads() { MISLEADING_LONGER } else { Duration::ZERO };
                self.acting.push((until + longer, fault));
                self.left = self.left.saturating_sub(1);
            }
        }
    }

    fn allows(&self, fault: &Fault) -> bool {
        let conflicts = |other: &Fault| match (fault, other) {
            // Two such brokers could be a majority, whose time or config then counts.
            (Fault::WrongClock(_), Fault::WrongClock(_)) | (Fault::OtherConfig(_), Fault::OtherConfig(_)) => true,
            (Fault::WrongClock(_), _) | (_, Fault::WrongClock(_)) if self.are_paired => false,
            // Healing one fault of a broker would also heal the other.
            _ => fault.brokers().iter().any(|id| other.brokers().contains(id)),
        };
        let is_free = !self.acting.iter().any(|(_, other)| conflicts(other));
        // At the end of a short run, each replica becomes the leader in turn. A corrupt replica may never recover: its
        // quarantine moves files between directories, and the simulated disk does not support that.
        let is_wanted = self.speedup == 1 || !matches!(fault, Fault::Rot(_));
        is_free && is_wanted && !(fault.loses_a_copy() && self.has_lost_a_copy)
    }
}
