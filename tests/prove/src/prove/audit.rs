//! Checks that acknowledgements, commits and votes wait for a sync: delaying the syncs must delay all three.

use std::error::Error;
use std::time::Duration;

use tidelog_client::{Client, NewTopic, Offset, OffsetCommit, Producer, Record};
use tidelog_testkit::Broker;
use tokio::time::Instant;

use crate::injection::{Injection, SYNCS};

/// A topic with a replica on every broker.
const TOPIC: &str = "audited";

/// A topic with a single replica, so that each acknowledgement depends on the leader's own sync.
const ALONE: &str = "audited-alone";

/// Delay that is added to every sync.
const DELAY: Duration = Duration::from_millis(300);

/// How many times the latency of each kind of request is measured.
const ROUNDS: u64 = 5;

/// The lowest measured latency of each kind of request.
#[derive(Clone, Copy, Debug)]
struct Answered {
    ack: Duration,
    lone_ack: Duration,
    commit: Duration,
    leadership: Duration,
}

/// Measures request latencies, first with normal and then with delayed syncs. Returns whether every response waited for
/// its sync.
pub(crate) async fn run(brokers: &[Broker], client: &Client) -> Result<bool, Box<dyn Error>> {
    let replicas = u32::try_from(brokers.len())?;
    for (topic, replicas) in [(TOPIC, replicas), (ALONE, 1)] {
        client.admin().create_topic(NewTopic::new(topic).partitions(1).replication_factor(replicas)).await?;
    }
    let producer = client.producer().build().await?;
    let quick = answered(client, &producer).await?;
    let slow = {
        let _slow_disks = slow_down(brokers, &producer).await?;
        answered(client, &producer).await?
    };
    producer.close().await?;
    // A new leader needs three syncs in a row: its own vote, the votes of others, and its first entry.
    let rows = [
        ("acknowledgement", quick.ack, slow.ack, DELAY),
        ("acknowledgement by a single replica", quick.lone_ack, slow.lone_ack, DELAY),
        ("offset commit", quick.commit, slow.commit, DELAY),
        ("leader election", quick.leadership, slow.leadership, DELAY * 3),
    ];
    println!("Shortest times while every sync takes {} ms longer:", DELAY.as_millis());
    let mut is_kept = true;
    for (what, quick, slow, at_least) in rows {
        let verdict = if slow >= at_least { "waits for the sync" } else { "TOO EARLY, before the sync" };
        is_kept &= slow >= at_least;
        println!("{what}: {} ms instead of {} ms: {verdict}", slow.as_millis(), quick.as_millis());
    }
    Ok(is_kept)
}

/// Delays the syncs of all brokers until the returned injections are dropped.
async fn slow_down(brokers: &[Broker], producer: &Producer) -> Result<Vec<Injection>, Box<dyn Error>> {
    let how = format!("delay_enter={}", DELAY.as_micros());
    let begun = futures_util::future::try_join_all(brokers.iter().map(|broker| Injection::begin(broker, SYNCS, &how)));
    // Keep producing until every broker has had a delayed sync. An idle broker does not sync.
    let records = async {
        loop {
            producer.send(record_to(TOPIC)).await?.await?;
        }
    };
    tokio::select! {
        injections = begun => Ok(injections?),
        failed = records => failed,
    }
}

fn record_to(topic: &str) -> Record {
    Record::to(topic).value("audited")
}

/// Measures the latency of each kind of request `ROUNDS` times, and returns the lowest values.
async fn answered(client: &Client, producer: &Producer) -> Result<Answered, Box<dyn Error>> {
    let (admin, never) = (client.admin(), Duration::MAX);
    let mut shortest = Answered { ack: never, lone_ack: never, commit: never, leadership: never };
    for offset in 1..=ROUNDS {
        let begun = Instant::now();
        producer.send(record_to(TOPIC)).await?.await?;
        shortest.ack = shortest.ack.min(begun.elapsed());

        let begun = Instant::now();
        producer.send(record_to(ALONE)).await?.await?;
        shortest.lone_ack = shortest.lone_ack.min(begun.elapsed());

        let offsets = [OffsetCommit {
            topic: TOPIC.to_owned(),
            partition: 0,
            offset: Offset::new(offset),
            metadata: String::new(),
        }];
        let begun = Instant::now();
        admin.commit_group_offsets("auditors", &offsets).await?;
        shortest.commit = shortest.commit.min(begun.elapsed());

        let begun = Instant::now();
        admin.transfer_leadership(TOPIC, 0, None).await?;
        shortest.leadership = shortest.leadership.min(begun.elapsed());
    }
    Ok(shortest)
}
