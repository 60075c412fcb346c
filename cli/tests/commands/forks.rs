//! Which processes get into a running cluster: copies of its brokers, with and without `cluster fork`, and its own.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::time::Duration;

use tempfile::TempDir;
use tidelog_testkit::{Cluster, PATIENCE, free_addresses, poll};

use crate::shell::{Shell, broker_program};

/// A cluster with room for three brokers, and the commands that these tests run against it.
struct Site {
    brokers: Cluster,
    configs: String,
    _dir: TempDir,
}

impl Site {
    fn new(configs: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut brokers = Cluster::new(&broker_program(), dir.path(), &free_addresses::<3>());
        brokers.set_configs(&format!("log=warn {configs}"));
        Self { brokers, configs: configs.to_owned(), _dir: dir }
    }

    fn data_dir(&self, broker: u32) -> &Path {
        self.brokers.broker(broker).data_dir()
    }

    fn address(&self, broker: u32) -> &str {
        self.brokers.broker(broker).address()
    }

    fn log(&self, broker: u32) -> String {
        self.brokers.broker(broker).log()
    }

    fn shell(&self) -> Shell {
        Shell::at(&self.brokers.bootstrap())
    }

    /// Starts a broker, without waiting for it.
    fn start(&mut self, broker: u32) {
        self.brokers.spawn(broker).unwrap();
    }

    fn start_all(&mut self) {
        self.brokers.spawn_all().unwrap();
        poll("all brokers have joined", || {
            (self.shell().run("cluster members --output json").objects_of("member").len() == 3).then_some(())
        });
        self.wait_until_healthy();
    }

    fn wait_until_healthy(&self) {
        let run = self.shell().run(&format!("cluster health --exit-when-healthy --timeout {}", PATIENCE.as_secs()));
        assert_eq!(run.code, 0, "{run:?}\n{}", self.log(1));
    }

    /// Returns a site at new addresses, with a snapshot of each broker that runs.
    fn copy(&self) -> Self {
        let copy = Self::new(&self.configs);
        for broker in self.brokers.iter().filter(|broker| broker.pid().is_ok()) {
            broker.copy_data(copy.data_dir(broker.id())).unwrap();
        }
        copy
    }

    fn take_addresses_of(&mut self, other: &Self) {
        for broker in self.brokers.iter_mut() {
            broker.set_address(other.address(broker.id()));
        }
    }

    fn fork(&self, arguments: &str) {
        for broker in 1..=3 {
            Shell::default().done(&format!("cluster fork --data-dir {} {arguments}", self.data_dir(broker).display()));
        }
    }

    fn records(&self, topic: &str) -> String {
        let read = || Some(self.shell().run(&format!("consume {topic} -o :end"))).filter(|run| run.code == 0);
        poll("the topic is read", read).stdout
    }

    /// Writes a record to `cold`, and waits until only the store has it.
    fn upload(&self, value: &str, end: u64) {
        self.shell().done(&format!("produce cold --value {value}"));
        poll("only the store has the record", || {
            let tiers = self.shell().run("topic describe cold --output json").objects_of("tier");
            tiers.into_iter().find(|tier| tier["local_start_offset"] == end)
        });
    }
}

/// Starts a cluster with the tiered topic `cold`.
fn tiered_site(store: &TempDir) -> Site {
    let mut site =
        Site::new(&format!("tier_url={} tier_save_interval_ms=200 cleanup_interval_ms=200", store.path().display()));
    site.start_all();
    let create = "topic create cold -p 1 -c tiered=true -c segment_ms=1 -c local_retention_bytes=0";
    poll("the topic is created", || (site.shell().run(create).code == 0).then_some(()));
    site
}

/// Regression: the copies took the addresses of their originals, which the cluster then refused for good.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn copies_never_displace_running_brokers() {
    let mut live = Site::new("log=info");
    live.start_all();
    live.shell().done("topic create t -p 1");
    live.shell().done("produce t --value before");
    poll("the marks are stored", || (1..=3).all(|broker| live.data_dir(broker).join("marks").exists()).then_some(()));
    let mut drill = live.copy();
    // Release 0.4.0 advised this.
    for broker in 1..=3 {
        fs::remove_file(drill.data_dir(broker).join("marks")).unwrap();
    }
    for broker in 1..=3 {
        drill.start(broker);
        if broker == 1 {
            poll("the copy is refused", || drill.log(1).contains("tidelog cluster fork").then_some(()));
        }
        if broker == 2 {
            // The copy of the metadata's leader is sent to its original to register.
            poll("the copies form a cluster", || drill.log(1).contains("broker started").then_some(()));
            let members = live.shell().done("cluster members");
            assert!(drill.brokers.iter().all(|broker| !members.contains(broker.address())), "{members}");
        }
        live.shell().done(&format!("produce t --value {broker}"));
    }
    live.wait_until_healthy();

    live.brokers.kill_all();
    live.start_all();
    assert_eq!(live.records("t"), "before\n1\n2\n3\n");
}

/// Regression: a fresh copy with intact marks took the address of its original before it was refused.
#[test]
fn a_current_copy_of_one_broker_is_refused() {
    let mut live = Site::new("log=info");
    live.start_all();
    let mut drill = live.copy();
    drill.start(2);
    poll("the copy is refused", || drill.log(2).contains("already running").then_some(()));
    // The copy announces its address to the others twice meanwhile.
    tidelog_testkit::pass(Duration::from_secs(2));
    assert!(!live.shell().done("cluster members").contains(drill.address(2)));
    for broker in [1, 3] {
        assert!(!live.log(broker).contains(drill.address(2)), "{}", live.log(broker));
    }
    live.wait_until_healthy();
}

/// The others cannot hear the original, so only the marks tell the copy from a broker that has moved.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_copy_without_its_marks_cannot_take_the_place_of_a_stopped_broker() {
    let mut live = Site::new("");
    live.start_all();
    poll("the marks are stored", || live.data_dir(3).join("marks").exists().then_some(()));
    let mut drill = live.copy();
    // A broker that stops in order stores the marks of the others.
    for broker in [2, 1] {
        live.brokers.broker_mut(broker).stop().unwrap();
        live.start(broker);
        live.wait_until_healthy();
    }
    live.brokers.broker_mut(3).kill();
    fs::remove_file(drill.data_dir(3).join("marks")).unwrap();
    drill.start(3);
    poll("the copy is refused", || drill.log(3).contains("comes from a new address").then_some(()));
    live.start(3);
    live.wait_until_healthy();
}

/// Regression: the drill deleted the objects that the original had uploaded since the copy.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_fork_runs_beside_its_original_and_only_reads_the_store() {
    let store = tempfile::tempdir().unwrap();
    let live = tiered_site(&store);
    live.shell().done("topic create t -p 1");
    live.upload("a", 1);
    let mut drill = live.copy();
    live.upload("b", 2);

    drill.fork("--name drill");
    // The third copy stays down, so the fork knows only its old address.
    drill.start(1);
    drill.start(2);
    assert_eq!(drill.records("cold"), "a\n");
    drill.shell().done("produce t --value drill");
    let described = drill.shell().done("cluster members");
    assert!(live.brokers.iter().all(|broker| !described.contains(broker.address())), "{described}");
    drill.shell().done("topic delete-records cold/0 --before 1");
    // The fork would sweep and save several times meanwhile.
    live.upload("c", 3);
    tidelog_testkit::pass(Duration::from_secs(3));

    live.wait_until_healthy();
    assert_eq!(live.records("t"), "");
    assert_eq!(drill.records("t"), "drill\n");
    live.shell().done("tier verify");
    assert_eq!(live.records("cold"), "a\nb\nc\n");
}

/// Regression: copies that reached the store, but none of the original brokers, deleted the objects of those.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn copies_that_were_not_forked_only_read_the_store() {
    let store = tempfile::tempdir().unwrap();
    let mut live = tiered_site(&store);
    live.upload("a", 1);
    let mut drill = live.copy();
    // The original moves, so that the copies do not find it.
    live.brokers.kill_all();
    for (broker, address) in live.brokers.iter_mut().zip(free_addresses::<3>()) {
        broker.set_address(&address);
    }
    live.start_all();
    live.upload("b", 2);

    drill.brokers.spawn_all().unwrap();
    assert_eq!(drill.records("cold"), "a\n");
    drill.shell().done("topic delete-records cold/0 --before 1");
    poll("the copies report their original", || {
        drill.shell().run("cluster health").stdout.contains("another cluster with this ID").then_some(())
    });
    for broker in 1..=3 {
        poll("each copy has given up", || drill.log(broker).contains("another cluster with this ID").then_some(()));
    }

    // The copies do not take over during an outage, which lasts longer than the heartbeat.
    live.brokers.kill_all();
    tidelog_testkit::pass(Duration::from_secs(4));
    live.start_all();
    live.upload("c", 3);
    live.shell().done("tier verify");
    assert_eq!(live.records("cold"), "a\nb\nc\n");
}

/// Regression: the original was silent while it watched the heartbeat, so the copy's earlier watch ended first.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_restart_of_the_original_does_not_give_the_store_to_a_copy() {
    let store = tempfile::tempdir().unwrap();
    let mut live = Site::new(&format!("tier_url={} tier_save_interval_ms=2000", store.path().display()));
    live.start(1);
    poll("the topic is created", || (live.shell().run("topic create cold --tiered").code == 0).then_some(()));
    poll("the state is saved", || (live.shell().run("tier verify").code == 0).then_some(()));
    let mut drill = live.copy();

    live.brokers.broker(1).pause().unwrap();
    drill.start(1);
    drill.wait_until_healthy();
    tidelog_testkit::pass(Duration::from_secs(1));
    live.brokers.kill_all();
    live.start(1);
    poll("the copy has given up", || drill.log(1).contains("another cluster with this ID").then_some(()));
    assert!(!live.log(1).contains("another cluster with this ID"));
}

/// Regression: brokers from a snapshot were healthy, and hid the later records from every restore.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn brokers_from_an_older_snapshot_write_nothing_until_they_claim_the_store() {
    let store = tempfile::tempdir().unwrap();
    let mut live =
        Site::new(&format!("tier_url={} tier_save_interval_ms=200 cleanup_interval_ms=200", store.path().display()));
    live.start(1);
    let create = "topic create cold -p 1 -c tiered=true -c segment_ms=1 -c local_retention_bytes=0";
    poll("the topic is created", || (live.shell().run(create).code == 0).then_some(()));
    live.upload("first", 1);
    assert_eq!(live.shell().done("tier claim"), "this cluster has the lease on its objects\n");
    let mut snapshot = live.copy();
    live.shell().done("topic create later --tiered");
    live.upload("second", 2);
    live.upload("third", 3);
    poll("the topic is saved", || live.shell().json("tier list", "cluster").pop().filter(|it| it["topic_count"] == 2));
    live.brokers.kill_all();

    snapshot.take_addresses_of(&live);
    snapshot.start(1);
    poll("the broker says why it waits", || snapshot.log(1).contains("tier claim").then_some(()));
    let refused = snapshot.shell().run("tier claim --output json");
    let losses: Vec<_> = refused.objects_of("change_at_switch").iter().map(|it| it["message"].to_string()).collect();
    assert!(refused.code == 1 && losses.len() == 3 && losses[2].contains("has 2 offsets"), "{refused:?}");

    snapshot.shell().done("tier claim --accept records");
    snapshot.upload("other", 2);
    assert_eq!(snapshot.records("cold"), "first\nother\n");
    snapshot.shell().done("tier verify");
}

/// Regression: the claim repeated the deletion that the snapshot had undone, and kept the offsets of later groups.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_claim_keeps_the_records_on_the_disks_and_nothing_of_the_later_state() {
    let store = tempfile::tempdir().unwrap();
    let mut live =
        Site::new(&format!("tier_url={} tier_save_interval_ms=200 cleanup_interval_ms=200", store.path().display()));
    live.start(1);
    let create = "topic create cold -p 1 --tiered -c segment_ms=1";
    poll("the topic is created", || (live.shell().run(create).code == 0).then_some(()));
    live.shell().done("produce cold --value precious");
    let stored = |site: &Site| site.shell().json("tier list", "topic").pop().unwrap()["bytes"].as_u64().unwrap();
    poll("the record is uploaded", || (stored(&live) > 0).then_some(()));
    let mut snapshot = live.copy();
    live.shell().done("consume cold --group later -o start -n 1");
    let offsets =
        || fs::read_dir(store.path()).unwrap().flat_map(|it| fs::read_dir(it.unwrap().path().join("offsets")));
    let has_offsets =
        || offsets().flatten().any(|it| fs::read_dir(it.unwrap().path()).is_ok_and(|mut it| it.next().is_some()));
    poll("the group is saved", || has_offsets().then_some(()));
    live.shell().done("topic delete-records cold/0 --before end");
    poll("the object is deleted", || (stored(&live) == 0).then_some(()));
    tidelog_testkit::pass(Duration::from_secs(1));
    live.brokers.kill_all();

    snapshot.take_addresses_of(&live);
    snapshot.start(1);
    poll("the broker says why it waits", || snapshot.log(1).contains("tier claim").then_some(()));
    assert_eq!(snapshot.shell().run("tier claim").code, 1);
    snapshot.shell().done("tier claim --accept records");
    poll("the record is uploaded again", || {
        (stored(&snapshot) > 0 && snapshot.shell().run("tier verify").code == 0).then_some(())
    });
    assert_eq!(snapshot.records("cold"), "precious\n");
    poll("the later group is gone", || (!has_offsets()).then_some(()));
}

/// Regression: the claim repeated the removal that the snapshot had undone, and deleted the objects of the grace period.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_claim_keeps_the_records_whose_objects_still_exist() {
    let store = tempfile::tempdir().unwrap();
    let configs = format!("tier_url={} tier_save_interval_ms=200 cleanup_interval_ms=200", store.path().display());
    let mut live = Site::new(&configs);
    live.start(1);
    let create = "topic create cold -p 1 -c tiered=true -c segment_ms=1 -c local_retention_bytes=0";
    poll("the topic is created", || (live.shell().run(create).code == 0).then_some(()));
    live.upload("precious", 1);
    let mut snapshot = live.copy();
    live.shell().done("topic alter cold -c retention_ms=1");
    let stored = |site: &Site| site.shell().json("tier list", "topic").pop().unwrap()["bytes"].as_u64().unwrap();
    poll("the record is removed", || (stored(&live) == 0).then_some(()));
    tidelog_testkit::pass(Duration::from_secs(1));
    live.brokers.kill_all();

    snapshot.take_addresses_of(&live);
    snapshot.start(1);
    poll("the broker says why it waits", || snapshot.log(1).contains("tier claim").then_some(()));
    snapshot.shell().done("tier claim --accept records");
    snapshot.upload("later", 2);
    assert_eq!(snapshot.records("cold"), "precious\nlater\n");
}

/// Regression: a restore brought back the uploads that a claim had given up, if their partition had none of its own.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_claim_gives_up_the_objects_of_partitions_that_had_none() {
    let store = tempfile::tempdir().unwrap();
    let configs = format!("tier_url={} tier_save_interval_ms=200 cleanup_interval_ms=200", store.path().display());
    let mut live = Site::new(&configs);
    live.start(1);
    poll("the topic is created", || (live.shell().run("topic create empty -p 1 --tiered").code == 0).then_some(()));
    live.shell().done("topic create plain -p 1");
    let stored = |site: &Site| {
        let topics = site.shell().run("tier list --output json").objects_of("topic");
        topics.iter().filter(|topic| topic["bytes"].as_u64() > Some(0)).count()
    };
    let mut snapshot = live.copy();
    for topic in ["empty", "plain"] {
        live.shell().done(&format!("topic alter {topic} -c tiered=true -c segment_ms=1"));
        live.shell().done(&format!("produce {topic} --value abandoned"));
    }
    poll("both topics are uploaded", || (stored(&live) == 2).then_some(()));
    tidelog_testkit::pass(Duration::from_secs(1));
    live.brokers.kill_all();

    snapshot.take_addresses_of(&live);
    snapshot.start(1);
    poll("the broker says why it waits", || snapshot.log(1).contains("tier claim").then_some(()));
    snapshot.shell().done("tier claim --accept records");
    poll("the objects are given up", || (stored(&snapshot) == 0).then_some(()));
    snapshot.brokers.kill_all();

    let mut new = Site::new(&configs);
    new.start(1);
    poll("the cluster is restored", || (new.shell().run("tier restore").code == 0).then_some(()));
    assert_eq!([new.records("empty"), new.records("plain")], ["", ""]);
}

/// Regression: the claim succeeded, and retention then deleted an object that the new owner read.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn brokers_from_a_snapshot_cannot_claim_what_another_cluster_has_taken_over() {
    let store = tempfile::tempdir().unwrap();
    let configs = format!("tier_url={} tier_save_interval_ms=200 cleanup_interval_ms=200", store.path().display());
    let mut live = Site::new(&configs);
    live.start(1);
    let create = "topic create cold -p 1 -c tiered=true -c segment_ms=1 -c local_retention_bytes=0";
    poll("the topic is created", || (live.shell().run(create).code == 0).then_some(()));
    live.upload("first", 1);
    let mut snapshot = live.copy();
    assert_eq!(live.shell().run("topic delete cold --yes").code, 0);
    assert_eq!(live.shell().run("tier restore cold").code, 0);
    live.upload("second", 2);
    live.shell().done("topic create later --tiered");
    poll("the topic is saved", || live.shell().json("tier list", "cluster").pop().filter(|it| it["topic_count"] == 2));
    live.brokers.kill_all();
    let mut owner = Site::new(&configs);
    owner.start(1);
    poll("the cluster is restored", || (owner.shell().run("tier restore --own").code == 0).then_some(()));

    snapshot.take_addresses_of(&live);
    snapshot.start(1);
    poll("the broker says why it waits", || snapshot.log(1).contains("tier claim").then_some(()));
    snapshot.shell().refuses("tier claim --accept records", "has taken the objects over");
    snapshot.brokers.kill_all();

    Shell::default()
        .done(&format!("cluster fork --data-dir {} --name old --own --accept-loss", snapshot.data_dir(1).display()));
    snapshot.start(1);
    poll("the records are deleted", || {
        (snapshot.shell().run("topic delete-records cold/0 --before end").code == 0).then_some(())
    });
    poll("the fork is fenced", || {
        snapshot.shell().run("topic describe cold").stdout.contains("has taken the objects over").then_some(())
    });
    assert_eq!(owner.records("cold"), "first\nsecond\n");
}

#[test]
#[ignore = "slow; `just slow` runs it"]
fn all_brokers_are_restored_from_snapshots_of_different_times() {
    let mut lost = Site::new("");
    lost.start_all();
    lost.shell().done("topic create t -p 1");
    lost.shell().done("produce t --value first");
    let older = lost.copy();
    lost.shell().done("produce t --value second");
    lost.wait_until_healthy();
    let mut restored = lost.copy();
    lost.brokers.kill_all();
    fs::remove_dir_all(restored.data_dir(3)).unwrap();
    fs::rename(older.data_dir(3), restored.data_dir(3)).unwrap();

    restored.take_addresses_of(&lost);
    restored.fork("--name restored --own --accept-loss");
    restored.start_all();
    restored.shell().done("produce t --value third");
    assert_eq!(restored.records("t"), "first\nsecond\nthird\n");

    // Regression: the ID of a fork depended on the past of each copy, so these did not agree.
    restored.wait_until_healthy();
    let mut again = restored.copy();
    let same_name =
        format!("cluster fork --name restored --own --accept-loss --data-dir {}", again.data_dir(1).display());
    Shell::default().refuses(&same_name, "choose a new name");
    Shell::default().done(&format!("cluster fork --name mistake --data-dir {}", again.data_dir(1).display()));
    again.fork("--name again");
    again.start_all();
    assert_eq!(again.records("t"), "first\nsecond\nthird\n");
}

/// Regression: a restarted broker could not rejoin, and no command could show why.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn brokers_and_operators_get_in_while_clients_hold_all_connections() {
    let mut site = Site::new("connections_max=40");
    site.start_all();
    site.brokers.broker_mut(3).kill();
    let mut held = Vec::new();
    for address in [site.address(1), site.address(2)] {
        held.extend(std::iter::from_fn(|| kafka_connection(address)).take(100));
    }
    assert!(held.len() < 100, "the limit is reached");
    site.start(3);
    site.wait_until_healthy();
    let full = Shell::at(site.address(1));
    full.done("cluster config list");
    assert!(kafka_connection(site.address(1)).is_none());
    let health = full.run("cluster health");
    assert!([health.stdout, health.stderr].concat().contains("refuses connections at its limit connections_max"));
}

/// Opens a connection as a Kafka client does. Returns `None` unless the broker answers.
fn kafka_connection(address: &str) -> Option<TcpStream> {
    const API_VERSIONS: &[u8] = b"\0\0\0\x0b\0\x12\0\0\0\0\0\x01\0\x01a";
    let mut stream = TcpStream::connect(address).ok()?;
    stream.write_all(API_VERSIONS).ok()?;
    stream.read_exact(&mut [0; 4]).ok().map(|()| stream)
}
