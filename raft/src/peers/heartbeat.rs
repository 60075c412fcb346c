//! Heartbeats between brokers. They show which brokers are up and which groups each broker leads. One heartbeat covers
//! all groups, so idle groups cause no traffic of their own.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tidelog_log::LogIdentity;
use tidelog_log::environment::Environment;
use tidelog_proto::api::peer;
use tidelog_proto::api::peer::answer::Message as Reply;
use tidelog_proto::ids::BrokerId;
use tokio::sync::watch;
use tokio::time::Instant;

use super::led_groups::{LeaderClaim, LedGroups, read_claim};
use crate::clock::{ClusterClock, LostTime, STEP_MAX_MS};

/// A broker counts as down if this broker has listened for this long, and no request has arrived from it.
pub(super) const SILENCE: Duration = Duration::from_millis(1000);

/// A broker is far if no heartbeat is answered in less than this.
const LONG_ROUND_TRIP: Duration = Duration::from_millis(10);

/// The number of clock readings kept per broker. Several are needed, because a delayed heartbeat distorts its reading.
const CLOCK_READINGS: usize = 4;

/// The heartbeats received from other brokers.
#[derive(Debug)]
pub(crate) struct Heartbeats {
    /// Has the wall clock that this broker reports to the others.
    environment: Arc<dyn Environment>,
    pub(super) clock: ClusterClock,
    heard: Mutex<PeerHeartbeats>,
    /// Incremented to wake watchers when a broker gains or loses a leadership, goes down or comes up.
    news: watch::Sender<u64>,
    /// Whether this broker rejects records for lack of disk space.
    pub(crate) is_full: AtomicBool,
    /// Whether this broker is close to that.
    pub(crate) is_low: AtomicBool,
    pub(crate) is_filling: AtomicBool,
    /// Whether this broker cannot read from the object store.
    pub(crate) is_store_down: AtomicBool,
    /// Whether this broker may write to the object store.
    pub(crate) is_store_writer: AtomicBool,
    /// The version of the metadata that this broker has applied.
    pub(super) metadata_version: AtomicU64,
}

/// The state behind the lock of [`Heartbeats`].
#[derive(Debug, Default)]
pub(crate) struct PeerHeartbeats {
    brokers: BTreeMap<BrokerId, Broker>,
    /// What the failure detector has not seen yet.
    news: PeerNews,
    /// The groups whose leader may have changed since [`PeerHeartbeats::take_rerouted`].
    rerouted: BTreeSet<LogIdentity>,
}

/// What has changed about the other brokers.
#[derive(Debug, Default)]
pub(crate) struct PeerNews {
    /// The groups that a broker has started or ceased to claim.
    pub(crate) groups: BTreeSet<LogIdentity>,
    /// Whether a broker has gone down, come up, or started to refuse connections.
    pub(crate) has_liveness_changed: bool,
    /// The brokers to which a connection was opened. Messages sent on the previous connection may be lost.
    pub(crate) linked: BTreeSet<BrokerId>,
}

#[derive(Debug, Default)]
struct Broker {
    /// When this peer counts as down, unless a request arrives from it; `None` if it is down.
    up_until: Option<Instant>,
    /// Whether this peer refuses connections.
    is_gone: bool,
    /// Whether the last heartbeat to this peer got no answer.
    is_unanswered: bool,
    /// The shortest round trip of a heartbeat since the connection was opened. Longer ones only show the load.
    round_trip: Option<Duration>,
    /// Whether this peer rejects records for lack of disk space.
    is_full: bool,
    is_low: bool,
    is_filling: bool,
    is_store_down: bool,
    is_store_writer: bool,
    version: u64,
    leads: BTreeMap<LogIdentity, LeaderClaim>,
    /// The replicas that this peer counts as out of sync, for those of `leads` that have any.
    out_of_sync: BTreeMap<LogIdentity, Vec<BrokerId>>,
    metadata_version: u64,
    /// Recent readings of the origin of this peer's clock, newest last.
    clock_origins: VecDeque<i64>,
    /// The origin of the time on which this peer has heard a majority agree, by its last heartbeat.
    agreed_origin: Option<i64>,
    /// The list that this peer has sent since the last comparison of the clocks.
    lost_time: Option<LostTime>,
}

impl Broker {
    fn note_clock(&mut self, origin: i64) {
        if self.clock_origins.len() == CLOCK_READINGS {
            self.clock_origins.pop_front();
        }
        self.clock_origins.push_back(origin);
    }

    /// Returns the origin of the peer's clock. Uses the highest reading, because a delay lowers one. Returns `None`
    /// if the newest is far below that: the clock may have been set back, and its former time must not form a majority.
    fn clock_origin(&self) -> Option<i64> {
        let newest = *self.clock_origins.back()?;
        self.clock_origins.iter().copied().max().filter(|highest| highest.abs_diff(newest) <= STEP_MAX_MS)
    }

    fn is_up(&self) -> bool {
        self.up_until.is_some()
    }

    /// Updates the claims from a heartbeat. Returns the groups whose claim has changed.
    fn update_claims(&mut self, heartbeat: peer::Heartbeat) -> Vec<LogIdentity> {
        let mut changed = Vec::new();
        if let Some(leaderships) = heartbeat.leaderships {
            let mut before = mem::take(&mut self.leads);
            self.out_of_sync.clear();
            self.note_out_of_sync(&leaderships.groups);
            for (group, claim) in leaderships.groups.iter().filter_map(read_claim) {
                self.leads.insert(group, claim);
                changed.extend((before.remove(&group) != Some(claim)).then_some(group));
            }
            changed.extend(before.into_keys());
        } else if let Some(changes) = heartbeat.changes.filter(|changes| changes.since_version == self.version) {
            self.note_out_of_sync(&changes.resigned);
            self.note_out_of_sync(&changes.led);
            for (group, _) in changes.resigned.iter().filter_map(read_claim) {
                changed.extend(self.leads.remove(&group).map(|_| group));
            }
            for (group, claim) in changes.led.iter().filter_map(read_claim) {
                changed.extend((self.leads.insert(group, claim) != Some(claim)).then_some(group));
            }
        } else {
            return changed;
        }
        self.version = heartbeat.version;
        changed
    }

    fn note_out_of_sync(&mut self, groups: &[peer::GroupLeadership]) {
        for reported in groups {
            let Some((group, _)) = read_claim(reported) else { continue };
            match &reported.out_of_sync_broker_ids[..] {
                [] => self.out_of_sync.remove(&group),
                ids => self.out_of_sync.insert(group, ids.iter().copied().map(BrokerId::new).collect()),
            };
        }
    }
}

impl Heartbeats {
    /// Creates an empty state. Clocks of other brokers are compared with the clock of `environment`.
    pub(crate) fn new(environment: Arc<dyn Environment>) -> Self {
        let clock = ClusterClock::new(Arc::clone(&environment));
        Self {
            environment,
            clock,
            heard: Mutex::default(),
            news: watch::Sender::new(0),
            is_full: AtomicBool::new(false),
            is_low: AtomicBool::new(false),
            is_filling: AtomicBool::new(false),
            is_store_down: AtomicBool::new(false),
            is_store_writer: AtomicBool::new(false),
            metadata_version: AtomicU64::new(0),
        }
    }

    pub(crate) fn heard(&self) -> MutexGuard<'_, PeerHeartbeats> {
        self.heard.lock()
    }

    /// Watches a counter that increases when a broker gains or loses a leadership, goes down or comes up.
    pub(crate) fn news(&self) -> watch::Receiver<u64> {
        self.news.subscribe()
    }

    /// Records a heartbeat, and returns the response.
    pub(crate) fn take(&self, from: BrokerId, heartbeat: peer::Heartbeat) -> Reply {
        let (version, is_news) = {
            let PeerHeartbeats { brokers, news, rerouted } = &mut *self.heard();
            let broker = brokers.entry(from).or_default();
            let was_down = broker.up_until.replace(Instant::now() + SILENCE).is_none();
            broker.is_gone = false;
            broker.is_full = heartbeat.is_full;
            broker.is_low = heartbeat.is_low;
            broker.metadata_version = heartbeat.metadata_version;
            broker.is_filling = heartbeat.is_filling;
            broker.is_store_down = heartbeat.is_store_down;
            broker.is_store_writer = !heartbeat.is_store_read_only;
            if let Some(time_ms) = heartbeat.time_ms {
                broker.note_clock(self.clock.origin_of(time_ms));
            }
            broker.agreed_origin = heartbeat.agreed_time_ms.map(|time_ms| self.clock.origin_of(time_ms));
            broker.lost_time = LostTime::decode(&heartbeat.lost_time);
            let changed = broker.update_claims(heartbeat);
            news.groups.extend(&changed);
            rerouted.extend(&changed);
            // A broker that comes back up is a change too, because its leadership claims count again.
            if was_down {
                news.has_liveness_changed = true;
                rerouted.extend(broker.leads.keys());
            }
            (broker.version, was_down || !changed.is_empty())
        };
        if is_news {
            self.tell();
        }
        let lost_time_digest = self.clock.lost_time_digest();
        Reply::Heartbeat(peer::HeartbeatAnswer { version, accepts_changes: true, lost_time_digest })
    }

    /// Records that requests have arrived from a broker. They keep it up as a heartbeat does, so a heartbeat that waits
    /// behind other work does no harm. Only a heartbeat brings a broker back up, as its claims may be outdated.
    pub(super) fn note_requests(&self, from: BrokerId) {
        if let Some(up_until) = self.heard().brokers.get_mut(&from).and_then(|broker| broker.up_until.as_mut()) {
            *up_until = Instant::now() + SILENCE;
        }
    }

    /// Marks the brokers that have been silent for too long as down. `deaf_for` is for how long this broker itself was
    /// paused or overloaded since the last call. That time does not count, because requests may be waiting to be read.
    pub(crate) fn expire(&self, deaf_for: Duration) {
        let now = Instant::now();
        let mut is_news = false;
        {
            let PeerHeartbeats { brokers, news, rerouted } = &mut *self.heard();
            for broker in brokers.values_mut() {
                let Some(up_until) = broker.up_until else { continue };
                broker.up_until = Some((up_until + deaf_for).min(now + SILENCE)).filter(|up_until| *up_until > now);
                if !broker.is_up() {
                    is_news = true;
                    news.has_liveness_changed = true;
                    rerouted.extend(broker.leads.keys());
                }
            }
        }
        if is_news {
            self.tell();
        }
    }

    /// Creates a heartbeat that brings the receiver's copy of `led` up to date. `known` is its last answer.
    pub(super) fn message(&self, led: &LedGroups, known: peer::HeartbeatAnswer) -> peer::Heartbeat {
        let is_known = known.lost_time_digest.is_some() && known.lost_time_digest == self.clock.lost_time_digest();
        let lost_time = if is_known { Vec::new() } else { self.clock.lost_time().encode() };
        peer::Heartbeat {
            time_ms: Some(self.environment.now_ms()),
            agreed_time_ms: self.clock.agreed_ms(),
            lost_time: lost_time.into(),
            is_full: self.is_full.load(Ordering::Relaxed),
            is_low: self.is_low.load(Ordering::Relaxed),
            is_filling: self.is_filling.load(Ordering::Relaxed),
            is_store_down: self.is_store_down.load(Ordering::Relaxed),
            is_store_read_only: !self.is_store_writer.load(Ordering::Relaxed),
            metadata_version: self.metadata_version.load(Ordering::Relaxed),
            ..led.message(known)
        }
    }

    /// Records after how long a broker has answered a heartbeat; `None` if it has not.
    pub(super) fn note_answer(&self, from: BrokerId, round_trip: Option<Duration>) {
        if let Some(broker) = self.heard().brokers.get_mut(&from) {
            broker.is_unanswered = round_trip.is_none();
            broker.round_trip = broker.round_trip.into_iter().chain(round_trip).min();
        }
    }

    /// Records that a broker refuses connections.
    pub(crate) fn note_gone(&self, broker: BrokerId) {
        {
            let PeerHeartbeats { brokers, news, rerouted } = &mut *self.heard();
            let broker = brokers.entry(broker).or_default();
            if mem::replace(&mut broker.is_gone, true) {
                return;
            }
            broker.up_until = None;
            news.has_liveness_changed = true;
            rerouted.extend(broker.leads.keys());
        }
        self.tell();
    }

    /// Wakes the watchers by incrementing `news`. The caller must not hold the lock on `heard`, or it could deadlock
    /// with a watcher that borrows `news` and then takes that lock.
    fn tell(&self) {
        self.news.send_modify(|news| *news += 1);
    }

    /// Records that a connection to a broker was opened.
    pub(crate) fn note_linked(&self, to: BrokerId) {
        let mut heard = self.heard();
        heard.news.linked.insert(to);
        if let Some(broker) = heard.brokers.get_mut(&to) {
            broker.round_trip = None;
        }
    }
}

impl PeerHeartbeats {
    pub(crate) fn is_up(&self, broker: BrokerId) -> bool {
        self.brokers.get(&broker).is_some_and(Broker::is_up)
    }

    /// Checks whether a broker is up, and not known to be behind a long link.
    pub(crate) fn is_near(&self, broker: BrokerId) -> bool {
        self.brokers.get(&broker).is_some_and(|broker| broker.is_up() && broker.round_trip < Some(LONG_ROUND_TRIP))
    }

    /// Returns the origin of each broker's clock. Only covers live brokers that report their time.
    pub(super) fn clock_origins(&self) -> BTreeMap<BrokerId, i64> {
        let up = self.brokers.iter().filter(|(_, broker)| broker.is_up());
        up.filter_map(|(id, broker)| Some((*id, broker.clock_origin()?))).collect()
    }

    /// Returns the origin of the time on which a broker has heard a majority agree.
    pub(super) fn agreed_origin(&self, broker: BrokerId) -> Option<i64> {
        self.brokers.get(&broker)?.agreed_origin
    }

    /// Returns the list of lost time that a broker has sent since the last call.
    pub(super) fn take_lost_time(&mut self, broker: BrokerId) -> Option<LostTime> {
        self.brokers.get_mut(&broker)?.lost_time.take()
    }

    /// Checks whether a broker has fallen silent or refuses connections. One that has just joined is neither up nor down.
    pub(super) fn is_down(&self, broker: BrokerId) -> bool {
        self.brokers.get(&broker).is_some_and(|broker| !broker.is_up())
    }

    /// Checks whether the last heartbeat to a broker got no answer.
    pub(super) fn is_unanswered(&self, broker: BrokerId) -> bool {
        self.brokers.get(&broker).is_some_and(|broker| broker.is_unanswered)
    }

    /// Checks whether a broker rejects records for lack of disk space.
    pub(crate) fn is_full(&self, broker: BrokerId) -> bool {
        self.brokers.get(&broker).is_some_and(|broker| broker.is_full)
    }

    pub(crate) fn is_filling(&self, broker: BrokerId) -> bool {
        self.brokers.get(&broker).is_some_and(|broker| broker.is_filling)
    }

    pub(crate) fn is_low(&self, broker: BrokerId) -> bool {
        self.brokers.get(&broker).is_some_and(|broker| broker.is_low)
    }

    /// Checks whether a broker that is up cannot read from the object store.
    pub(crate) fn is_any_store_down(&self) -> bool {
        self.brokers.values().any(|broker| broker.is_store_down && broker.up_until.is_some())
    }

    /// Checks whether a broker that is up may write to the object store.
    pub(crate) fn is_any_store_writer(&self) -> bool {
        self.brokers.values().any(|broker| broker.is_store_writer && broker.is_up())
    }

    /// Checks whether a broker refuses connections.
    pub(crate) fn is_gone(&self, broker: BrokerId) -> bool {
        self.brokers.get(&broker).is_some_and(|broker| broker.is_gone)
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

    /// Returns the brokers whose replicas of a group `leader` counts as out of sync.
    pub(super) fn out_of_sync(&self, leader: BrokerId, group: LogIdentity) -> &[BrokerId] {
        self.brokers.get(&leader).and_then(|broker| broker.out_of_sync.get(&group)).map_or(&[], Vec::as_slice)
    }

    /// Returns the version of the metadata that a broker has last reported; `None` if it has reported none.
    pub(super) fn metadata_version(&self, broker: BrokerId) -> Option<u64> {
        self.brokers.get(&broker).map(|broker| broker.metadata_version).filter(|version| *version > 0)
    }

    /// Returns what has changed since the last call.
    pub(crate) fn take_news(&mut self) -> PeerNews {
        mem::take(&mut self.news)
    }

    /// Returns the groups for which [`PeerHeartbeats::leader`] may have changed since the last call.
    pub(super) fn take_rerouted(&mut self) -> BTreeSet<LogIdentity> {
        mem::take(&mut self.rerouted)
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use tidelog_log::environment::simulated::SimulatedEnvironment;
    use tidelog_proto::ids::{PartitionId, RaftTerm, TopicId};
    use tokio::time::advance;

    use super::*;
    use tidelog_state::ReplicaId;

    const PEER: BrokerId = BrokerId::new(2);

    fn group(partition: u32) -> LogIdentity {
        LogIdentity { topic_id: TopicId::new([1; 16]), partition: PartitionId::new(partition) }
    }

    fn claim(term: u64) -> LeaderClaim {
        LeaderClaim { term: RaftTerm::new(term), leader: ReplicaId::new(PEER, 1) }
    }

    fn answer(liveness: &Heartbeats, heartbeat: peer::Heartbeat) -> peer::HeartbeatAnswer {
        let Reply::Heartbeat(answer) = liveness.take(PEER, heartbeat) else { panic!("another kind of answer") };
        answer
    }

    /// Regression: a broker that was paused or overloaded took all others for down, and started elections everywhere.
    #[tokio::test(start_paused = true)]
    async fn broker_is_down_only_if_it_is_silent_while_this_one_listens() {
        let liveness = Heartbeats::new(Arc::new(SimulatedEnvironment::new(1)));
        answer(&liveness, peer::Heartbeat::default());
        advance(SILENCE * 4).await;
        liveness.expire(SILENCE * 4);
        assert!(liveness.heard().is_up(PEER), "this broker was paused");
        for _ in 0..4 {
            advance(SILENCE / 2).await;
            liveness.expire(Duration::ZERO);
            liveness.note_requests(PEER);
        }
        assert!(liveness.heard().is_up(PEER), "other requests arrive");
        advance(SILENCE).await;
        liveness.expire(Duration::ZERO);
        liveness.note_requests(PEER);
        assert!(!liveness.heard().is_up(PEER), "only a heartbeat brings it back");
    }

    /// Regression: an overloaded broker took its peers for distant, and added renewals of leases to its load.
    #[test]
    fn broker_is_far_only_if_no_answer_on_its_connection_was_fast() {
        let liveness = Heartbeats::new(Arc::new(SimulatedEnvironment::new(1)));
        let is_near_after = |round_trip_ms: Option<u64>| {
            liveness.note_answer(PEER, round_trip_ms.map(Duration::from_millis));
            liveness.heard().is_near(PEER)
        };
        assert!(!liveness.heard().is_near(PEER), "it is not up");
        answer(&liveness, peer::Heartbeat::default());
        assert_eq!([Some(30), Some(1), Some(500), None].map(is_near_after), [false, true, true, true]);
        liveness.note_linked(PEER);
        assert!(!is_near_after(Some(30)), "the new connection takes another route");
    }

    #[test]
    fn heartbeat_carries_only_the_claims_that_have_changed() {
        let (liveness, mut led) = (Heartbeats::new(Arc::new(SimulatedEnvironment::new(1))), LedGroups::new(1));
        (0..1000).for_each(|partition| assert!(led.set(group(partition), Some(claim(1)))));
        let known = answer(&liveness, led.message(peer::HeartbeatAnswer::default()));
        assert_eq!(liveness.heard().take_news().groups.len(), 1000);

        assert!(led.set(group(3), None) && led.set(group(4), Some(claim(2))) && !led.set(group(5), Some(claim(1))));
        let of_old_release = peer::HeartbeatAnswer { accepts_changes: false, ..known };
        assert_eq!(led.message(of_old_release).leaderships.map(|all| all.groups.len()), Some(999));
        let heartbeat = led.message(known);
        assert_eq!(heartbeat.leaderships, None);
        let restarted = Heartbeats::new(Arc::new(SimulatedEnvironment::new(1)));
        assert_eq!(answer(&restarted, heartbeat.clone()).version, 0, "changes of an unknown version are ignored");

        let known = answer(&liveness, heartbeat);
        assert_eq!(liveness.heard().take_news().groups, BTreeSet::from([group(3), group(4)]));
        assert_eq!([3, 4, 5].map(|it| liveness.heard().leader(group(it))), [None, Some(claim(2)), Some(claim(1))]);
        assert_eq!((led.message(known).leaderships, led.message(known).changes), (None, None));
    }

    #[test]
    fn heartbeat_reports_replicas_out_of_sync_without_news_about_leaders() {
        let (liveness, mut led) = (Heartbeats::new(Arc::new(SimulatedEnvironment::new(1))), LedGroups::new(1));
        let lagging = |partitions: &[u32]| partitions.iter().map(|it| (group(*it), vec![BrokerId::new(3)])).collect();
        let reported = || [0, 1, 2].map(|it| liveness.heard().out_of_sync(PEER, group(it)).len());
        (0..2).for_each(|partition| assert!(led.set(group(partition), Some(claim(1)))));
        assert!(led.set_out_of_sync(lagging(&[0, 2])) && !led.set_out_of_sync(lagging(&[0])));
        let known = answer(&liveness, led.message(peer::HeartbeatAnswer::default()));
        assert_eq!(reported(), [1, 0, 0]);
        liveness.heard().take_news();

        assert!(led.set_out_of_sync(lagging(&[1])));
        let known = answer(&liveness, led.message(known));
        assert_eq!(reported(), [0, 1, 0]);
        assert_eq!(liveness.heard().take_news().groups.len(), 0);

        led.set(group(1), None);
        answer(&liveness, led.message(known));
        assert_eq!(reported(), [0; 3]);
    }

    /// Regression test for a deadlock. One task borrowed the `news` counter and waited for the `heard` lock, while
    /// another task held that lock and waited to increment the counter.
    #[test]
    fn watchers_read_heartbeats_while_they_hold_the_change_count() {
        let liveness = Heartbeats::new(Arc::new(SimulatedEnvironment::new(1)));
        thread::scope(|scope| {
            scope.spawn(|| {
                let mut led = LedGroups::new(1);
                for term in 0..20_000 {
                    led.set(group(1), Some(claim(term)));
                    liveness.take(PEER, led.message(peer::HeartbeatAnswer::default()));
                }
            });
            let news = liveness.news();
            for _ in 0..20_000 {
                let _held = news.borrow();
                assert!(liveness.heard().leader(group(0)).is_none());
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
        let local = liveness.clock.local_origin();
        assert_eq!(liveness.heard().clock_origins(), BTreeMap::from([(right, local - 5), (ahead, local + 3_600_005)]));

        beat(ahead, Some(now_ms));
        assert_eq!(liveness.heard().clock_origins().get(&ahead), None, "a corrected clock is not ahead any longer");
    }
}
