//! `cluster health`, and how commands select their cluster.

use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use tidelog_testkit::{PATIENCE, free_addresses, poll};

use crate::broker::Broker;
use crate::dev_cluster::DevCluster;
use crate::shell::{Run, Shell, run};

#[test]
fn health_reports_a_healthy_cluster_and_an_offline_one() {
    let broker = Broker::start();
    broker.done("topic create t -p 3");
    assert_eq!(broker.done("cluster health"), "healthy: 1 broker, 3 partitions\n");
    broker.done("cluster health --exit-when-healthy");
    let shell = Shell::at(&broker.address);
    let expected = format!("no broker answers at {}", broker.address);
    let (_, _dir) = broker.end(Signal::TERM);
    for more in ["", "--exit-when-healthy --timeout 0"] {
        let run = shell.run(&format!("cluster health --output json {more}"));
        assert_eq!((run.code, run.objects_of("health")[0]["healthy"].as_bool()), (10, Some(false)), "{run:?}");
        assert!(run.objects_of("problem")[0]["problem"].as_str().unwrap().contains(&expected), "{run:?}");
    }
}

/// Regression: the first broker that answered decided which cluster was checked.
#[test]
fn health_fails_if_the_addresses_belong_to_two_clusters() {
    let brokers = [Broker::start(), Broker::start()];
    let run = Shell::at(&format!("{},{}", brokers[0].address, brokers[1].address)).run("cluster health");
    assert_eq!(run.code, 10, "{run:?}");
    for expected in ["different clusters", &brokers[0].address, &brokers[1].address] {
        assert!(run.stdout.contains(expected), "{run:?}");
    }
}

/// Regression: the check compared a broker's count of open replicas with a later list of topics.
#[test]
fn a_cluster_stays_healthy_while_topics_are_created_grown_and_deleted() {
    let broker = Broker::start();
    let (mut checks, shell) = (Vec::new(), Shell::at(&broker.address));
    let change = |line: String| {
        let start = Instant::now();
        shell.done(&line);
        start.elapsed()
    };
    let round = |n| [format!("create t{n}"), format!("add-partitions t{n} 2"), format!("delete t{n} --yes")];
    let slowest = thread::scope(|scope| {
        let changes = scope.spawn(|| (0..15).flat_map(round).map(|line| change(format!("topic {line}"))).max());
        while !changes.is_finished() {
            checks.push(broker.run("cluster health"));
        }
        changes.join().unwrap()
    });
    checks.retain(|run| run.code != 0);
    // If a partition takes longer to open, the check is right to report it.
    assert!(checks.is_empty() || slowest > Some(Duration::from_secs(1)), "{checks:#?}");
}

/// A network partition separates one broker from its peers, but not from clients, so the health check still reaches it.
#[test]
fn health_reports_a_partitioned_broker_and_an_offline_one_receives_no_replicas() {
    let cluster = DevCluster::up(3);
    cluster.done("topic create t -p 3");
    cluster.done("topic create alone -p 1 --replication-factor 1");
    cluster.wait_until_healthy();
    cluster.done("dev cut 1 3");
    cluster.done("dev cut 2 3");
    poll("the cut is seen", || {
        let run = cluster.run("cluster health");
        // Broker 3 is cut off, so its view of the cluster is stale. The health check must not report that view as fact.
        let is_misled =
            ["no records can be written", "broker 1 is not in sync"].iter().any(|wrong| run.stdout.contains(wrong));
        (run.code == 10 && run.stdout.contains("broker 3 is not in sync") && !is_misled).then_some(())
    });
    cluster.done("dev heal");
    cluster.wait_until_healthy();

    let holder = cluster.json("topic describe alone", "partition")[0]["leader"].as_u64().unwrap();
    let other = holder % 3 + 1;
    cluster.done(&format!("dev kill {other}"));
    cluster.refuses(&format!("cluster reassign alone/0 {other}"), "cannot be reached");
}

#[test]
fn health_waits_until_the_cluster_is_healthy() {
    // The port is known before the broker starts, so that the command can wait for it.
    let ([address], dir) = (free_addresses(), tempfile::tempdir().unwrap());
    let mut waiting = Shell::at(&address).spawn("cluster health --exit-when-healthy --timeout 60");
    let serve = format!("serve --listen {address} --http 127.0.0.1:0 --data-dir {}", dir.path().display());
    let _broker = Shell::with("log=warn").spawn(&serve);
    assert_eq!(waiting.wait(), 0);
}

#[test]
fn watching_health_prints_every_change() {
    let broker = Broker::start();
    let mut watching = broker.spawn("cluster health --watch");
    let (sender, receiver) = mpsc::sync_channel(1);
    let mut printed = watching.lines();
    thread::spawn(move || printed.try_for_each(|line| sender.send(line)));
    let mut lines = std::iter::from_fn(|| receiver.recv_timeout(PATIENCE).ok());
    assert_eq!(lines.next().unwrap(), "healthy: 1 broker, 0 partitions");
    broker.done("topic create t -p 1");
    // The first report may come before the partition has a leader.
    assert!(lines.by_ref().any(|line| line == "healthy: 1 broker, 1 partition"));
    let _dir = broker.end(Signal::TERM);
    // If the broker stops during a check, the first report lists the calls that failed.
    assert!(lines.by_ref().any(|line| line.contains("no broker answers at")));
    assert!(lines.any(|line| line.starts_with("not healthy")));
}

#[test]
fn flags_variables_and_contexts_select_the_cluster_in_this_order() {
    let broker = Broker::start();
    broker.done("topic create here");
    let (home, [unused], here) = (tempfile::tempdir().unwrap(), free_addresses(), &broker.address);
    let shell = Shell::default().in_home(home.path());
    let list = |settings: &str, flags: &str| -> Run {
        Shell::with(settings).in_home(home.path()).run(&format!("topic list {flags}"))
    };
    let is_here = |run: &Run| run.code == 0 && run.stdout.contains("\nhere ");

    assert_eq!(shell.done("context list"), "  NAME  BOOTSTRAP\n");
    let added = shell.done(&format!("context add real {here}"));
    assert_eq!(added, format!("context real ({here}) was added and is now the current context\n"));
    assert!(is_here(&list("", "")), "the current context selects the cluster");
    shell.done(&format!("context add dead {unused}"));
    shell.done("context use dead");
    let advice = format!("check that a broker runs at {unused} (context dead), select another with --bootstrap");
    list("", "").is_refused(&advice);
    assert!(is_here(&list("context=real", "")), "a variable overrides the current context");
    assert!(is_here(&list(&format!("context=dead bootstrap={here}"), "")));
    assert!(is_here(&list(&format!("bootstrap={unused}"), "--context real")), "a flag overrides variables");
    assert!(is_here(&list(&format!("bootstrap={unused}"), &format!("--bootstrap {here}"))));

    shell.refuses("topic list --context typo", "there is no context typo; there are dead, real");
    shell.refuses("context add real h:1", "context real exists");
    assert_eq!(shell.done("context remove dead"), "context dead was removed\n");
    let listed = shell.run("context list --output json").objects();
    assert_eq!((listed.len(), listed[0]["current"].as_bool()), (1, Some(false)));
    let nowhere = run("context list");
    assert!(nowhere.code == 2 && nowhere.stderr.contains("set HOME or XDG_CONFIG_HOME"), "{nowhere:?}");
}

/// Regression test: with more Raft groups than request slots, idle groups occupied all slots of the link between two
/// brokers. A partition then rejected writes after a leader change.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn all_of_many_partitions_accept_records_after_a_broker_is_killed() {
    const PARTITIONS: usize = 210;
    let cluster = DevCluster::up(3);
    cluster.done(&format!("topic create many -p {PARTITIONS}"));
    cluster.done("dev kill 1");
    cluster.done(&format!("produce many --partitioner round-robin --quiet {}", "--value=x ".repeat(PARTITIONS)));
}
