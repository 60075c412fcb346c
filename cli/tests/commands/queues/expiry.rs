//! Times to live under faults.

use std::time::Duration;

use rustix::process::Signal;
use tidelog_client::{BrokerId, Client};
use tidelog_testkit::{pass, poll};
use tokio::runtime::Runtime;

use crate::broker::Broker;
use crate::dev_cluster::DevCluster;

/// Regression: the monotonic clock runs on in a paused process, so the record expired as soon as the broker resumed.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_pause_of_the_broker_uses_up_no_time_to_live() {
    let broker = Broker::with_queue("", "--ttl 12s -c on_expiry=drop");
    broker.done("produce orders --value taken");
    broker.done("produce orders --value left");
    broker.signal(Signal::STOP);
    // The length of the pause is the fault.
    pass(Duration::from_secs(13));
    broker.signal(Signal::CONT);
    assert_eq!(broker.take("emails", 1), ["taken"]);
    poll("the other record expires", || (broker.task("emails/0/1")["state"] == "dropped").then_some(()));
}

/// Regression: without a majority, the follower kept naming its dead leader, so it knew of no outage when it took over.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn the_only_survivor_counts_the_outage_of_its_leader_as_lost_time() {
    let cluster = DevCluster::up(3);
    let eventually = |line: &str| poll(line, || (cluster.run(line).code == 0).then_some(()));
    cluster.done("topic create t -p 1");
    cluster.done("queue create q --topic t --ttl 20s");
    eventually("cluster reassign t/0 2,1,3");
    eventually("cluster transfer-leader t/0 2");
    // Without the record, this broker cannot win the election.
    cluster.done("dev kill 3");
    eventually("produce t --value waiting");
    cluster.done("dev kill 2");
    // The length of the outage is the fault. A new leader forgives 3 s by itself.
    pass(Duration::from_secs(25));
    cluster.done("dev restart 3");
    assert_eq!(cluster.done("queue consume q -n 1 --idle-timeout 30"), "waiting\n");
}

/// Regression: a leader noticed the loss of its majority only by a commit for a member, and an isolated one has none.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_leader_without_members_counts_the_outage_of_its_majority_as_lost_time() {
    let cluster = DevCluster::up(3);
    let eventually = |line: &str| poll(line, || (cluster.run(line).code == 0).then_some(()));
    cluster.done("topic create t -p 1");
    cluster.done("queue create q --topic t --ttl 20s");
    eventually("cluster transfer-leader t/0 1");
    // Without the record, this broker cannot win an election.
    cluster.done("dev kill 3");
    eventually("produce t --value waiting");
    cluster.done("dev kill 2");
    // The length of the outage is the fault.
    pass(Duration::from_secs(25));
    cluster.done("dev restart 3");
    assert_eq!(cluster.done("queue consume q -n 1 --idle-timeout 30"), "waiting\n");
}

#[test]
#[ignore = "slow; `just slow` runs it"]
fn records_expire_after_a_forced_recovery_although_the_lost_broker_stays_down() {
    let cluster = DevCluster::up(3);
    let eventually = |line: &str| poll(line, || (cluster.run(line).code == 0).then_some(()));
    cluster.done("topic create t -p 1 -r 2");
    cluster.done("cluster reassign t/0 1,3");
    cluster.done("queue create q --topic t --ttl 2s");
    eventually("cluster reassign q.dlq/0 1,2");
    cluster.done("dev kill 3");
    eventually("topic alter t -c retention_ms=none");
    cluster.recover("t/0");
    cluster.done("produce t --value late");
    poll("the record expires", || (cluster.run("queue dlq q -f %v").stdout == "late").then_some(()));
}

/// Regression: a follower counted as up while its heartbeats arrived, although the leader could not reach it.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_leader_that_cannot_send_to_its_majority_counts_that_as_lost_time() {
    let cluster = DevCluster::up(3);
    let eventually = |line: &str| poll(line, || (cluster.run(line).code == 0).then_some(()));
    cluster.done("topic create t -p 1");
    cluster.done("queue create q --topic t --ttl 20s");
    eventually("cluster transfer-leader t/0 1");
    let runtime = Runtime::new().unwrap();
    let admin = runtime.block_on(Client::connect(cluster.bootstrap())).unwrap().admin();
    let cut_off = |brokers: &[BrokerId]| runtime.block_on(admin.set_link_cuts(BrokerId::new(1), brokers)).unwrap();
    cluster.done("dev kill 3");
    eventually("produce t --value waiting");
    cut_off(&[BrokerId::new(2)]);
    // The length of the outage is the fault.
    pass(Duration::from_secs(25));
    cut_off(&[]);
    assert_eq!(cluster.done("queue consume q -n 1 --idle-timeout 30"), "waiting\n");
}
