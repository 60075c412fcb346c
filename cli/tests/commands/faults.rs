//! Runs three brokers under load, and kills, pauses, partitions or restarts one at a time.

use std::collections::BTreeMap;
use std::env;
use std::time::Duration;

use tidelog_client::Client;
use tidelog_prove::{LOAD_TOPIC, Load};
use tidelog_testkit::pass;

use crate::dev_cluster::DevCluster;

const BROKERS: u32 = 3;
const PARTITIONS: u32 = 6;

const FAULTS: [&str; 5] = ["kill", "pause", "cut", "transfer", "restart"];

/// How many times each kind of fault is injected, in the order used by `faults`. `just faults` uses higher counts.
const ROUNDS: &str = "2,1,2,1,1";

/// How long a broker stays paused or cut off: longer than any election timeout.
const FAULT: Duration = Duration::from_millis(3500);

/// The longest allowed gap between acks during a rolling restart. It leaves time for elections and broker startup, but
/// not for a request timeout.
const RESTART_GAP_MAX: Duration = Duration::from_secs(12);

/// Returns the faults to inject, with each kind repeated once per round.
fn faults() -> Vec<&'static str> {
    let rounds = env::var("TIDELOG_FAULTS").unwrap_or(ROUNDS.to_owned());
    let rounds: Vec<usize> = rounds.split(',').map(|count| count.parse().unwrap()).collect();
    assert_eq!(rounds.len(), FAULTS.len(), "TIDELOG_FAULTS is kills,pauses,cuts,transfers,restarts");
    FAULTS.into_iter().zip(rounds).flat_map(|(fault, count)| vec![fault; count]).collect()
}

/// Injects a fault into one broker, and then undoes the fault.
fn hurt(cluster: &DevCluster, fault: &str, victim: u32, random: &mut fastrand::Rng) {
    match fault {
        "kill" => {
            cluster.done(&format!("dev kill {victim}"));
            pass(Duration::from_millis(random.u64(0..3000)));
            cluster.done(&format!("dev restart {victim}"));
        }
        "pause" => {
            cluster.done(&format!("dev pause {victim}"));
            pass(FAULT);
            cluster.done(&format!("dev resume {victim}"));
        }
        // A rolling restart, as for an upgrade.
        "restart" => (1..=BROKERS).for_each(|node| drop(cluster.done(&format!("dev restart {node}")))),
        "transfer" => {
            for partition in 0..PARTITIONS {
                cluster.done(&format!("cluster transfer-leader {LOAD_TOPIC}/{partition}"));
            }
        }
        _ => {
            let other = (victim + random.u32(0..BROKERS - 1)) % BROKERS + 1;
            let way = random.choice(["", "--one-way"]).unwrap();
            cluster.done(&format!("dev cut {victim} {other} {way}"));
            pass(FAULT);
            cluster.done("dev heal");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "takes long; `just long` runs it"]
async fn every_record_is_stored_once_and_in_order_while_brokers_fail() {
    let cluster = DevCluster::up(BROKERS);
    let client = Client::connect(cluster.bootstrap()).await.unwrap();
    let mut load = Load::start(&client, PARTITIONS, Duration::from_millis(2)).await;
    let seed = env::var("TIDELOG_SEED").map_or_else(|_| fastrand::u64(..), |seed| seed.parse().unwrap());
    let mut random = fastrand::Rng::with_seed(seed);
    eprintln!("TIDELOG_SEED={seed} repeats the faults, but not their times");
    let mut gaps: BTreeMap<&str, Vec<(Duration, Duration)>> = BTreeMap::new();
    let mut faults = faults();
    random.shuffle(&mut faults);
    for fault in faults {
        // Discard the gaps in traffic measured so far, so that the next reading covers only this fault.
        let _ = load.take_gaps();
        // Look up the partition leaders to target them, because a failing leader affects the most clients.
        let partitions = cluster.json(&format!("topic describe {LOAD_TOPIC}"), "partition");
        let leaders = partitions.iter().filter_map(|partition| u32::try_from(partition["leader"].as_u64()?).ok());
        let victim = random.choice(leaders.collect::<Vec<_>>()).expect("a partition has a leader");
        hurt(&cluster, fault, victim, &mut random);
        cluster.wait_until_healthy();
        load.progress(&format!("{fault} {victim}")).await;
        let gap = load.take_gaps();
        eprintln!("{fault} {victim}: no acks for {:?}, no records for {:?}", gap.0, gap.1);
        assert!(fault != "restart" || gap.0 < RESTART_GAP_MAX, "no acks for {:?}", gap.0);
        gaps.entry(fault).or_default().push(gap);
    }
    eprintln!("{} records, each once and in order", load.finish().await);
    for (fault, gaps) in gaps {
        let summary = |mut gaps: Vec<Duration>| {
            gaps.sort_unstable();
            format!("median {} ms, worst {} ms", gaps[gaps.len() / 2].as_millis(), gaps[gaps.len() - 1].as_millis())
        };
        let (acks, records) = gaps.into_iter().unzip();
        eprintln!("{fault}: without acks {}; without records {}", summary(acks), summary(records));
    }
    // Give the broker that was hit by the last fault time to catch up.
    pass(Duration::from_secs(1));
    cluster.done("dev down");
    check_replicas(&cluster);
}

/// Checks that the replicas of every partition are byte-for-byte identical, up to the end of the shorter log.
fn check_replicas(cluster: &DevCluster) {
    let exported = |broker: u32, partition: u32| {
        let target = cluster.home.path().join(format!("{broker}-{partition}.log"));
        let log = cluster.log_dir(broker, partition);
        cluster.done(&format!("log export {} {}", log.display(), target.display()));
        std::fs::read(target).unwrap()
    };
    for partition in 0..PARTITIONS {
        let first = exported(1, partition);
        for other in 2..=BROKERS {
            let other_bytes = exported(other, partition);
            let both = first.len().min(other_bytes.len());
            assert!(both > 0 && other_bytes[..both] == first[..both], "partition {partition} of broker {other}");
        }
    }
}
