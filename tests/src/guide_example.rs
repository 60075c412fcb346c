//! The `TestCluster` example from `docs/reference/rust-client.md`. It is here because the client crate cannot compile it.

#[tokio::test(flavor = "multi_thread")]
async fn orders_survive_a_broker() -> Result<(), Box<dyn std::error::Error>> {
    let mut cluster = tidelog_server::TestCluster::start(3).await?;
    let client = tidelog_client::Client::connect(&cluster.bootstrap()).await?;
    client.admin().create_topic(tidelog_client::NewTopic::new("orders")).await?;
    cluster.kill(1)?;
    let producer = client.producer().build().await?;
    producer.send(tidelog_client::Record::to("orders").value("one")).await?.await?;
    producer.close().await?;
    cluster.stop().await?;
    Ok(())
}

#[test]
fn the_guide_shows_this_example() {
    let example = include_str!("guide_example.rs").split("\n\n").nth(1).expect("the example is above");
    assert!(
        include_str!("../../docs/reference/rust-client.md").contains(example),
        "docs/reference/rust-client.md shows another example"
    );
}
