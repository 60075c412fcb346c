//! What the broker logs for errors that Kafka's clients do not explain.

use std::sync::Arc;

use parking_lot::Mutex;
use tidelog_kafka::codec::metadata;
use tracing::field::Field;
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Metadata, Subscriber};

use super::client::{Client, errors, start};

/// Collects the fields of the warnings about Kafka's clients.
#[derive(Clone, Default)]
struct Warnings(Arc<Mutex<String>>);

impl Subscriber for Warnings {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        *metadata.level() == Level::WARN && metadata.target().starts_with("tidelog_kafka")
    }

    fn event(&self, event: &Event<'_>) {
        event
            .record(&mut |field: &Field, value: &dyn std::fmt::Debug| *self.0.lock() += &format!("{field}={value:?} "));
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}

/// The runtime has one thread, because the subscriber applies only to that of the test.
#[tokio::test]
async fn a_topic_that_is_not_created_is_logged_once_with_the_remedy() {
    let ((broker, _dir), warnings) = (start(&[]).await, Warnings::default());
    let (mut client, _subscribed) = (Client::of(&broker).await, tracing::subscriber::set_default(warnings.clone()));
    for (name, allow_auto_topic_creation) in [("described", false), ("first", true), ("second", true)] {
        let topics = Some(vec![metadata::MetadataRequestTopic { name: Some(name.to_owned()), topic_id: [0; 16] }]);
        let request = metadata::Request { topics, allow_auto_topic_creation, ..Default::default() };
        assert_eq!(errors(&client.call(request).await), [3]);
    }
    let logged = warnings.0.lock().clone();
    assert!(logged.contains("topic=\"first\"") && logged.matches("auto_create_topics").count() == 1, "{logged}");
    broker.stop().await.unwrap();
}
