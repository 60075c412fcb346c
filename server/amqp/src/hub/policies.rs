//! Changes policies and virtual hosts.
//!
//! Most options take effect when a broker reads the policy. `reconciler` applies those that need the native queue.

mod reconciler;

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tidelog_raft::metadata::{ClusterVersion, MetadataLimit};
use tokio::time::timeout;

use super::Hub;
use super::virtual_hosts::MayManage;
use crate::topology::entry::{Change, Declared, Entry, Kind, Limit, Route};
use crate::topology::names;
use crate::topology::policy::{Policies, Policy};
use crate::wire::fault::{Code, Result, ensure, fault};

/// How long a change waits for the present dead letters. Those that are stuck may need just this change.
const LETTERS_WAIT: Duration = Duration::from_secs(3);

/// The queues that one change works on at a time.
const QUEUES_MAX: usize = 16;

impl Hub {
    pub(super) fn is_upgraded(&self) -> bool {
        self.metadata.borrow().cluster_version() >= Some(ClusterVersion::FOURTH)
    }

    /// Checks that all brokers of the cluster know a feature.
    pub(crate) fn check_upgraded(&self, feature: &str) -> Result<()> {
        ensure!(
            self.is_upgraded(),
            PreconditionFailed,
            "{feature} needs cluster version 4; run: tidelog cluster upgrade"
        );
        Ok(())
    }

    /// Adds or replaces policies of a virtual host in one step, and waits until its queues follow them.
    pub(crate) async fn put_policies(&self, _: &MayManage, virtual_host: &str, entries: Vec<Entry>) -> Result<()> {
        self.check_upgraded("a policy")?;
        let Limit { count: count_max, plural } = Kind::Policy.limit();
        let mut count = self.topology.read().count(Kind::Policy);
        let mut policies = self.topology.read().policies.clone();
        for entry in &entries {
            let policy = Policy::of(entry)?;
            policy.check_version(self.metadata().cluster_version().map_or(0, ClusterVersion::get))?;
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
        let mut policies = self.topology.read().policies.clone();
        policies.replace(policy, None);
        self.change_policies(&policy.virtual_host, &policies, vec![(policy.id, None)]).await
    }

    /// Puts a queue under the policies of its virtual host, although no declaration has created its topic.
    pub(crate) async fn entrust(&self, _: &MayManage, queue: Arc<Declared>) -> Result<()> {
        self.check_upgraded("a policy")?;
        if !queue.takes_policies() {
            if queue.own_options.next_exchange.is_none() {
                self.check_letter_topic(&queue, true)?;
            }
            self.write(vec![Kind::Governed.on(queue.id)]).await?;
        }
        self.enforce_on(&[queue]).await
    }

    pub(crate) async fn put_virtual_host(&self, _: &MayManage, host: Entry) -> Result<()> {
        self.check_upgraded("creating a virtual host")?;
        self.add(host.named_id(), host, None).await
    }

    /// Removes the exchanges, the policies and the entry of a virtual host.
    pub(crate) async fn remove_virtual_host(&self, _: &MayManage, virtual_host: &str) -> Result<()> {
        let kinds = [Kind::Exchange, Kind::Policy, Kind::VirtualHost];
        let ids = kinds.into_iter().flat_map(|kind| self.entries_in(virtual_host, kind)).map(|it| it.id).collect();
        self.remove(ids).await
    }

    pub(crate) fn entries_in(&self, virtual_host: &str, kind: Kind) -> Vec<Arc<Declared>> {
        self.topology.read().all(kind).filter(|entry| entry.is_in(virtual_host)).cloned().collect()
    }

    /// Stores the changes that lead to `policies`, once every dead letter that they can cause has a topic.
    async fn change_policies(&self, virtual_host: &str, policies: &Policies, changes: Vec<Change>) -> Result<()> {
        let mut lacking = Vec::new();
        let mut rerouted = Vec::new();
        let mut unaffected = HashSet::new();
        for queue in self.entries_in(virtual_host, Kind::Queue) {
            let after = policies.options_for(&queue);
            if after == **queue.options() {
                unaffected.insert(queue.id);
                continue;
            }
            if after.next_exchange.is_some() && self.lacks_letters(&queue) {
                self.check_letter_topic(&queue, queue.is_entrusted())?;
                lacking.push(Arc::clone(&queue));
            }
            if Route::of(&queue.options()).is_some_and(|route| Some(route) != Route::of(&after)) {
                rerouted.push(queue);
            }
        }
        self.attach_all(&lacking).await?;
        self.leave_routes(&rerouted).await?;
        self.write_together(changes).await?;
        // A queue may be newer than the preparation, or left over by an interrupted call.
        let (others, affected): (Vec<_>, Vec<_>) =
            self.entries_in(virtual_host, Kind::Queue).into_iter().partition(|queue| unaffected.contains(&queue.id));
        self.enforce_on(&affected).await?;
        for queue in others {
            self.enforce_or_alert(&queue).await?;
        }
        Ok(())
    }

    /// Gives all queues their dead-letter topics. After a refusal, deletes those that it has created.
    async fn attach_all(&self, queues: &[Arc<Declared>]) -> Result<()> {
        let new: Vec<_> = queues.iter().filter(|it| !self.has_topic(&names::dead_letters(&it.native))).collect();
        let limit = MetadataLimit::Queues;
        ensure!(
            new.is_empty() || limit.check(self.metadata().queues().len() + new.len()).is_ok(),
            PreconditionFailed,
            "the cluster would exceed its limit of {} queues; one with a dead-letter exchange counts twice",
            limit.allowed()
        );
        for queue in queues {
            if let Err(fault) = self.attach_letters(queue).await {
                if fault.code != Code::Unavailable {
                    for queue in new {
                        self.detach_letters(queue).await?;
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
                self.record_route(queue, &queue.options()).await?;
            }
        }
        let routed = async {
            for some in queues.chunks(QUEUES_MAX) {
                let waits: Vec<_> = some.iter().map(|queue| self.await_routing(queue)).collect();
                join_all(waits).await;
            }
        };
        timeout(LETTERS_WAIT, routed).await.ok();
        Ok(())
    }

    async fn enforce_on(&self, queues: &[Arc<Declared>]) -> Result<()> {
        for some in queues.chunks(QUEUES_MAX) {
            let calls: Vec<_> = some.iter().map(|queue| self.enforce_policies(queue)).collect();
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
