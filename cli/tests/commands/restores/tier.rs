//! `tier restore`, `tier list` and `tier verify`.

mod grace;

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;

use rustix::process::Signal;
use serde_json::json;
use tempfile::TempDir;
use tidelog_testkit::{memory_dir, poll};

use crate::broker::{Broker, serve};
use crate::http::get;

const PASSWORD: &str = "sesame-of-the-user-ana";

/// An object store in a directory.
struct Store(TempDir);

impl Store {
    fn new() -> Self {
        Self(memory_dir())
    }

    /// Starts a new cluster, and waits until it can tier topics.
    fn cluster(&self) -> Broker {
        let path = self.0.path().display();
        let broker = Broker::with(&format!(
            "tier_url={path} tier_save_interval_ms=100 alert_after_ms=1000 cleanup_interval_ms=200"
        ));
        poll("the broker has its store", || (broker.run("tier list").code == 0).then_some(()));
        broker
    }

    /// Lists the objects below all folders with a name, in order.
    fn objects(&self, folder: &str) -> Vec<PathBuf> {
        let mut found = Vec::new();
        let mut pending = vec![self.0.path().to_owned()];
        while let Some(path) = pending.pop() {
            if let Ok(entries) = fs::read_dir(&path) {
                let complete = entries.flatten().filter(|entry| !entry.file_name().to_string_lossy().starts_with('.'));
                pending.extend(complete.map(|entry| entry.path()));
            } else if path.strip_prefix(self.0.path()).unwrap().iter().any(|part| part == folder) {
                found.push(path);
            }
        }
        found.sort();
        found
    }

    /// Lists the marks of topics that were taken over, which share their folder with the lease.
    fn owner_marks(&self) -> Vec<PathBuf> {
        let mut marks = self.objects("owners");
        marks.retain(|path| !path.file_name().unwrap().to_string_lossy().starts_with("lease"));
        marks
    }

    /// Returns the object whose records end at an offset, and any later ones without records.
    fn ending_at(&self, offset: u64) -> impl Iterator<Item = PathBuf> {
        let prefix = format!("/data/{offset:020}-");
        self.objects("data").into_iter().filter(move |path| path.to_string_lossy().contains(&prefix))
    }

    fn wait_until_saved(&self, folder: &str, text: &str) {
        let has_text =
            |path: &PathBuf| fs::read(path).is_ok_and(|bytes| String::from_utf8_lossy(&bytes).contains(text));
        poll(&format!("{text} is saved"), || self.objects(folder).into_iter().find(has_text));
    }
}

fn create_orders(broker: &Broker) {
    let create = "topic create orders -p 1 -c tiered=true -c segment_ms=1 -c retention_ms=3d";
    poll("the topic is created", || (broker.run(create).code == 0).then_some(()));
}

fn wait_until_uploaded(broker: &Broker, end: u64) {
    poll("the records are uploaded", || {
        let topics = broker.json("tier list", "topic");
        topics.into_iter().find(|topic| topic["topic"] == "orders" && topic["partitions"][0]["end_offset"] == end)
    });
}

fn wait_until_fenced(broker: &Broker) {
    poll("the takeover is reported", || {
        broker.run("cluster health").stdout.contains("has taken the objects over").then_some(())
    });
}

/// Leaves a cluster in the store, and deletes its data directory. Returns its AMQP definitions.
fn lose_a_cluster(store: &Store) -> String {
    let old = store.cluster();
    create_orders(&old);
    old.done("queue create jobs --topic orders -c ttl_ms=1h");
    old.done("queue schedule create jobs report @yearly -v report");
    old.produce("orders", "a\nb\n");
    assert_eq!(old.done("queue consume jobs -n 1 --exec cat"), "a");
    old.produce("orders", "c\n");
    old.done("group seek billing --topics orders --to 2");
    old.done("topic create plain -p 1");
    old.produce("plain", "lost\n");
    old.done("group seek shipping --topics plain --to 1");
    let definitions = json!({
        "exchanges": [{ "name": "events", "type": "direct", "durable": true }],
        "queues": [{ "name": "mails", "durable": true }],
        "bindings": [
            { "source": "events", "destination": "mails", "destination_type": "queue", "routing_key": "signed-up" },
        ],
    });
    old.done(&format!("amqp import {} --vhost /", old.file("definitions.json", definitions.to_string())));
    old.done("cluster config set offsets_retention_minutes=54321");
    assert_eq!(old.run_with_input("user create ana --password-stdin", PASSWORD).code, 0);
    assert_eq!(old.run("acl deny ana write topic:last-change").code, 0);

    wait_until_uploaded(&old, 3);
    store.wait_until_saved("cluster", "last-change");
    store.wait_until_saved("offsets", "billing");
    store.wait_until_saved("offsets", "shipping");
    store.wait_until_saved("amqp", "signed-up");
    let exported = old.done("amqp export");
    old.end(Signal::KILL);
    exported
}

#[test]
#[ignore = "slow; `just slow` runs it"]
fn one_command_restores_a_cluster_that_has_lost_its_disks() {
    let store = Store::new();
    let definitions = lose_a_cluster(&store);
    let new = store.cluster();

    // The conflict is in the last topic. The queue makes the restored ones get other numbers.
    new.done("topic create plain");
    new.done("queue create other --topic plain --dead-letter-topic none");
    new.refuses("tier restore", "another topic has the name plain");
    assert!(!new.done("topic list").contains("orders"));
    assert_eq!(new.run("topic delete plain --yes").code, 0);

    let text = new.done("tier restore");
    assert!(text.contains("tidelog topic alter orders -c retention_ms=259200000"), "{text}");
    assert!(text.contains("topic plain is restored without records"), "{text}");
    assert!(text.contains("queue jobs is restored without ttl_ms=3600000"), "{text}");
    assert!(text.contains("group shipping: 1 offset restored, 1 lowered"), "{text}");
    assert!(text.contains("tidelog queue resume jobs") && text.contains("--own"), "{text}");
    new.produce("orders", "d\n");
    assert_eq!(new.done("consume orders -o :end -f %o%v"), "0a1b2c3d");
    assert_eq!(new.done("consume orders -g billing --exit-at-end"), "c\nd\n");
    new.done("queue resume jobs");
    assert_eq!(new.done("queue consume jobs -n 1 --exec cat"), "b");
    assert!(new.done("queue schedule list jobs").contains("report"));
    assert!(new.done("cluster config list").contains("54321"));
    assert_eq!(new.shell("").run_with_input("login --user ana --password-stdin", PASSWORD).code, 0);
    assert!(new.run("acl list").stdout.contains("last-change"));

    // A repetition takes the objects over, and undoes nothing.
    let again = new.run("tier restore --own --output json");
    assert_eq!(again.code, 0, "{again:?}");
    assert!(again.objects_of("partition").iter().any(|it| it["topic"] == "orders" && it["end_offset"] == 3));
    assert!(again.objects_of("topic").iter().all(|topic| topic["existed"] == true && topic["is_borrowed"] == false));
    assert_eq!(new.done("consume orders -g billing --exit-at-end"), "");
    assert_eq!(new.done("amqp export"), definitions);
    new.refuses("tier restore orders --as copy --own", "belong to a topic of this cluster");
}

#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_deleted_topic_returns_and_damage_to_its_objects_is_found() {
    let store = Store::new();
    let broker = store.cluster();
    create_orders(&broker);
    broker.produce("orders", "a\nb\n");
    wait_until_uploaded(&broker, 2);
    store.wait_until_saved("cluster", "orders");
    broker.refuses("tier restore", "no other cluster");
    broker.refuses("tier restore orders", "no deleted topic orders");
    broker.refuses("tier list --from orders", "not a cluster ID");

    assert_eq!(broker.run("topic delete orders --yes").code, 0);
    assert_eq!(broker.json("tier list", "topic")[0]["is_deleted"], true);
    assert_eq!(broker.json("tier restore orders --as again", "partition")[0]["end_offset"], 2);
    assert_eq!(broker.json("tier restore orders --as again", "topic")[0]["existed"], true);
    assert_eq!(broker.run("topic delete again --yes").code, 0);
    assert!(broker.done("tier restore again").contains("not uploaded before the deletion are lost"));
    assert_eq!(broker.done("consume again -o :end -f %o%v"), "0a1b");
    assert!(broker.done("tier verify").contains(", 0 missing or damaged"));
    assert_eq!(broker.done("tier verify --resume-at again/0"), broker.done("tier verify again"));
    assert!(broker.run("tier verify --resume-at typo/0").stderr.contains("not among the partitions"));

    for path in store.objects("data") {
        let Ok(mut bytes) = fs::read(&path) else { continue };
        bytes[0] ^= 1;
        fs::write(path, bytes).unwrap();
    }
    let verified = broker.run("tier verify again");
    assert!(verified.code == 1 && verified.stdout.contains("again/0, from offset 0"), "{verified:?}");
}

/// Regression: the owner had deleted manifests of the lost cluster, whose next restore then had empty partitions.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_cluster_that_was_taken_over_names_its_owner() {
    let store = Store::new();
    lose_a_cluster(&store);
    let owner = store.cluster();
    let restored = owner.json("tier restore --own", "restored").remove(0);
    let lost = restored["cluster_id"].as_str().unwrap();
    owner.done("tier restore --own");
    owner.end(Signal::KILL);

    let third = store.cluster();
    let restore = format!("tier restore --from {lost}");
    third.refuses(&restore, "this copy may lack records");
    assert!(!third.done("topic list").contains("jobs.dlq"));
    fs::remove_dir_all(store.0.path().join(lost).join("owners")).unwrap();
    third.done(&restore);
}

/// Regression: the new owner's retention deleted the objects of a cluster that was in use.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn the_objects_of_a_running_cluster_cannot_be_taken_over() {
    let store = Store::new();
    let running = store.cluster();
    create_orders(&running);
    running.produce("orders", "a\n");
    wait_until_uploaded(&running, 1);
    store.wait_until_saved("cluster", "orders");

    let drill = store.cluster();
    drill.refuses("tier restore --own", "is still running");
    assert!(store.owner_marks().is_empty());
    drill.done("tier restore");
    running.signal(Signal::STOP);
    drill.done("tier restore --own");

    // The former cluster returns, and must not delete what it has lost.
    running.signal(Signal::CONT);
    let objects = store.objects("data");
    running.done("topic delete-records orders/0 --before 1");
    wait_until_fenced(&running);
    assert_eq!(store.objects("data"), objects);
    assert_eq!(drill.done("consume orders -o :end"), "a\n");
}

/// Regression: the restored topic had a new ID, for which the former cluster found no owner.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_topic_that_was_taken_over_stays_fenced_after_its_deletion_and_restore() {
    let store = Store::new();
    let former = store.cluster();
    create_orders(&former);
    former.produce("orders", "a\n");
    wait_until_uploaded(&former, 1);
    store.wait_until_saved("cluster", "orders");
    former.signal(Signal::STOP);
    let owner = store.cluster();
    owner.done("tier restore --own");
    former.signal(Signal::CONT);

    assert_eq!(former.run("topic delete orders --yes").code, 0);
    former.refuses("tier restore orders", "has taken topic orders over");

    // The owner also names the former ID if the topic was restored after the last save.
    let mark = store.owner_marks().remove(0);
    fs::remove_file(&mark).unwrap();
    former.done("tier restore orders");
    fs::create_dir_all(mark.parent().unwrap()).unwrap();
    fs::write(&mark, "orders").unwrap();
    former.done("topic delete-records orders/0 --before 1");
    wait_until_fenced(&former);
    assert_eq!(owner.done("consume orders -o :end"), "a\n");
}

/// Regression: both had looked for an owner before they watched the heartbeat, and each then deleted the other's records.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn two_clusters_cannot_take_over_at_the_same_time() {
    let store = Store::new();
    lose_a_cluster(&store);
    let clusters = [store.cluster(), store.cluster()];
    let mut restores = clusters.each_ref().map(|cluster| cluster.spawn("tier restore orders --own"));
    let codes = restores.each_mut().map(tidelog_testkit::Process::wait);
    assert!(codes.contains(&1), "{codes:?}");
}

/// Regression: the purge of the deleted topic erased the one that the second restore had created.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn objects_that_a_topic_has_taken_over_return_only_with_that_topic() {
    let store = Store::new();
    lose_a_cluster(&store);
    let new = store.cluster();
    let report = new.done("tier restore --own");
    let former = report.split_once("restored from cluster ").unwrap().1.split_once(',').unwrap().0;
    let records = new.done("consume orders -o :end");
    new.refuses(&format!("tier restore orders --from {former} --as copy"), "which is named orders");
    assert_eq!(new.run("topic delete orders --yes").code, 0);
    let run = new.run(&format!("tier restore --from {former}"));
    run.is_refused("which is deleted");
    new.done(run.stderr.split_once("first: tidelog ").unwrap().1.lines().next().unwrap());
    assert_eq!(new.done("consume orders -o :end"), records);
    new.done(&format!("tier restore --from {former}"));
}

/// Regression: the retention of the owner deleted the records of the earlier copy.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn an_owner_spares_the_objects_that_another_topic_reads() {
    let store = Store::new();
    lose_a_cluster(&store);
    let new = store.cluster();
    new.done("tier restore orders --as copy");
    // The copy keeps its objects when it is deleted and restored.
    assert_eq!(new.run("topic delete copy --yes").code, 0);
    new.done("tier restore copy");
    new.done("tier restore --own");
    new.produce("orders", "d\n");
    poll("the record is uploaded", || store.ending_at(4).next());
    assert_eq!(new.run("queue delete jobs --yes").code, 0);
    assert_eq!(new.run("topic delete-records orders/0 --before end --yes").code, 0);
    poll("the owner deletes its own object", || store.ending_at(4).next().is_none().then_some(()));
    assert_eq!(new.done("consume copy -o :end"), "a\nb\nc\n");

    assert_eq!(new.run("topic delete copy --yes").code, 0);
    poll("the owner deletes the rest", || store.ending_at(2).next().is_none().then_some(()));
    new.refuses("tier restore copy", "which is named orders");
}

/// Regression: the topic took over, and later purged, records that it could not read.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_drill_cannot_take_over_what_was_uploaded_after_it() {
    let store = Store::new();
    let old = store.cluster();
    create_orders(&old);
    old.done("queue create jobs --topic orders --dead-letter-topic none");
    old.produce("orders", "a\n");
    wait_until_uploaded(&old, 1);
    store.wait_until_saved("cluster", "jobs");
    let drill = store.cluster();
    drill.done("tier restore");
    assert_eq!(drill.run("queue delete jobs --yes").code, 0);
    let text = drill.done("tier restore");
    assert!(text.contains("queue jobs is left out") && !text.contains("queue resume jobs"), "{text}");

    old.produce("orders", "b\n");
    old.done("topic alter orders -c local_retention_bytes=0");
    poll("a manifest names the record", || {
        let tiers = old.run("topic describe orders --output json").objects_of("tier");
        tiers.into_iter().find(|tier| tier["local_start_offset"] == 2)
    });
    old.end(Signal::KILL);
    drill.refuses("tier restore --own", "has since uploaded up to 2");
    assert_eq!(drill.run("topic delete orders --yes").code, 0);
    drill.done("tier restore --own");
    assert_eq!(drill.done("consume orders -o :end"), "a\nb\n");
}

/// Regression: only the last step of a chain of restores counted.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn an_owner_spares_the_objects_that_a_topic_reads_through_another_cluster() {
    let store = Store::new();
    lose_a_cluster(&store);
    let drill = store.cluster();
    let lost = drill.json("tier restore orders", "restored").remove(0)["cluster_id"].clone();
    drill.done("topic create made-in-the-drill -p 1");
    store.wait_until_saved("cluster", "made-in-the-drill");
    let clusters = drill.json("tier list", "cluster");
    let new = store.cluster();
    let other = |it: &&serde_json::Value| it["cluster_id"] != lost;
    let drill_id = &clusters.iter().find(other).unwrap()["cluster_id"];
    new.done(&format!("tier restore orders --from {}", drill_id.as_str().unwrap()));
    let own = format!("tier restore orders --from {} --own --as old", lost.as_str().unwrap());
    new.done(&own);
    new.produce("old", "d\n");
    poll("the record is uploaded", || store.ending_at(4).next());
    assert_eq!(new.run("topic delete-records old/0 --before end --yes").code, 0);
    poll("the owner deletes its own object", || store.ending_at(4).next().is_none().then_some(()));
    assert_eq!(new.done("consume orders -o :end"), "a\nb\nc\n");
}

/// Regression: both restores reported no loss.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_restore_warns_of_objects_that_are_deleted() {
    let store = Store::new();
    lose_a_cluster(&store);
    store.ending_at(2).for_each(|path| fs::remove_file(path).unwrap());
    let new = store.cluster();
    let text = new.done("tier restore --own");
    assert!(text.contains("topic orders lacks records") && !text.contains("may lack"), "{text}");

    new.done("topic alter orders -c tier_keep_deleted_ms=0");
    assert_eq!(new.run("topic delete orders --yes").code, 0);
    poll("the topic is purged", || store.objects("data").is_empty().then_some(()));
    let restored = poll("the purge has ended", || Some(new.run("tier restore")).filter(|run| run.code == 0));
    assert!(restored.stdout.contains("topic orders may lack records"), "{restored:?}");
}

/// Regression: only the first run looked for objects, and only for the oldest.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_restore_warns_of_any_missing_object_or_manifest() {
    let store = Store::new();
    let old = store.cluster();
    create_orders(&old);
    for end in 1..=3 {
        old.produce("orders", "a\n");
        wait_until_uploaded(&old, end);
    }
    store.wait_until_saved("cluster", "orders");
    old.end(Signal::KILL);
    let manifests = store.objects("manifest");
    store.ending_at(2).for_each(|path| fs::write(path, "truncated").unwrap());
    store.ending_at(3).for_each(|path| fs::remove_file(path).unwrap());

    let new = store.cluster();
    for _ in 0..2 {
        let text = new.done("tier restore");
        assert!(text.contains("missing or damaged for 2 of the offsets from 1 on"), "{text}");
    }
    let lost = new.json("tier restore", "restored").remove(0);
    for path in manifests {
        fs::remove_file(path).unwrap();
    }
    let text = store.cluster().done(&format!("tier restore --from {}", lost["cluster_id"].as_str().unwrap()));
    assert!(text.contains("no manifest names the objects"), "{text}");
}

/// Regression: local retention then deleted the last intact copy.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn an_object_that_fails_its_verification_is_uploaded_again_from_the_tail() {
    let store = Store::new();
    let broker = store.cluster();
    create_orders(&broker);
    broker.produce("orders", "a\n");
    wait_until_uploaded(&broker, 1);
    for path in store.ending_at(1) {
        let mut bytes = fs::read(&path).unwrap();
        bytes[0] ^= 1;
        fs::write(path, bytes).unwrap();
    }
    let verified = broker.run("tier verify orders");
    assert!(verified.code == 1 && verified.stdout.contains("its records again"), "{verified:?}");
    poll("the objects are intact", || (broker.run("tier verify orders").code == 0).then_some(()));
}

/// Regression: a synced copy of a bucket had all objects but no manifest, and restored empty topics.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_restore_without_manifests_follows_the_objects_and_names_a_gap() {
    let store = Store::new();
    let old = store.cluster();
    create_orders(&old);
    for end in 1..=3 {
        old.produce("orders", format!("{end}\n"));
        wait_until_uploaded(&old, end);
    }
    store.wait_until_saved("cluster", "orders");
    old.end(Signal::KILL);
    store.objects("manifest").into_iter().for_each(|path| fs::remove_file(path).unwrap());

    let whole = store.cluster();
    let restored = whole.run("tier restore --output json");
    assert!(restored.stdout.contains("from its objects alone") && !restored.stdout.contains("lacks"), "{restored:?}");
    whole.done("produce orders -v 4");
    assert_eq!(whole.done("consume orders -o :end -f %o:%v,"), "0:1,1:2,2:3,3:4,");

    store.ending_at(2).for_each(|path| fs::remove_file(path).unwrap());
    let gapped = store.cluster();
    let lost = restored.objects_of("restored").remove(0);
    let text = gapped.done(&format!("tier restore --from {}", lost["cluster_id"].as_str().unwrap()));
    assert!(text.contains("missing or damaged for 1 of the offsets from 1 on"), "{text}");
    assert_eq!(["0:1", "2:3"].map(|range| gapped.done(&format!("consume orders -p 0 -o {range}"))), ["1\n", "3\n"]);
}

/// Regression: the restore counted no loss, although a saved group had read further.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_restore_counts_what_a_group_had_read_as_lost() {
    let store = Store::new();
    let old = store.cluster();
    create_orders(&old);
    old.produce("orders", "a\n");
    wait_until_uploaded(&old, 1);
    old.done("topic alter orders -c segment_ms=1h");
    old.produce("orders", "b\nc\n");
    old.done("group seek audit --topics orders --to 3");
    store.wait_until_saved("offsets", "audit");
    store.wait_until_saved("cluster", "orders");
    old.end(Signal::KILL);

    let restored = store.cluster().run("tier restore --output json");
    let partition = restored.objects_of("partition").remove(0);
    assert_eq!([&partition["end_offset"], &partition["former_high_watermark"]], [1, 3]);
    assert!(restored.stdout.contains("move it back to what it was reading"), "{restored:?}");
}

/// Regression: the restore reported no loss.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_restore_continues_an_old_manifest_and_warns_of_a_missing_folder_or_offsets() {
    let store = Store::new();
    let old = store.cluster();
    create_orders(&old);
    old.done("topic create idle -p 1 --tiered");
    old.produce("orders", "a\n");
    wait_until_uploaded(&old, 1);
    old.done("group seek billing --topics orders --to 1");
    let read = |path: PathBuf| Some((fs::read(&path).ok()?, path));
    let (older, path) = poll("a manifest is read", || read(store.objects("manifest").pop()?));
    old.produce("orders", "b\n");
    wait_until_uploaded(&old, 2);
    store.wait_until_saved("offsets", "billing");
    old.done("topic create last-change -p 1");
    store.wait_until_saved("cluster", "last-change");
    old.end(Signal::KILL);
    for lost in [store.objects("manifest"), store.objects("offsets")].concat() {
        fs::remove_file(lost).unwrap();
    }
    fs::write(path, older).unwrap();

    let new = store.cluster();
    let text = new.done("tier restore");
    assert!(!text.contains("lacks records"), "{text}");
    assert_eq!(new.done("consume orders -o :end"), "a\nb\n");
    assert!(text.contains("topic idle starts empty"), "{text}");
    assert!(text.contains("groups may lack their offsets"), "{text}");
}

/// Leaves the compacted topic `orders` in the store, with a key in each of three objects.
fn upload_compacted(broker: &Broker) {
    let create = "topic create orders -p 1 --tiered -c segment_ms=1 -c cleanup_policy=compact";
    poll("the topic is created", || (broker.run(create).code == 0).then_some(()));
    for end in 1..=3 {
        broker.produce(&format!("orders -k {end}"), format!("{end}\n"));
        wait_until_uploaded(broker, end);
    }
}

/// Regression: the partition stayed offline for good, and `tier verify` waited for its leader.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_compacted_partition_starts_without_a_damaged_object_once_that_is_accepted() {
    let store = Store::new();
    let old = store.cluster();
    upload_compacted(&old);
    assert_eq!(old.run("cluster config set tier_skip_damaged_copy=true").code, 0);
    store.wait_until_saved("cluster", "tier_skip_damaged_copy");
    old.end(Signal::KILL);
    store.ending_at(2).for_each(|path| fs::write(path, "truncated").unwrap());

    let new = store.cluster();
    let _restore = new.spawn("tier restore");
    let remedy = "topic alter orders -c tier_skip_damaged_copy=true";
    poll("the alert names the remedy", || new.run("alert list").stdout.contains(remedy).then_some(()));
    let verified = new.run("tier verify orders");
    assert!(verified.code == 1 && verified.stdout.contains("orders/0, from offset 1"), "{verified:?}");
    assert_eq!(new.run(remedy).code, 0);
    assert_eq!(new.done("consume orders -o :end"), "1\n3\n");
    let (_, metrics) = get(&new.http_address, "/metrics", "localhost");
    assert!(metrics.contains("{what=\"object\",reason=\"damaged\"} 1"), "{metrics}");
}

/// Regression: the partition stayed offline, although it lacked no record and the dry run had not warned.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_compacted_partition_starts_without_a_missing_object_that_has_no_records() {
    let store = Store::new();
    let old = store.cluster();
    old.done("topic create orders -p 1 -c segment_ms=1 -c cleanup_policy=compact");
    old.produce("orders -z none -f %k:%v", "1:kept\n2:kept\n3:kept\n");
    // The entries of a queue fill segments that have no records.
    old.done("queue create jobs --topic orders --start earliest");
    for _ in 0..3 {
        old.done("queue consume jobs -n 1");
    }
    poll("the topic is tiered", || (old.run("topic alter orders -c tiered=true").code == 0).then_some(()));
    wait_until_uploaded(&old, 3);
    old.end(Signal::KILL);
    let has_records = |path: &PathBuf| String::from_utf8_lossy(&fs::read(path).unwrap()).contains("kept");
    let empty: Vec<PathBuf> = store.ending_at(3).filter(|path| !has_records(path)).collect();
    assert!(!empty.is_empty());
    empty.iter().for_each(|path| fs::remove_file(path).unwrap());

    let new = store.cluster();
    let restored = new.run("tier restore");
    assert_eq!(restored.code, 0, "{restored:?}");
    assert_eq!(new.done("consume orders -o :end"), "kept\nkept\nkept\n");
}

/// Regression: the restore showed the offsets of the deleted copy, and no loss.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_compacted_topic_that_is_no_longer_tiered_is_reported_as_empty() {
    let store = Store::new();
    let old = store.cluster();
    upload_compacted(&old);
    store.wait_until_saved("cluster", "orders");
    assert_eq!(old.run("topic alter orders -c tiered=false").code, 0);
    poll("the copy is deleted", || store.objects("data").is_empty().then_some(()));
    old.end(Signal::KILL);

    let text = store.cluster().done("tier restore");
    assert!(text.contains("tiered=false has deleted its copy"), "{text}");
}

/// Regression: the later run with `--own` brought deleted users back, with their passwords and tokens.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_repeated_restore_leaves_a_deleted_user_out() {
    let store = Store::new();
    lose_a_cluster(&store);
    let new = store.cluster();
    new.done("tier restore");
    assert_eq!(new.run("user delete ana").code, 0);

    let text = new.done("tier restore --own");
    assert!(text.contains("user ana is left out"), "{text}");
    assert_ne!(new.shell("").run_with_input("login --user ana --password-stdin", PASSWORD).code, 0);
}

/// Regression: the topic came back with `tiered=false`, so a later restore from the store had none of its records.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_compacted_topic_is_tiered_again_after_the_restore_of_a_backup() {
    let store = Store::new();
    let old = store.cluster();
    let create = "topic create prices -p 1 --tiered -c cleanup_policy=compact";
    poll("the topic is created", || (old.run(create).code == 0).then_some(()));
    old.produce("prices -k tea", "3\n");
    let dir = old.path("backup");
    assert_eq!(old.run(&format!("backup --cluster {dir}")).code, 0);

    let new = store.cluster();
    poll("the cluster is restored", || (new.run(&format!("restore --cluster {dir}")).code == 0).then_some(()));
    assert_eq!(new.run(&format!("restore copy {dir}/topics/prices")).code, 0);
    for topic in ["prices", "copy"] {
        let described = new.done(&format!("topic describe {topic}"));
        let words = described.split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(words.contains("tiered true") && words.contains("cleanup_policy compact"), "{described}");
    }
}

/// Uploads a record, which only the store then has.
fn upload_cold(broker: &Broker, end: u64) {
    broker.produce("orders", "cold\n");
    broker.done("topic alter orders -c local_retention_bytes=0");
    poll("the record has left the broker", || {
        let tiers = broker.run("topic describe orders --output json").objects_of("tier");
        tiers.into_iter().find(|tier| tier["local_start_offset"] == end)
    });
}

/// Regression: only a reader noticed a missing object.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_store_that_lacks_objects_is_reported_without_a_reader() {
    let store = Store::new();
    let broker = store.cluster();
    create_orders(&broker);
    upload_cold(&broker, 1);
    let (_, dir) = broker.end(Signal::TERM);
    store.ending_at(1).for_each(|object| fs::remove_file(object).unwrap());
    let configs = format!("tier_url={} tier_save_interval_ms=100 alert_after_ms=1000", store.0.path().display());
    let broker = Broker::start_by(serve(&dir.path().join("data"), &configs), dir);
    poll("the loss is reported", || broker.run("alert list").stdout.contains("orders/0").then_some(()));
    assert_ne!(broker.run("cluster health").code, 0);
}

/// Regression: the backup waited for ever.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_backup_fails_if_records_stay_unreadable() {
    let store = Store::new();
    let broker = store.cluster();
    create_orders(&broker);
    upload_cold(&broker, 1);
    store.ending_at(1).for_each(|object| fs::remove_file(object).unwrap());
    broker.refuses(&format!("backup orders {}", broker.path("backup")), "unreadable for a minute");
}

/// Regression: the drill had saved last, and passed for the cluster to restore.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn the_list_of_clusters_tells_a_drill_from_its_original() {
    let store = Store::new();
    let original = store.cluster();
    create_orders(&original);
    upload_cold(&original, 1);
    store.wait_until_saved("cluster", "orders");
    let own_id = |broker: &Broker| {
        poll("it has saved", || broker.json("tier list", "cluster").into_iter().find(|it| it["is_own"] == true))
    };
    let original_id = own_id(&original)["cluster_id"].clone();
    let drill = store.cluster();
    drill.done("tier restore");
    // The restore has saved the drill before it ended.
    assert_eq!(own_id(&drill)["copy_of"], json!([original_id]));
}

/// Regression: every local user could read the records, and the hashes of passwords.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_store_in_a_directory_is_private() {
    let store = Store::new();
    let broker = store.cluster();
    create_orders(&broker);
    upload_cold(&broker, 1);
    let object = store.objects("data").remove(0);
    for path in object.ancestors().take_while(|path| *path != store.0.path()) {
        assert_eq!(fs::metadata(path).unwrap().permissions().mode() & 0o077, 0, "{}", path.display());
    }
}
