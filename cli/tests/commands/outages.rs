//! Messages about offline brokers, and about missing partitions and brokers.

use crate::dev_cluster::DevCluster;
use crate::shell::Shell;

#[test]
fn losing_the_majority_is_a_warning_and_health_names_the_offline_brokers() {
    let cluster = DevCluster::up(3);
    cluster.done("topic create t -r 3");
    cluster.wait_until_healthy();
    assert_eq!(cluster.done("dev kill 1"), "broker 1 was killed\n", "no warning while two of three brokers are up");
    let paused = cluster.done("dev pause 2");
    assert!(paused.contains("warning: no records can be written") && paused.contains("not up: 1, 2;"), "{paused}");

    let health = cluster.run("cluster health");
    assert_eq!(health.code, 10);
    for expected in [
        "brokers that answer: 3; that do not: 1, 2.",
        "does not answer (waited 5000 ms): restart it",
        "until 2 brokers out of 1, 2, 3 answer again",
        "no records can be written to t/0",
        "not healthy: 3 brokers, 1 partition",
    ] {
        assert!(health.stdout.contains(expected), "{expected}: {}", health.stdout);
    }
    cluster.done("dev resume 2");
    cluster.done("dev restart 1");
    cluster.wait_until_healthy();
    cluster.done("dev cut 1 2");
    cluster.done("dev cut 1 3");
    let cut = cluster.done("dev cut 2 3");
    assert!(cut.contains("to restore the links, run: tidelog dev heal"), "{cut}");
    cluster.done("dev heal");

    for (line, expected) in [
        ("cluster transfer-leader t/99", "topic t has no partition 99; its partition count is 1"),
        ("cluster reassign t/99 1,2", "topic t has no partition 99; its partition count is 1"),
        ("cluster reassign t/0 9,2,3", "broker 9 is not a member of the cluster"),
        ("cluster transfer-leader t/0 9", "broker 9 is not a member of the cluster"),
    ] {
        cluster.refuses(line, expected);
    }
}

/// `dev up` must warn if commands will connect to another cluster. Otherwise a user could create a topic in production
/// that was meant for the local cluster.
#[test]
fn dev_up_names_the_setting_that_overrides_the_local_cluster() {
    const BY_DEFAULT: &str = "commands connect to it by default";
    let cluster = DevCluster::up(1);
    let bootstrap = cluster.bootstrap();
    assert!(cluster.done("dev up").contains(BY_DEFAULT));
    cluster.done("context add prod 127.0.0.1:1");
    let up = cluster.done("dev up");
    assert!(up.contains("the current context is prod (127.0.0.1:1)") && !up.contains(BY_DEFAULT), "{up}");
    assert!(up.contains(&format!("tidelog context add dev {bootstrap}")), "{up}");
    let with = |bootstrap: &str| {
        Shell::with(&format!("bootstrap={bootstrap}")).in_home(cluster.home.path()).run("dev up").stdout
    };
    let up = with("h:1");
    assert!(up.contains("TIDELOG_BOOTSTRAP is h:1; unset TIDELOG_BOOTSTRAP"), "{up}");
    assert!(with(&bootstrap).contains(BY_DEFAULT));

    cluster.done(&format!("context add dev {bootstrap}"));
    cluster.done("context use dev");
    assert!(cluster.done("dev up").contains(BY_DEFAULT));
}
