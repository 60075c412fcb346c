//! Tests of links that are slow, or that carry heartbeats but no entries.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use tidelog_log::environment::RealEnvironment;
use tidelog_proto::ids::BrokerId;
use tidelog_state::metadata::Address;

use super::machines::{Broker, Machines, append_somewhere, leader, open_on, reaches, sequenced, until};
use crate::host::HostConfig;
use crate::replicated_log::ReplicatedLog;

/// What a link does to the bytes that the first broker sends.
#[derive(Clone, Copy)]
struct Link {
    delay: Duration,
    /// Nothing arrives from the first larger write on, as with a wrong MTU.
    bytes_max: usize,
}

const SOUND: Link = Link { delay: Duration::ZERO, bytes_max: usize::MAX };
const NARROW: Link = Link { bytes_max: 4000, ..SOUND };

/// Relays connections to `target`, until the test process ends. Returns the address of the relay.
fn relay(target: Address, link: Link) -> Address {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = Address::new(listener.local_addr().unwrap().to_string()).unwrap();
    thread::spawn(move || {
        for near in listener.incoming().flatten() {
            let Ok(far) = TcpStream::connect(target.as_str()) else { continue };
            pipe(near.try_clone().unwrap(), far.try_clone().unwrap(), link);
            pipe(far, near, SOUND);
        }
    });
    address
}

fn pipe(mut from: TcpStream, mut to: TcpStream, link: Link) {
    let (sender, arriving) = mpsc::sync_channel::<(Instant, Vec<u8>)>(1024);
    thread::spawn(move || {
        let (mut buffer, mut is_stalled) = (vec![0; 65_536], false);
        while let Ok(len @ 1..) = from.read(&mut buffer) {
            is_stalled |= len > link.bytes_max;
            drop((!is_stalled).then(|| sender.send((Instant::now() + link.delay, buffer[..len].to_vec()))));
        }
    });
    thread::spawn(move || {
        to.set_nodelay(true).unwrap();
        for (due, bytes) in arriving {
            thread::park_timeout(due.saturating_duration_since(Instant::now()));
            drop(to.write_all(&bytes));
        }
        drop(to.shutdown(Shutdown::Both));
    });
}

/// Starts three brokers. The first one reaches the second and the third over `links`.
fn brokers(machines: &Machines, links: [Link; 2]) -> [Broker; 3] {
    let mut known_brokers = machines.addresses.clone();
    for (address, link) in known_brokers.values_mut().skip(1).zip(links) {
        *address = relay(address.clone(), link);
    }
    let config = HostConfig { known_brokers, ..HostConfig::default() };
    let first = machines.start_with(Arc::new(RealEnvironment::new()), 1, config);
    let cluster = Some(first.host.me().identity.cluster_id);
    [first, machines.start(2, cluster), machines.start(3, cluster)]
}

/// Opens a partition that the first broker leads.
async fn led_by_first(brokers: &[Broker]) -> [crate::Group; 3] {
    let groups = open_on(brokers).await;
    until("the first broker leads", async || {
        leader(&groups).await.transfer_leadership(Some(BrokerId::new(1))).await.ok();
        groups[0].leadership().borrow().is_serving
    })
    .await;
    groups
}

/// Regression: the leader kept its partition for as long as its broker's heartbeats arrived.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_whose_entries_do_not_arrive_gives_way() {
    let machines = Machines::new(3);
    let brokers = brokers(&machines, [NARROW; 2]);
    let groups = led_by_first(&brokers).await;
    let large = "x".repeat(20_000);
    until("another broker leads", async || {
        // A producer keeps retrying, which renews the leases of the followers.
        drop(groups[0].append(sequenced(0, &large)).await);
        drop(tokio::time::timeout(Duration::from_millis(100), groups[0].read_barrier()).await);
        groups[1..].iter().any(|group| group.leadership().borrow().is_serving)
    })
    .await;
    append_somewhere(&groups[1..], 0, &large).await;
    reaches(&groups[0], 1).await;
}

/// Regression: a follower counted as in sync with up to 1,000 missing entries, for any length of time.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_that_lacks_one_entry_for_seconds_is_out_of_sync() {
    let machines = Machines::new(3);
    let brokers = brokers(&machines, [SOUND, NARROW]);
    let (groups, third) = (led_by_first(&brokers).await, BrokerId::new(3));
    until("all are in sync", async || groups[0].health().out_of_sync.is_empty()).await;
    append_somewhere(&groups, 0, &"x".repeat(20_000)).await;
    until("the follower is out of sync although it is connected", async || {
        let (health, is_connected) = (groups[0].health(), || brokers[0].host.peers().reaches(third));
        health.is_led && is_connected() && groups[0].health().out_of_sync == [third] && is_connected()
    })
    .await;
}

/// Regression: the heartbeat that renews the lease of an idle leader timed out after 300 ms, so every write failed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_with_distant_followers_renews_its_lease() {
    let machines = Machines::new(3);
    let brokers = brokers(&machines, [Link { delay: Duration::from_millis(350), ..SOUND }; 2]);
    let groups = led_by_first(&brokers).await;
    until("a majority confirms the leader", async || groups[0].read_barrier().await.is_ok()).await;
    append_somewhere(&groups[..1], 0, "distant").await;
}
