//! The examples of the README and the manual.

#![forbid(unsafe_code)]
#![allow(unused_imports, unused_must_use, reason = "as in the documents")]

mod readme_1 {
    use tidelog_client::{Client, NewTopic, Position, Record};

    #[tokio::main]
    async fn main() -> Result<(), Box<dyn std::error::Error>> {
        let client = Client::connect("127.0.0.1:7420").await?;
        client.admin().create_topic_if_missing(NewTopic::new("greetings").partitions(3)).await?;

        let producer = client.producer().build().await?;
        let delivery = producer.send(Record::to("greetings").key("k1").value("hello")).await?; // waits for buffer space
        let stored = delivery.await?; // waits for the acknowledgement
        producer.close().await?;
        println!("partition {}, offset {:?}", stored.partition, stored.offset);

        let consumer = client.consumer().group("readers").subscribe(["greetings"]).start(Position::Start);
        let mut consumer = consumer.build().await?;
        if let Some(record) = consumer.next().await.transpose()? {
            println!("{}", String::from_utf8_lossy(&record.value.unwrap_or_default()));
        }
        consumer.close().await?; // commits the record; `close_after_failure` does not
        Ok(())
    }
}

mod client_1 {
    use tidelog_client::{Client, Compression, ProduceError, Record};

    #[tokio::main]
    async fn main() -> Result<(), Box<dyn std::error::Error>> {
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
        producer.close().await?; // waits for records in flight, and fails if dropped deliveries have failed
        Ok(())
    }
}

mod client_2 {
    use std::time::Duration;

    use tidelog_client::{AutoCommit, Client, Position};

    async fn bill(client: Client) -> Result<(), Box<dyn std::error::Error>> {
        let consumer = client.consumer().group("billing").subscribe(["orders"]).start(Position::Start);
        let mut consumer = consumer.auto_commit(AutoCommit::Marked, Duration::from_secs(1)).build().await?;
        while let Some(record) = consumer.next().await.transpose()? {
            // ... do the work ...
            consumer.mark_processed(&record); // the next commit includes it
        }
        consumer.close().await?; // commits and hands its partitions over at once; fails if the commit fails
        Ok(())
    }
}

mod client_3 {
    use tidelog_client::{Client, ConsumedRecord, GroupWorkerError, Position};

    async fn ship_all(
        client: Client,
        shutdown: impl Future<Output = ()>,
    ) -> Result<(), GroupWorkerError<std::io::Error>> {
        let member = client.consumer().group("shipping").subscribe(["orders"]).start(Position::Start);
        member.worker().concurrency(8).run_until(shutdown, ship).await
    }

    async fn ship(order: ConsumedRecord) -> std::io::Result<()> {
        println!("shipping {:?}", order.key);
        Ok(())
    }
}

mod client_4 {
    use std::error::Error;

    use tidelog_client::{ConsumedRecord, Consumer};

    async fn run(
        mut consumer: Consumer,
        work: fn(&ConsumedRecord) -> std::io::Result<()>,
    ) -> Result<(), Box<dyn Error>> {
        while let Some(record) = consumer.next().await.transpose()? {
            if let Err(error) = work(&record) {
                consumer.close_after_failure().await?; // commits the records before this one
                return Err(error.into());
            }
        }
        Ok(consumer.close().await?)
    }
}

mod client_5 {
    use tidelog_client::{Client, NewTopic, Position, Record};

    #[derive(serde::Serialize, serde::Deserialize)]
    struct Order {
        customer: String,
        total: u32,
    }

    #[tokio::main]
    async fn main() -> Result<(), Box<dyn std::error::Error>> {
        let client = Client::connect("127.0.0.1:7420").await?;
        client.admin().create_topic_if_missing(NewTopic::new("typed-orders")).await?;

        let order = Order { customer: "ada".to_owned(), total: 42 };
        let producer = client.producer().build().await?;
        producer.send(Record::to("typed-orders").key_from(&order.customer).json(&order)?).await?;
        producer.close().await?;

        let mut records = client.consumer().replay("typed-orders", Position::Start).build().await?;
        while let Some(record) = records.next().await.transpose()? {
            let order: Order = record.json()?;
            println!("{}: {}", order.customer, order.total);
        }
        Ok(())
    }
}

mod client_6 {
    use std::time::Duration;

    use tidelog_client::{ConsumeError, Consumer};

    async fn tail(mut consumer: Consumer) -> Result<(), ConsumeError> {
        loop {
            match tokio::time::timeout(Duration::from_secs(30), consumer.next()).await {
                Ok(Some(record)) => println!("{:?}", record?.value),
                Ok(None) => return Ok(()),
                Err(_) => println!("{}", consumer.state()), // such as: waiting for the leader of orders/0 and 2 more
            }
        }
    }
}

mod client_7 {
    async fn watch(client: tidelog_client::Client) -> Result<(), tidelog_client::TableError> {
        let prices = client.table("prices").await?; // returns when it has read the topic
        let mut changes = prices.changes(); // before the first read, so that no change is missed
        println!("{:?}, {} cakes", prices.get("tea")?, prices.prefix("cake/")?.len());
        prices.sync().await?; // now it has every record that was acknowledged before this call
        loop {
            let change = changes.next().await?;
            println!("{:?} is now {:?}", change.key, change.value);
        }
    }
}

mod client_8 {
    use tidelog_client::{Client, Credentials, Tls};

    async fn connect() -> Result<Client, Box<dyn std::error::Error>> {
        let client = Client::builder("10.0.0.1:7420,10.0.0.2:7420").tls(Tls::with_ca_file("ca.pem")?);
        Ok(client.credentials(Credentials::token_file("billing.token")).connect().await?)
    }
}

mod client_9 {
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
}

mod connecting_1 {
    use tidelog_client::{Client, Credentials, Position, Record, Tls};

    #[tokio::main]
    async fn main() -> Result<(), Box<dyn std::error::Error>> {
        let client = Client::builder("10.0.0.1:7420,10.0.0.2:7420,10.0.0.3:7420")
            .tls(Tls::with_ca_file("ca.pem")?)
            .credentials(Credentials::token_file("billing.token"))
            .connect()
            .await?;

        let producer = client.producer().build().await?;
        let delivery = producer.send(Record::to("orders").key("ana").value("tea from Rust")).await?;
        delivery.await?; // waits for the acknowledgement
        producer.close().await?;

        let consumer = client.consumer().group("billing").subscribe(["orders"]).start(Position::Start);
        let mut consumer = consumer.build().await?;
        if let Some(record) = consumer.next().await.transpose()? {
            println!("{}", String::from_utf8_lossy(&record.value.unwrap_or_default()));
        }
        consumer.close().await?; // commits the record
        Ok(())
    }
}

mod queues_1 {
    #[tokio::main]
    async fn main() -> Result<(), Box<dyn std::error::Error>> {
        let client = tidelog_client::Client::connect("127.0.0.1:7420").await?;
        let queue = client.queue("emails").topic("orders").open().await?; // created if it does not exist
        let worker = queue.worker().concurrency(16).run(|job| async move {
            println!("mail for {}", std::str::from_utf8(job.value())?);
            Ok(()) // accepts the record; an error or a panic retries it
        });
        Ok(worker.await?)
    }
}

mod transactions_1 {
    use tidelog_client::{Client, Record};

    async fn bill(client: Client) -> Result<(), Box<dyn std::error::Error>> {
        let producer = client.producer().transactional("billing-0").build().await?;
        let worker = client.queue("billing").topic("orders").open().await?.worker().concurrency(8);
        worker
            .transactional(producer)
            .run(|job| async move { Ok([Record::to("invoices").value_from(job.value())]) })
            .await?;
        Ok(())
    }
}

mod transactions_2 {
    use tidelog_client::{Consumer, Record, TransactionalProducer};

    async fn bill(mut orders: Consumer, mut producer: TransactionalProducer) -> Result<(), Box<dyn std::error::Error>> {
        while let Some(order) = orders.next().await.transpose()? {
            let done = async {
                let transaction = producer.begin_with_offsets(&orders).await?;
                transaction.send(Record::to("invoices").value(order.value.unwrap_or_default())).await?;
                transaction.commit().await
            };
            match done.await {
                Err(error) if error.is_retriable() => orders.rewind().await?, // reads the order again
                other => other?,
            }
        }
        Ok(())
    }
}

mod transactions_3 {
    use tidelog_client::{AppendError, Producer, RecordRef, Table};

    async fn reserve(seats: &Table, producer: &Producer) -> Result<bool, Box<dyn std::error::Error>> {
        loop {
            seats.sync().await?;
            let end = seats.position(0)?; // before the read, so that a change in between fails the append
            if seats.get("12A")?.is_some() {
                return Ok(false);
            }
            match producer.append_at("seats", 0, end, &[RecordRef::new().key("12A").value("ada")]).await {
                Ok(_) => return Ok(true),
                Err(AppendError::Mismatch { .. }) => {} // another writer was first: decide again
                Err(error) => return Err(error.into()),
            }
        }
    }
}
