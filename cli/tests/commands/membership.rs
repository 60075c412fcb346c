//! How brokers join their cluster: at new addresses, with an existing data directory, with a duplicate id.

use std::ops::Deref;
use std::path::Path;
use std::time::Instant;

use tempfile::TempDir;
use tidelog_testkit::{Broker, free_addresses, poll};

use crate::shell::{Shell, broker_program, run};

/// A running broker. Its methods run commands against this broker.
struct Running {
    broker: Broker,
    shell: Shell,
}

impl Deref for Running {
    type Target = Shell;

    fn deref(&self) -> &Shell {
        &self.shell
    }
}

/// Starts broker `id` on its directory, without waiting for it.
fn start(dir: &TempDir, id: u32, address: &str, join: &str) -> Running {
    start_on(&dir.path().join(id.to_string()), id, address, join)
}

fn start_on(data_dir: &Path, id: u32, address: &str, join: &str) -> Running {
    start_with("", data_dir, id, address, join)
}

fn start_with(configs: &str, data_dir: &Path, id: u32, address: &str, join: &str) -> Running {
    let mut broker = Broker::new(&broker_program(), id, data_dir, address);
    broker.set_configs(configs);
    broker.set_join(join);
    broker.spawn().unwrap();
    Running { broker, shell: Shell::at(address) }
}

impl Running {
    fn log(&self) -> String {
        self.broker.log()
    }

    fn wait_until_it_serves(&self) {
        poll("the broker serves", || (self.run("topic list").code == 0).then_some(()));
    }

    fn wait_until_healthy(&self, brokers: usize) {
        let healthy = format!("healthy: {brokers} broker");
        poll(&healthy, || self.run("cluster health").stdout.starts_with(&healthy).then_some(()));
    }

    fn end(mut self) {
        self.broker.stop().unwrap_or_else(|error| panic!("{error}: {}", self.log()));
    }
}

/// Regression test: brokers that already had data ignored `--join`. If most brokers moved to new addresses, they never
/// formed a quorum.
#[test]
fn brokers_find_each_other_after_all_addresses_change() {
    let dir = tempfile::tempdir().unwrap();
    let [one, two, three, new_one, new_two, new_three] = &free_addresses::<6>();
    let running = [start(&dir, 1, one, ""), start(&dir, 2, two, one), start(&dir, 3, three, one)];
    running[0].wait_until_healthy(3);
    running[0].done("topic create t -r 3");
    running[0].done("produce t --value kept");
    running.into_iter().for_each(Running::end);

    // The first broker was never started with `--join`. It learns the new addresses from the other brokers.
    let running = [start(&dir, 1, new_one, ""), start(&dir, 2, new_two, new_one), start(&dir, 3, new_three, new_one)];
    running[0].wait_until_healthy(3);
    assert_eq!(running[0].done("consume t -o :end"), "kept\n");
    let members = running[1].done("cluster members");
    assert!([new_one, new_two, new_three].iter().all(|address| members.contains(*address)), "{members}");
}

/// Regression test: the removal put the shorter retention of the other brokers in force.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn the_longest_retention_outlasts_the_removal_of_its_broker() {
    let dir = tempfile::tempdir().unwrap();
    let [one, two] = &free_addresses::<2>();
    let first = start(&dir, 1, one, "");
    let _second = start_with("topic_retention_ms=none", &dir.path().join("2"), 2, two, one);
    first.wait_until_it_serves();
    let keeps_all = || {
        let configs = first.json("cluster config list", "config");
        configs.iter().any(|config| config["key"] == "retention_ms" && config["value"] == "none")
    };
    poll("the second config applies", || keeps_all().then_some(()));
    let removal = first.run("cluster remove 2");
    assert_eq!(removal.code, 0, "{}", removal.stderr);
    assert!(keeps_all());
    assert!(removal.stderr.contains("tidelog cluster config reset retention_ms"), "{}", removal.stderr);
}

/// Regression test: a broker that first ran alone ignored `--join` when restarted, and kept accepting records as a
/// separate cluster.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_broker_that_was_started_alone_joins_if_it_has_no_topics() {
    let dir = tempfile::tempdir().unwrap();
    let [one, two, three] = &free_addresses::<3>();
    let [first, second, third] = [(1, one), (2, two), (3, three)].map(|(id, address)| start(&dir, id, address, ""));
    for broker in [&first, &second, &third] {
        broker.wait_until_it_serves();
    }
    third.done("topic create mine");
    assert_eq!(third.json("cluster members", "member").len(), 1);
    second.end();
    third.end();

    let second = start(&dir, 2, two, one);
    first.wait_until_healthy(2);
    assert!(second.log().contains("to join the one given by --join"), "{}", second.log());
    let mut third = start(&dir, 3, three, one);
    assert_eq!(third.broker.wait().unwrap().code(), Some(1));
    let log = third.log();
    let refused = log.lines().last().unwrap();
    assert!(refused.contains("the data directory holds topics of cluster"), "{log}");
    assert!(refused.contains(&format!("{one}, given by --join, belongs to cluster")), "{log}");

    // The failed attempt to join must not have deleted the broker's data.
    let third = start(&dir, 3, three, "");
    third.wait_until_it_serves();
    assert!(third.done("topic list").contains("mine"));
}

#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_broker_with_a_duplicate_id_does_not_start() {
    let dir = tempfile::tempdir().unwrap();
    let [one, two, three] = &free_addresses::<3>();
    let (first, _second) = (start(&dir, 1, one, ""), start(&dir, 2, two, one));
    first.wait_until_healthy(2);
    let late = dir.path().join("late");
    for (id, taken_by, join) in [(1, one, one), (2, two, one), (1, one, two)] {
        let mut late = start_on(&late, id, three, join);
        assert_eq!(late.broker.wait().unwrap().code(), Some(1));
        let expected = format!("broker ID {id} is taken by {taken_by}; set another --node-id");
        assert!(late.log().contains(&expected), "{}", late.log());
    }
    let _late = start_on(&late, 3, three, one);
    first.wait_until_healthy(3);
}

/// Regression test: the new broker exited, and advised the replacement that had just been made.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_replaced_broker_waits_for_a_leader_if_only_a_stale_broker_answers() {
    let dir = tempfile::tempdir().unwrap();
    let [one, two, three] = &free_addresses::<3>();
    let [first, second, third] = [start(&dir, 1, one, ""), start(&dir, 2, two, one), start(&dir, 3, three, one)];
    first.wait_until_healthy(3);
    second.end();
    poll("broker 3 is replaced", || (first.run("cluster replace 3").code == 0).then_some(()));
    drop([first, third]);

    let _stale = start(&dir, 2, two, one);
    let new = start_on(&dir.path().join("new"), 3, three, two);
    poll("the new broker waits", || new.log().contains("waiting for a metadata leader").then_some(()));
    start(&dir, 1, one, "").wait_until_healthy(3);
}

#[test]
#[ignore = "slow; `just slow` runs it"]
fn brokers_that_all_join_each_other_explain_that_one_must_start_without_join() {
    let dir = tempfile::tempdir().unwrap();
    let [one, two] = &free_addresses::<2>();
    // With the same list, they would create a cluster together.
    let first = start(&dir, 1, one, two);
    let second = start(&dir, 2, two, one);
    let remedy = "start exactly one broker without --join";
    for broker in [&first, &second] {
        poll("the log names the remedy", || broker.log().contains(remedy).then_some(()));
    }
    drop(first);
    // Follow the advice in the error message, and check that it works.
    start(&dir, 1, one, "").wait_until_healthy(2);
}

/// Regression test: a topic created before the other brokers joined kept one replica, without a warning.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_topic_gets_its_missing_replicas_when_more_brokers_join() {
    let dir = tempfile::tempdir().unwrap();
    let [one, two, three] = &free_addresses::<3>();
    let first = start(&dir, 1, one, "");
    first.wait_until_it_serves();
    first.done("topic create early -p 2");
    first.done("topic create single -r 1");
    first.done("produce early --value kept");
    let _others = [start(&dir, 2, two, one), start(&dir, 3, three, one)];
    let replicas = |topic: &str| {
        let partitions = first.json(&format!("topic describe {topic}"), "partition").into_iter();
        partitions.map(|partition| partition["replicas"].as_array().unwrap().len()).collect::<Vec<_>>()
    };
    poll("every partition has three replicas", || (replicas("early") == [3, 3]).then_some(()));
    first.wait_until_healthy(3);
    assert_eq!(replicas("single"), [1], "the topic was created with one replica");
    // Regression test: when partitions were added, they got the topic's original replica count, not its current one.
    first.done("cluster reassign single/0 1,2");
    first.done("topic add-partitions single 2");
    poll("the new partition has as many replicas as the old one", || (replicas("single") == [2, 2]).then_some(()));
    assert_eq!(first.done("consume early -o :end"), "kept\n");
}

/// Regression test: the surviving broker could recover only the partitions that it had led. For all other partitions,
/// it still considered a lost broker to be the leader.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn every_partition_with_a_remaining_replica_can_be_recovered() {
    let dir = tempfile::tempdir().unwrap();
    let [one, two, three] = &free_addresses::<3>();
    let first = start(&dir, 1, one, "");
    let others = [start(&dir, 2, two, one), start(&dir, 3, three, one)];
    first.wait_until_healthy(3);
    first.done("topic create t -p 3 -r 3");
    first.done("produce t --partitioner round-robin --value=a --value=b --value=c");
    first.done("consume t --group g -o start -n 1");
    // The others may have acknowledged these writes alone. A broker that has led a partition has all its entries.
    for (topic, count) in [("t", 3), ("__coordinator", 8)] {
        for partition in 0..count {
            for broker in [1, 2] {
                let transfer = format!("cluster transfer-leader {topic}/{partition} {broker}");
                poll("the broker leads", || (first.run(&transfer).code == 0).then_some(()));
            }
        }
    }
    // These brokers are lost permanently.
    drop(others);

    let health = Shell::at(&format!("{one},{two},{three}")).run("cluster health");
    assert_eq!(health.code, 10, "{}", health.stdout);
    assert!(health.stdout.contains("brokers that answer: 1; that do not: 2, 3."), "{}", health.stdout);
    assert!(health.stdout.contains("until 2 brokers out of 1, 2, 3 answer again"), "{}", health.stdout);

    first.end();
    let recovered = run(&format!("cluster recover --accept-loss --data-dir {}", dir.path().join("1").display()));
    assert_eq!(recovered.code, 0, "{}", recovered.stderr);
    let first = start(&dir, 1, one, "");
    // The command waits for the broker, which is still starting.
    let recovered = first.run("cluster recover t/0 --accept-loss");
    assert!(recovered.stdout.contains("t/0 continues with the replica of broker 1"), "{recovered:?}");
    let early = first.run("cluster replace 2");
    assert!(early.code == 0 && early.stderr.contains("and 9 more without a leader"), "{early:?}");
    // `--all` must also recover the internal partitions, without which no consumer group could resume.
    let rest = first.recover("--all");
    assert!(["t/1", "t/2", "__coordinator/7"].iter().all(|partition| rest.contains(partition)), "{rest}");
    assert!(!rest.contains("t/0") && rest.lines().count() == 10, "{rest}");
    assert_eq!(first.done("consume t --group g -n 2").lines().count(), 2);
    let read = first.done("consume t -o :end");
    let mut values: Vec<&str> = read.lines().collect();
    values.sort_unstable();
    assert_eq!(values, ["a", "b", "c"]);
    first.refuses("cluster recover t/0 --accept-loss", "there is nothing to recover");

    // Regression: the lost replicas counted as a missing majority, as soon as the broker had given up on them.
    let request = format!("POST /v1/topics/t/records HTTP/1.1\r\nhost: {one}");
    let began = Instant::now();
    poll("the broker has had time for that", || {
        let (status, answer) = crate::http::ask(one, &request, "d");
        assert_eq!(status, 200, "{answer}");
        (began.elapsed().as_secs() >= 8).then_some(())
    });

    // Regression: a replacement knew no leader of the partitions whose moves were still waiting.
    assert_eq!(first.run("cluster replace 3").code, 0);
    let second = start_on(&dir.path().join("replacement"), 2, two, one);
    second.wait_until_it_serves();
    poll("the replacement knows all leaders", || {
        let partitions =
            ["t", "__coordinator"].map(|topic| second.json(&format!("topic describe {topic}"), "partition"));
        partitions.concat().iter().all(|partition| !partition["leader"].is_null()).then_some(())
    });
    for partition in 0..3 {
        let request = format!("POST /v1/topics/t/records?partition={partition} HTTP/1.1\r\nhost: {two}");
        poll("the replacement relays the record", || (crate::http::ask(two, &request, "e").0 == 200).then_some(()));
    }
}
