//! When a broker is ready, and when it may stop.

use std::fs;
use std::process::Command;
use std::time::Duration;

use rustix::process::Signal;
use tidelog_client::{Client, Record};
use tidelog_testkit::{free_addresses, not_run, poll};

use crate::broker::Broker;
use crate::dev_cluster::DevCluster;
use crate::http::get;
use crate::shell::Shell;

/// Regression: a broker reported ready after 10 s, and served no partition until all were open.
#[test]
fn broker_serves_its_open_partitions_and_is_ready_only_when_all_are_open() {
    let broker = Broker::start();
    broker.done("topic create t -p 2");
    broker.done("produce t -p 0 -v first");
    let (_, dir) = broker.end(Signal::TERM);
    // To open partition 1, the broker reads its checkpoint. In place of that file, a named pipe blocks.
    let mut topics = fs::read_dir(dir.path().join("data")).unwrap().map(|entry| entry.unwrap().path());
    let checkpoint = topics.find_map(|topic| Some(topic.join("1/checkpoint")).filter(|path| path.exists())).unwrap();
    let (kept, pipe) = (dir.path().join("kept"), dir.path().join("pipe"));
    fs::rename(&checkpoint, &kept).unwrap();
    assert!(Command::new("mkfifo").arg(&pipe).status().unwrap().success());
    fs::hard_link(&pipe, &checkpoint).unwrap();

    let ([address, http], data_dir) = (free_addresses(), dir.path().join("data"));
    let serve = format!("serve --listen {address} --http {http} --data-dir {}", data_dir.display());
    let (_broker, shell) = (Shell::with("log=off disk_reserve_bytes=0").spawn(&serve), Shell::at(&address));
    let health = poll("the broker answers", || {
        Some(shell.run("cluster health")).filter(|run| run.stdout.contains("has opened"))
    });
    assert!(health.stdout.contains("broker 1 has opened 1 of its 2 partitions"), "{health:?}");
    assert_eq!(shell.done("consume t -p 0 -n 1 -o start"), "first\n");
    assert_eq!(get(&http, "/health/ready", &http).0, 503);

    fs::rename(&kept, &checkpoint).unwrap();
    drop(fs::File::options().write(true).open(&pipe).unwrap());
    poll("the broker is ready", || (get(&http, "/health/ready", &http).0 == 200).then_some(()));
    shell.done("cluster health --exit-when-healthy --timeout 60");
}

/// Regression: idle connections took all file descriptors, so that segments could not roll.
#[test]
#[cfg(target_os = "linux")]
fn connections_leave_descriptors_for_partitions() {
    let broker = Broker::with("handshake_timeout_ms=60000 log=error");
    broker.limit_open_files(300);
    let connections: Vec<_> = (0..300).map(|_| std::net::TcpStream::connect(&broker.address).unwrap()).collect();
    poll("connections are refused", || {
        let (_, metrics) = get(&broker.http_address, "/metrics", &broker.http_address);
        let refused = metrics.lines().find_map(|line| line.split_once("config=\"open_files\"} "))?.1;
        (refused.parse::<u32>().unwrap() >= 128).then_some(())
    });
    drop(connections);
    broker.done("cluster health --exit-when-healthy --timeout 60");
}

#[test]
fn broker_is_ok_to_stop_only_while_the_others_are_a_majority_in_sync() {
    let cluster = DevCluster::up(3);
    cluster.done("topic create t -p 2 -r 3");
    assert_eq!(cluster.done("cluster ok-to-stop 1 --timeout 60"), "ok to stop broker 1\n");
    cluster.refuses("cluster ok-to-stop 9", "broker 9 is not a member of the cluster");

    // Broker 3 still answers clients, but receives no entries.
    cluster.done("dev cut 1 3");
    cluster.done("dev cut 2 3");
    let expected = "t/0 and 2 more: no majority would be left in sync; wait for broker 3\nnot ok to stop broker 1\n";
    let refused =
        poll("the cut is seen", || Some(cluster.run("cluster ok-to-stop 1")).filter(|run| run.stdout == expected));
    assert_eq!(refused.code, 10);
    cluster.done("cluster ok-to-stop 3 --timeout 60");
    cluster.done("dev heal");
    assert_eq!(cluster.json("cluster ok-to-stop 1 --timeout 60", "ok-to-stop")[0]["ok"], true);
}

/// Regression: replicas were placed on a broker that was down, so that moves never ended and new topics had no leader.
#[test]
fn no_replica_goes_to_a_broker_that_is_down() {
    let cluster = DevCluster::up(4);
    cluster.done("dev kill 4");
    poll("the loss is seen", || cluster.run("cluster health").stdout.contains("broker 4 is not in sync").then_some(()));
    cluster.done("topic create t -p 8 -r 3");
    cluster.done("topic create lone -p 8 -r 1");
    cluster.done("cluster add 1");
    for topic in ["t", "lone"] {
        for partition in cluster.json(&format!("topic describe {topic}"), "partition") {
            assert!(!partition["replicas"].as_array().unwrap().contains(&4.into()), "{partition}");
        }
    }
    cluster.refuses("cluster remove 3", "only brokers that are down could take some replicas: 4");

    let replaced = cluster.run("cluster replace 2");
    assert!(replaced.stderr.contains("broker 2 has the only replica of lone/"), "{replaced:?}");
    assert!(replaced.stderr.contains("cancels the replacement"), "{replaced:?}");
    for command in ["dev restart 4", "dev kill 2", "dev restart 2"] {
        cluster.done(command);
    }
    cluster.wait_until_healthy();
}

/// Regression: a broker with a full disk kept its leaderships, and counted as in sync for `ok-to-stop`.
#[test]
fn a_broker_with_a_full_disk_hands_over_its_leaderships() {
    const RESERVE_MAX: u64 = 1 << 40;
    let cluster = DevCluster::up(3);
    let disk = rustix::fs::statvfs(cluster.home.path()).unwrap();
    if disk.f_bavail * disk.f_frsize >= RESERVE_MAX {
        return not_run("more space is free than the largest reserve");
    }
    cluster.done("topic create t -p 3 -r 3");
    cluster.done(&format!("dev restart 2 --set disk_reserve_bytes={RESERVE_MAX}"));
    // The broker accepts a leadership until the others know of its disk.
    cluster.run("cluster transfer-leader t/0 2");
    poll("broker 2 leads nothing", || {
        let partitions = cluster.json("topic describe t", "partition");
        partitions.iter().all(|it| it["leader"].is_u64() && it["leader"] != 2).then_some(())
    });
    cluster.done("produce t -p 0 -v stored");
    let health = cluster.run("cluster health").stdout;
    assert!(
        health.contains("broker 2 rejects records") && health.contains("start any broker that is down"),
        "{health}"
    );
    assert!(cluster.run("cluster ok-to-stop 3").stdout.contains("wait for broker 2"));

    // Regression: the leader went on until both followers were so full that no deletion could commit.
    cluster.done(&format!("dev restart 3 --set disk_reserve_bytes={RESERVE_MAX}"));
    let address = cluster.bootstrap().split(',').next().unwrap().to_owned();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    poll("the leader rejects records", || {
        runtime.block_on(produce_once(&address)).contains("no majority without broker 2, 3").then_some(())
    });
    cluster.done("topic delete-records t/0 --before end");
}

/// Sends a record to the topic `t` without many retries, and describes the outcome.
async fn produce_once(address: &str) -> String {
    let client = Client::connect(address).await.unwrap();
    let producer = client.producer().delivery_timeout(Duration::from_secs(3)).build().await.unwrap();
    format!("{:?}", producer.send(Record::to("t").value("more")).await.unwrap().await)
}
