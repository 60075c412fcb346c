//! Changes policies and virtual hosts.
//!
//! Most options take effect when a broker reads the policy. `native` applies those that need the native queue.

mod native;

use std::sync::Arc;

use futures_util::future::try_join_all;
use tidelog_raft::metadata::ClusterVersion;

use super::Hub;
use super::virtual_hosts::MayManage;
use crate::topology::entry::{Declared, Entry, Kind};
use crate::topology::policy::Policy;
use crate::wire::fault::{Code, Result, ensure, fault};

impl Hub {
    /// Checks that all brokers of the cluster know a feature.
    pub(crate) fn check_upgraded(&self, feature: &str) -> Result<()> {
        let is_upgraded = self.metadata().cluster_version() >= Some(ClusterVersion::FOURTH);
        ensure!(is_upgraded, PreconditionFailed, "{feature} needs cluster version 4; run: tidelog cluster upgrade");
        Ok(())
    }

    /// Adds or replaces a policy, and waits until its queues follow it.
    pub(crate) async fn put_policy(&self, _: &MayManage, policy: Entry) -> Result<()> {
        self.check_upgraded("a policy")?;
        let mut queues = self.prepare_queues(&policy, Some(Policy::of(&policy)?)).await?;
        self.add(policy.named_id(), policy.clone(), None).await?;
        // A queue may be newer than the preparation, or left over by an interrupted call.
        let follows = |queue: &Arc<Declared>| {
            let options = queue.options();
            let name = if policy.is_operator { &options.operator_policy } else { &options.policy };
            name.as_ref() == Some(&policy.name)
        };
        queues.extend(self.entries_in(&policy.virtual_host, Kind::Queue).into_iter().filter(follows));
        self.enforce_on(&queues).await
    }

    pub(crate) async fn delete_policy(&self, _: &MayManage, policy: &Declared) -> Result<()> {
        let queues = self.prepare_queues(policy, None).await?;
        self.remove(vec![policy.id]).await?;
        self.enforce_on(&queues).await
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

    /// Returns the queues that a change of a policy affects, once it can lose none of their dead letters: the present
    /// ones have taken their route, and later ones have a topic.
    async fn prepare_queues(&self, named: &Entry, new: Option<Policy>) -> Result<Vec<Arc<Declared>>> {
        let mut policies = self.topology.read().policies.clone();
        policies.replace(named, new.map(Arc::new));
        let mut changed = Vec::new();
        let mut rerouted = Vec::new();
        for queue in self.entries_in(&named.virtual_host, Kind::Queue) {
            let before = queue.options();
            let after = policies.options_for(&queue);
            if after == **before {
                continue;
            }
            let has_exchange = after.next_exchange.is_some();
            if has_exchange {
                self.attach_letters(&queue).await?;
            }
            let keeps_route = after.next_exchange == before.next_exchange
                && after.dead_letter_key == before.dead_letter_key
                && after.keeps_letters == before.keeps_letters;
            // Letters that wait for a route cannot be lost.
            if before.next_exchange.is_some() && !keeps_route && !(has_exchange && after.keeps_letters) {
                rerouted.push(Arc::clone(&queue));
            }
            changed.push(queue);
        }
        let waits: Vec<_> = rerouted.iter().map(|queue| self.await_routing(queue)).collect();
        try_join_all(waits).await?;
        Ok(changed)
    }

    async fn enforce_on(&self, queues: &[Arc<Declared>]) -> Result<()> {
        for queue in queues {
            if let Err(fault) = self.enforce_policies(queue).await
                && fault.code != Code::NotFound
            {
                let reason = fault.reason();
                return Err(fault!(Unavailable, "the change is stored, but {queue} does not follow it yet: {reason}"));
            }
        }
        Ok(())
    }
}
