//! Members of `consume --group` that join, leave, and are killed or paused. `prove` tests groups while brokers fail.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use tidelog_client::Client;
use tidelog_prove::{LOAD_TOPIC, Load};
use tidelog_testkit::{Process, poll};

use crate::broker::Broker;

const GROUP: &str = "workers";
const PARTITIONS: u32 = 24;

/// Time between two records of a partition.
const PAUSE: Duration = Duration::from_millis(30);

/// How long a partition may go unread while it keeps the same owner: two heartbeat intervals of 3 s.
const GAP_MAX: Duration = Duration::from_secs(6);

/// If the [`Witness`] gets no record for this long, the machine or its disk has stalled.
const STALL_MIN: Duration = Duration::from_millis(500);

/// A record that a member has written to its output.
#[derive(Clone, Copy, Debug)]
struct Arrival {
    offset: u64,
    member: usize,
    at: Instant,
}

/// The records that the members have consumed and printed, by partition.
type Arrivals = Arc<Mutex<BTreeMap<u32, Vec<Arrival>>>>;

struct Member {
    number: usize,
    process: Process,
    arrivals: Arrivals,
    /// The thread that collects the member's output until its process exits.
    noting: JoinHandle<()>,
}

impl Member {
    fn join(broker: &Broker, number: usize, arrivals: &Arrivals) -> Self {
        let mut process = broker.spawn(&format!("consume {LOAD_TOPIC} --group {GROUP} -o start -f '%p %o\\n'"));
        let lines = process.lines();
        let seen = Arc::clone(arrivals);
        let noting = std::thread::spawn(move || {
            for line in lines {
                // A killed process may end in the middle of a line.
                let Some((partition, offset)) = line.split_once(' ') else { break };
                let (Ok(partition), Ok(offset)) = (partition.parse(), offset.parse()) else { break };
                let arrival = Arrival { offset, member: number, at: Instant::now() };
                seen.lock().unwrap().entry(partition).or_default().push(arrival);
            }
        });
        Self { number, process, arrivals: Arc::clone(arrivals), noting }
    }

    /// Waits until the member prints new records of this many partitions.
    fn wait_until_reading(&self, partitions: u32) {
        let since = Instant::now();
        let is_new = |arrival: &Arrival| arrival.member == self.number && arrival.at >= since;
        poll(&format!("member {} reads {partitions} partitions", self.number), || {
            let arrivals = self.arrivals.lock().unwrap();
            let read = arrivals.values().filter(|seen| seen.iter().rev().any(is_new)).count();
            (read >= partitions as usize).then_some(())
        });
    }

    fn leave(mut self) {
        self.process.signal(Signal::TERM);
        assert_eq!(self.process.wait(), 0, "member {}", self.number);
        self.noting.join().unwrap();
    }
}

/// A consumer without a group. While it gets no records either, the group is not the cause of a wait.
struct Witness {
    _process: Process,
    arrivals: Arc<Mutex<Vec<Instant>>>,
}

impl Witness {
    fn start(broker: &Broker) -> Self {
        let mut process = broker.spawn(&format!("consume {LOAD_TOPIC} -o start -f '%o\\n'"));
        let lines = process.lines();
        let arrivals = Arc::<Mutex<Vec<Instant>>>::default();
        let seen = Arc::clone(&arrivals);
        std::thread::spawn(move || lines.for_each(|_| seen.lock().unwrap().push(Instant::now())));
        poll("the witness reads", || arrivals.lock().unwrap().first().copied());
        Self { _process: process, arrivals }
    }

    /// Returns the time between two moments, without the stalls.
    fn running_time(&self, from: Instant, to: Instant) -> Duration {
        let arrivals = self.arrivals.lock().unwrap();
        let between = &arrivals[arrivals.partition_point(|at| *at < from)..arrivals.partition_point(|at| *at < to)];
        let moments = [&[from], between, &[to]].concat();
        moments.windows(2).map(|pair| STALL_MIN.min(pair[1] - pair[0])).sum()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow; `just slow` runs it"]
async fn members_that_join_and_leave_print_and_commit_every_record_once() {
    let broker = Broker::start();
    let client = Client::connect(broker.address.as_str()).await.unwrap();
    let load = Load::start(&client, PARTITIONS, PAUSE).await;
    let witness = Witness::start(&broker);
    let arrivals = Arrivals::default();
    let first = Member::join(&broker, 0, &arrivals);
    first.wait_until_reading(PARTITIONS);
    let second = Member::join(&broker, 1, &arrivals);
    second.wait_until_reading(PARTITIONS / 2);
    first.leave();
    second.wait_until_reading(PARTITIONS);
    let records = load.finish().await;
    wait_until_printed(&arrivals, records);
    second.leave();

    let group = client.admin().describe_group(GROUP).await.unwrap();
    let committed = group.partitions.into_iter().map(|partition| partition.committed.unwrap().offset.get());
    assert_eq!(committed.sum::<u64>(), records);
    for (partition, seen) in arrivals.lock().unwrap().iter() {
        assert_eq!(seen.len() as u64, distinct(seen), "partition {partition} has repeats");
        for pair in seen.windows(2).filter(|pair| pair[0].member == pair[1].member) {
            assert!(witness.running_time(pair[0].at, pair[1].at) < GAP_MAX, "partition {partition} paused: {pair:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow; `just slow` runs it"]
async fn a_paused_or_killed_member_loses_its_partitions_and_no_record_is_skipped() {
    const SESSION: Duration = Duration::from_secs(10);
    let broker = Broker::start();
    let client = Client::connect(broker.address.as_str()).await.unwrap();
    let load = Load::start(&client, PARTITIONS, PAUSE).await;
    let witness = Witness::start(&broker);
    let arrivals = Arrivals::default();
    let silent = Member::join(&broker, 0, &arrivals);
    silent.wait_until_reading(PARTITIONS);
    let other = Member::join(&broker, 1, &arrivals);
    other.wait_until_reading(PARTITIONS / 2);
    silent.process.signal(Signal::STOP);
    let paused_at = Instant::now();
    other.wait_until_reading(PARTITIONS);
    let waited = witness.running_time(paused_at, Instant::now());
    // An idle machine needs 11 s, and a busy one 16 s. The limit only tells the session timeout from the rebalance
    // timeout, which is a minute.
    assert!(waited < 3 * SESSION, "{waited:?}");

    // The removed member joins again, and then replaces the other one.
    silent.process.signal(Signal::CONT);
    silent.wait_until_reading(PARTITIONS / 2);
    other.process.signal(Signal::KILL);
    silent.wait_until_reading(PARTITIONS);
    wait_until_printed(&arrivals, load.finish().await);
}

fn wait_until_printed(arrivals: &Arrivals, records: u64) {
    poll("all records are printed", || {
        let printed: u64 = arrivals.lock().unwrap().values().map(|seen| distinct(seen)).sum();
        (printed == records).then_some(())
    });
}

/// Counts distinct offsets.
fn distinct(seen: &[Arrival]) -> u64 {
    seen.iter().map(|arrival| arrival.offset).collect::<BTreeSet<_>>().len() as u64
}
