//! Benchmarks consumer groups on three brokers: many groups that commit constantly, and one idle group.
//!
//! **groups**: 1,000 groups of two members share 100 partitions and commit each offset by itself. Then members join,
//! and a broker restarts.
//!
//! **members**: 100 idle consumers of one group, compared with none.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use tidelog_benches::process_usage::ProcessUsage;
use tidelog_benches::report::{Bound, Row, Section, Target};
use tidelog_benches::spread::Spread;
use tidelog_benches::{Outcome, broker_process, interrupt};
use tidelog_client::{AssignedPartition, Client, Consumer, Offset, OffsetCommit, Rebalance};
use tokio::runtime::Builder;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;

/// Number of groups that share one client connection. It is low enough that their streams stay within the broker's
/// limit per connection.
const GROUPS_PER_CLIENT: usize = 20;

/// Timeout of each step.
const PATIENCE: Duration = Duration::from_secs(120);

/// While `commits` is set, commits an offset for each assigned partition in turn. Counts the commits in `committed`,
/// and sends the number of assigned partitions to `count`.
async fn run(
    mut consumer: Consumer,
    mut commits: watch::Receiver<bool>,
    committed: Arc<AtomicU64>,
    count: watch::Sender<usize>,
) -> Outcome<()> {
    let mut rebalances = consumer.rebalances().await.ok_or("the consumer is in no group")?;
    let mut partitions = Vec::<AssignedPartition>::new();
    loop {
        tokio::select! {
            rebalance = rebalances.next() => {
                match rebalance.ok_or("the member has ended")? {
                    Rebalance::Assigned { partitions: new, .. } => partitions.extend(new),
                    Rebalance::Revoked(old) => partitions.retain(|partition| !old.partitions().contains(partition)),
                    Rebalance::Lost(old) => partitions.retain(|partition| !old.contains(partition)),
                }
                count.send_replace(partitions.len());
            }
            record = consumer.next() => return Err(format!("the topic is empty, but a member got {record:?}").into()),
            _ = commits.changed() => for partition in partitions.iter().cycle().take_while(|_| *commits.borrow()) {
                let (topic, partition) = (partition.topic.to_string(), partition.partition.get());
                let commit = OffsetCommit { topic, partition, offset: Offset::ZERO, metadata: String::new() };
                consumer.commit_offsets(vec![commit]).await?;
                committed.fetch_add(1, Ordering::Relaxed);
            },
        }
    }
}

/// Measures how long members take to join, how fast they commit, and what happens when a member is added or a broker
/// restarts.
pub(crate) fn committing(dir: &Path, is_quick: bool) -> Outcome<Section> {
    let (groups, partitions, seconds): (usize, usize, u64) = if is_quick { (20, 10, 1) } else { (1000, 100, 10) };
    let runtime = Builder::new_multi_thread().enable_all().build()?;
    let mut cluster = broker_process::start_cluster(dir)?;
    let bootstrap = cluster.bootstrap();
    broker_process::run(&bootstrap, &format!("topic create load --partitions {partitions}"))?;
    let connect = |_| runtime.block_on(Client::connect(bootstrap.as_str()));
    let clients = (0..groups.div_ceil(GROUPS_PER_CLIENT)).map(connect).collect::<Result<Vec<Client>, _>>()?;
    // Describe a nonexistent group, so that the brokers create the internal topic `__coordinator` before the
    // measurement.
    drop(runtime.block_on(clients[0].admin().describe_group("none")));

    let (commits, counter) = (watch::Sender::new(false), Arc::new(AtomicU64::new(0)));
    let mut members = JoinSet::new();
    let mut join = |group: usize| -> Outcome<watch::Receiver<usize>> {
        let consumer =
            clients[group / GROUPS_PER_CLIENT].consumer().group(format!("group-{group}")).subscribe(["load"]);
        let (consumer, (count, counted)) = (runtime.block_on(consumer.build())?, watch::channel(0));
        let member = run(consumer, commits.subscribe(), Arc::clone(&counter), count);
        members.spawn_on(async { member.await.unwrap_or_else(|error| eprintln!("{error}")) }, runtime.handle());
        Ok(counted)
    };
    let wait_for = |mut member: watch::Receiver<usize>, least: usize| -> Outcome<()> {
        interrupt::check()?;
        runtime.block_on(async {
            timeout(PATIENCE, member.wait_for(|count| *count >= least)).await??;
            Ok(())
        })
    };
    let joining = Instant::now();
    let joined = (0..2 * groups).map(|number| join(number / 2)).collect::<Outcome<Vec<_>>>()?;
    joined.into_iter().try_for_each(|member| wait_for(member, partitions / 2))?;
    let joined = joining.elapsed().as_secs_f64();

    commits.send_replace(true);
    let committed = || counter.load(Ordering::Relaxed);
    // Waits until every partition of every group has a commit.
    while committed() < (groups * partitions) as u64 {
        interrupt::check()?;
        if joining.elapsed() > 2 * PATIENCE {
            return Err("some partitions have no commit".into());
        }
        thread::park_timeout(Duration::from_millis(10));
    }
    let (before, measuring) = (committed(), Instant::now());
    thread::park_timeout(Duration::from_secs(seconds));
    let commits_per_second = (committed() - before) as f64 / measuring.elapsed().as_secs_f64();
    commits.send_replace(false);
    thread::park_timeout(Duration::from_secs(1));

    let mut rebalance = |group: usize| -> Outcome<f64> {
        let started = Instant::now();
        wait_for(join(group)?, partitions / 3)?;
        Ok(started.elapsed().as_secs_f64() * 1e3)
    };
    let rebalanced = Spread::of((0..10).map(&mut rebalance).collect::<Outcome<Vec<f64>>>()?);
    drop(members);
    let list = || runtime.block_on(clients[0].admin().list_groups());
    let listed = list()?;
    let restarting = Instant::now();
    cluster.broker_mut(1).stop()?;
    cluster.start(1)?;
    let restarted = restarting.elapsed().as_secs_f64();
    if list()?.len() != listed.len() {
        return Err("groups are missing after a restart".into());
    }
    drop((clients, runtime));
    cluster.stop()?;
    let offsets = listed.iter().map(|group| f64::from(group.offset_count)).sum();
    Ok(section(groups, [offsets, joined, commits_per_second, restarted], rebalanced))
}

/// Builds the result table. `figures` holds the number of offsets, the join time, the commits per second and the
/// restart time.
fn section(groups: usize, figures: [f64; 4], rebalanced: Spread) -> Section {
    let [_, _, commits_per_second, restarted] = figures;
    let [offsets, joined, commits, restart] = figures.map(|figure| Spread::of([figure]));
    Section {
        title: "Many groups",
        charted: 0,
        columns: vec!["offsets", "all joined, s", "commits/s", "rebalance of one, ms", "broker restart, s"],
        rows: vec![Row {
            name: format!("{groups} groups of 2"),
            cells: vec![offsets, joined, commits, rebalanced, restart],
        }],
        targets: vec![
            Target::new("commits/s", Bound::AtLeast(20_000.0), commits_per_second),
            Target::new("rebalance of one, ms", Bound::Below(1_000.0), rebalanced.max),
            Target::new("broker restart, s", Bound::Below(3.0), restarted),
        ],
    }
}

/// Measures how much CPU time idle group members use, and the latency of a record that arrives now and then.
pub(crate) fn idle(dir: &Path, is_quick: bool) -> Outcome<Section> {
    let (members, watched) = if is_quick { (5, Duration::from_secs(1)) } else { (100, Duration::from_secs(30)) };
    // Use one worker thread. The consumers mostly wait, and several threads would spend CPU time on waking each other.
    let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let cluster = broker_process::start_cluster(dir)?;
    let bootstrap = cluster.bootstrap();
    broker_process::run(&bootstrap, &format!("topic create idle --partitions {members}"))?;
    // Returns the CPU time of idle brokers and clients, in percent of a core.
    let used = || -> Outcome<f64> {
        interrupt::check()?;
        thread::park_timeout(watched / 3);
        let processes = [broker_process::process_ids(&cluster), vec![std::process::id()]].concat();
        let total = || processes.iter().map(|pid| Ok(ProcessUsage::of(*pid)?.cpu_seconds)).sum::<Outcome<f64>>();
        let (started, before) = (Instant::now(), total()?);
        thread::park_timeout(watched);
        Ok(100.0 * (total()? - before) / started.elapsed().as_secs_f64())
    };
    let join = async || -> Outcome<Consumer> {
        Ok(Client::connect(bootstrap.as_str()).await?.consumer().group("idle").subscribe(["idle"]).build().await?)
    };
    // Join and leave once, so that the brokers create the internal topic `__coordinator` before the measurement.
    runtime.block_on(async { Outcome::Ok(join().await?.close().await?) })?;
    let alone = used()?;
    let mut reading = JoinSet::new();
    for _ in 0..members {
        let mut consumer = runtime.block_on(join())?;
        reading.spawn_on(async move { while let Some(Ok(_)) = consumer.next().await {} }, runtime.handle());
    }
    let together = used()?;
    let report = broker_process::run(&bootstrap, "bench e2e --topic idle --rate 20 --warm-up 0 --duration 10")?;
    drop(reading);
    // Subtract the CPU time that is used without any members. This baseline drifts by about as much as the members
    // cost, so take the mean of one measurement before they join and one after they leave.
    let cost = together - f64::midpoint(alone, used()?);
    drop(runtime);
    cluster.stop()?;
    let [median, late] = ["p50", "p99"].map(|share| report["latency_ms"][share].as_f64().unwrap_or(f64::NAN));
    Ok(Section {
        title: "An idle group",
        charted: 0,
        columns: vec!["% of a core", "record to reader, ms", "99 %, ms"],
        rows: vec![Row {
            name: format!("{members} members"),
            cells: [cost, median, late].map(|figure| Spread::of([figure])).into(),
        }],
        targets: vec![
            Target::new("% of a core, brokers and clients", Bound::Below(1.0), cost),
            Target::new("record to reader, ms", Bound::Below(5.0), median),
        ],
    })
}
