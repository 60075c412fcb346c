//! A topic with a group and a queue, which a mirror copies to another cluster until its promotion.

mod readers;
mod side;
mod writers;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use tidelog_client::{Client, IsolationLevel, MirrorSettings, MirrorState, NewTopic, Position, Promotion, QueueStart};
use tokio::task::JoinSet;
use tokio::time::sleep;

use self::readers::{Backlog, Readers};
use self::side::{Outcome, PARTITIONS, Side};
use super::{Account, Books, Rules, persist};

/// The pause between two checks of the mirror's state.
const WATCH_INTERVAL: Duration = Duration::from_secs(1);

/// How long the source must be idle for a planned promotion.
const IDLE_TIME: Duration = Duration::from_secs(1);

/// The clusters of a mirror.
#[derive(Debug)]
pub struct Direction {
    /// The name of the source's file in the target's `mirror_sources_dir`.
    pub name: &'static str,
    /// A client of the source.
    pub source: Client,
    /// A client of the target.
    pub target: Client,
}

/// A mirror of one topic, with clients on both sides. The mirror, the topic and its queue have the same name.
#[derive(Debug)]
pub struct MirroredAccount {
    source: Side,
    copy: Side,
    readers: Arc<Readers>,
    /// The writers and readers of the source, which outlast a forced promotion.
    source_clients: JoinSet<()>,
    /// These run from the start, so that their first records race with the promotion.
    copy_writers: JoinSet<()>,
    copy_readers: JoinSet<()>,
}

impl MirroredAccount {
    /// Creates the topic and its mirror, and waits until the target has records, the group and the queue.
    ///
    /// # Errors
    /// Fails if that does not happen in time.
    pub async fn open(direction: &Direction, books: &Arc<Books>, name: String) -> Result<Self, String> {
        let source = Side::open(&direction.source, books, &name, name.clone());
        let copy = Side::open(&direction.target, books, &name, format!("{name}-copy"));
        persist(&name, || create_source(&source)).await?;
        let readers = Arc::new(Readers::default());
        let backlog = Some(Backlog::random());
        let mut source_clients = JoinSet::new();
        for partition in 0..PARTITIONS {
            source_clients.spawn(writers::produce(source.clone(), partition, "rust"));
        }
        source_clients.spawn(writers::transact(source.clone()));
        source_clients.spawn(Arc::clone(&readers).consume(source.clone(), Position::Start, backlog));
        source_clients.spawn(Arc::clone(&readers).work(source.clone(), backlog));
        persist(&format!("the group of {name}"), || source.check_committed()).await?;
        persist(&format!("the mirror {name}"), || create_mirror(&copy, direction.name)).await?;
        persist(&format!("the first copy of {name}"), || check_copying(&copy)).await?;

        let mut copy_writers = JoinSet::new();
        for partition in 0..PARTITIONS {
            copy_writers.spawn(writers::produce(copy.clone(), partition, "rust-after-promotion"));
        }
        let mut copy_readers = JoinSet::new();
        copy_readers.spawn(readers::follow(copy.clone()));
        copy_readers.spawn(watch(copy.clone()));
        Ok(Self { source, copy, readers, source_clients, copy_writers, copy_readers })
    }

    /// Returns the account of the source.
    #[must_use]
    pub fn account(&self) -> Account {
        Account { name: self.source.topic.clone(), partitions: PARTITIONS, rules: Rules::TOPIC }
    }

    /// Promotes the mirror, and starts the group and the queue at the target. Returns the end of each partition's copy.
    ///
    /// # Errors
    /// Fails if the promotion is not complete in time.
    pub async fn promote(&mut self, is_forced: bool) -> Result<Vec<u64>, String> {
        if !is_forced {
            self.source_clients.shutdown().await;
        }
        let Side { client, books, topic, .. } = &self.copy;
        books.note(&json!({ "action": "begin_promotion", "account": topic, "is_forced": is_forced }));
        let promotion = Promotion::new(topic).force(is_forced).idle_for(IDLE_TIME);
        let ends = persist(&format!("the promotion of {topic}"), || async {
            let step = client.admin().promote_mirror(&promotion).await?;
            if !step.waiting_for.is_empty() {
                return Err(step.waiting_for.join("; ").into());
            }
            let end =
                |number| step.partitions.iter().find(|it| it.topic == *topic && it.partition == number)?.end_offset;
            Outcome::Ok((0..PARTITIONS).map(end).collect::<Option<Vec<u64>>>().ok_or("an end is not reported")?)
        })
        .await?;
        books.note(&json!({ "action": "end_promotion" }));
        // A group that has lost its offsets starts at the end, and so skips records.
        self.copy_readers.spawn(Arc::clone(&self.readers).consume(self.copy.clone(), Position::End, None));
        self.copy_readers.spawn(Arc::clone(&self.readers).work(self.copy.clone(), None));
        Ok(ends)
    }

    /// Records the contents of both sides, and deletes them. Call it after the promotion, once all faults have healed.
    ///
    /// # Errors
    /// Fails if the copy takes no records, or if a side cannot be read in time.
    pub async fn close(mut self, ends: &[u64]) -> Result<(), String> {
        let Side { client, books, topic, account } = &self.copy;
        for partition in 0..PARTITIONS {
            let produce = || writers::produce_once(&self.copy, partition, "rust-after-promotion");
            persist(&format!("a record for {account}"), produce).await?;
        }
        self.source_clients.shutdown().await;
        self.copy_writers.shutdown().await;
        books.begin_audit(topic);
        let what = format!("the final audit of {topic}");
        let mut partitions = Vec::new();
        let mut ids = BTreeSet::new();
        for (partition, end) in (0..PARTITIONS).zip(ends) {
            let copy = persist(&what, || self.copy.read(partition, IsolationLevel::ReadUncommitted)).await?;
            let source = persist(&what, || self.source.read(partition, IsolationLevel::ReadCommitted)).await?;
            ids.extend(copy.iter().filter_map(|stored| stored["record"].as_u64()));
            partitions.push(json!({ "source": source, "copy": copy, "end": end }));
        }
        persist(&format!("the snoozed jobs of {account}"), || self.copy.wake_jobs()).await?;
        let dead_letters = self.readers.wait_until_processed(&self.copy, &ids).await?;
        self.copy_readers.shutdown().await;
        books.note(&json!({
            "action": "compare", "account": topic, "copy_account": account, "partitions": partitions,
            "dead_letters": dead_letters,
        }));
        persist(&format!("the deletion of the mirror {topic}"), || async {
            let exists = client.admin().list_mirrors().await?.iter().any(|mirror| mirror.name == *topic);
            if exists { client.admin().delete_mirror(topic).await } else { Ok(()) }
        })
        .await?;
        tokio::join!(self.source.delete(), self.copy.delete());
        Ok(())
    }
}

/// Creates the topic and its queue. It can be repeated.
async fn create_source(Side { client, topic, .. }: &Side) -> Outcome {
    let new = NewTopic::new(topic).partitions(PARTITIONS).config("segment_ms", "2000");
    if let Err(error) = client.admin().create_topic(new).await {
        client.admin().describe_topic(topic).await.map_err(|_| error)?;
    }
    let mut queue = client.queue(topic).topic(topic).start(QueueStart::Earliest);
    for (key, value) in Rules::QUEUE.queue_configs() {
        queue = queue.config(key, value);
    }
    queue.open().await?;
    Ok(())
}

/// Creates the mirror. It can be repeated.
async fn create_mirror(Side { client, topic, .. }: &Side, source: &str) -> Outcome {
    let mut settings = MirrorSettings::default();
    settings.source = Some(source.to_owned());
    settings.topics = Some(topic.clone());
    settings.groups = Some(format!("{topic}(-group)?"));
    if let Err(error) = client.admin().create_mirror(topic, settings).await {
        client.admin().describe_mirror(topic).await.map_err(|_| error)?;
    }
    Ok(())
}

/// Checks that each partition has caught up once, and that the target has the queue and the group.
async fn check_copying(copy: &Side) -> Outcome {
    let mirror = copy.client.admin().describe_mirror(&copy.topic).await?;
    let has_queue = mirror.queues.iter().any(|queue| queue.name == copy.topic);
    if !has_queue || mirror.partitions.iter().any(|partition| partition.behind.is_none()) {
        return Err(format!("{mirror:?}").into());
    }
    copy.check_committed().await
}

/// Records the first stop of the mirror, which a forced promotion would hide.
async fn watch(Side { client, books, topic, .. }: Side) {
    loop {
        sleep(WATCH_INTERVAL).await;
        let Ok(mirror) = client.admin().describe_mirror(&topic).await else { continue };
        if let Some(stopped) = mirror.partitions.into_iter().find(|it| it.state == MirrorState::Stopped) {
            let problem = format!("{}/{}: {}", stopped.topic, stopped.partition, stopped.problem.unwrap_or_default());
            books.note(&json!({ "action": "stop_mirror", "account": topic, "problem": problem }));
            return;
        }
    }
}
