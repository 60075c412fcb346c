//! The faults of `tidelog dev`, and the files of replicas after them. `prove` injects such faults under load.

use crate::broker::Broker;
use crate::dev_cluster::DevCluster;

const BROKERS: u32 = 3;
const PARTITIONS: u32 = 3;

#[test]
#[ignore = "slow; `just slow` runs it"]
fn replicas_that_have_caught_up_export_the_same_bytes() {
    let cluster = DevCluster::up(BROKERS);
    cluster.done(&format!("topic create t -p {PARTITIONS}"));
    cluster.wait_until_healthy();
    for (fault, repair) in [("dev kill 1", "dev restart 1"), ("dev cut 2 3 --one-way", "dev heal")] {
        cluster.done(fault);
        for partition in 0..PARTITIONS {
            cluster.produce(&format!("t --partition {partition}"), format!("{fault}\n").repeat(100));
        }
        cluster.done(repair);
        cluster.wait_until_healthy();
    }
    cluster.done("dev down");
    check_replicas(&cluster);
}

#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_restart_fails_if_another_broker_has_taken_the_port() {
    let cluster = DevCluster::up(1);
    let address = cluster.bootstrap();
    cluster.done("dev down");
    let _other = Broker::with(&format!("listen={address}"));
    cluster.refuses("dev restart 1", &format!("another process listens on {address}"));
    cluster.done("dev up");
    assert_ne!(cluster.bootstrap(), address);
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
