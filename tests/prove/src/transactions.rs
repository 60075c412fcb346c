//! Clients that transfer amounts between accounts, and pass each record of a transfer through two pipelines.
//!
//! Each partition of [`TOPIC`] is an account. A consumer group copies its records to [`OUTPUTS`], and the members of a
//! queue forward them there.
//!
//! | File | What it does |
//! |---|---|
//! | `input` | the work of a transaction in each role |
//! | `producer` | transactions that commit, abort, time out, are fenced or lose their producer |
//! | `inspection` | records committed reads, last stable offsets and the final state |

mod input;
mod inspection;
mod producer;

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use tidelog_client::{BrokerId, NewTopic, Queue, QueueStart};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;

use self::input::Role;
use crate::clients::{COORDINATORS, Clients, TOPIC, rack};
use crate::{Dial, until};

/// The topic to which the pipelines write.
pub const OUTPUTS: &str = "outputs";

/// The consumer group that copies.
const GROUP: &str = "copiers";

/// The queue whose members forward.
const QUEUE: &str = "forwarders";

/// What the clients of transactions do, and in which environment.
#[derive(Clone, Debug)]
pub struct TransactionWorkload {
    /// Number of partitions of [`TOPIC`], at least 2. [`OUTPUTS`] has half as many.
    pub partitions: u32,
    /// Number of replicas of each partition.
    pub replicas: u32,
    /// The configs of both topics. Each record has its own key, so compaction removes only aborted records.
    pub configs: &'static [(&'static str, &'static str)],
    /// The timeout of transactions, of sessions and of locks; at least a second.
    pub timeout: Duration,
    /// Each way in which a producer fails happens once in this many transactions; at least 10.
    pub failure_interval: u32,
    /// The bootstrap addresses, since each producer has its own connections.
    pub addresses: String,
    /// Opens those connections.
    pub dial: Dial,
}

/// The running clients of transactions.
#[derive(Debug)]
pub struct TransactionClients {
    run: Arc<Run>,
    /// The clients that end when the run is over.
    tasks: JoinSet<()>,
    /// The pipelines and readers, which go on until all records are processed.
    finishers: JoinSet<()>,
}

/// What all clients share.
#[derive(Debug)]
struct Run {
    clients: Clients,
    workload: TransactionWorkload,
    queue: Queue,
    /// The number of acknowledged commits in each role.
    commits: watch::Sender<[u32; 3]>,
}

impl TransactionClients {
    /// Creates the topics and the queue. Starts two producers in each role, a reader of the leaders, and a reader of
    /// one broker's replicas.
    ///
    /// # Errors
    /// Fails if a topic or the queue cannot be created.
    pub async fn start(clients: Clients, workload: TransactionWorkload) -> Result<Self, Box<dyn Error>> {
        let TransactionWorkload { partitions, replicas, configs, timeout, .. } = workload;
        clients.create_topic(partitions, replicas, configs).await;
        let outputs = NewTopic::new(OUTPUTS).partitions(partitions / 2).replication_factor(replicas);
        let outputs = configs.iter().fold(outputs, |topic, (key, value)| topic.config(*key, *value));
        clients.client.admin().create_topic(outputs).await?;
        let queue = clients.client.queue(QUEUE).topic(TOPIC).start(QueueStart::Earliest);
        let queue = queue.config("attempts_max", "none").config("backoff_ms", "50").config("backoff_max_ms", "200");
        let queue = queue.config("lock_ms", timeout.as_millis().to_string()).open().await?;
        // The first use creates the coordinators.
        until("a coordinator answers", async || clients.client.producer().transactional("idle").build().await.ok())
            .await;

        let run = Arc::new(Run { clients, workload, queue, commits: watch::Sender::default() });
        let (mut tasks, mut finishers) = (JoinSet::new(), JoinSet::new());
        for rack in [None, Some(rack(fastrand::u32(1..=replicas)))] {
            tasks.spawn(Arc::clone(&run).produce(Role::Transfer));
            finishers.spawn(Arc::clone(&run).produce(Role::Copy));
            finishers.spawn(Arc::clone(&run).produce(Role::Forward));
            finishers.spawn(Arc::clone(&run).follow(rack));
        }
        tasks.spawn(Arc::clone(&run).watch_stable_offsets());
        Ok(Self { run, tasks, finishers })
    }

    /// Transfers the leadership of a random partition about once in each `interval`, until the run is over. If `moves`
    /// is set, every second change moves the partition to random brokers instead.
    pub fn administer(&mut self, interval: Duration, moves: bool) {
        let run = Arc::clone(&self.run);
        self.finishers.spawn(async move {
            while !run.clients.is_over() {
                // A change may fail during faults.
                run.change_partition(moves && fastrand::bool()).await;
                sleep(up_to(2 * interval)).await;
            }
        });
    }

    /// Waits until each role has committed `count` more transactions.
    pub async fn progress(&self, count: u32) {
        let (before, mut commits) = (*self.run.commits.borrow(), self.run.commits.subscribe());
        drop(commits.wait_for(|now| now.iter().zip(before).all(|(now, before)| now - before >= count)).await);
    }

    /// Waits until an account has a leader, and returns that broker.
    pub async fn any_leader(&self) -> BrokerId {
        self.run.clients.any_leader(self.run.workload.partitions).await
    }

    /// Waits until the run is over and the pipelines are idle. Then records the final state.
    ///
    /// # Errors
    /// Fails if a client has panicked, or the cluster does not answer.
    pub async fn finish(mut self) -> Result<(), Box<dyn Error>> {
        while let Some(ended) = self.tasks.join_next().await {
            ended?;
        }
        self.run.record_final_state().await?;
        while let Some(ended) = self.finishers.try_join_next() {
            ended?;
        }
        self.finishers.shutdown().await;
        Ok(())
    }
}

impl Run {
    /// Lists the partitions of both topics.
    fn partitions(&self) -> impl Iterator<Item = (&'static str, u32)> + use<> {
        let count = self.workload.partitions;
        Vec::from_iter((0..count).map(|it| (TOPIC, it)).chain((0..count / 2).map(|it| (OUTPUTS, it)))).into_iter()
    }

    /// Records an event.
    fn note(&self, process: u64, event: &str, mut fields: Value) {
        fields["action"] = "transaction".into();
        fields["event"] = event.into();
        self.clients.recorder.note(process, &fields);
    }

    async fn change_partition(&self, moves: bool) -> Option<()> {
        let (admin, topic) = (self.clients.client.admin(), fastrand::choice([TOPIC, OUTPUTS, COORDINATORS])?);
        let partition = fastrand::choice(admin.describe_topic(topic).await.ok()?.partitions)?.partition.get();
        if !moves {
            return admin.transfer_leadership(topic, partition, None).await.ok().map(drop);
        }
        let mut brokers = Vec::from_iter(admin.describe_cluster().await.ok()?.brokers.iter().map(|it| it.id));
        fastrand::shuffle(&mut brokers);
        admin.assign_replicas(topic, partition, brokers.get(..self.workload.replicas as usize)?).await.ok().map(drop)
    }
}

/// Returns a random duration below `max`.
fn up_to(max: Duration) -> Duration {
    max.mul_f64(fastrand::f64())
}
