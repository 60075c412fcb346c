//! Finds the queues of a message, and opens them.

use std::sync::Arc;

use tidelog_broker::connections::Attempts;

use crate::hub::declarations::Declarations;
use crate::hub::log::TopologyLog;
use crate::hub::permitted::MayClaim;
use crate::hub::queues::Queues;
use crate::hub::storage::QueueStorage;
use crate::message::Message;
use crate::metrics::Metrics;
use crate::topology::entry::{Declared, Entry, Kind, id_of_key};
use crate::topology::names::REPLY_TO;
use crate::wire::fault::{Result, fault};

/// Routes by the topology in memory, and asks the cluster only if that may be outdated or lacks a queue.
pub(crate) struct Router {
    log: Arc<TopologyLog>,
    declarations: Arc<Declarations>,
    storage: Arc<QueueStorage>,
    queues: Arc<Queues>,
    metrics: Arc<Metrics>,
    /// Publishes to the native name of a queue of another virtual host.
    strays: Attempts,
}

/// The queues of a message.
pub(crate) type Targets = Vec<Arc<Declared>>;

impl Router {
    pub(in crate::hub) fn new(
        log: &Arc<TopologyLog>,
        declarations: &Arc<Declarations>,
        storage: &Arc<QueueStorage>,
        queues: &Arc<Queues>,
        metrics: &Arc<Metrics>,
    ) -> Self {
        Self {
            log: Arc::clone(log),
            declarations: Arc::clone(declarations),
            storage: Arc::clone(storage),
            queues: Arc::clone(queues),
            metrics: Arc::clone(metrics),
            strays: Attempts::default(),
        }
    }

    /// Returns the queues of a message, and removes its header `BCC`.
    pub(crate) async fn route(
        &self,
        virtual_host: &str,
        message: &mut Message,
        may_claim: MayClaim<'_>,
    ) -> Result<Targets> {
        let targets = match self.known_route(virtual_host, message) {
            Some(targets) if !targets.is_empty() && targets.iter().all(|queue| self.storage.is_open(queue)) => targets,
            _ => Box::pin(self.find_route(virtual_host, message, may_claim)).await?,
        };
        message.set_header("BCC", None);
        self.metrics.unroutable.inc_by(targets.is_empty().into());
        Ok(targets)
    }

    fn known_route(&self, virtual_host: &str, message: &mut Message) -> Option<Targets> {
        let topology = self.log.topology();
        if !message.exchange.is_empty() {
            self.log.is_caught_up().then_some(())?;
            let exchange = topology.named(Kind::Exchange, virtual_host, &message.exchange)?;
            let mut targets = topology.route(exchange, message);
            targets.retain(|queue| queue.options().expires_ms.is_none() || !topology.is_dormant(queue));
            return Some(targets);
        }
        let [key] = message.keys()[..] else { return None };
        let queue = topology.named(Kind::Queue, virtual_host, str::from_utf8(key).ok()?)?;
        (queue.options().expires_ms.is_none() || !topology.is_dormant(queue)).then(|| vec![Arc::clone(queue)])
    }

    async fn find_route(&self, virtual_host: &str, message: &mut Message, may_claim: MayClaim<'_>) -> Result<Targets> {
        let named =
            |kind: Kind, name: &str| Entry { virtual_host: virtual_host.into(), name: name.into(), ..kind.entry() };
        let mut targets = Targets::new();
        if message.exchange.is_empty() {
            for key in message.keys() {
                let Ok(name) = str::from_utf8(key) else { continue };
                let queue = match reply_queue(name) {
                    None => self.find_target(&named(Kind::Queue, name), may_claim).await?,
                    found => found,
                };
                targets.extend(queue.filter(|queue| targets.iter().all(|other| other.id != queue.id)));
            }
            return Ok(targets);
        }
        self.log.catch_up().await?;
        let wanted = named(Kind::Exchange, &message.exchange);
        let exchange =
            self.declarations.find_exchange(&wanted).await?.ok_or_else(|| fault!(NotFound, "no {wanted}"))?;
        let routed = self.log.topology().route(&exchange, message);
        for queue in routed {
            targets.extend(self.queues.open(&queue).await?.then_some(queue));
        }
        targets.retain(|queue| !self.log.topology().is_dormant(queue));
        Ok(targets)
    }

    /// Returns the queue that a key of the default exchange names, if it takes messages.
    async fn find_target(&self, wanted: &Entry, may_claim: MayClaim<'_>) -> Result<Option<Arc<Declared>>> {
        let is_dormant = |queue: &Arc<Declared>| self.log.topology().is_dormant(queue);
        if self.log.known(wanted).as_ref().is_some_and(is_dormant) {
            self.log.catch_up().await?;
        }
        let found = self.queues.find_queue(wanted, may_claim).await?;
        if found.is_none()
            && let Some(holder) = self.log.holder(Kind::Queue, wanted.native().as_str())
            && !holder.is_named_like(wanted)
            && let Some(messages) = self.strays.count()
        {
            tracing::warn!(%wanted, %holder, messages, "an unroutable key names a queue of another virtual host");
        }
        Ok(found.filter(|queue| !is_dormant(queue)))
    }
}

/// Returns the queue of a [reply address](super::Publisher::reply_address). It has no entry, and its random ID is the permission.
pub(crate) fn reply_queue(name: &str) -> Option<Arc<Declared>> {
    let (broker, id) = name.strip_prefix(REPLY_TO)?.strip_prefix('.')?.split_once('.')?;
    let entry =
        Entry { name: REPLY_TO.into(), exclusive: true, broker_id: broker.parse().ok()?, ..Kind::Queue.entry() };
    Some(Arc::new(Declared::new(id_of_key(id.as_bytes())?, entry)))
}
