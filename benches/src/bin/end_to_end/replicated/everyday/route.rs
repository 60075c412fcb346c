//! The clients that generate loads, and the topics and exchanges through which they send.

use tidelog_benches::Outcome;

use super::keyed_topic::KeyedTopic;
use super::load::{Load, RECORDS_MAX};
use crate::replicated::driver::Driver;
use crate::replicated::figures::Pass;

/// A client that generates a load.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Generator {
    /// The client crate, in this process.
    Own,
    /// Kafka's Java client.
    Kafka,
    /// RabbitMQ's Java client.
    Amqp,
}

/// A new topic or exchange, whose consumers have received a first record from each partition or queue.
pub(super) enum Route<'a> {
    Own(Box<KeyedTopic>),
    Java(&'a mut Driver),
}

impl Generator {
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Own => "own client",
            Self::Kafka => "Kafka's client",
            Self::Amqp => "AMQP",
        }
    }

    /// Creates a route with `width` partitions or queues. Only the Java clients need the driver.
    pub(super) fn open<'a>(self, bootstrap: &str, width: u32, driver: Option<&'a mut Driver>) -> Outcome<Route<'a>> {
        let client = match self {
            Self::Own => return Ok(Route::Own(Box::new(KeyedTopic::open(bootstrap, width)?))),
            Self::Kafka => "Kafka",
            Self::Amqp => "AMQP",
        };
        let driver = driver.ok_or("the Java driver is not running")?;
        driver.ask(&format!("open {client} {bootstrap} {width}"))?;
        Ok(Route::Java(driver))
    }
}

impl Route<'_> {
    /// Sends the load, and waits until the consumers have received all of it.
    pub(super) fn run(&mut self, load: Load) -> Outcome<Pass> {
        match self {
            Self::Own(topic) => topic.run(load),
            Self::Java(driver) => {
                let rate = load.rate.records_per_second().unwrap_or(0);
                driver.run(format!("{rate} {} {RECORDS_MAX}", load.seconds))
            }
        }
    }

    /// Deletes the topic or the queues.
    pub(super) fn close(self) -> Outcome<()> {
        match self {
            Self::Own(topic) => topic.close(),
            Self::Java(driver) => driver.ask("close").map(drop),
        }
    }
}
