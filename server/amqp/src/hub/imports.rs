//! Begins and ends imports. In between, brokers hold the dead letters whose route may be incomplete.
//!
//! Each file has its own entry, so that two imports that begin at the same moment cannot end each other's hold.

use std::collections::BTreeSet;
use std::sync::Arc;

use tidelog_broker::finding::{AlertRule, Finding};

use super::cluster::Cluster;
use super::declarations::Declarations;
use super::log::TopologyLog;
use super::mirrored::UnboundQueues;
use super::virtual_hosts::MayManage;
use crate::topology::decoded::Decoded;
use crate::topology::entry::{Declared, Kind};
use crate::topology::names;
use crate::wire::fault::{Result, ensure, fault};

const IMPORTING: &str = "they wait for the end of `tidelog amqp import`; if that was interrupted, repeat it";

/// Knows which exchanges and queues wait for the end of an import.
pub(crate) struct Imports {
    cluster: Arc<Cluster>,
    log: Arc<TopologyLog>,
    declarations: Arc<Declarations>,
    unbound: Arc<UnboundQueues>,
}

impl Imports {
    pub(super) fn new(
        cluster: &Arc<Cluster>,
        log: &Arc<TopologyLog>,
        declarations: &Arc<Declarations>,
        unbound: &Arc<UnboundQueues>,
    ) -> Self {
        Self {
            cluster: Arc::clone(cluster),
            log: Arc::clone(log),
            declarations: Arc::clone(declarations),
            unbound: Arc::clone(unbound),
        }
    }

    /// Begins the import of the file with a fingerprint. One that continues or replaces another keeps its beginning.
    pub(crate) async fn begin_import(
        &self,
        _: &MayManage,
        virtual_host: &str,
        fingerprint: &str,
        replaced: &[&str],
    ) -> Result<()> {
        self.log.catch_up().await?;
        let import = Kind::Import.named(virtual_host, fingerprint);
        let id = import.named_id();
        let mut incomplete = self.log.entries_in(virtual_host, Kind::Import);
        let Some(start) = incomplete.iter().map(|it| it.import_start()).min() else {
            return self.declarations.add(id, import, None).await;
        };

        let is_repeated = incomplete.iter().any(|it| it.id == id);
        incomplete.retain(|it| it.id != id);
        if incomplete.is_empty() || is_repeated && replaced.is_empty() {
            return Ok(());
        }
        // The caller has checked the routes only of the imports that it has seen.
        let may_replace = incomplete.iter().all(|it| replaced.contains(&it.name.as_str()));
        ensure!(may_replace, PreconditionFailed, "the import of another file has begun; wait for its end");

        // The new policies can end the hold of a queue before the import ends.
        self.keep_held_letters(virtual_host).await?;
        let import = Decoded::Import { fingerprint, replaced_offset: Some(start) }.in_host(virtual_host);
        self.log.write(vec![(id, Some(import))]).await?;
        self.declarations.remove(incomplete.iter().map(|it| it.id).collect()).await
    }

    /// Returns the import of a file, and fails if it no longer holds letters.
    pub(crate) fn current_import(&self, virtual_host: &str, fingerprint: &str) -> Result<Arc<Declared>> {
        let import = self.log.topology().get(Kind::Import.named(virtual_host, fingerprint).named_id()).cloned();
        import.ok_or_else(|| fault!(PreconditionFailed, "another import has replaced or completed this one"))
    }

    /// Ends an import. Returns why the virtual host still waits for the bindings of promoted queues.
    pub(crate) async fn end_import(
        &self,
        _: &MayManage,
        virtual_host: &str,
        fingerprint: &str,
        skips_unbound: bool,
    ) -> Result<Vec<String>> {
        self.log.catch_up().await?;
        let import = self.current_import(virtual_host, fingerprint)?;
        if import.import_start() != import.offset {
            self.keep_held_letters(virtual_host).await?;
        }
        let reasons = self.unbound.mark_bound(virtual_host, skips_unbound).await?;
        self.declarations.remove(vec![import.id]).await?;
        Ok(reasons)
    }

    /// Ends the imports into a virtual host that is being deleted, whose queues must not wait for their letters.
    pub(crate) async fn abandon_import(&self, _: &MayManage, virtual_host: &str) -> Result<()> {
        for import in self.log.entries_in(virtual_host, Kind::Import) {
            self.declarations.remove(vec![import.id]).await?;
        }
        Ok(())
    }

    /// Checks whether an import may be about to give an exchange a route.
    pub(crate) fn exchange_awaits_import(&self, virtual_host: &str, name: &str) -> bool {
        if self.log.topology().count(Kind::Import) == 0 {
            return false;
        }
        let exchange = self.log.topology().named(Kind::Exchange, virtual_host, name).cloned();
        exchange.is_some_and(|exchange| self.awaits_import(&exchange))
    }

    /// Checks whether an import may be about to complete the route of an exchange or a queue. The one that a
    /// promoted mirror needs can do so for any, and counts before it has begun.
    pub(super) fn awaits_import(&self, entry: &Declared) -> bool {
        self.unbound.awaits_bindings(&entry.virtual_host) || self.log.topology().awaits_import(entry)
    }

    /// Says which import the letters of a queue wait for.
    pub(super) fn awaited_import(&self, queue: &Declared) -> String {
        let is_begun = self.log.topology().import(&queue.virtual_host).is_some();
        self.unbound.missing_bindings(&queue.virtual_host).filter(|_| !is_begun).unwrap_or_else(|| IMPORTING.to_owned())
    }

    /// Returns one finding for all virtual hosts that an import holds, if this broker leads the metadata.
    pub(super) fn findings(&self) -> Vec<Finding> {
        let hosts: BTreeSet<_> =
            self.log.topology().all(Kind::Import).map(|it| format!("'{}'", it.virtual_host)).collect();
        if hosts.is_empty() || !self.cluster.node().metadata.leadership().borrow().is_serving {
            return Vec::new();
        }
        let message = format!(
            "an import into vhost {} is incomplete, so dead letters wait, and new exchanges nack messages without a \
             route; if `tidelog amqp import` has stopped, repeat it",
            Vec::from_iter(hosts).join(", ")
        );
        vec![Finding { rule: AlertRule::QueueDeadLettersStuck, group: None, message }]
    }

    /// Marks the letters that a replaced import has held, because its successor may lack their route.
    async fn keep_held_letters(&self, virtual_host: &str) -> Result<()> {
        let mut queues = self.log.entries_in(virtual_host, Kind::Queue);
        queues.retain(|queue| !queue.exclusive && self.log.topology().awaits_import(queue));
        for queue in queues {
            let letters = self.cluster.native_queue(&names::dead_letters(&queue.native));
            let ends = self.cluster.end_offsets(letters.map(|letters| letters.topic_id)).await?;
            if ends.iter().any(|end| *end > 0) {
                self.log.write(vec![Decoded::Held { ends: &ends }.on(queue.id)]).await?;
            }
        }
        Ok(())
    }
}
