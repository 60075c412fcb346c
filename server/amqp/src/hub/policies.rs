//! Changes policies.
//!
//! Most options take effect when a broker reads the policy. `reconciler` applies those that need the native queue.

mod plan;
pub(super) mod reconciler;

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tidelog_raft::metadata::MetadataLimit;
use tokio::time::timeout;

use self::reconciler::PolicyReconciler;
use super::cluster::Cluster;
use super::log::TopologyLog;
use super::storage::backlog::Backlog;
use super::virtual_hosts::MayManage;
use crate::topology::entry::{Change, Declared, Entry, Kind, Limit, Route};
use crate::topology::names;
use crate::topology::policy::{Policies, Policy};
use crate::wire::fault::{Code, Result, ensure, fault};

/// How long a change waits for the present dead letters. Those that are stuck may need just this change.
const LETTERS_WAIT: Duration = Duration::from_secs(3);

/// The queues that one change works on at a time.
const QUEUES_MAX: usize = 16;

/// Stores the policies of operators, in an order of steps that loses no dead letter.
pub(crate) struct PolicyEditor {
    cluster: Arc<Cluster>,
    log: Arc<TopologyLog>,
    backlog: Arc<Backlog>,
    reconciler: Arc<PolicyReconciler>,
}

impl PolicyEditor {
    pub(super) fn new(
        cluster: &Arc<Cluster>,
        log: &Arc<TopologyLog>,
        backlog: &Arc<Backlog>,
        reconciler: &Arc<PolicyReconciler>,
    ) -> Self {
        Self {
            cluster: Arc::clone(cluster),
            log: Arc::clone(log),
            backlog: Arc::clone(backlog),
            reconciler: Arc::clone(reconciler),
        }
    }

    /// Adds or replaces policies of a virtual host in one step, and waits until its queues follow them.
    pub(crate) async fn put_policies(&self, _: &MayManage, virtual_host: &str, entries: Vec<Entry>) -> Result<()> {
        let Limit { count: count_max, plural } = Kind::Policy.limit();
        let mut count = self.log.topology().count(Kind::Policy);
        let mut policies = self.log.topology().policies.clone();
        for entry in &entries {
            let policy = Policy::of(entry)?;
            if policies.replace(entry, Some(Arc::new(policy))).is_none() {
                count += 1;
                ensure!(
                    count <= count_max,
                    PreconditionFailed,
                    "the cluster has reached its limit of {count_max} {plural}"
                );
            }
        }
        let changes = entries.into_iter().map(|entry| (entry.named_id(), Some(entry))).collect();
        self.change_policies(virtual_host, &policies, changes).await
    }

    pub(crate) async fn delete_policy(&self, _: &MayManage, policy: &Declared) -> Result<()> {
        let mut policies = self.log.topology().policies.clone();
        policies.replace(policy, None);
        self.change_policies(&policy.virtual_host, &policies, vec![(policy.id, None)]).await
    }

    /// Puts a queue under the policies of its virtual host, although no declaration has created its topic.
    pub(crate) async fn entrust(&self, _: &MayManage, queue: Arc<Declared>) -> Result<()> {
        if !queue.takes_policies() {
            if queue.own_options.next_exchange.is_none() {
                self.reconciler.check_letter_topic(&queue, true)?;
            }
            self.log.write(vec![Kind::Governed.on(queue.id)]).await?;
        }
        self.enforce_on(&[queue]).await
    }

    /// Stores the changes that lead to `policies`, once every dead letter that they can cause has a topic.
    async fn change_policies(&self, virtual_host: &str, policies: &Policies, changes: Vec<Change>) -> Result<()> {
        let mut lacking = Vec::new();
        let mut rerouted = Vec::new();
        let mut unaffected = HashSet::new();
        for queue in self.log.entries_in(virtual_host, Kind::Queue) {
            let after = policies.options_for(&queue);
            if after == **queue.options() {
                unaffected.insert(queue.id);
                continue;
            }
            if after.next_exchange.is_some() && self.reconciler.lacks_letters(&queue) {
                self.reconciler.check_letter_topic(&queue, queue.is_entrusted())?;
                lacking.push(Arc::clone(&queue));
            }
            if Route::of(&queue.options()).is_some_and(|route| Some(route) != Route::of(&after)) {
                rerouted.push(queue);
            }
        }

        self.attach_all(&lacking).await?;
        self.leave_routes(&rerouted).await?;
        self.log.write_together(changes).await?;

        // A queue may be newer than the preparation, or left over by an interrupted call.
        let (others, affected): (Vec<_>, Vec<_>) = self
            .log
            .entries_in(virtual_host, Kind::Queue)
            .into_iter()
            .partition(|queue| unaffected.contains(&queue.id));
        self.enforce_on(&affected).await?;
        for queue in others {
            self.reconciler.enforce_or_alert(&queue).await?;
        }
        Ok(())
    }

    /// Gives all queues their dead-letter topics. After a refusal, deletes those that it has created.
    async fn attach_all(&self, queues: &[Arc<Declared>]) -> Result<()> {
        let new: Vec<_> =
            queues.iter().filter(|it| !self.cluster.has_topic(&names::dead_letters(&it.native))).collect();
        let limit = MetadataLimit::Queues;
        ensure!(
            new.is_empty() || limit.check(self.cluster.metadata().queues().len() + new.len()).is_ok(),
            PreconditionFailed,
            "the cluster would exceed its limit of {} queues; one with a dead-letter exchange counts twice",
            limit.allowed()
        );
        for queue in queues {
            if let Err(fault) = self.reconciler.attach_letters(queue).await {
                if fault.code != Code::Unavailable {
                    for queue in new {
                        self.reconciler.detach_letters(queue).await?;
                    }
                }
                return Err(fault);
            }
        }
        Ok(())
    }

    /// Records the routes that a change replaces, and gives the present letters some time to take them.
    async fn leave_routes(&self, queues: &[Arc<Declared>]) -> Result<()> {
        for queue in queues {
            if !queue.exclusive {
                self.reconciler.record_route(queue, &queue.options()).await?;
            }
        }
        let routed = async {
            for some in queues.chunks(QUEUES_MAX) {
                let waits: Vec<_> = some.iter().map(|queue| self.backlog.await_routing(queue)).collect();
                join_all(waits).await;
            }
        };
        timeout(LETTERS_WAIT, routed).await.ok();
        Ok(())
    }

    async fn enforce_on(&self, queues: &[Arc<Declared>]) -> Result<()> {
        for some in queues.chunks(QUEUES_MAX) {
            let calls: Vec<_> = some.iter().map(|queue| self.reconciler.enforce_policies(queue)).collect();
            for (result, queue) in join_all(calls).await.into_iter().zip(some) {
                if let Some(fault) = result.err().filter(|fault| fault.code != Code::NotFound) {
                    let reason = fault.reason();
                    return Err(fault!(
                        Unavailable,
                        "the change is stored, but {queue} does not follow it yet: {reason}"
                    ));
                }
            }
        }
        Ok(())
    }
}
