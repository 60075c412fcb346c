//! The steps of the demo.

use std::ops::Range;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use serde_json::json;
use tempfile::TempDir;
use tidelog_client::{Client, Compression, IsolationLevel, NewTopic, Offset, OffsetSpec, Position};
use tidelog_command::terminal::{Output, Progress};
use tidelog_server::TestCluster;
use tokio::time::sleep;

use super::input::Input;
use super::traffic as demo;
use super::traffic::{Consumed, Ledger, Produced, TOPIC, TourError};

const PARTITIONS: u32 = 6;
const BROKERS: u32 = 3;

/// The number of members in the demo's consumer group.
const MEMBERS: u32 = 2;

#[derive(Debug, thiserror::Error)]
#[error("the {came} consumed records differ from the {sent} sent ones in number, content or order")]
struct Differs {
    sent: u64,
    came: u64,
}

/// Runs the demo.
pub(super) async fn run(
    input: &Input,
    data_dir: Option<PathBuf>,
    output: &mut Output,
    progress: &dyn Fn() -> Progress,
) -> Result<(), TourError> {
    let temporary = if data_dir.is_none() { Some(TempDir::new()?) } else { None };
    let dir = data_dir.or_else(|| temporary.as_ref().map(|dir| dir.path().join("data"))).unwrap_or_default();
    let path = dir.display().to_string();
    let mut cluster = TestCluster::start_in(&dir, BROKERS, &[]).await?;
    let addresses = cluster.bootstrap();
    let facts = json!({ "addresses": addresses, "data_dir": path });
    say(output, "up", facts, format!("{BROKERS} brokers at {addresses}, data in {path}"))?;
    let client = Client::connect(&addresses).await?;
    show(&mut cluster, &client, input, output, progress).await?;
    drop(client);
    cluster.stop().await?;
    let is_kept = temporary.is_none();
    temporary.map_or(Ok(()), TempDir::close)?;
    let data = if is_kept {
        format!("check their data with: tidelog log verify {path}/broker-1")
    } else {
        "their temporary data is deleted (--data-dir DIR keeps it)".to_owned()
    };
    say(output, "stopped", json!({ "data_kept": is_kept }), format!("all brokers, by a clean shutdown; {data}"))
}

/// Produces, consumes and replays while a broker is killed and restarted.
async fn show(
    cluster: &mut TestCluster,
    client: &Client,
    input: &Input,
    output: &mut Output,
    progress: &dyn Fn() -> Progress,
) -> Result<(), TourError> {
    client.admin().create_topic(NewTopic::new(TOPIC).partitions(PARTITIONS)).await?;
    let (produced, (victim, led)) = produce(cluster, client, input, &progress()).await?;
    let gap_ms = u64::try_from(produced.gap.as_millis()).unwrap_or(u64::MAX);
    let text = format!(
        "broker {victim} half way, the leader of {led} partitions: new leaders acknowledged records after {gap_ms} ms"
    );
    say(output, "killed", json!({ "broker": victim, "led": led, "gap_ms": gap_ms }), text)?;
    let seconds = produced.took.as_secs_f64();
    let text = format!(
        "{} records with {} keys in {seconds:.2} s: {}, each synced by a majority",
        produced.ledger.records(),
        produced.ledger.keys(),
        rate(input, seconds),
    );
    let facts = json!({
        "records": produced.ledger.records(),
        "keys": produced.ledger.keys(),
        "bytes": input.bytes,
        "seconds": seconds,
    });
    say(output, "produced", facts, text)?;

    print_size(client, input, output).await?;
    let (from, to) = (produced.quarters_ms[0], produced.quarters_ms[2].max(produced.quarters_ms[0] + 1));
    let read = consume(client, &progress(), produced.ledger.records(), from..to).await?;
    if read.ledger != produced.ledger {
        return Err(Differs { sent: produced.ledger.records(), came: read.ledger.records() }.into());
    }
    let seconds = read.took.as_secs_f64();
    let text = format!(
        "all {} records by {MEMBERS} members of a group, each once and in the order of its key, in {seconds:.2} s \
         from the first one: {}",
        read.ledger.records(),
        rate(input, seconds),
    );
    say(output, "consumed", json!({ "records": read.ledger.records(), "seconds": seconds, "checked": true }), text)?;

    let started = Instant::now();
    cluster.restart(victim).await?;
    catch_up(cluster, victim).await?;
    let seconds = started.elapsed().as_secs_f64();
    let text = format!("broker {victim}, in sync after {seconds:.2} s");
    say(output, "back", json!({ "broker": victim, "seconds": seconds }), text)?;

    let replayed = replay(client, from..to).await?;
    if replayed != read.middle {
        return Err(Differs { sent: read.middle.records(), came: replayed.records() }.into());
    }
    let text =
        format!("the {} records of {} ms in the middle, found by timestamp and checked", replayed.records(), to - from);
    let facts = json!({ "records": replayed.records(), "from_ms": from, "to_ms": to, "checked": true });
    say(output, "replayed", facts, text)
}

/// Prints the size of the logs.
async fn print_size(client: &Client, input: &Input, output: &mut Output) -> Result<(), TourError> {
    let described = client.admin().describe_topic(TOPIC).await?;
    let log_bytes: u64 = described
        .partitions
        .iter()
        .filter_map(|partition| partition.replica.as_ref())
        .map(|replica| replica.log_bytes)
        .sum();
    let ratio = input.bytes as f64 / log_bytes.max(1) as f64;
    let text = format!(
        "{:.1} MB in {PARTITIONS} partitions on each broker, {ratio:.1} times smaller than the text",
        mb(log_bytes)
    );
    say(output, "on disk", json!({ "log_bytes": log_bytes, "partitions": PARTITIONS, "ratio": ratio }), text)
}

fn say(output: &mut Output, step: &str, facts: serde_json::Value, text: String) -> Result<(), TourError> {
    let line = format!("{:<15}{text}", format!("{step}:"));
    output.line(line, || json!({ "step": step, "facts": facts }))?;
    Ok(output.flush()?)
}

/// Formats the throughput. Records per second come first: the demo's records are so short that their number limits the
/// throughput, not their size.
fn rate(input: &Input, seconds: f64) -> String {
    let seconds = seconds.max(0.001);
    let line_bytes = input.bytes / input.lines.max(1);
    format!(
        "{:.0} records/s of {line_bytes} bytes on average, {:.1} MB/s",
        input.lines as f64 / seconds,
        mb(input.bytes) / seconds
    )
}

fn mb(bytes: u64) -> f64 {
    bytes as f64 / 1e6
}

/// Produces the input. Halfway through, kills the leader of the first partition. Also returns the ID of that broker,
/// and the number of partitions that it led.
async fn produce(
    cluster: &mut TestCluster,
    client: &Client,
    input: &Input,
    progress: &Progress,
) -> Result<(Produced, (u32, usize)), TourError> {
    let producer = client.producer().compression(Compression::Lz4).build().await?;
    let mut killed = (0, 0);
    let halfway = Box::pin(async { kill_a_leader(cluster, client).await.map(|victim| killed = victim) });
    let produced = demo::produce(producer, &input.files, input.bytes, progress, halfway).await?;
    Ok((produced, killed))
}

/// Kills the leader of the first partition. Returns its ID, and the number of partitions that it led.
async fn kill_a_leader(cluster: &mut TestCluster, client: &Client) -> Result<(u32, usize), TourError> {
    let described = client.admin().describe_topic(TOPIC).await?;
    let leaders: Vec<_> = described.partitions.iter().filter_map(|partition| partition.leader).collect();
    let victim = leaders.first().map_or(1, |leader| leader.get());
    cluster.kill(victim)?;
    Ok((victim, leaders.iter().filter(|leader| leader.get() == victim).count()))
}

/// Waits until a broker has caught up on all committed records.
async fn catch_up(cluster: &TestCluster, broker: u32) -> Result<(), TourError> {
    let address = cluster.broker(broker).map_or_default(|broker| broker.address().to_string());
    let client = Client::connect(&address).await?;
    loop {
        let mut is_behind = false;
        for partition in 0..PARTITIONS {
            let end = end_of(&client, partition).await?;
            is_behind |= cluster.high_watermark(broker, TOPIC, partition).is_none_or(|here| here < end);
        }
        if !is_behind {
            return Ok(());
        }
        sleep(Duration::from_millis(10)).await;
    }
}

/// Reads the topic with several members of one consumer group. Stops once as many records have arrived as were sent.
async fn consume(
    client: &Client,
    progress: &Progress,
    records: u64,
    middle_ms: Range<i64>,
) -> Result<Consumed, TourError> {
    let mut stored = 0;
    for partition in 0..PARTITIONS {
        stored += end_of(client, partition).await?.get();
    }
    if stored != records {
        return Err(Differs { sent: records, came: stored }.into());
    }
    let mut members = Vec::new();
    for _ in 0..MEMBERS {
        let member = client.consumer().group(TOPIC).subscribe([TOPIC]).start(Position::Start);
        members.push(member.build().await?);
    }
    demo::consume(members, records, middle_ms, progress).await
}

/// Reads the records of a time range again.
///
/// If timestamps are not in order, the search by time may start too early, but never too late.
async fn replay(client: &Client, times_ms: Range<i64>) -> Result<Ledger, TourError> {
    let mut builder = client.consumer();
    for partition in 0..PARTITIONS {
        let end = end_of(client, partition).await?;
        builder = builder.assign_until(TOPIC, partition, Position::Timestamp(times_ms.start), end);
    }
    demo::replay(builder.build().await?, times_ms).await
}

async fn end_of(client: &Client, partition: u32) -> Result<Offset, TourError> {
    let latest = OffsetSpec::Latest(IsolationLevel::ReadUncommitted);
    let listed = client.admin().list_offset(TOPIC, partition, latest).await?;
    Ok(listed.offset.unwrap_or(Offset::ZERO))
}
