//! Heartbeats between brokers. They show which brokers are up and which groups each broker leads. One heartbeat covers
//! all groups, so idle groups cause no traffic of their own.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tidelog_log::LogIdentity;
use tidelog_log::environment::Environment;
use tidelog_proto::api::peer;
use tidelog_proto::api::peer::answer::Message as Reply;
use tidelog_proto::ids::{BrokerId, RaftTerm};
use tokio::sync::watch;
use tokio::time::Instant;

use super::wire;
use crate::replica_id::ReplicaId;

/// A broker counts as down if no heartbeat has arrived from it for this long.
pub(super) const SILENCE: Duration = Duration::from_millis(1000);

/// The number of clock readings kept per broker. Several are needed, because a delayed heartbeat distorts its reading.
const CLOCK_READINGS: usize = 4;

/// A replica's claim to lead a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LeaderClaim {
    pub(crate) term: RaftTerm,
    pub(crate) leader: ReplicaId,
}

/// The heartbeats received from other brokers.
#[derive(Debug)]
pub(crate) struct Heartbeats {
    /// This broker's clock, with which the clocks of other brokers are compared.
    environment: Arc<dyn Environment>,
    heard: Mutex<PeerHeartbeats>,
    /// Incremented to wake watchers when a broker gains or loses a leadership, or starts to refuse connections.
    news: watch::Sender<u64>,
}

/// The state behind the lock of [`Heartbeats`].
#[derive(Debug, Default)]
pub(crate) struct PeerHeartbeats {
    brokers: BTreeMap<BrokerId, Broker>,
    /// Whether a connection was opened since the last check. If so, messages sent on the previous connection may be
    /// lost.
    has_new_links: bool,
}

#[derive(Debug, Default)]
struct Broker {
    last: Option<Instant>,
    /// When this peer started to refuse connections; `None` if it is not refusing them.
    gone: Option<Instant>,
    version: u64,
    leads: HashMap<LogIdentity, LeaderClaim>,
    /// Recent readings of how far this peer's clock is ahead of the local clock, in milliseconds, newest last.
    clock_ahead_ms: VecDeque<i64>,
}

impl Broker {
    fn note_clock(&mut self, ahead_ms: i64) {
        if self.clock_ahead_ms.len() == CLOCK_READINGS {
            self.clock_ahead_ms.pop_front();
        }
        self.clock_ahead_ms.push_back(ahead_ms);
    }

    /// Returns how far the peer's clock is ahead, in milliseconds. Uses the reading closest to zero, to discount
    /// delayed heartbeats. Returns `None` until [`CLOCK_READINGS`] readings exist.
    fn clock_ahead_ms(&self) -> Option<i64> {
        let is_known = self.clock_ahead_ms.len() == CLOCK_READINGS;
        self.clock_ahead_ms.iter().copied().min_by_key(|ahead_ms| ahead_ms.unsigned_abs()).filter(|_| is_known)
    }

    fn is_up(&self) -> bool {
        self.gone.is_none() && self.last.is_some_and(|last| last.elapsed() < SILENCE)
    }
}

impl Heartbeats {
    /// Creates an empty state. Clocks of other brokers are compared with the clock of `environment`.
    pub(crate) fn new(environment: Arc<dyn Environment>) -> Self {
        Self { environment, heard: Mutex::default(), news: watch::Sender::new(0) }
    }

    pub(crate) fn heard(&self) -> MutexGuard<'_, PeerHeartbeats> {
        self.heard.lock()
    }

    /// Watches a counter that increases when a broker gains or loses a leadership, or starts to refuse connections.
    pub(crate) fn news(&self) -> watch::Receiver<u64> {
        self.news.subscribe()
    }

    /// Records a heartbeat, and returns the response.
    pub(crate) fn take(&self, from: BrokerId, heartbeat: peer::Heartbeat) -> Reply {
        let (version, is_news) = {
            let mut heard = self.heard();
            let broker = heard.brokers.entry(from).or_default();
            // A broker that comes back up is a change too, because its leadership claims count again.
            let is_news = heartbeat.leaderships.is_some() || !broker.is_up();
            (broker.last, broker.gone) = (Some(Instant::now()), None);
            if let Some(time_ms) = heartbeat.time_ms {
                broker.note_clock(time_ms.saturating_sub(self.environment.now_ms()));
            }
            if let Some(leaderships) = heartbeat.leaderships {
                broker.leads = leaderships.groups.iter().filter_map(read_claim).collect();
                broker.version = heartbeat.version;
            }
            (broker.version, is_news)
        };
        if is_news {
            self.tell();
        }
        Reply::Heartbeat(peer::HeartbeatAnswer { version })
    }

    /// Creates a heartbeat. It includes `led`, the groups that this broker leads, unless the receiver already has that
    /// list. `known` is the version of the list that the receiver has.
    pub(super) fn message(&self, led: &LedGroups, known: u64) -> peer::Heartbeat {
        let leaderships = (led.version != known).then(|| led.message());
        peer::Heartbeat { version: led.version, leaderships, time_ms: Some(self.environment.now_ms()) }
    }

    /// Records that a broker refuses connections.
    pub(crate) fn note_gone(&self, broker: BrokerId) {
        let is_news = {
            let mut heard = self.heard();
            let gone = &mut heard.brokers.entry(broker).or_default().gone;
            gone.replace(gone.unwrap_or_else(Instant::now)).is_none()
        };
        if is_news {
            self.tell();
        }
    }

    /// Wakes the watchers by incrementing `news`. The caller must not hold the lock on `heard`, or it could deadlock
    /// with a watcher that borrows `news` and then takes that lock.
    fn tell(&self) {
        self.news.send_modify(|news| *news += 1);
    }

    /// Records that a connection to a broker was opened.
    pub(crate) fn note_linked(&self) {
        self.heard().has_new_links = true;
    }
}

impl PeerHeartbeats {
    pub(crate) fn is_up(&self, broker: BrokerId) -> bool {
        self.brokers.get(&broker).is_some_and(Broker::is_up)
    }

    /// Returns how far each broker's clock is ahead, in milliseconds. Only covers live brokers with enough readings.
    pub(super) fn clocks(&self) -> BTreeMap<BrokerId, i64> {
        let up = self.brokers.iter().filter(|(_, broker)| broker.is_up());
        up.filter_map(|(id, broker)| Some((*id, broker.clock_ahead_ms()?))).collect()
    }

    /// Returns for how long a broker has refused connections; `None` if it does not.
    pub(crate) fn gone_for(&self, broker: BrokerId) -> Option<Duration> {
        self.brokers.get(&broker)?.gone.map(|gone| gone.elapsed())
    }

    /// Checks whether a broker is up and claims to lead a group.
    pub(crate) fn leads(&self, broker: BrokerId, group: LogIdentity) -> bool {
        self.brokers.get(&broker).is_some_and(|broker| broker.is_up() && broker.leads.contains_key(&group))
    }

    /// Returns the group's leader according to the other live brokers. If several claim to lead, the highest term wins.
    pub(crate) fn leader(&self, group: LogIdentity) -> Option<LeaderClaim> {
        let up = self.brokers.values().filter(|broker| broker.is_up());
        up.filter_map(|broker| broker.leads.get(&group)).max().copied()
    }

    /// Checks whether a connection was opened since the last call.
    pub(crate) fn take_new_links(&mut self) -> bool {
        std::mem::take(&mut self.has_new_links)
    }
}

fn read_claim(group: &peer::GroupLeadership) -> Option<(LogIdentity, LeaderClaim)> {
    let claim = LeaderClaim { term: RaftTerm::new(group.term), leader: ReplicaId::from_number(group.replica) };
    Some((wire::group(&group.topic_id, group.partition)?, claim))
}

/// The groups that this broker leads, as its heartbeats report them.
#[derive(Clone, Debug, Default)]
pub(crate) struct LedGroups {
    /// The version of `groups`, incremented whenever the list changes.
    pub(crate) version: u64,
    pub(crate) groups: Vec<(LogIdentity, LeaderClaim)>,
}

impl LedGroups {
    fn message(&self) -> peer::Leaderships {
        let group = |(group, claim): &(LogIdentity, LeaderClaim)| peer::GroupLeadership {
            topic_id: bytes::Bytes::copy_from_slice(group.topic_id.as_bytes()),
            partition: group.partition.get(),
            replica: claim.leader.get(),
            term: claim.term.get(),
        };
        peer::Leaderships { groups: self.groups.iter().map(group).collect() }
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use tidelog_log::environment::simulated::SimulatedEnvironment;
    use tidelog_proto::ids::{PartitionId, TopicId};

    use super::*;

    /// Regression test for a deadlock. One task borrowed the `news` counter and waited for the `heard` lock, while
    /// another task held that lock and waited to increment the counter.
    #[test]
    fn watchers_read_heartbeats_while_they_hold_the_change_count() {
        let liveness = Heartbeats::new(Arc::new(SimulatedEnvironment::new(1)));
        let leaderships = || Some(peer::Leaderships::default());
        let heartbeat = |version| peer::Heartbeat { version, leaderships: leaderships(), time_ms: None };
        thread::scope(|scope| {
            scope.spawn(|| {
                for version in 0..20_000 {
                    liveness.take(BrokerId::new(2), heartbeat(version));
                }
            });
            let news = liveness.news();
            for _ in 0..20_000 {
                let _held = news.borrow();
                assert!(
                    liveness
                        .heard()
                        .leader(LogIdentity { topic_id: TopicId::new([1; 16]), partition: PartitionId::new(0) })
                        .is_none()
                );
            }
        });
        assert_eq!(*liveness.news().borrow(), 20_000);
    }

    #[test]
    fn a_delayed_heartbeat_does_not_count_as_a_clock_difference() {
        let machine = SimulatedEnvironment::new(1);
        let liveness = Heartbeats::new(Arc::new(machine.clone()));
        let (right, ahead) = (BrokerId::new(2), BrokerId::new(3));
        let beat = |broker, time_ms| {
            liveness.take(broker, peer::Heartbeat { time_ms, ..Default::default() });
        };
        let now_ms = machine.now_ms();
        for number in 0..6 {
            // Delay one heartbeat by an hour. That single reading must not make the broker's clock look wrong.
            beat(right, Some(if number == 3 { now_ms - 3_600_000 } else { now_ms - 5 }));
            beat(ahead, Some(now_ms + 3_600_000 + number));
            beat(BrokerId::new(4), None);
        }
        assert_eq!(liveness.heard().clocks(), BTreeMap::from([(right, -5), (ahead, 3_600_002)]));
    }
}
