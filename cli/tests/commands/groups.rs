//! Consumer groups whose members join, leave, are killed and are paused, while brokers fail.

use std::collections::{BTreeMap, BTreeSet};
use std::env;
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use rustix::process::Signal;
use tidelog_client::{AutoCommit, Client, Position};
use tidelog_prove::{LOAD_TOPIC, Load, until};
use tidelog_testkit::{Process, poll};
use tokio::sync::Notify;
use tokio::time::sleep;

use crate::broker::Broker;
use crate::dev_cluster::DevCluster;
use crate::shell::Shell;

const GROUP: &str = "workers";
const CAREFUL: &str = "careful";
const PARTITIONS: u32 = 24;
const MEMBERS_MAX: usize = 10;

/// Time between two records of a partition.
const PAUSE: Duration = Duration::from_millis(30);

/// How long the test injects random events: long enough for every kind of event to occur. `just groups` runs for
/// minutes.
const SECONDS: u64 = 20;

/// How long a partition may go unread while it keeps the same owner: two heartbeat intervals of 3 s.
const GAP_MAX: Duration = Duration::from_secs(6);

/// A pause that exceeds the session timeout, so that the paused member is removed from the group.
const LONG_PAUSE: Duration = Duration::from_secs(13);

/// A record that a member has written to its output.
#[derive(Clone, Copy, Debug)]
struct Arrival {
    offset: u64,
    member: usize,
    at: Instant,
}

/// The records that the members have consumed and printed, by partition.
type Arrivals = Arc<Mutex<BTreeMap<u32, Vec<Arrival>>>>;

/// Prints an event with its time, to help analyse test failures.
fn tell(what: &str) {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    eprintln!("{:>7.3}: {what}", now.as_secs_f64() % 1000.0);
}

struct Member {
    number: usize,
    process: Process,
    arrivals: Arrivals,
    /// The thread that collects the member's output until its process exits.
    noting: JoinHandle<()>,
    paused_until: Option<Instant>,
    /// Whether the member was paused for longer than its session lasts.
    was_removed: bool,
}

impl Member {
    fn join(bootstrap: &str, number: usize, arrivals: &Arrivals) -> Self {
        tell(&format!("member {number} joins"));
        let consume = format!("consume {LOAD_TOPIC} --group {GROUP} -o start -f '%p %o\\n'");
        let mut process = Shell::at(bootstrap).spawn(&consume);
        let (lines, arrivals, seen) = (process.lines(), Arc::clone(arrivals), Arc::clone(arrivals));
        let noting = std::thread::spawn(move || {
            for line in lines {
                // A killed process may end in the middle of a line.
                let Some((partition, offset)) = line.split_once(' ') else { break };
                let (Ok(partition), Ok(offset)) = (partition.parse(), offset.parse()) else { break };
                let arrival = Arrival { offset, member: number, at: Instant::now() };
                seen.lock().unwrap().entry(partition).or_default().push(arrival);
            }
        });
        Self { number, process, arrivals, noting, paused_until: None, was_removed: false }
    }

    fn wake_if_due(&mut self) {
        if self.paused_until.take_if(|until| *until <= Instant::now()).is_some() {
            self.process.signal(Signal::CONT);
        }
    }

    fn pause(&mut self, time: Duration) {
        tell(&format!("member {} is paused for {time:?}", self.number));
        self.process.signal(Signal::STOP);
        self.paused_until = Some(Instant::now() + time);
        self.was_removed |= time == LONG_PAUSE;
    }

    fn leave(mut self) {
        tell(&format!("member {} leaves", self.number));
        self.process.signal(Signal::CONT);
        self.process.signal(Signal::TERM);
        let ended = self.process.wait();
        self.noting.join().unwrap();
        let has_read = || self.arrivals.lock().unwrap().values().flatten().any(|seen| seen.member == self.number);
        // A process that is still starting has no signal handler yet, so the signal kills it.
        let was_starting = ended == 128 + Signal::TERM.as_raw() && !has_read();
        // A member that leaves before it notices its removal reports that its last commit failed.
        let could_not_commit = ended == 1 && self.was_removed;
        assert!(ended == 0 || was_starting || could_not_commit, "member {} ends with {ended}", self.number);
    }
}

/// A partition's owner, if any, and when it took over. The time is a range, because the takeover happened between two
/// observations.
type Owner = (Option<String>, Range<Instant>);

/// What the test has learned from polling the group's description.
#[derive(Debug, Default)]
struct Observed {
    /// The committed offsets, by partition.
    committed: BTreeMap<u32, u64>,
    /// The successive owners of each partition, oldest first.
    owners: BTreeMap<u32, Vec<Owner>>,
    /// The time of the last observation.
    looked: Option<Instant>,
    /// When brokers were killed.
    kills: Vec<Range<Instant>>,
}

impl Observed {
    /// Observes the group, and checks that no committed offset decreased.
    async fn look(&mut self, client: &Client) {
        // The group may have no coordinator for a moment.
        let Ok(group) = client.admin().describe_group(GROUP).await else { return };
        let now = Instant::now();
        let since_last = self.looked.replace(now).unwrap_or(now)..now;
        for it in group.partitions {
            let (partition, offset) = (it.partition.get(), it.committed.map_or(0, |committed| committed.offset.get()));
            let before = self.committed.insert(partition, offset).unwrap_or(0);
            assert!(before <= offset, "partition {partition}: the group went back from {before} to {offset}");
            let owners = self.owners.entry(partition).or_default();
            if owners.last().is_none_or(|(owner, _)| *owner != it.member_id) {
                owners.push((it.member_id, since_last.clone()));
            }
        }
    }

    /// Checks whether a partition kept its owner between the arrivals of two records, and no broker failed.
    fn stays(&self, partition: u32, from: &Arrival, to: &Arrival) -> bool {
        // Check the observed owners too: in between, another member may have owned the partition and been killed before
        // it read a record.
        let mut changes = self.owners[&partition].iter().map(|(_, between)| between).chain(&self.kills);
        let is_within = |between: &Range<Instant>| from.at < between.end && between.start < to.at;
        from.member == to.member && from.offset + 1 == to.offset && !changes.any(is_within)
    }
}

/// Kills a broker. Returns the time in which its last records may arrive.
fn kill(cluster: &DevCluster, broker: u32) -> Range<Instant> {
    tell(&format!("broker {broker} is killed"));
    let killed_at = Instant::now();
    cluster.done(&format!("dev kill {broker}"));
    killed_at..Instant::now() + Duration::from_secs(1)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "takes long; `just long` runs it"]
async fn group_reads_every_record_across_joins_leaves_and_crashes() {
    let cluster = DevCluster::up(3);
    let bootstrap = cluster.bootstrap();
    let client = Client::connect(bootstrap.as_str()).await.unwrap();
    let load = Load::start(&client, PARTITIONS, PAUSE).await;
    let arrivals = Arrivals::default();
    let seed = env::var("TIDELOG_SEED").map_or_else(|_| fastrand::u64(..), |seed| seed.parse().unwrap());
    let mut random = fastrand::Rng::with_seed(seed);
    eprintln!("TIDELOG_SEED={seed} repeats the events, but not their times");
    let seconds = env::var("TIDELOG_GROUP_SECONDS").map_or(SECONDS, |seconds| seconds.parse().unwrap());
    let end = Instant::now() + Duration::from_secs(seconds);
    let mut numbers = 0..;
    let mut join = || Member::join(&bootstrap, numbers.next().unwrap(), &arrivals);
    let (mut members, mut unclean, mut down): (Vec<Member>, _, _) = (Vec::new(), Vec::new(), None);
    let mut observed = Observed::default();
    while Instant::now() < end {
        members.iter_mut().for_each(Member::wake_if_due);
        let running: Vec<usize> = (0..members.len()).filter(|at| members[*at].paused_until.is_none()).collect();
        let chosen = random.choice(&running).copied().filter(|_| running.len() > 1);
        match (random.u32(0..12), chosen) {
            (0..=4, _) if members.len() < MEMBERS_MAX => members.push(join()),
            (5..=6, Some(at)) => members.swap_remove(at).leave(),
            (7, Some(at)) => {
                let member = members.swap_remove(at);
                tell(&format!("member {} is killed", member.number));
                unclean.push(member.number);
                member.process.signal(Signal::KILL);
            }
            (8, Some(at)) => {
                members[at].pause(if random.bool() { LONG_PAUSE } else { Duration::from_secs(2) });
                unclean.push(members[at].number);
            }
            (9, _) => match down.take() {
                Some(broker) => {
                    tell(&format!("broker {broker} is started again"));
                    cluster.done(&format!("dev restart {broker}"));
                }
                None => {
                    cluster.wait_until_healthy();
                    let broker = random.u32(1..=3);
                    observed.kills.push(kill(&cluster, broker));
                    down = Some(broker);
                }
            },
            _ => {}
        }
        observed.look(&client).await;
        sleep(Duration::from_millis(random.u64(0..1000))).await;
    }
    if let Some(broker) = down {
        cluster.done(&format!("dev restart {broker}"));
    }
    let records = load.finish().await;
    if members.is_empty() {
        members.push(join());
    }
    let counted = || arrivals.lock().unwrap().values().map(|seen| distinct(seen)).sum::<u64>();
    until("all records are read", async || {
        members.iter_mut().for_each(Member::wake_if_due);
        observed.look(&client).await;
        (counted() == records).then_some(())
    })
    .await;
    members.into_iter().for_each(Member::leave);
    until("all records are committed", async || {
        observed.look(&client).await;
        (observed.committed.values().sum::<u64>() == records).then_some(())
    })
    .await;
    report(&arrivals.lock().unwrap(), &unclean, records, &observed);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow; `just slow` runs it"]
async fn a_silent_member_loses_its_partitions_when_its_session_expires() {
    const SESSION: Duration = Duration::from_secs(10);
    let broker = Broker::start();
    let client = Client::connect(broker.address.as_str()).await.unwrap();
    let load = Load::start(&client, PARTITIONS, PAUSE).await;
    let arrivals = Arrivals::default();
    let wait_until_read = |by: usize, partitions: u32| {
        let since = Instant::now();
        let is_meant = |arrival: &&Arrival| arrival.member == by && arrival.at >= since;
        poll(&format!("member {by} reads {partitions} partitions"), || {
            let arrivals = arrivals.lock().unwrap();
            let read = arrivals.values().filter(|seen| seen.iter().rev().find(is_meant).is_some()).count();
            (read == partitions as usize).then_some(())
        });
        since.elapsed()
    };
    let silent = Member::join(&broker.address, 0, &arrivals);
    wait_until_read(0, PARTITIONS);
    let _other = Member::join(&broker.address, 1, &arrivals);
    wait_until_read(1, PARTITIONS / 2);
    silent.process.signal(Signal::STOP);
    let waited = wait_until_read(1, PARTITIONS);
    eprintln!("a silent member was replaced after {waited:?}");
    // On an idle machine the wait exceeds the session timeout by less than a second.
    assert!(waited < SESSION + Duration::from_secs(5), "{waited:?}");
    load.finish().await;
}

/// Two commits of a partition: the last offset that was acknowledged, and the last one that the member tried to commit.
#[derive(Clone, Copy, Debug, Default)]
struct Commits {
    acked: u64,
    tried: u64,
}

/// Runs a member that commits after every 20 records, until `leave` is notified. Checks that it starts reading each
/// assigned partition at a committed offset.
async fn careful_member(client: Client, commits: Arc<Mutex<BTreeMap<u32, Commits>>>, leave: Arc<Notify>) {
    let consumer = client.consumer().group(CAREFUL).subscribe([LOAD_TOPIC]).start(Position::Start);
    let mut consumer = consumer.auto_commit(AutoCommit::Off, Duration::from_secs(1)).build().await.unwrap();
    let mut begun = BTreeSet::new();
    for taken in 1_u32.. {
        let record = tokio::select! {
            record = consumer.next() => record.unwrap().unwrap(),
            () = leave.notified() => break,
        };
        let (partition, offset) = (record.partition.get(), record.offset.get());
        {
            let mut commits = commits.lock().unwrap();
            let known = commits.entry(partition).or_default();
            if begun.insert(partition) {
                let is_right = (known.acked..=known.tried).contains(&offset);
                assert!(is_right, "partition {partition} starts at {offset}, but the commits are {known:?}");
            }
            known.tried = offset + 1;
        }
        if taken.is_multiple_of(20) && consumer.commit().await.is_ok() {
            let mut commits = commits.lock().unwrap();
            commits.iter_mut().filter(|(it, _)| begun.contains(it)).for_each(|(_, known)| known.acked = known.tried);
        }
    }
    consumer.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow; `just slow` runs it"]
async fn members_resume_at_the_last_acknowledged_commit_after_the_coordinator_is_killed() {
    let cluster = DevCluster::up(3);
    let client = Client::connect(cluster.bootstrap()).await.unwrap();
    let load = Load::start(&client, PARTITIONS, PAUSE).await;
    let (commits, leave) = (Arc::new(Mutex::new(BTreeMap::new())), Arc::new(Notify::new()));
    let acked = || commits.lock().unwrap().values().map(|commits: &Commits| commits.acked).sum::<u64>();
    for _ in 0..2 {
        let member = tokio::spawn(careful_member(client.clone(), Arc::clone(&commits), Arc::clone(&leave)));
        let wait_for_commits = || {
            let before = acked();
            poll("the member commits", || (member.is_finished() || acked() > before + 500).then_some(()));
        };
        wait_for_commits();
        let coordinator = client.admin().describe_group(CAREFUL).await.unwrap().coordinator;
        cluster.done(&format!("dev kill {coordinator}"));
        wait_for_commits();
        leave.notify_one();
        member.await.unwrap();
        cluster.done(&format!("dev restart {coordinator}"));
        cluster.wait_until_healthy();
    }
    load.finish().await;
}

/// Counts distinct offsets.
fn distinct(seen: &[Arrival]) -> u64 {
    seen.iter().map(|arrival| arrival.offset).collect::<BTreeSet<_>>().len() as u64
}

/// Checks that records are read twice only after a member was killed or paused. Also prints a summary.
fn report(arrivals: &BTreeMap<u32, Vec<Arrival>>, unclean: &[usize], records: u64, observed: &Observed) {
    let (mut again, mut longest) = (0_u64, Duration::ZERO);
    for (partition, seen) in arrivals {
        let mut readers: BTreeMap<u64, Vec<usize>> = BTreeMap::new();
        seen.iter().for_each(|arrival| readers.entry(arrival.offset).or_default().push(arrival.member));
        for (offset, readers) in readers.iter().filter(|(_, readers)| readers.len() > 1) {
            let clean = readers.iter().filter(|member| !unclean.contains(member)).count();
            let message = "only these were killed or paused";
            assert!(clean <= 1, "partition {partition}: {readers:?} read offset {offset}; {message}: {unclean:?}");
            again += readers.len() as u64 - 1;
        }
        for pair in seen.windows(2) {
            if observed.stays(*partition, &pair[0], &pair[1]) && !unclean.contains(&pair[0].member) {
                longest = longest.max(pair[1].at - pair[0].at);
            }
        }
    }
    eprintln!("{records} records, {again} of them read again; longest gap without a rebalance {longest:?}");
    assert!(longest < GAP_MAX, "a partition that stayed with its member paused for {longest:?}");
}
