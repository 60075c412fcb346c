//! Checks queue performance against fixed targets in four cases: replication, one ack at a time, delayed records, and
//! idle consumers.

use std::path::Path;
use std::time::{Duration, Instant};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tidelog_benches::Outcome;
use tidelog_benches::broker_process;
use tidelog_benches::process_usage::ProcessUsage;
use tidelog_benches::report::{Bound, Row, Section, Target};
use tidelog_benches::rounds::Rounds;
use tidelog_benches::samples::Samples;
use tidelog_client::{Client, Record};
use tokio::runtime::Runtime;

use super::loads::{self, create_queue, with_broker};
use super::raw_member;
use super::workers::{PATIENCE, Workers, now_nanos, value};
use crate::latency;
use crate::scale::Scale;
use crate::tidelog::Tidelog;

/// The name of each value that a round measures, and its target, if any.
const FIGURES: [(&str, Option<Bound>); 12] = [
    ("three brokers, durable acks/s", Some(Bound::AtLeast(50_000.0))),
    ("each ack in its own message, durable acks/s", Some(Bound::AtLeast(40_000.0))),
    ("pwrite + fdatasync, p50, ms", None),
    ("pwrite + fdatasync, p99, ms", None),
    ("one ack, p99, ms", None),
    ("one ack, p99, to 2 x fdatasync p99 + 0.5 ms", Some(Bound::AtMost(1.0))),
    ("a million delayed records, anonymous MB of the queue", Some(Bound::AtMost(16.0))),
    ("delayed records that the queue has not read", Some(Bound::AtMost(0.0))),
    ("10,000 due per second, lateness p50, ms", None),
    ("10,000 due per second, lateness p99, ms", Some(Bound::AtMost(50.0))),
    ("a broker without members, % of a core", None),
    ("1,000 idle members, further % of a core", Some(Bound::Below(1.0))),
];

const SYNCS: u32 = 1500;
const DUE_PER_MS: u64 = 10;
const IDLE_MEMBERS: usize = 1000;

/// Extra time for the queue to read all delayed records before the first is due. The total delay is this plus twice the
/// time that producing the records takes.
const READ_TIME: Duration = Duration::from_secs(2);

pub(crate) fn measure(dir: &Path, scale: &Scale) -> Outcome<Section> {
    // Raise the file descriptor limit: each of the 1,000 idle consumers has its own connection, and the usual limit is
    // only 1,024.
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit })?;
    let rounds = Rounds::run(
        scale.rounds,
        &mut [
            &mut || three_brokers(dir, scale),
            &mut || with_broker(dir, |tidelog| single_acks(dir, tidelog, scale)),
            &mut || with_broker(dir, |plain| with_broker(dir, |tidelog| delayed(plain, tidelog, scale))),
            &mut || with_broker(dir, |tidelog| idle(tidelog, scale)),
        ],
    )?;
    let (mut rows, mut targets) = (Vec::new(), Vec::new());
    for (figure, (name, bound)) in FIGURES.into_iter().enumerate() {
        let found = rounds.spread(|round| round[figure]);
        rows.push(Row { name: name.to_owned(), cells: vec![found] });
        targets.extend(bound.map(|bound| Target::new(name, bound, found.median)));
    }
    Ok(Section { title: "Queue targets: 100 B, 1 partition", columns: vec!["figure"], charted: 0, rows, targets })
}

fn three_brokers(dir: &Path, scale: &Scale) -> Outcome<Vec<f64>> {
    let dir = tempfile::tempdir_in(dir)?;
    let cluster = broker_process::start_cluster(dir.path())?;
    let bootstrap = cluster.bootstrap();
    let [acks, _] = Runtime::new()?.block_on(async {
        loads::backlog(&Client::connect(&bootstrap).await?, 3, scale, |queue| Workers::start(&bootstrap, queue)).await
    })?;
    cluster.stop()?;
    Ok(vec![acks])
}

/// Measures unbatched acks in two ways: the throughput when each ack is sent in its own message, and the latency when
/// only one ack is in flight. Also measures the disk's sync latency as a baseline.
fn single_acks(dir: &Path, tidelog: &Tidelog, scale: &Scale) -> Outcome<Vec<f64>> {
    let [acks, _] = tidelog.runtime.block_on(loads::backlog(&tidelog.client, 1, scale, |queue| {
        Workers::spawn(|progress| raw_member::work(tidelog.address().to_owned(), queue.name().to_owned(), progress))
    }))?;
    let [sync_p50, sync_p99, ..] = latency::syncs(dir, SYNCS)?;
    let [_, ack_p99] = tidelog.runtime.block_on(loads::single_acks(&tidelog.client, scale))?;
    Ok(vec![acks, sync_p50, sync_p99, ack_p99, ack_p99 / (2.0 * sync_p99 + 0.5)])
}

/// Measures the cost of delayed records. Produces them to `tidelog`, which has a queue, and to the baseline broker
/// `plain`, which has none. Returns the extra memory that the queue needs in MB, the number of records that it has not
/// read, and the p50 and p99 of how late records are delivered.
fn delayed(plain: &Tidelog, tidelog: &Tidelog, scale: &Scale) -> Outcome<Vec<f64>> {
    let anonymous = |of: &Tidelog| {
        ProcessUsage::of(of.broker.process.0.id()).map(|usage| usage.resident_anonymous_bytes as f64 / 1e6)
    };
    let excess = || Outcome::Ok(anonymous(tidelog)? - anonymous(plain)?);
    let counted = scale.queue_seconds * 1000 * DUE_PER_MS;
    let store = async |client: &Client, topic: &str, delay: Duration| {
        let first_ms = now_nanos()? / 1_000_000 + u64::try_from(delay.as_millis())?;
        let record = |number| {
            let due_ms: u64 = first_ms + number / DUE_PER_MS;
            let value = value((number < counted).then_some(due_ms * 1_000_000));
            Record::to(topic).value(value).deliver_at(due_ms.cast_signed())
        };
        loads::store(client, scale.queue_records, record).await
    };
    let (before, topic, start) = (excess()?, plain.create_topic(1, &[])?, Instant::now());
    plain.runtime.block_on(store(&plain.client, &topic, READ_TIME))?;
    let delay = 2 * start.elapsed() + READ_TIME;
    tidelog.runtime.block_on(async {
        let queue = create_queue(&tidelog.client, "delayed", 1).await?;
        let mut workers = Workers::start(tidelog.address(), &queue);
        store(&tidelog.client, queue.topic(), delay).await?;
        workers.wait_until(|progress| progress.confirmed() > 0).await?;
        let at_first_delivery = excess()?;
        let [p50, p99] = workers.latency(counted).await?;
        let growth = excess()?.max(at_first_delivery) - before;
        // Also report how many records the queue has not read yet. They take no memory, so `growth` is meaningful only
        // if that number is 0.
        let unread: u64 = queue.describe().await?.partitions.iter().map(|partition| partition.unread).sum();
        Ok(vec![growth, unread as f64, p50, p99])
    })
}

/// Returns the CPU use of a broker with a queue, and what idle members add to it. Each member has its own client.
fn idle(tidelog: &Tidelog, scale: &Scale) -> Outcome<Vec<f64>> {
    let percent = || Outcome::Ok(Samples::take(&tidelog.broker, scale.idle_seconds)?.row("").cells[0].median);
    let queue = tidelog.runtime.block_on(create_queue(&tidelog.client, "idle", 1))?;
    let without_members = percent()?;
    let join = async {
        for _ in 0..IDLE_MEMBERS {
            let client = Client::connect(tidelog.address()).await?;
            let mut consumer = client.queue(queue.name()).open().await?.consumer().build();
            // The spawned task keeps the consumer waiting until the runtime shuts down.
            tokio::spawn(async move { consumer.next().await });
        }
        while queue.describe().await?.members.len() < IDLE_MEMBERS {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        Outcome::Ok(())
    };
    let joined = tidelog.runtime.block_on(async { tokio::time::timeout(PATIENCE, join).await });
    joined.map_err(|_| "the idle members did not join in time")??;
    // Measure the steady state: a client closes its unused connections some seconds after it has joined.
    tidelog.runtime.block_on(async { tokio::time::sleep(Duration::from_secs(scale.idle_seconds * 2 / 3)).await });
    Ok(vec![without_members, percent()? - without_members])
}
