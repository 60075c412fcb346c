//! Producers, queue members and plain consumers that share one topic and record what they observe.
//!
//! | File | What it does |
//! |---|---|
//! | `workload` | the load, and the configs of the queues |
//! | `producer` | sends records with delays, expiry, priorities and message IDs |
//! | `worker` | members that accept, fail, release, reject, hang, crash and answer late |
//! | `inspection` | records the final state of a queue |
//! | `events` | writes the events of queues |

mod events;
mod inspection;
mod producer;
mod worker;
mod workload;

use std::error::Error;
use std::sync::Arc;

use serde_json::json;
use tidelog_client::{BrokerId, Queue};
use tokio::task::JoinHandle;

pub use self::events::planned_transfer;
use self::events::{content, event};
use self::worker::Worker;
use self::workload::Policy;
pub use self::workload::{Workers, Workload};
use crate::clients::{Clients, TOPIC, name};

/// The running clients that exercise the queues under test.
#[derive(Debug)]
pub struct QueueClients {
    clients: Clients,
    workload: Arc<Workload>,
    queues: Vec<Queue>,
    /// The clients that end when the run is over.
    tasks: Vec<JoinHandle<()>>,
    /// The tasks of one member per queue. These members keep running after the others have stopped, to process the
    /// remaining records.
    finishers: Vec<JoinHandle<()>>,
}

impl QueueClients {
    /// Creates the topic and its queues, and starts a plain consumer, a producer for each partition, and three members
    /// for each queue.
    ///
    /// # Errors
    /// Fails if a queue cannot be created.
    pub async fn start(clients: Clients, workload: Workload) -> Result<Self, Box<dyn Error>> {
        clients.create_topic(workload.partitions, workload.replicas, workload.topic_configs()).await;
        let workload = Arc::new(workload);
        let (mut queues, mut tasks, mut finishers) = (Vec::new(), Vec::new(), Vec::new());
        for policy in Policy::choose(&workload) {
            let queue = policy.create(&clients, &workload).await?;
            let worker = Worker { clients: clients.clone(), workload: Arc::clone(&workload), queue: queue.clone() };
            tasks.extend([worker.clone(), worker.clone()].map(|worker| tokio::spawn(worker.come_and_go())));
            finishers.push(tokio::spawn(worker.stay()));
            queues.push(queue);
        }
        for partition in 0..workload.partitions {
            tasks.push(tokio::spawn(producer::send(clients.clone(), Arc::clone(&workload), partition)));
        }
        tasks.push(tokio::spawn(clients.clone().read(workload.partitions, None)));
        Ok(Self { clients, workload, queues, tasks, finishers })
    }

    /// Waits until a random partition has a leader, and returns that broker.
    pub async fn any_leader(&self) -> BrokerId {
        self.clients.any_leader(self.workload.partitions).await
    }

    /// Transfers the leadership of a random partition. Returns whether that succeeded.
    pub async fn transfer(&self) -> bool {
        let (admin, partition) = (self.clients.client.admin(), fastrand::u32(..self.workload.partitions));
        let transfer = admin.transfer_leadership(TOPIC, partition, None);
        planned_transfer(&self.clients.recorder, partition..partition + 1, transfer).await.is_ok()
    }

    /// Waits until the run is over and the queues are idle. Then writes the final state to the history: the topic's
    /// records, the state of each record, and the dead letters. Also makes each replica the leader in turn, and writes
    /// the counts that it reports.
    ///
    /// # Errors
    /// Fails if a client has panicked, or the cluster does not answer.
    pub async fn finish(self) -> Result<(), Box<dyn Error>> {
        let Self { clients, workload, queues, tasks, finishers } = self;
        for task in tasks {
            task.await?;
        }
        inspection::wait_until_idle(&queues, workload.partitions).await;
        let read = clients.read_to_end(workload.partitions, |record| {
            let value = record.value.as_deref().and_then(|value| str::from_utf8(value).ok()?.parse().ok());
            let (partition, value) = (name(record.partition.get()), value.unwrap_or(u64::MAX));
            let read = json!({ "partition": partition, "value": value, "content": content(record) });
            clients.recorder.note(0, &event("read", read));
        });
        read.await;
        // This call transfers the leaderships. Do it first, so that the record states below come from a leader that has
        // just taken over.
        let descriptions = inspection::describe_under_each_leader(&clients, &queues).await?;
        for queue in &queues {
            inspection::record_states(&clients, queue).await?;
            inspection::record_dead_letters(&clients, queue).await?;
        }
        for description in &descriptions {
            clients.recorder.note(0, description);
        }
        for finisher in finishers {
            finisher.abort();
            finisher.await.or_else(|error| if error.is_cancelled() { Ok(()) } else { Err(error) })?;
        }
        Ok(())
    }
}
