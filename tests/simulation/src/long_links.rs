//! Counts the round trips between brokers that an acknowledgement takes. Time is simulated, so the machine's speed does
//! not matter.

use std::time::Duration;

use futures_util::future::try_join_all;
use tidelog_checker::Status;
use tidelog_client::{Client, NewTopic, Record};
use tokio::time::{Instant, sleep};

use crate::cluster::{AnyError, Cluster, ClusterName, FOUNDERS, Setup};
use crate::network::CLIENTS;
use crate::{PATIENCE, network};

/// It is long, so that the few milliseconds of the simulated disks and of the client's link hardly count.
const ROUND_TRIP: Duration = Duration::from_millis(200);

const MEDIAN_ROUND_TRIPS_MAX: f64 = 1.2;

/// Producers that write single records to one partition, and wait for each acknowledgement.
struct Writes {
    topic: &'static str,
    producers: u32,
    /// The pause between an acknowledgement and the producer's next record.
    pause: Duration,
}

const LOADS: [Writes; 2] = [
    Writes { topic: "busy", producers: 32, pause: Duration::ZERO },
    // The pause is longer than the leader's lease.
    Writes { topic: "rare", producers: 1, pause: Duration::from_secs(2) },
];

const RECORDS_OF_PRODUCER: usize = 9;

pub(crate) fn run(seed: u64) -> Result<Status, AnyError> {
    let mut sim = turmoil::Builder::new()
        .rng_seed(seed)
        .simulation_duration(PATIENCE)
        .max_message_latency(Duration::from_millis(1))
        .tcp_capacity(4096)
        .build();
    let cluster = Cluster::start(&mut sim, Setup::default())?;
    for broker in cluster.brokers() {
        for other in 1..broker {
            sim.set_link_latency(cluster.host(broker), cluster.host(other), ROUND_TRIP / 2);
        }
    }
    sim.client(CLIENTS, check_loads());
    sim.run()?;
    Ok(Status::Valid)
}

async fn check_loads() -> Result<(), AnyError> {
    let client = Client::builder(ClusterName::MAIN.address(1)).connect_by(network::connect).connect().await?;
    for load in &LOADS {
        let topic = NewTopic::new(load.topic).partitions(1).replication_factor(FOUNDERS);
        // The other brokers may still be joining.
        while client.admin().create_topic_if_missing(topic.clone()).await.is_err() {
            sleep(ROUND_TRIP).await;
        }
        let producers = (0..load.producers).map(|number| produce(&client, load, number));
        let mut waits = try_join_all(producers).await?.concat();
        waits.sort();
        let round_trips = waits[waits.len() / 2].div_duration_f64(ROUND_TRIP);
        println!("{} partition: the median acknowledgement takes {round_trips:.2} round trips", load.topic);
        if round_trips > MEDIAN_ROUND_TRIPS_MAX {
            return Err(format!("that is more than {MEDIAN_ROUND_TRIPS_MAX}").into());
        }
    }
    Ok(())
}

/// Returns the wait for each acknowledgement.
async fn produce(client: &Client, load: &Writes, number: u32) -> Result<Vec<Duration>, AnyError> {
    let producer = client.producer().build().await?;
    let mut waits = Vec::new();
    for _ in 0..RECORDS_OF_PRODUCER {
        // Each producer has its own pace, or their records would share a request.
        sleep(load.pause + ROUND_TRIP * number / load.producers).await;
        let begun = Instant::now();
        producer.send(Record::to(load.topic).value("a")).await?.await?;
        waits.push(begun.elapsed());
    }
    Ok(waits)
}
