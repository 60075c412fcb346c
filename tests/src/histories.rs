//! Kills and isolates brokers of a cluster, while clients record a history that is checked at the end.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::fs::File;
use std::io::BufReader;
use std::sync::Arc;
use std::time::Duration;

use tidelog_checker::{Status, check};
use tidelog_client::Client;
use tidelog_proto::ids::BrokerId;
use tidelog_prove::{Clients, Recorder, TOPIC, until};
use tidelog_server::TestCluster;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

/// Length of the fault-free periods at the start and the end of a run. Operations must succeed during them.
const CALM: Duration = Duration::from_secs(7);

/// How long a fault continues after its effect is observed.
const FAULT: Duration = Duration::from_secs(1);

/// Number of rounds. Each has one kill and one isolation.
const ROUNDS: usize = 3;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "takes long; `just long` runs it"]
async fn clients_see_every_guarantee_kept_across_kills_and_cuts() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = TestCluster::start(3).await.unwrap();
    let client = Client::connect(cluster.bootstrap()).await.unwrap();
    let path = dir.path().join("history.jsonl");
    let begun = Instant::now();
    let recorder = Arc::new(Recorder::create(&path, move || begun.elapsed()).unwrap());
    let over = watch::Sender::new(false);
    let (recorded, pause) = (Arc::clone(&recorder), Duration::from_millis(5));
    let clients = Clients { recorder: recorded, client: client.clone(), connect: None, pause, over: over.subscribe() };
    let tasks = clients.start(3, &[]).await;
    sleep(CALM).await;
    for partition in 0..ROUNDS {
        let victim = leader(&client, partition).await;
        let address = cluster.broker(victim).unwrap().address();
        recorder.fault("kill", "begun");
        cluster.kill(victim).unwrap();
        until("the port is closed", async || TcpStream::connect(address).await.err()).await;
        recorder.fault("kill", "acted");
        sleep(FAULT).await;
        cluster.restart(victim).await.unwrap();
        recorder.fault("kill", "healed");

        let victim = leader(&client, partition).await;
        recorder.fault("cut", "begun");
        cluster.cut_off(victim);
        let other = cluster.broker(victim % 3 + 1).unwrap().node().peers();
        until("another broker considers it down", async || (!other.is_up(BrokerId::new(victim))).then_some(())).await;
        recorder.fault("cut", "acted");
        sleep(FAULT).await;
        cluster.heal();
        recorder.fault("cut", "healed");
    }
    sleep(CALM).await;
    over.send_replace(true);
    for task in tasks {
        task.await.unwrap();
    }
    clients.drain().await;
    drop((client, clients));
    cluster.stop().await.unwrap();
    recorder.finish().unwrap();
    let verdict = check(BufReader::new(File::open(&path).unwrap())).unwrap();
    assert_eq!(verdict.status(), Status::Valid, "{verdict}");
}

/// Waits until a partition has a leader, and returns it.
async fn leader(client: &Client, partition: usize) -> u32 {
    let leader = async || Some(client.admin().describe_topic(TOPIC).await.ok()?.partitions[partition].leader?.get());
    until("the partition has a leader", leader).await
}
