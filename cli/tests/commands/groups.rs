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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow; `just slow` runs it"]
async fn members_that_join_and_leave_print_and_commit_every_record_once() {
    let broker = Broker::start();
    let client = Client::connect(broker.address.as_str()).await.unwrap();
    let load = Load::start(&client, PARTITIONS, PAUSE).await;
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
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow; `just slow` runs it"]
async fn a_paused_or_killed_member_loses_its_partitions_and_no_record_is_skipped() {
    let broker = Broker::start();
    let client = Client::connect(broker.address.as_str()).await.unwrap();
    let load = Load::start(&client, PARTITIONS, PAUSE).await;
    let arrivals = Arrivals::default();
    let silent = Member::join(&broker, 0, &arrivals);
    silent.wait_until_reading(PARTITIONS);
    let other = Member::join(&broker, 1, &arrivals);
    other.wait_until_reading(PARTITIONS / 2);
    silent.process.signal(Signal::STOP);
    other.wait_until_reading(PARTITIONS);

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
