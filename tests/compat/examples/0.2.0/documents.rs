//! The examples of the README, `docs/CLIENT.md`, `docs/QUEUES.md` and the crate's own documentation.

#![forbid(unsafe_code)]

mod readme {
    use tidelog_client::{Client, NewTopic, Position, Record};

    #[tokio::main]
    async fn main() -> Result<(), Box<dyn std::error::Error>> {
        let client = Client::connect("127.0.0.1:7420").await?;
        if let Err(error) = client.admin().create_topic(NewTopic::new("greetings").partitions(3)).await {
            println!("{error}"); // the second run finds the topic
        }

        let producer = client.producer().build().await?;
        let delivery = producer.send(Record::to("greetings").key("k1").value("hello")).await?; // waits for buffer space
        let stored = delivery.await?; // waits for the acknowledgement
        producer.close().await?;
        println!("partition {}, offset {:?}", stored.partition, stored.offset);

        let consumer = client.consumer().group("readers").subscribe(["greetings"]).start(Position::Start);
        let mut consumer = consumer.build().await?;
        if let Some(record) = consumer.next().await.transpose()? {
            println!("{:?}", record.value);
        }
        consumer.close().await?; // commits the offset
        Ok(())
    }
}

mod sending {
    #[allow(unused_imports, reason = "as in the document")]
    use tidelog_client::{Client, Compression, ProduceError, Record};

    async fn example() -> Result<(), Box<dyn std::error::Error>> {
        let client = Client::connect("10.0.0.1:7420,10.0.0.2:7420").await?; // some brokers; it discovers the others
        // One producer serves the whole application. Clones share it.
        let producer = client.producer().compression(Compression::Lz4).build().await?;

        // Waits for buffer space, not for the acknowledgement.
        let delivery = producer.send(Record::to("orders").key("customer-7").value("...")).await?;
        match delivery.await {
            Ok(stored) => println!("partition {}, offset {:?}", stored.partition, stored.offset),
            Err(error) if error.may_be_stored() => println!("outcome unknown: {error}"), // a second send may store it twice
            Err(error) => println!("not stored: {error}"),
        }
        producer.close().await?; // waits for records in flight; dropping the producer does not
        Ok(())
    }
}

mod group {
    use std::time::Duration;

    use tidelog_client::{AutoCommit, Client, Position};

    async fn example(client: Client) -> Result<(), Box<dyn std::error::Error>> {
        let consumer = client.consumer().group("billing").subscribe(["orders"]).start(Position::Start);
        let mut consumer = consumer.auto_commit(AutoCommit::Marked, Duration::from_secs(1)).build().await?;
        while let Some(record) = consumer.next().await.transpose()? {
            // ... do the work ...
            consumer.mark_processed(&record); // the next commit includes it
        }
        consumer.close().await?; // commits, and hands its partitions over at once
        Ok(())
    }
}

mod queues {
    #[tokio::main]
    async fn main() -> Result<(), Box<dyn std::error::Error>> {
        let client = tidelog_client::Client::connect("127.0.0.1:7420").await?;
        let queue = client.queue("emails").topic("orders").open().await?; // created if it does not exist
        let worker = queue.worker().concurrency(16).run(|job| async move {
            println!("mail for {:?}", job.value());
            Ok(()) // accepts the record; an error or a panic retries it
        });
        Ok(worker.await?)
    }
}

mod whole {
    use tidelog_client::{Client, Compression, NewTopic, Position, Record};

    async fn example() -> Result<(), Box<dyn std::error::Error>> {
        let client = Client::connect("127.0.0.1:7420").await?;
        client.admin().create_topic(NewTopic::new("orders").partitions(6)).await?;

        let producer = client.producer().compression(Compression::Lz4).build().await?;
        // `send` waits for room in the buffer. Awaiting the delivery waits for the acknowledgement.
        let delivery = producer.send(Record::to("orders").key("k1").value("...").header("a", "b")).await?;
        let stored = delivery.await?;
        producer.close().await?;

        let partition = stored.partition.get();
        let mut consumer = client.consumer().assign([("orders", partition, Position::Start)]).build().await?;
        while let Some(record) = consumer.next().await.transpose()? {
            println!("{}: {:?}", record.offset, record.value);
        }
        consumer.close().await?;
        Ok(())
    }
}
