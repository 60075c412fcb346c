//! Shows topics and queues under the names that AMQP clients gave them.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use maud::{Html, html};
use tidelog_client::{Client, IsolationLevel, Offset};
use tidelog_command::views::amqp::tables;
use tidelog_command::views::error::RequestError;
use tidelog_command::views::offsets::Place;
use tidelog_command::views::partitions::offset_at;
use tidelog_proto::queue::DLQ_SUFFIX;
use tidelog_proto::security::AMQP_TOPIC;
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, timeout};

/// How long a page waits for current names before it takes the previous ones.
const WAIT: Duration = Duration::from_millis(500);

/// A read of the names is followed by a pause this many times as long, which bounds their share of the broker's time.
const PAUSE_FACTOR: u32 = 10;

/// The AMQP queues whose native name differs from their own, by native name.
#[derive(Debug, Default)]
pub(super) struct Names(HashMap<String, AmqpName>);

#[derive(Debug)]
struct AmqpName {
    virtual_host: String,
    name: String,
}

/// The names that were read last. Only visitors that may read `__amqp` may see them.
#[derive(Debug, Default)]
pub(super) struct NameCache {
    names: watch::Sender<Arc<Names>>,
    /// Locked while the names are read.
    progress: Arc<Mutex<Progress>>,
}

#[derive(Debug, Default)]
struct Progress {
    /// The end of `__amqp` before the last successful read.
    end: Option<Offset>,
    paused_until: Option<Instant>,
}

impl Names {
    /// Renders the name of a topic or queue. Its native name becomes a tooltip.
    pub(super) fn label(&self, native: &str) -> Html {
        let Some(AmqpName { virtual_host, name }) = self.get(native) else { return html! { (native) } };
        html! {
            span title=(native) {
                (name)
                @if virtual_host != "/" { span.hint { " in " (virtual_host) } }
                @if native.ends_with(DLQ_SUFFIX) { span.hint { " (dead letters)" } }
            }
        }
    }

    pub(super) fn topic_link(&self, topic: &str) -> Html {
        html! { a href={ "/topics/" (topic) } { (self.label(topic)) } }
    }

    pub(super) fn queue_link(&self, queue: &str) -> Html {
        html! { a href={ "/queues/" (queue) } { (self.label(queue)) } }
    }

    /// Renders the heading of the page of a topic or queue.
    pub(super) fn heading(&self, native: &str) -> Html {
        html! {
            h1 { (self.label(native)) }
            @if self.get(native).is_some() {
                p.hint {
                    "Declared by " a href={ "/amqp?name=" (without_suffix(native)) } { "AMQP" }
                    ". Commands and rules call it " code { (native) } "."
                }
            }
        }
    }

    /// Checks whether either name of a topic or queue contains `part`, which is in lower case.
    pub(super) fn contains(&self, native: &str, part: &str) -> bool {
        let has_part = |name: &str| name.to_lowercase().contains(part);
        has_part(native) || self.get(native).is_some_and(|amqp| has_part(&amqp.name))
    }

    fn get(&self, native: &str) -> Option<&AmqpName> {
        self.0.get(without_suffix(native))
    }
}

impl NameCache {
    /// Returns the names, after reading them again if they have changed.
    pub(super) async fn current(&self, client: &Client) -> Arc<Names> {
        if let Ok(mut progress) = Arc::clone(&self.progress).try_lock_owned()
            && progress.paused_until.is_none_or(|until| until <= Instant::now())
        {
            let client = client.clone();
            let names = self.names.clone();
            let reading = tokio::spawn(async move {
                let begun = Instant::now();
                // After a failure, the previous names stay. The page of exchanges reports the cause.
                if let Ok(Some(changed)) = progress.read(&client).await {
                    names.send_replace(Arc::new(changed));
                }
                progress.paused_until = Some(Instant::now() + begun.elapsed() * PAUSE_FACTOR);
            });
            drop(timeout(WAIT, reading).await);
        }
        Arc::clone(&self.names.borrow())
    }
}

impl Progress {
    /// Reads the names; `None` if they have not changed.
    async fn read(&mut self, client: &Client) -> Result<Option<Names>, RequestError> {
        // Unlike a lookup of offsets, this fails at once in a cluster that has never served AMQP.
        client.admin().describe_topic(AMQP_TOPIC).await?;
        let end = offset_at(&client.admin(), (AMQP_TOPIC, 0), Place::End, IsolationLevel::ReadCommitted).await?;
        if self.end == Some(end) {
            return Ok(None);
        }
        let [_, queues, _] = tables(client).await?;
        let mut names = HashMap::new();
        for ([virtual_host, name, native, ..], object) in queues {
            // An exclusive queue is in the memory of a broker, and has no topic.
            if name != native && object["broker"].is_null() {
                names.insert(native, AmqpName { virtual_host, name });
            }
        }
        self.end = Some(end);
        Ok(Some(Names(names)))
    }
}

fn without_suffix(native: &str) -> &str {
    native.strip_suffix(DLQ_SUFFIX).unwrap_or(native)
}
