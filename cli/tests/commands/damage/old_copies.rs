//! Brokers that are restored from a snapshot of their volume.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tidelog_client::{BrokerId, Client, PartitionDescription};
use tidelog_testkit::{Broker, poll, within};

use super::{address_of, dir_of, eventually, log_of, start, wait_for_alert};
use crate::dev_cluster::DevCluster;
use crate::sample_log::files;
use crate::shell::Shell;

/// Creates the topic `t` on three brokers, of which the test controls the last two.
fn three_brokers() -> (DevCluster, [Broker; 2]) {
    let cluster = DevCluster::up(3);
    cluster.done("topic create t -p 1 -r 3");
    cluster.done("produce t --value first");
    let brokers = [2, 3].map(|broker| {
        cluster.done(&format!("dev kill {broker}"));
        let process = start(&cluster, broker);
        cluster.wait_until_healthy();
        process
    });
    (cluster, brokers)
}

/// Copies the directory of broker 3 as of one moment.
fn snapshot(cluster: &DevCluster, third: &Broker) -> PathBuf {
    let copy = cluster.home.path().join("snapshot");
    third.copy_data(&copy).unwrap();
    copy
}

/// Writes records to brokers 1 and 3, kills both, and restores broker 3.
fn write_and_restore(cluster: &DevCluster, third: Broker, copy: &Path) {
    for number in 0..5 {
        cluster.done(&format!("produce t -z none --value acknowledged-{number}"));
    }
    drop(third);
    cluster.done("dev kill 1");
    fs::remove_dir_all(dir_of(cluster, 3)).unwrap();
    fs::rename(copy, dir_of(cluster, 3)).unwrap();
}

/// Regression: the copy was accepted unless the broker had restarted since, and elected a leader without the records.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_broker_from_a_snapshot_is_rejected_by_one_that_has_seen_it_later() {
    let (cluster, [mut second, third]) = three_brokers();
    let copy = snapshot(&cluster, &third);
    cluster.wait_until_healthy();
    second.stop().unwrap();
    write_and_restore(&cluster, third, &copy);

    let _second = start(&cluster, 2);
    assert_eq!(start(&cluster, 3).wait().unwrap().code(), Some(1));
    assert!(log_of(&cluster, 3).contains("is an older copy"));
    assert!(log_of(&cluster, 3).contains("tidelog cluster fork"));
    let _first = start(&cluster, 1);
    assert_eq!(eventually(&Shell::at(&cluster.bootstrap()), "consume t -o :end").lines().count(), 6);
}

/// Regression: the only broker with the records truncated them, and the cluster was healthy.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn records_that_a_restored_majority_lacks_are_kept_and_reported() {
    let (cluster, [second, third]) = three_brokers();
    drop(second);
    cluster.done("produce t --value second");
    eventually(&cluster, "topic alter t -c retention_ms=none");
    let copy = snapshot(&cluster, &third);
    write_and_restore(&cluster, third, &copy);

    let _majority = [start(&cluster, 2), start(&cluster, 3)];
    let majority = Shell::at(&address_of(&cluster, 2));
    eventually(&majority, "produce t --value other");
    let _first = start(&cluster, 1);
    wait_for_alert(&majority, "has committed");
    // If its metadata are in conflict too, the broker has stopped, and left the replica in place.
    let dir = cluster.log_dir(1, 0);
    let dirs = [dir.with_extension("damaged"), dir.join("state"), dir];
    poll("broker 1 has all acknowledged records", || {
        let dirs = dirs.iter().filter(|dir| dir.exists());
        let kept = dirs.flat_map(|dir| [files(dir, "log"), files(dir, "truncated")].concat());
        let bytes: Vec<u8> = kept.flat_map(|file| fs::read(file).unwrap_or_default()).collect();
        let text = String::from_utf8_lossy(&bytes);
        (0..5).all(|number| text.contains(&format!("acknowledged-{number}"))).then_some(())
    });
}

/// Regression: a broker deleted a replica that was moved while it was down, with the last copy of records.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_replica_that_a_restored_majority_has_moved_away_is_kept() {
    let (cluster, [second, third]) = three_brokers();
    drop(second);
    eventually(&cluster, "cluster transfer-leader t/0 3");
    eventually(&cluster, "topic alter t -c retention_ms=none");
    let copy = snapshot(&cluster, &third);
    cluster.done("produce t -z none --value acknowledged");
    drop(third);
    cluster.done("dev kill 1");
    fs::remove_dir_all(dir_of(&cluster, 3)).unwrap();
    fs::rename(copy, dir_of(&cluster, 3)).unwrap();

    let _majority = [start(&cluster, 2), start(&cluster, 3)];
    eventually(&Shell::at(&address_of(&cluster, 2)), "cluster reassign t/0 2,3");
    let dir = cluster.log_dir(1, 0);
    assert!(kept_records(&dir, &mut start(&cluster, 1)).contains("acknowledged"));
}

/// Waits until a broker has dealt with its moved replica in `dir`, and returns the records that it has kept.
fn kept_records(dir: &Path, broker: &mut Broker) -> String {
    // If its metadata are in conflict, the broker stops, and leaves the replica in place.
    poll("the broker has dealt with the replica", || (!dir.exists() || broker.has_exited()).then_some(()));
    stored_records(dir)
}

/// Returns the records of the replica in `dir`, with those that its broker has set aside or truncated.
fn stored_records(dir: &Path) -> String {
    let data_dir = dir.ancestors().find(|dir| dir.join("brokers").exists()).unwrap();
    let aside = dir.with_extension("damaged");
    let dirs = [dir.to_owned(), dir.join("state"), aside.join("state"), aside, data_dir.join("truncated")];
    let dirs = dirs.into_iter().filter(|dir| dir.exists());
    let kept = dirs.flat_map(|dir| [files(&dir, "log"), files(&dir, "truncated")].concat());
    let bytes: Vec<u8> = kept.flat_map(|file| fs::read(file).unwrap_or_default()).collect();
    String::from_utf8_lossy(&bytes).into_owned()
}

#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_follower_that_was_moved_while_it_was_down_is_compared_and_deleted() {
    let (cluster, [second, _third]) = three_brokers();
    let first = Shell::at(&address_of(&cluster, 1));
    eventually(&first, "cluster transfer-leader t/0 3");
    first.done("produce t --value second");
    let dir = cluster.log_dir(2, 0);
    drop(second);
    eventually(&first, "cluster reassign t/0 3,1");
    assert_eq!(kept_records(&dir, &mut start(&cluster, 2)), "");
}

/// Regression: a leaving replica often misses the last entries of its move, and was kept for that alone.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn ordinary_moves_beside_a_stopped_broker_keep_no_replica() {
    let cluster = DevCluster::up(4);
    cluster.done("topic create t -p 12 -r 3");
    for partition in 0..12 {
        cluster.done(&format!("cluster reassign t/{partition} 1,2,3"));
    }
    cluster.done("dev kill 4");
    for partition in 0..12 {
        let dir = cluster.log_dir(3, partition);
        eventually(&cluster, &format!("cluster reassign t/{partition} 1,2"));
        poll("the broker has dealt with the replica", || (!dir.exists()).then_some(()));
        assert!(!dir.with_extension("damaged").exists(), "{partition}");
    }
}

/// Begins a move through the first of `brokers`. Unlike the command, the call accepts a broker that is down.
fn begin_move(cluster: &DevCluster, brokers: [u32; 3]) {
    let address = address_of(cluster, brokers[0]);
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let admin = Client::connect(address.as_str()).await.unwrap().admin();
        admin.assign_replicas("t", 0, &brokers.map(BrokerId::new)).await.unwrap();
    });
}

/// Asks the first of `brokers` whether the move to them has ended.
fn has_settled_on(cluster: &DevCluster, brokers: [u32; 3]) -> bool {
    let address = address_of(cluster, brokers[0]);
    let described = tokio::runtime::Runtime::new()
        .unwrap()
        .block_on(async { Client::connect(address.as_str()).await.ok()?.admin().describe_topic("t").await.ok() });
    let is_settled = |held: &PartitionDescription| !held.is_moving && held.replicas == brokers.map(BrokerId::new);
    described.is_some_and(|topic| topic.partitions.iter().all(is_settled))
}

/// Pauses broker 2 with the only copy of a record, and moves its replica away. Returns the brokers in order.
fn move_the_last_copy_away() -> (DevCluster, [Broker; 3]) {
    let (cluster, [second, third]) = three_brokers();
    eventually(&cluster, "cluster transfer-leader t/0 3");
    cluster.done("dev kill 1");
    let third_shell = Shell::at(&address_of(&cluster, 3));
    // A broker's first producer changes the metadata. After the copy, that would only fence broker 2.
    for broker in [2, 3] {
        eventually(&Shell::at(&address_of(&cluster, broker)), "produce t --value early");
    }
    eventually(&third_shell, "topic alter t -c retention_ms=none");
    let copy = snapshot(&cluster, &third);
    third_shell.done("produce t -z none --value acknowledged");
    second.pause().unwrap();
    drop(third);
    fs::remove_dir_all(dir_of(&cluster, 3)).unwrap();
    fs::rename(copy, dir_of(&cluster, 3)).unwrap();

    let brokers = [start(&cluster, 1), second, start(&cluster, 3)];
    eventually(&third_shell, "cluster transfer-leader t/0 3");
    eventually(&third_shell, "cluster reassign t/0 3,1");
    (cluster, brokers)
}

/// Regression: a broker that learned of the move long after its return deleted the replica without a comparison.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_moved_replica_with_records_that_the_others_lack_is_kept() {
    let (cluster, [_first, mut second, _third]) = move_the_last_copy_away();
    let dir = cluster.log_dir(2, 0);
    second.resume().unwrap();
    assert!(kept_records(&dir, &mut second).contains("acknowledged"));
}

/// Regression: the old files were deleted as soon as the new replica had caught up.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_replica_that_is_moved_away_and_back_keeps_records_that_the_others_lack() {
    let (cluster, [_first, mut second, _third]) = move_the_last_copy_away();
    let dir = cluster.log_dir(2, 0);
    begin_move(&cluster, [3, 1, 2]);
    second.resume().unwrap();
    // The broker may see the removal before the return, and then sets nothing aside. Either way, it deals with the old
    // replica before it opens the new one. If its metadata are in conflict, it stops instead.
    poll("the replica is back", || (second.has_exited() || has_settled_on(&cluster, [3, 1, 2])).then_some(()));
    poll("the broker has kept the old files for good, or has deleted them", || {
        let is_kept = second.has_exited() || log_of(&cluster, 2).contains("may have the last copy");
        (is_kept || !dir.with_extension("damaged").exists()).then_some(())
    });
    assert!(stored_records(&dir).contains("acknowledged"));
}

/// Cancels a move to broker 3 while that is down. Returns what it keeps when it starts while the only holder is down.
fn kept_by_a_learner(megabytes: usize) -> String {
    let cluster = DevCluster::up_with(5, "reassignment_rate_bytes=1048576");
    cluster.done("topic create t -p 1 -r 3");
    cluster.done("cluster reassign t/0 4");
    cluster.done("produce t -z none --value acknowledged");
    cluster.produce("t -z none --batch-bytes 16KiB", format!("{:0>9999}\n", 0).repeat(100 * megabytes + 1));
    let dir = dir_of(&cluster, 3).join(cluster.log_dir(4, 0).strip_prefix(dir_of(&cluster, 4)).unwrap());
    poll("the first replica of broker 3 is gone", || (!dir.exists()).then_some(()));
    // The move waits for broker 5, so broker 3 stays a learner.
    cluster.done("dev kill 5");
    begin_move(&cluster, [4, 3, 5]);
    poll("the learner has a record", || stored_records(&dir).contains("acknowledged").then_some(()));
    cluster.done("dev kill 3");
    eventually(&cluster, "cluster reassign t/0 4");
    cluster.done("dev kill 4");
    kept_records(&dir, &mut start(&cluster, 3))
}

/// Regression: a learner was deleted without a comparison, although it can have the last copy after a forced recovery.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_complete_learner_that_no_replica_confirms_is_kept() {
    assert!(kept_by_a_learner(0).contains("acknowledged"));
}

/// Regression: a log that ended before the entry that adds its learner counted as empty.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_partly_copied_learner_that_no_replica_confirms_is_kept() {
    assert!(kept_by_a_learner(15).contains("acknowledged"));
}

/// Regression: the broker kept the whole replica, and raised an alert until an operator deleted it.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_failed_leader_that_was_moved_away_keeps_only_its_unacknowledged_records() {
    let cluster = DevCluster::up(3);
    cluster.done("topic create t -p 1 -r 3");
    cluster.done("produce t -z none --value committed");
    let dir = cluster.log_dir(1, 0);
    let first = Shell::at(&address_of(&cluster, 1));
    let followers = poll("only the leader has a record", || {
        let followers = [2, 3].map(|broker| {
            cluster.run(&format!("dev kill {broker}"));
            start(&cluster, broker)
        });
        cluster.wait_until_healthy();
        eventually(&first, "cluster transfer-leader t/0 1");
        first.done("produce t -z none --value committed");
        followers.iter().for_each(|follower| follower.pause().unwrap());
        let _producer = first.spawn("produce t -z none --value unanswered");
        // The leader rejects the record if it has noticed the pause by then.
        within(Duration::from_secs(5), || stored_records(&dir).contains("unanswered").then_some(()))?;
        Some(followers)
    });
    cluster.done("dev kill 1");
    drop(followers);
    let _majority = [start(&cluster, 2), start(&cluster, 3)];
    eventually(&Shell::at(&address_of(&cluster, 2)), "cluster reassign t/0 2,3");

    let kept = kept_records(&dir, &mut start(&cluster, 1));
    assert!(kept.contains("unanswered") && !kept.contains("committed"));
}

/// Regression: the lost brokers formed a second cluster under the same id, and took writes.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn lost_brokers_that_return_after_a_forced_recovery_are_fenced() {
    let (cluster, lost) = three_brokers();
    cluster.done("dev kill 1");
    cluster.done(&format!("cluster recover --data-dir {} --accept-loss", dir_of(&cluster, 1).display()));
    // Broker 1 may have entries that were never committed, so the others get well ahead of it.
    for number in 0..3 {
        eventually(&Shell::at(&cluster.bootstrap()), &format!("topic create unknown-{number} -r 2"));
    }

    let _first = start(&cluster, 1);
    for (broker, mut process) in (2..).zip(lost) {
        assert_eq!(process.wait().unwrap().code(), Some(1));
        assert!(log_of(&cluster, broker).contains("start it again with the same directory"));
    }
    let first = Shell::at(&address_of(&cluster, 1));
    assert!(!eventually(&first, "topic list").contains("unknown"));
    wait_for_alert(&first, "is fenced");
}

/// Regression: a remaining broker whose metadata were ahead of the recovered ones could rejoin only without its records.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_founder_that_is_ahead_of_a_forced_recovery_rejoins_with_its_partitions() {
    let (cluster, [second, third]) = three_brokers();
    let all = Shell::at(&cluster.bootstrap());
    all.done("cluster reassign t/0 1");
    cluster.wait_until_healthy();
    eventually(&Shell::at(&address_of(&cluster, 2)), "topic alter t -c retention_ms=none");
    drop(second);
    for number in 0..3 {
        eventually(&all, &format!("topic create missed-{number} -r 1"));
    }
    drop(third);
    cluster.done("dev kill 1");
    let recover = |broker, flag| format!("cluster recover --data-dir {} {flag}", dir_of(&cluster, broker).display());
    let end = |broker| cluster.json(&recover(broker, "--dry-run"), "metadata_end")[0]["index"].as_u64().unwrap();
    assert!(end(1) > end(2));
    cluster.done(&recover(2, "--accept-loss"));

    let _second = start(&cluster, 2);
    assert_eq!(start(&cluster, 1).wait().unwrap().code(), Some(1));
    let _first = start(&cluster, 1);
    let first = Shell::at(&address_of(&cluster, 1));
    assert_eq!(eventually(&first, "consume t -o :end"), "first\n");
    assert!(!eventually(&first, "topic list").contains("missed"));
    poll("the alert resolves", || (!all.run("alert list").stdout.contains("is fenced")).then_some(()));
}
