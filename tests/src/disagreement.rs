//! Brokers that disagree in their clocks, configs, racks or clusters. None may destroy what the others would keep.
#![allow(clippy::unwrap_used, reason = "tests")]

mod lost_time;
mod machine;

use futures_util::future::join_all;
use tidelog_client::{BrokerId, Client, ConfigChange, NewTopic, Record, RecordSelection, Schedule};
use tidelog_prove::until;
use tidelog_raft::metadata::{MetadataCommand, MetadataOutcome, ScheduleCursor};
use tidelog_server::Broker;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::runtime::Runtime;
use tokio::task::block_in_place;
use tokio::time::timeout;

use self::machine::Machine;
use crate::running::{PATIENCE, create, read_all, send};

const MONTH_MS: i64 = 30 * 86_400_000;

/// Starts three brokers with the topics `kept`, which has the default retention, and `brief`.
async fn start(machines: &[Machine], configs: [&[(&str, &str)]; 3]) -> (Vec<Broker>, Client) {
    let brokers = join_all(machines.iter().zip(configs).map(|(machine, configs)| machine.start(configs))).await;
    let all_vote = || brokers.iter().all(|broker| broker.node().metadata().voters().len() == 3);
    until("all brokers vote", async || all_vote().then_some(())).await;
    let client = Client::connect(&machines[0].address).await.unwrap();
    create_topics(&client).await;
    (brokers, client)
}

async fn create_topics(client: &Client) {
    create(client, "kept", 1).await;
    client.admin().create_topic(NewTopic::new("brief").config("retention_bytes", "0")).await.unwrap();
}

async fn stop(brokers: Vec<Broker>) {
    for broker in brokers {
        broker.stop().await.unwrap();
    }
}

/// Starts a cluster, writes `records`, and stops it.
fn run_once(machines: &[Machine], records: Vec<Record>) {
    run_with(machines, &[], async |client| {
        send(client, records).await;
    });
}

/// The cluster has its own runtime, so that no heartbeat of a stopped broker brings its time to a later one.
fn run_with(machines: &[Machine], configs: &[(&str, &str)], work: impl AsyncFnOnce(&Client)) {
    block_in_place(|| {
        Runtime::new().unwrap().block_on(async {
            let (brokers, client) = start(machines, [configs; 3]).await;
            work(&client).await;
            stop(brokers).await;
        });
    });
}

async fn lead(client: &Client, topic: &str, id: u32) {
    let wanted = Some(BrokerId::new(id));
    let leads = async || client.admin().transfer_leadership(topic, 0, wanted).await.ok() == wanted;
    until("the broker leads", async || leads().await.then_some(())).await;
}

async fn wait_until_empty(client: &Client, topic: &str) {
    let range = async || client.admin().offset_range(topic, 0).await.ok();
    until("retention deletes", async || range().await.filter(|it| it.log_start_offset == it.high_watermark)).await;
}

/// Lets a broker lead both topics during a whole run of retention, and returns what is left in `kept`.
async fn kept_by(client: &Client, id: u32) -> Vec<String> {
    lead(client, "kept", id).await;
    lead(client, "brief", id).await;
    kept(client).await
}

/// Waits for a whole run of retention, and returns what is left in `kept`.
async fn kept(client: &Client) -> Vec<String> {
    // One run seals the segment, and the next deletes it.
    send(client, [Record::to("brief").value("x")]).await;
    wait_until_empty(client, "brief").await;
    read_all(client, "kept", 1).await.remove(&0).unwrap()
}

/// Returns the message of a problem that one of the brokers reports.
async fn problem(client: &Client, ids: &[u32], rule: &str) -> Option<String> {
    let asked = ids.iter().map(async |id| client.admin().broker_problems(BrokerId::new(*id)).await);
    join_all(asked).await.into_iter().flatten().flatten().find(|alert| alert.rule == rule).map(|alert| alert.message)
}

/// Regression: one clock against one counted as agreement, and retention emptied the partitions of the wrong one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_clock_that_is_ahead_from_the_start_deletes_nothing() {
    let machines = Machine::several(3);
    run_once(&machines, vec![Record::to("kept").value("new")]);
    machines[0].set_clock(MONTH_MS);
    let brokers = join_all(machines[..2].iter().map(|machine| machine.start(&[]))).await;
    let client = Client::connect(&machines[0].address).await.unwrap();
    assert_eq!(kept_by(&client, 1).await, ["new"]);
    until("the clocks are reported", async || problem(&client, &[1], "clock-skew").await).await;
    stop(brokers).await;
}

/// Regression: both times were set by the earlier of two clocks, and were over once that was corrected.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_clock_that_is_behind_ages_neither_an_object_nor_a_deleted_topic() {
    let machines = Machine::several(3);
    let store = tempfile::tempdir().unwrap();
    // The interval shortens the wait of the restarted brokers for the store.
    let configs = [("tier_url", store.path().to_str().unwrap()), ("tier_save_interval_ms", "200")];
    run_with(&machines, &configs, async |client| {
        let topic = || NewTopic::new("cold").partitions(1).config("tiered", "true").config("segment_ms", "100");
        until("the topic is created", async || client.admin().create_topic(topic()).await.ok()).await;
    });
    machines[0].set_clock(-MONTH_MS);
    let brokers = join_all(machines[..2].iter().map(|machine| machine.start(&configs))).await;
    let client = Client::connect(&machines[1].address).await.unwrap();
    let node = brokers[1].node();
    let recently_ms = node.clock().now_ms() - 60_000;
    send(&client, [Record::to("cold").value("new")]).await;
    let first_row = || node.partitions().values().find_map(|open| open.group.tier_state().rows.first().copied());
    assert!(until("the record is uploaded", async || first_row()).await.span.last_append_ms > recently_ms);

    client.admin().delete_topic("cold").await.unwrap();
    let state = node.metadata().state();
    let purge_at_ms = || state.borrow().tier().topics().find_map(|(_, topic)| topic.remains.as_ref()?.purge_at_ms);
    assert!(until("the purge is planned", async || purge_at_ms()).await > recently_ms);
    stop(brokers).await;
}

/// Regression: restarted brokers knew nothing of the jump, and their retention deleted by the new time at once.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_that_restarts_after_most_clocks_have_jumped_deletes_nothing() {
    let machines = Machine::several(3);
    let (mut brokers, client) = start(&machines, [&[]; 3]).await;
    send(&client, [Record::to("kept").value("new")]).await;
    for machine in &machines[1..] {
        machine.set_clock(MONTH_MS);
    }
    for id in [1, 2, 3] {
        let warnings = async || client.admin().security_warnings(BrokerId::new(id)).await.unwrap().concat();
        until("the jump is reported", async || warnings().await.find("has jumped")).await;
    }
    brokers.remove(2).stop().await.unwrap();
    brokers.push(machines[2].start(&[]).await);
    assert_eq!(kept_by(&client, 3).await, ["new"]);
    stop(brokers).await;
}

/// Regression: only running brokers knew of a jump, so a single broker deleted by the new time after its restart.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_broker_that_restarts_after_its_clock_has_jumped_deletes_nothing() {
    let machine = Machine::several(1).remove(0);
    let mut broker = machine.start(&[]).await;
    let client = Client::connect(&machine.address).await.unwrap();
    create_topics(&client).await;
    send(&client, [Record::to("kept").value("new")]).await;
    machine.set_clock(MONTH_MS);
    for _ in 0..2 {
        broker.stop().await.unwrap();
        broker = machine.start(&[]).await;
        assert_eq!(kept(&client).await, ["new"]);
    }
    broker.stop().await.unwrap();
}

/// Until the third broker starts, the wrong clock is the one nearer to the last agreed time, and stamps the record.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_clock_that_is_behind_from_the_start_does_not_age_new_records() {
    let machines = Machine::several(3);
    for machine in &machines {
        machine.set_clock(-MONTH_MS);
    }
    run_once(&machines, Vec::new());
    machines[1].set_clock(0);
    machines[2].set_clock(0);
    let mut brokers = join_all(machines[..2].iter().map(|machine| machine.start(&[]))).await;
    let client = Client::connect(&machines[0].address).await.unwrap();
    for id in [1, 2] {
        until("the clocks are reported", async || problem(&client, &[id], "clock-skew").await).await;
    }
    lead(&client, "kept", 1).await;
    send(&client, [Record::to("kept").value("new").timestamp(0)]).await;

    brokers.push(machines[2].start(&[]).await);
    until("the third clock decides", async || brokers[0].node().clock().has_jumped().then_some(())).await;
    assert_eq!(kept_by(&client, 2).await, ["new"]);
    stop(brokers).await;
}

/// Regression: the broker set a task's expiry by the time of the cluster, and checked it by that of its process.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_http_task_is_checked_by_the_time_of_the_cluster() {
    let machine = Machine::several(1).remove(0);
    machine.set_clock(-MONTH_MS);
    let broker = machine.start(&[]).await;
    let client = Client::connect(&machine.address).await.unwrap();
    create(&client, "jobs", 1).await;
    client.queue("jobs").topic("jobs").open().await.unwrap();

    let address = &machine.address;
    let headers = format!("host: {address}\r\ncontent-length: 1\r\nconnection: close");
    let request = format!("POST /v1/queues/jobs/tasks?ttl=1h HTTP/1.1\r\n{headers}\r\n\r\nx");
    let mut stream = TcpStream::connect(address).await.unwrap();
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut answer = String::new();
    timeout(PATIENCE, stream.read_to_string(&mut answer)).await.unwrap().unwrap();
    assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
    broker.stop().await.unwrap();
}

/// Regression: seconds of a wrong clock dropped new jobs, and stopped schedules for as long as it had been ahead.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_clock_that_jumps_expires_no_job_and_stops_no_schedule() {
    let machine = Machine::several(1).remove(0);
    let broker = machine.start(&[]).await;
    let client = Client::connect(&machine.address).await.unwrap();
    create(&client, "jobs", 1).await;
    let queue = client.queue("jobs").topic("jobs").config("ttl_ms", "1h").config("on_expiry", "drop");
    let queue = queue.open().await.unwrap();
    queue.submit(Record::task("first")).await.unwrap();
    queue.put_schedule(Schedule::new("tick", "* * * * * *", Record::task("tick"))).await.unwrap();
    let waiting = async || queue.records(RecordSelection::default()).collect(usize::MAX).await.unwrap();
    let two_more_ticks = async || {
        let before = waiting().await.len();
        until("the schedule ticks", async || (waiting().await.len() >= before + 2).then_some(())).await;
    };
    for ahead_ms in [MONTH_MS, 0] {
        machine.set_clock(ahead_ms);
        two_more_ticks().await;
    }
    assert_eq!(waiting().await[0].record.value.as_deref(), Some(&b"first"[..]));

    // An earlier release may have left the cursor in the future.
    let metadata = broker.node().metadata();
    until("the cursor moves ahead", async || {
        let stored = metadata.state().borrow().queues().find(|it| !it.schedules.is_empty()).cloned()?;
        let from = stored.schedules.values().next()?.cursor;
        let to = ScheduleCursor { after_ms: from.after_ms + MONTH_MS, ..from };
        let ahead = MetadataCommand::AdvanceSchedule { queue: stored.name.clone(), name: "tick".to_owned(), from, to };
        metadata.propose(&ahead).await.ok().filter(|it| *it != MetadataOutcome::Unchanged)
    })
    .await;
    two_more_ticks().await;
    broker.stop().await.unwrap();
}

/// Regression: queues took the producer's timestamp for an append time that lay in the future.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_with_an_old_timestamp_is_new_although_the_log_is_ahead() {
    let machine = Machine::several(1).remove(0);
    machine.set_clock(MONTH_MS);
    let broker = machine.start(&[]).await;
    let client = Client::connect(&machine.address).await.unwrap();
    create(&client, "jobs", 1).await;
    broker.stop().await.unwrap();
    machine.set_clock(0);
    let broker = machine.start(&[]).await;
    let queue = client.queue("jobs").topic("jobs").config("ttl_ms", "1h").open().await.unwrap();
    let old = |value| Record::to("jobs").value(value).timestamp(MONTH_MS).message_id("same");
    send(&client, [old("first"), old("second")]).await;
    let mut member = queue.consumer().build();
    for value in ["first", "second"] {
        let job = timeout(PATIENCE, member.next()).await.unwrap().unwrap().unwrap();
        assert_eq!(String::from_utf8_lossy(job.value()), value);
        job.accept().await.unwrap();
    }
    broker.stop().await.unwrap();
}

/// Regression: the `[topic]` section of the leader's file alone decided what all replicas deleted.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_config_file_deletes_nothing() {
    let machines = Machine::several(3);

    let short = [("topic.retention_ms", "1")];
    let (mut brokers, client) = start(&machines, [&[], &[], &short]).await;
    send(&client, [Record::to("kept").value("new")]).await;
    assert_eq!(kept_by(&client, 3).await, ["new"]);
    stop(brokers.split_off(2)).await;
    brokers.push(machines[2].start(&short).await);
    assert_eq!(kept_by(&client, 3).await, ["new"]);
    let mismatch = async || client.admin().security_warnings(BrokerId::new(3)).await.unwrap().pop();
    let names_all = |message: &String| message.contains("retention_ms (1 on broker 3; 604800000 on broker 1, 2)");
    until("the files are reported", async || mismatch().await.filter(names_all)).await;

    let change = ConfigChange::Set { key: "retention_ms".to_owned(), value: "1".to_owned() };
    client.admin().alter_cluster_configs([change]).await.unwrap();
    wait_until_empty(&client, "kept").await;
    until("the files no longer matter", async || mismatch().await.is_none().then_some(())).await;
    let counted = "tidelog_removed_total{what=\"record\",reason=\"retention-time\"} 1\n";
    until("the removal is counted", async || brokers.iter().position(|it| it.metrics()().contains(counted))).await;
    stop(brokers).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn internal_partitions_spread_when_a_third_rack_joins() {
    let machines = Machine::several(4);
    let (mut brokers, client) = start(&machines, [&[("rack", "a")], &[("rack", "a")], &[("rack", "b")]]).await;
    // Creates the coordinator's topic.
    drop(client.admin().describe_group("billing").await);
    let warns = async |text: &str| client.admin().security_warnings(BrokerId::new(1)).await.ok()?.concat().find(text);
    until("the racks are reported", async || warns("8 internal); add brokers in a third rack").await).await;
    brokers.push(machines[3].start(&[("rack", "c")]).await);
    until("the internal ones move", async || warns("(2 in all, 0 internal); run: tidelog cluster rebalance").await)
        .await;
    stop(brokers).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_that_has_founded_a_second_cluster_reports_the_first() {
    let mut machines = Machine::several(2);
    let first = machines[0].start(&[]).await;
    let second = machines[1].start(&[]).await;
    first.stop().await.unwrap();
    machines[0].dir = tempfile::tempdir().unwrap();
    let alone = machines[0].start(&[]).await;
    let client = Client::connect(&machines[0].address).await.unwrap();
    until("the other cluster is reported", async || problem(&client, &[1], "foreign-cluster").await).await;
    stop(vec![alone, second]).await;
}

/// Regression: a command that had judged by a copy of one broker forced the recovery of the original's partitions.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_partition_that_works_cannot_be_recovered() {
    let machines = Machine::several(3);
    let (brokers, client) = start(&machines, [&[]; 3]).await;
    send(&client, [Record::to("kept").value("new")]).await;
    lead(&client, "kept", 1).await;
    let refused = client.admin().recover_partition("kept", 0, BrokerId::new(1)).await.unwrap_err();
    assert!(refused.to_string().contains("needs no recovery"), "{refused}");
    stop(brokers).await;
}

/// Regression: producers took the room that compaction needed to free the disk, which then stayed full for good.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_leave_room_for_the_compaction_of_a_segment() {
    let machine = Machine::several(1).remove(0);
    let broker = machine.start(&[("disk_reserve_bytes", "1000000")]).await;
    let client = Client::connect(&machine.address).await.unwrap();
    client
        .admin()
        .create_topic(NewTopic::new("table").partitions(1).config("cleanup_policy", "compact"))
        .await
        .unwrap();
    let random: Vec<u8> = std::iter::repeat_with(|| fastrand::u8(..)).take(600_000).collect();
    send(&client, [Record::to("table").key("k").value(random)]).await;
    machine.limit_free_space(1_500_000);
    until("the disk counts as full", async || broker.node().plane.disk_shortage()).await;
    broker.stop().await.unwrap();
}

/// Regression: a disk at 91 % held only uploaded records, and the alert advised a shorter retention.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_filling_disk_of_a_follower_shortens_the_tail() {
    let machines = Machine::several(3);
    let store = tempfile::tempdir().unwrap();
    let own = [("tier_url", store.path().to_str().unwrap()), ("tier_save_interval_ms", "200")];
    // Only the last broker watches its disk.
    let watching = [own[0], own[1], ("disk_reserve_bytes", "1000000")];
    let (brokers, client) = start(&machines, [&own, &own, &watching]).await;
    let topic = || NewTopic::new("cold").partitions(1).config("tiered", "true").config("segment_ms", "100");
    until("the topic is created", async || client.admin().create_topic(topic()).await.ok()).await;
    lead(&client, "cold", 1).await;
    let described = client.admin().describe_topic("cold").await.unwrap();
    let tier = async || client.admin().describe_tier(&described, PATIENCE).await.pop();
    for end in 1..=4 {
        send(&client, [Record::to("cold").value("record")]).await;
        until("the record is uploaded", async || tier().await.filter(|it| it.uploaded_end_offset.get() == end)).await;
    }

    machines[2].limit_free_space(50_000_000);
    until("the tail shrinks", async || tier().await.filter(|it| it.local_start_offset.get() >= 2)).await;
    assert_eq!(read_all(&client, "cold", 1).await[&0].len(), 4);
    stop(brokers).await;
}
