//! Producers whose transactions commit, abort and time out, and that vanish or are fenced.

use std::sync::Arc;

use futures_util::future::join;
use serde_json::json;
use tidelog_client::{Client, Partitioning, TransactionalProducer};
use tokio::time::{Instant, sleep, timeout};

use super::input::{Input, Role};
use super::{Run, up_to};
use crate::clients::POLL;
use crate::link::Link;

/// What a producer does after the work of a transaction.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Ending {
    Commit,
    Abort,
    Drop,
    /// Commits at about the time of the timeout.
    CommitLate,
    /// Commits after a successor has taken over the id.
    CommitFenced,
    /// Commits while a successor takes over the id.
    CommitContested,
    /// Loses its connections before or during the commit.
    Vanish,
}

/// One instance of an application, with its own connections.
struct Instance<'a> {
    run: &'a Run,
    id: &'a str,
    link: Link,
    client: Client,
}

impl Run {
    /// Runs one instance after another. Transfers end with the run; the other roles go on without failures.
    pub(super) async fn produce(self: Arc<Self>, role: Role) {
        let mut id = String::new();
        while self.needs(role) {
            // With a new id, only the timeout ends the open transaction of the former instance.
            if id.is_empty() || fastrand::bool() {
                id = format!("{role:?}-{}", self.clients.recorder.next());
            }
            let link = Link::default();
            if let Some(client) = link.client(&self.workload.addresses, self.workload.dial).await {
                Instance { run: &self, id: &id, link, client }.live(role).await;
            }
            sleep(POLL).await;
        }
    }

    fn needs(&self, role: Role) -> bool {
        role != Role::Transfer || !self.clients.is_over()
    }

    fn choose_ending(&self) -> Ending {
        match (fastrand::u32(..self.workload.failure_interval), fastrand::u8(..20)) {
            _ if self.clients.is_over() => Ending::Commit,
            (0, _) => Ending::Vanish,
            (1, ..10) => Ending::CommitLate,
            (2, _) => Ending::CommitFenced,
            (3, _) => Ending::CommitContested,
            (_, 0 | 1) => Ending::Abort,
            (_, 2) => Ending::Drop,
            _ => Ending::Commit,
        }
    }
}

impl Instance<'_> {
    /// Runs transactions until the instance cannot go on.
    async fn live(self, role: Role) -> Option<()> {
        let mut producer = self.init().await?;
        let mut input = Input::open(role, &self.client, self.run.workload.timeout).await?;
        while self.run.needs(role) {
            if self.transact(&mut producer, &mut input).await? {
                self.run.commits.send_modify(|commits| commits[role as usize] += 1);
            } else {
                input.rewind().await;
            }
            // Without a pause, the next transaction races with the end of this one.
            if !self.run.clients.is_over() && fastrand::bool() {
                sleep(up_to(4 * self.run.clients.pause)).await;
            }
        }
        Some(())
    }

    /// Takes over the id. With a short delivery timeout, faults cause failed batches and unknown outcomes.
    async fn init(&self) -> Option<TransactionalProducer> {
        let limit = self.run.workload.timeout;
        let producer = self.client.producer().partitioning(Partitioning::Manual);
        let producer = producer.delivery_timeout(if fastrand::bool() { limit / 2 } else { limit * 4 });
        producer.transactional(self.id).timeout(limit).build().await.ok()
    }

    /// Runs a transaction, and returns whether it is committed; `None` if the instance has to stop.
    async fn transact(&self, producer: &mut TransactionalProducer, input: &mut Input) -> Option<bool> {
        let transaction = producer.begin().await.ok()?;
        let work = input.next(self.run).await;
        let (process, begun) = (work.process, Instant::now());
        let note = |event| self.run.note(process, event, json!({}));
        input.add(work, &transaction).await;
        // A commit takes about as long as the work.
        let (ending, moment) = (self.run.choose_ending(), up_to(begun.elapsed() / 2));
        let mut successor = None;
        match ending {
            Ending::Abort | Ending::Drop => {
                note("aborted");
                if ending == Ending::Abort {
                    transaction.abort().await.ok()?;
                }
                return Some(false);
            }
            Ending::Vanish => {
                let mut commit = Box::pin(transaction.commit());
                if fastrand::bool() {
                    note("committing");
                    drop(timeout(moment, &mut commit).await);
                }
                self.link.cut();
                return None;
            }
            Ending::CommitLate => sleep(self.run.workload.timeout.mul_f64(0.8 + fastrand::f64() / 2.0)).await,
            Ending::CommitFenced => successor = self.init().await.inspect(|_| note("fenced")),
            Ending::Commit | Ending::CommitContested => {}
        }
        note("committing");
        let contest = async {
            if ending == Ending::CommitContested {
                successor = self.init().await;
            }
        };
        let is_committed = match join(transaction.commit(), contest).await.0 {
            Err(error) if error.is_outcome_unknown() => producer.resolve().await.ok()?,
            outcome => outcome.is_ok(),
        };
        note(if is_committed { "committed" } else { "aborted" });
        if let Some(successor) = successor {
            *producer = successor;
        }
        Some(is_committed)
    }
}
