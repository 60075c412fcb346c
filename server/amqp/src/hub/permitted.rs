//! The changes of the topology that a connection may ask for. Each takes the proof of its authorization.

use std::sync::Arc;

use tidelog_broker::access::permission::{AlterGroup, AlterTopic, CreateTopic, DeleteTopic, ReadTopic, WriteTopic};
use tidelog_broker::access::permit::Permit;
use tidelog_broker::removal::Removal;

use super::Hub;
use crate::session::Session;
use crate::topology::entry::{Declared, Entry, Id, new_id};
use crate::wire::fault::Result;

/// The result of a channel's `may_create`. Which permits a new queue needs depends on its arguments.
pub(crate) struct MayCreate;

/// Proves that the caller may alter the target of a binding, read its source, and write to its target.
pub(crate) type MayBind = (MayAlter, Permit<ReadTopic>, Permit<WriteTopic>);

/// Authorizes the first use of a native queue. That use takes the queue from all other virtual hosts.
pub(crate) type MayClaim<'a> = &'a (dyn Fn(&Declared) -> Result<()> + Sync);

/// Proves that the caller may change the bindings to a queue or an exchange.
pub(crate) struct MayAlter(());

impl From<Permit<AlterGroup>> for MayAlter {
    fn from(_: Permit<AlterGroup>) -> Self {
        Self(())
    }
}

impl From<Permit<AlterTopic>> for MayAlter {
    fn from(_: Permit<AlterTopic>) -> Self {
        Self(())
    }
}

impl Hub {
    pub(crate) async fn declare_exchange(&self, _: &Permit<CreateTopic>, exchange: Entry) -> Result<()> {
        self.claim(new_id(), exchange, None).await
    }

    pub(crate) async fn delete_exchange(&self, _: &Permit<DeleteTopic>, exchange: &Declared) -> Result<()> {
        self.remove(vec![exchange.id]).await
    }

    pub(crate) async fn declare_queue(&self, _: &MayCreate, session: &Arc<Session>, queue: Entry) -> Result<()> {
        let in_memory = queue.exclusive.then(|| self.open_exclusive(session, queue.clone()));
        let id = in_memory.map_or_else(new_id, |queue| queue.declared.id);
        self.claim(id, queue, None).await.inspect_err(|_| self.close_exclusive(id))
    }

    /// Removes the entry whose place a new queue takes.
    pub(crate) async fn remove_predecessor(&self, _: &MayCreate, id: Id) -> Result<()> {
        self.remove(vec![id]).await
    }

    /// Removes an exclusive queue whose broker is down.
    pub(crate) async fn remove_lost_queue(&self, _: &Permit<AlterGroup>, queue: &Declared) -> Result<()> {
        self.remove(vec![queue.id]).await?;
        self.count(Removal::AmqpQueueLost, 1);
        Ok(())
    }

    /// Removes what a connection has created for its own use. That needs no permit.
    pub(crate) async fn remove_own(&self, ids: Vec<Id>) -> Result<()> {
        self.remove(ids).await
    }

    pub(crate) async fn bind(
        &self,
        _: MayBind,
        source: Arc<Declared>,
        target: Arc<Declared>,
        binding: Entry,
    ) -> Result<()> {
        self.write_binding(source, target, binding).await
    }

    pub(crate) async fn unbind(&self, _: MayAlter, binding: &Entry) -> Result<()> {
        self.remove(vec![binding.binding_id()]).await
    }
}
