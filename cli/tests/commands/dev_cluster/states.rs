//! `tidelog dev` reports what it has measured.

use std::fs;

use tidelog_testkit::{Process, free_addresses, poll};

use super::{DevCluster, free_first_port};

#[track_caller]
fn reaches_states(cluster: &DevCluster, expected: &[&str]) {
    poll(&format!("the states are {expected:?}"), || (cluster.column("state") == expected).then_some(()));
}

/// Regression: the restart waited a minute for a majority, and then said that the running broker did not start.
#[test]
fn a_restart_without_a_majority_says_that_the_broker_waits() {
    let cluster = DevCluster::up(3);
    cluster.done("dev kill 1");
    cluster.done("dev kill 2");
    let last = cluster.column("state");
    cluster.done("dev kill 3");

    let restarted = cluster.done("dev restart 1");
    assert!(restarted.contains("not ready until it reaches a majority"), "{restarted}");
    assert!(restarted.contains("not up: 2, 3;"), "{restarted}");
    assert_eq!(last, ["down", "down", "no-majority"]);
    assert_eq!(cluster.column("state"), ["starting", "down", "down"]);
    cluster.done("dev heal");

    assert_eq!(cluster.done("dev restart 2"), "broker 2 was restarted\n");
    reaches_states(&cluster, &["up", "up", "down"]);
}

/// Regression: `dev up` said that the cluster was up, while a broker was paused or cut off.
#[test]
fn dev_up_resumes_paused_brokers_and_reports_cut_links() {
    let cluster = DevCluster::up(3);
    cluster.done("dev pause 2");
    let up = cluster.done("dev up");
    assert!(up.contains("broker 2 was paused, and is resumed") && up.contains("the cluster is up"), "{up}");
    assert_eq!(cluster.column("state"), ["up"; 3]);

    cluster.done("dev cut 1 3");
    cluster.done("dev cut 2 3");
    let up = cluster.done("dev up");
    for expected in ["broker 3 is not ready (no-majority)", "the cluster is partly up", "tidelog dev heal"] {
        assert!(up.contains(expected), "{up}");
    }
}

/// Regression: `dev up` failed because it started a removed broker, and `-n 3` advised a purge.
#[test]
fn a_removed_broker_stays_down_and_its_id_can_be_used_again() {
    let cluster = DevCluster::up(4);
    cluster.done("cluster remove 4");
    cluster.done("dev down");
    let up = cluster.done("dev up -n 3");
    assert!(up.contains("broker 4 was removed from the cluster"), "{up}");
    assert_eq!(cluster.column("state"), ["up"; 3]);
    cluster.refuses("dev restart 4", "to add a new broker, run: tidelog dev up -n 4");
    cluster.refuses("dev up -n 2", "the cluster has 3 brokers");

    cluster.done(&format!("dev up -n 4 --port {}", free_first_port()));
    assert_eq!(cluster.json("cluster members", "member").len(), 4);
    cluster.done("cluster remove 2");
    reaches_states(&cluster, &["up", "removed", "up", "up"]);
    cluster.done("dev up");
    assert_eq!(cluster.column("node"), [1, 3, 4]);
    cluster.done("dev purge --yes");
    assert!(!cluster.data_dir().exists());
}

#[test]
fn a_failed_start_shows_the_error_of_the_broker_and_what_is_left() {
    let cluster = DevCluster::not_started();
    let first = free_first_port();
    // Only one broker can have this port.
    let [shared] = free_addresses();
    let up = cluster.run(&format!("dev up --port {first} --set web_listen={shared}"));
    up.is_refused(&format!("did not start: {shared} is in use by another process"));
    up.is_refused("no broker is left running; the new settings are not remembered");
    assert_eq!(cluster.column("state"), ["down"; 3]);
    cluster.done(&format!("dev up --port {first}"));

    // Without its data, broker 1 must not create a second cluster. The remedy needs the other brokers.
    cluster.done("dev down");
    fs::remove_dir_all(cluster.data_dir().join("broker-1")).unwrap();
    let up = cluster.run("dev up");
    up.is_refused("tidelog cluster replace 1");
    up.is_refused("these brokers keep running: 2, 3");
}

/// Both commands used to start each broker, and the state could then name the process that had lost the port.
#[test]
fn two_commands_at_once_start_each_broker_once() {
    let cluster = DevCluster::up(1);
    cluster.done("dev down");
    let mut commands = [cluster.spawn("dev up"), cluster.spawn("dev up")];
    assert_eq!(commands.each_mut().map(Process::wait), [0, 0]);
    assert_eq!(cluster.column("state"), ["up"]);
}
