//! Suspends, power cuts and corrected clocks: stamps follow the present time, and only running time counts as age.

use std::time::{SystemTime, UNIX_EPOCH};

use futures_util::future::join_all;
use tidelog_client::{BrokerId, Client, NewTopic, Offset, Position, Record, RecordSelection};
use tidelog_log::environment::RealEnvironment;
use tidelog_log::small_file::{self, SmallFileKind};
use tidelog_prove::until;
use tidelog_raft::ClockDoubt;
use tidelog_server::Broker;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::machine::Machine;
use super::{MONTH_MS, create_topics, kept, kept_by, lead, problem, run_with, start, stop, wait_until_empty};
use crate::running::{PATIENCE, create, next, send};

const HOUR_MS: i64 = 3_600_000;

fn true_time_ms() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis().try_into().unwrap()
}

/// Starts a single broker whose topic `kept` has one record.
async fn single(configs: &[(&str, &str)]) -> (Machine, Broker, Client) {
    let machine = Machine::several(1).remove(0);
    let broker = machine.start(configs).await;
    let client = Client::connect(&machine.address).await.unwrap();
    create_topics(&client).await;
    send(&client, [Record::to("kept").value("new")]).await;
    (machine, broker, client)
}

async fn timestamp_at(client: &Client, topic: &str, offset: u64) -> i64 {
    let mut consumer =
        client.consumer().assign([(topic, 0, Position::Offset(Offset::new(offset)))]).build().await.unwrap();
    next(&mut consumer).await.timestamp_ms
}

/// Regression: the brokers kept the earlier time, so the job got an old timestamp and was due at once.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_a_suspend_a_delay_counts_from_the_present_time() {
    let (machine, broker, client) = single(&[]).await;
    create(&client, "jobs", 1).await;
    machine.set_clock(24 * HOUR_MS);
    until("the jump is noticed", async || broker.node().clock().has_jumped().then_some(())).await;

    let address = &machine.address;
    let headers = format!("host: {address}\r\ncontent-length: 1\r\nconnection: close");
    let request = format!("POST /v1/topics/jobs/records?delay=12h HTTP/1.1\r\n{headers}\r\n\r\nx");
    let mut stream = TcpStream::connect(address).await.unwrap();
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut answer = String::new();
    timeout(PATIENCE, stream.read_to_string(&mut answer)).await.unwrap().unwrap();
    assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
    assert!(timestamp_at(&client, "jobs", 0).await > true_time_ms() + 23 * HOUR_MS);
    broker.stop().await.unwrap();
}

/// The monotonic clock stands still during a suspend, and so do the timers that run on it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_a_suspend_due_jobs_run_and_present_timestamps_are_accepted() {
    let (machine, broker, client) = single(&[]).await;
    create(&client, "jobs", 1).await;
    let queue = client.queue("jobs").topic("jobs").open().await.unwrap();
    queue.submit(Record::task("later").deliver_at(true_time_ms() + 12 * HOUR_MS)).await.unwrap();
    queue.submit(Record::task("now")).await.unwrap();
    let mut member = queue.consumer().build();
    for value in ["now", "later"] {
        let job = timeout(PATIENCE, member.next()).await.unwrap().unwrap().unwrap();
        assert_eq!(String::from_utf8_lossy(job.value()), value);
        job.accept().await.unwrap();
        machine.set_clock(24 * HOUR_MS);
    }
    send(&client, [Record::to("kept").value("today").timestamp(true_time_ms() + 24 * HOUR_MS)]).await;
    broker.stop().await.unwrap();
}

/// Regression: the later of two clocks stamped the logs, whose time then never went back.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_clock_that_is_ahead_at_a_cold_start_marks_no_partition() {
    let machines = Machine::several(3);
    run_with(&machines, &[], async |client| {
        let topic = NewTopic::new("stamped").partitions(1).config("timestamp_type", "log_append_time");
        client.admin().create_topic(topic).await.unwrap();
    });
    machines[0].set_clock(12 * MONTH_MS);
    let brokers = join_all(machines[..2].iter().map(|machine| machine.start(&[]))).await;
    let client = Client::connect(&machines[0].address).await.unwrap();
    until("the clocks are reported", async || problem(&client, &[1], "clock-skew").await).await;
    lead(&client, "stamped", 1).await;
    send(&client, [Record::to("stamped").value("first")]).await;
    assert!(timestamp_at(&client, "stamped", 0).await < true_time_ms() + HOUR_MS);
    stop(brokers).await;
}

/// Regression: ten minutes after the correction, the records counted as a month old.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_correction_of_the_clock_never_ages_a_record() {
    let (machine, broker, client) = single(&[]).await;
    machine.set_clock(MONTH_MS);
    let is_jump = |doubt: &ClockDoubt| matches!(doubt, ClockDoubt::Jump { .. });
    until("the jump is noticed", async || broker.node().clock().doubt().filter(is_jump)).await;
    machine.skip(11 * 60_000);
    until("the jump is over", async || broker.node().clock().doubt().is_none().then_some(())).await;
    // The second run of retention has begun after that.
    kept(&client).await;
    assert_eq!(kept(&client).await, ["new"]);
    broker.stop().await.unwrap();
}

/// Regression: seconds after the start, retention had deleted the records, and the jobs were dead letters.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_a_month_without_power_records_and_jobs_are_as_old_as_before() {
    let (machine, broker, client) = single(&[]).await;
    create(&client, "jobs", 1).await;
    let queue = client.queue("jobs").topic("jobs").open().await.unwrap();
    queue.submit(Record::task("waiting")).await.unwrap();
    broker.stop().await.unwrap();

    machine.set_clock(MONTH_MS);
    let broker = machine.start(&[]).await;
    assert_eq!(kept(&client).await, ["new"]);
    assert_eq!(queue.records(RecordSelection::default()).collect(usize::MAX).await.unwrap().len(), 1);
    broker.stop().await.unwrap();
}

/// Regression: the default retention applied at once. The record ages while the broker runs, because lost time would
/// protect it anyway.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_start_without_the_config_file_deletes_nothing() {
    let (machine, broker, client) = single(&[("topic.retention_ms", "none")]).await;
    client.admin().create_topic(NewTopic::new("weekly").partitions(1).config("retention_ms", "7d")).await.unwrap();
    send(&client, [Record::to("weekly").value("old")]).await;
    broker.stop().await.unwrap();

    // This is the file of a broker that has run for a month without a break.
    let list = [(true_time_ms() + MONTH_MS).to_le_bytes(), [0; 8]].concat();
    let path = machine.dir.path().join("lost-time");
    small_file::write(&RealEnvironment::new(), &path, SmallFileKind::LostTime, &list).unwrap();
    machine.set_clock(MONTH_MS);
    let broker = machine.start(&[]).await;
    wait_until_empty(&client, "weekly").await;
    assert_eq!(kept(&client).await, ["new"]);
    let warnings = client.admin().security_warnings(BrokerId::new(1)).await.unwrap().concat();
    assert!(warnings.contains("no longer sets retention_ms=none"), "{warnings}");
    broker.stop().await.unwrap();
}

/// A broker without the list takes all the past as lost, and must learn from the others that it was not.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_that_has_lost_its_list_deletes_on_time_and_not_early() {
    let machines = Machine::several(3);
    let (mut brokers, client) = start(&machines, [&[]; 3]).await;
    send(&client, [Record::to("kept").value("new")]).await;
    brokers.remove(2).stop().await.unwrap();
    std::fs::remove_file(machines[2].dir.path().join("lost-time")).unwrap();
    for machine in &machines {
        machine.set_clock(MONTH_MS);
    }
    brokers.push(machines[2].start(&[]).await);
    assert_eq!(kept_by(&client, 3).await, ["new"]);
    let digest = |at: usize| brokers[at].node().clock().lost_time_digest();
    until("the lists agree", async || (digest(2) == digest(0)).then_some(())).await;
    stop(brokers).await;
}
