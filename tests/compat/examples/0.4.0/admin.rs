//! Creates a topic, changes a config, and shows the topic and the cluster: `admin orders [HOST:PORT]`.

#![forbid(unsafe_code)]

use std::error::Error;

use tidelog_client::{Client, ConfigChange, NewTopic};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut arguments = std::env::args().skip(1);
    let topic = arguments.next().ok_or("usage: admin TOPIC [HOST:PORT]")?;
    let address = arguments.next().unwrap_or_else(|| "127.0.0.1:7420".to_owned());
    let client = Client::connect(&address).await?;
    let admin = client.admin();

    admin.create_topic(NewTopic::new(&topic).partitions(3).config("retention_ms", "86400000")).await?;
    let shorter = ConfigChange::Set { key: "retention_ms".to_owned(), value: "3600000".to_owned() };
    admin.alter_topic_configs(&topic, [shorter]).await?;

    let described = admin.describe_topic(&topic).await?;
    for partition in &described.partitions {
        let leader = partition.leader.map_or("none".to_owned(), |leader| format!("broker {leader}"));
        let replicas = partition.replicas.len();
        println!("{topic}/{}: leader {leader}, {replicas} replicas", partition.partition);
    }
    for broker in admin.describe_cluster().await?.brokers {
        println!("broker {} at {}", broker.id, broker.address);
    }
    Ok(())
}
