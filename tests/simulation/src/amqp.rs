//! A run with AMQP publishers that wait for confirms, and consumers that acknowledge, on one queue behind an exchange.
//!
//! Each client connects to a random broker, and to another one when its connection ends. A publisher never repeats a
//! message, so a message that the queue has stored twice is the broker's doing.

mod connection;
mod messages;

use std::collections::BTreeMap;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use tidelog_amqp::wire::field::Short;
use tidelog_amqp::wire::method::Method;
use tidelog_amqp::wire::table::Table;
use tidelog_client::{Client, Position};
use tidelog_prove::{persist, until};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use self::connection::{Connection, Received};
use self::messages::{Messages, number_of};
use crate::cluster::AnyError;
use crate::site::Connected;

const EXCHANGE: &str = "orders";

/// The name of the queue, and so of its topic.
const QUEUE: &str = "packing";

const PUBLISHERS: usize = 2;
const CONSUMERS: usize = 2;

/// The time before the first fault, in which the checker is strict about repeated deliveries.
const CALM: Duration = Duration::from_secs(3);

/// The pause between two bursts of a publisher, in milliseconds.
const PAUSE_MS: std::ops::Range<u64> = 20..500;

/// How many messages of a channel may wait for their confirms.
const UNCONFIRMED_MAX: usize = 16;

/// How long a consumer waits for another message before it acknowledges those that it holds.
const HOLD: Duration = Duration::from_millis(100);

/// The pause before a client connects again.
const RECONNECT_AFTER: Duration = Duration::from_millis(200);

/// How long the consumers may take to empty the queue after the faults. A broker that hangs keeps messages for 30 s.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(50);

/// Runs the clients until the faults are over and the queue is empty.
pub(crate) async fn run(cluster: Connected) -> Result<(), AnyError> {
    let addresses = cluster.addresses.clone();
    let messages = Rc::new(Messages::open(cluster.clients.recorder.clone()));
    let clients = AmqpClients { addresses, messages: Rc::clone(&messages) };
    cluster.wait_for_founders().await;
    persist("the declarations", || clients.declare()).await?;

    let mut publishers = clients.start(PUBLISHERS, AmqpClients::publish);
    let mut consumers = clients.start(CONSUMERS, AmqpClients::consume);
    sleep(CALM).await;
    cluster.start_faults(QUEUE).await;
    cluster.wait_until_over().await;

    let healed = messages.next_number();
    until("a new message is confirmed after the faults", async || messages.has_confirm_after(healed).then_some(()))
        .await;
    publishers.shutdown().await;
    let drained = until("the queue is empty", async || messages.are_acknowledged().then_some(()));
    // The checker reports the messages that remain.
    timeout(DRAIN_TIMEOUT, drained).await.ok();
    consumers.shutdown().await;

    messages.close(&persist("the topic of the queue", || read_topic(&cluster.clients.client)).await?);
    Ok(())
}

#[derive(Clone)]
struct AmqpClients {
    addresses: Vec<String>,
    messages: Rc<Messages>,
}

impl AmqpClients {
    /// Starts `count` clients, each of which runs `session` on one connection after the other.
    fn start(
        &self,
        count: usize,
        session: impl AsyncFn(&Self, Connection) -> io::Result<()> + Copy + 'static,
    ) -> JoinSet<()> {
        let mut tasks = JoinSet::new();
        for _ in 0..count {
            let clients = self.clone();
            tasks.spawn_local(async move {
                loop {
                    if let Ok(connection) = clients.connect().await {
                        // Faults end connections, and the history shows whether that has done harm.
                        session(&clients, connection).await.ok();
                    }
                    sleep(RECONNECT_AFTER).await;
                }
            });
        }
        tasks
    }

    async fn connect(&self) -> io::Result<Connection> {
        Connection::open(self.addresses[fastrand::usize(..self.addresses.len())].clone()).await
    }

    async fn declare(&self) -> io::Result<()> {
        let exchange = Method::ExchangeDeclare {
            name: EXCHANGE.into(),
            kind: "fanout".into(),
            passive: false,
            durable: true,
            auto_delete: false,
            internal: false,
            no_wait: false,
            arguments: Table::default(),
        };
        let queue = Method::QueueDeclare {
            name: QUEUE.into(),
            passive: false,
            durable: true,
            exclusive: false,
            auto_delete: false,
            no_wait: false,
            arguments: Table::default(),
        };
        let binding = Method::QueueBind {
            target: QUEUE.into(),
            source: EXCHANGE.into(),
            key: Short::default(),
            no_wait: false,
            arguments: Table::default(),
        };

        let mut connection = self.connect().await?;
        for method in [exchange, queue, binding] {
            connection.call(&method).await?;
        }
        connection.close().await
    }

    /// Publishes bursts of messages, without waiting for the confirms of the earlier ones.
    async fn publish(&self, mut connection: Connection) -> io::Result<()> {
        connection.call(&Method::ConfirmSelect { no_wait: false }).await?;
        let channel = self.messages.next_number();
        let mut last_tag = 0;
        // The number of each message, by its tag.
        let mut unconfirmed = BTreeMap::new();
        loop {
            for _ in 0..fastrand::usize(1..=4).min(UNCONFIRMED_MAX - unconfirmed.len()) {
                let number = self.messages.publish(channel);
                last_tag += 1;
                unconfirmed.insert(last_tag, number);
                connection.publish(EXCHANGE, number.to_string().as_bytes()).await?;
            }

            let next_burst = Instant::now() + Duration::from_millis(fastrand::u64(PAUSE_MS));
            while let Some(Received { method, .. }) = connection.receive(next_burst).await? {
                let (Method::Ack { tag, multiple } | Method::Nack { tag, multiple, .. }) = method else {
                    panic!("a publisher has received {method:?}");
                };
                assert!(unconfirmed.contains_key(&tag), "no message waits for {method:?}");
                let first = if multiple { 0 } else { tag };
                for (_, number) in unconfirmed.extract_if(first..=tag, |_, _| true) {
                    if matches!(method, Method::Ack { .. }) {
                        self.messages.confirm(number);
                    }
                }
            }
        }
    }

    /// Acknowledges one message or several at once. Now and then it requeues one, or leaves with those that it holds.
    async fn consume(&self, mut connection: Connection) -> io::Result<()> {
        connection
            .call(&Method::Qos { prefetch_size: 0, prefetch_count: fastrand::u16(1..=16), global: false })
            .await?;
        let consume = Method::Consume {
            queue: QUEUE.into(),
            consumer: String::new(),
            no_local: false,
            no_ack: false,
            exclusive: false,
            no_wait: false,
            arguments: Table::default(),
        };
        connection.call(&consume).await?;

        // The number of each unacknowledged message, by its tag.
        let mut held = BTreeMap::new();
        loop {
            let Some(Received { method, body }) = connection.receive(Instant::now() + HOLD).await? else {
                self.acknowledge(&mut connection, &mut held).await?;
                continue;
            };
            let Method::Deliver { tag, redelivered, .. } = method else { panic!("a consumer has received {method:?}") };
            let number = number_of(&body);
            self.messages.deliver(number, redelivered);

            match fastrand::u8(..20) {
                0 => return connection.close().await,
                1 | 2 => connection.send(&Method::Nack { tag, multiple: false, requeue: true }).await?,
                _ => {
                    held.insert(tag, number);
                    if fastrand::bool() {
                        self.acknowledge(&mut connection, &mut held).await?;
                    }
                }
            }
        }
    }

    /// Acknowledges all held messages with one method.
    async fn acknowledge(&self, connection: &mut Connection, held: &mut BTreeMap<u64, u64>) -> io::Result<()> {
        let Some(&tag) = held.keys().next_back() else { return Ok(()) };
        let multiple = held.len() > 1;
        for number in std::mem::take(held).into_values() {
            self.messages.acknowledge(number);
        }
        connection.send(&Method::Ack { tag, multiple }).await
    }
}

/// Returns the numbers of all messages that the queue has stored, in their order.
async fn read_topic(client: &Client) -> Result<Vec<u64>, AnyError> {
    let mut consumer = client.consumer().replay(QUEUE, Position::Start).build().await?;
    let mut numbers = Vec::new();
    while let Some(record) = consumer.next().await.transpose()? {
        numbers.push(number_of(record.value.as_deref().unwrap_or_default()));
    }
    Ok(numbers)
}
