//! The library and the test of `docs/develop/rust/testing.md`.

#![allow(unreachable_pub, reason = "the page shows this module as the root of a library")]

use tidelog_client::{Client, ConsumedRecord, Position, Producer, Record};

/// Writes a receipt for each sale, until `shutdown` resolves.
pub async fn run(client: Client, shutdown: impl Future<Output = ()>) -> anyhow::Result<()> {
    let producer = client.producer().build().await?;
    let member = client.consumer().group("receipts").subscribe(["sales"]).start(Position::Start);
    member.worker().run_until(shutdown, |sale| write_receipt(producer.clone(), sale)).await?;
    producer.close().await?;
    Ok(())
}

async fn write_receipt(producer: Producer, sale: ConsumedRecord) -> anyhow::Result<()> {
    let item = String::from_utf8_lossy(sale.value.as_deref().unwrap_or_default());
    producer.send(Record::to("receipts").value(format!("paid: {item}"))).await?.await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use anyhow::Context;
    use tidelog_client::{Client, NewTopic, Position, Record};
    use tidelog_server::TestCluster;
    use tokio::sync::oneshot;
    use tokio::time::timeout;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_sale_gets_its_receipt_while_a_broker_is_down() -> anyhow::Result<()> {
        let mut cluster = TestCluster::start(3).await?;
        let client = Client::connect(cluster.bootstrap()).await?;
        for topic in ["sales", "receipts"] {
            client.admin().create_topic(NewTopic::new(topic).partitions(1)).await?;
        }
        let (stop, stopped) = oneshot::channel();
        let service = tokio::spawn(super::run(client.clone(), async { stopped.await.unwrap_or(()) }));

        cluster.kill(1)?;
        let producer = client.producer().build().await?;
        producer.send(Record::to("sales").value("tea")).await?.await?;
        producer.close().await?;

        let mut receipts = client.consumer().follow("receipts", Position::Start).build().await?;
        let receipt = timeout(Duration::from_secs(60), receipts.next()).await?.context("the consumer has ended")??;
        assert_eq!(receipt.value.as_deref(), Some(b"paid: tea".as_slice()));
        receipts.close().await?;

        stop.send(()).ok();
        service.await??;
        cluster.stop().await?;
        Ok(())
    }
}
