//! Chooses the route of a dead letter, and authorizes it.
//!
//! A policy changes the route at once, but its limits last longer: a native queue gets its configs later, and a message
//! keeps its time to live. So a message from before the change takes the former route if the present one has no queue.
//!
//! Like a binding, a dead-letter exchange is authorized when it is declared, and outlasts its author. Only letters whose
//! way the declaration has not fixed within the virtual host need the current rights of the queue's owner.

use std::sync::Arc;

use tidelog_broker::access::Access;
use tidelog_broker::queue_manager::QueueManager as _;
use tidelog_broker::queues::calls::definition::put_queue;
use tidelog_proto::api::v1;
use tidelog_proto::ids::TopicName;
use tokio::time::timeout;

use super::plan;
use crate::errors::PATIENCE;
use crate::hub::cluster::Cluster;
use crate::hub::log::TopologyLog;
use crate::hub::mirrored::UnboundQueues;
use crate::hub::publisher::router::{Router, Targets};
use crate::hub::storage::QueueStorage;
use crate::message::Message;
use crate::message::barred::BarredKeys;
use crate::metrics::Metrics;
use crate::topology::entry::{Declared, Route};
use crate::topology::names;
use crate::wire::fault::{Code, Result, fault};

/// Finds the queues that a dead letter may reach.
pub(crate) struct LetterRouter {
    cluster: Arc<Cluster>,
    log: Arc<TopologyLog>,
    storage: Arc<QueueStorage>,
    unbound: Arc<UnboundQueues>,
    router: Arc<Router>,
    metrics: Arc<Metrics>,
}

/// Returns why the user of a queue may not write to a topic by a route, if that is so. Also takes the virtual host that
/// the topic belongs to, if any.
pub(super) type Barred<'a> = &'a (dyn Fn(&Route, &TopicName, Option<&str>) -> Option<String> + Sync);

pub(super) struct Letter {
    pub(super) message: Message,
    pub(super) reason: &'static str,
    /// The first that leads to a queue counts.
    pub(super) routes: Vec<Route>,
    /// Whether it waits for a queue, and for room in it. Otherwise it is dropped.
    pub(super) is_kept: bool,
}

impl LetterRouter {
    pub(in crate::hub) fn new(
        cluster: &Arc<Cluster>,
        log: &Arc<TopologyLog>,
        storage: &Arc<QueueStorage>,
        unbound: &Arc<UnboundQueues>,
        router: &Arc<Router>,
        metrics: &Arc<Metrics>,
    ) -> Self {
        Self {
            cluster: Arc::clone(cluster),
            log: Arc::clone(log),
            storage: Arc::clone(storage),
            unbound: Arc::clone(unbound),
            router: Arc::clone(router),
            metrics: Arc::clone(metrics),
        }
    }

    /// Returns the message that a letter becomes, and its queues. Fails if it may not reach one of them.
    pub(super) async fn route_letter(
        &self,
        queue: &Declared,
        letter: Letter,
        barred: Barred<'_>,
    ) -> Result<(Message, Targets)> {
        let mut dead = letter.message;
        dead.record_death(&queue.name, letter.reason, self.cluster.now_ms());
        dead.delay_ms = 0;
        // Only a record of another protocol can still have this header.
        dead.set_header("BCC", None);

        for route in &letter.routes {
            let mut message = Message { exchange: route.exchange.clone(), ..dead.clone() };
            if let Some(key) = &route.key {
                message.key = key.clone().into();
                message.set_header("CC", None);
                // Behind a named exchange, another queue may follow this key, which the owner has chosen.
                let host = queue.virtual_host.as_str();
                let is_barred = barred(&Route::default(), &self.storage.topic_of_key(host, key), Some(host)).is_some();
                message.barred_keys = Some(BarredKeys::of(is_barred.then_some(key.as_str())));
            }

            let mut barred_keys = message.barred_keys.take().unwrap_or_default();
            // A message may return to a queue that it has been in.
            barred_keys.remove(&queue.name);
            let targets = self.authorized_targets(queue, route, &mut message, barred).await?;
            if route.is_open()
                && let Some(target) = targets.iter().find(|target| barred_keys.contains(&target.name))
            {
                return Err(fault!(
                    AccessRefused,
                    "a letter may come from a user that may not write topic:{}; see: tidelog queue dlq {}",
                    target.topic(),
                    queue.native
                ));
            }
            message.barred_keys = self.cluster.has_logins().then_some(barred_keys);
            if !targets.is_empty() {
                return Ok((message, targets));
            }
        }
        Ok((dead, Vec::new()))
    }

    /// Checks whether the declaration of a queue has authorized the exchange or the queue that gets its letters.
    pub(super) fn has_fixed_way(&self, queue: &Declared, route: &Route) -> bool {
        let is_owner_deleted = route.is_open()
            && self.storage.native_of(queue).is_some_and(|it| it.owner.as_ref().is_some_and(|owner| owner.is_deleted));
        plan::has_fixed_way(&self.log.topology(), queue, route, is_owner_deleted)
    }

    /// Checks whether the letters of a queue depend on the rights of another user than the caller.
    pub(crate) fn depends_on_other_user(&self, access: &Access, queue: &Declared) -> bool {
        let Some((route, native)) = Route::of(&queue.options()).zip(self.storage.native_of(queue)) else {
            return false;
        };
        let is_other = native
            .owner
            .as_ref()
            .zip(access.identity().user())
            .is_some_and(|(owner, user)| owner.is_deleted || owner.user != *user);
        let key = route.key.as_ref().filter(|_| route.exchange.is_empty());
        let leaves_host = key.is_some_and(|name| self.storage.is_foreign(&queue.virtual_host, name));
        is_other && (leaves_host || !self.has_fixed_way(queue, &route) || !self.storage.is_self_contained(&native))
    }

    /// Makes the caller the owner of a queue.
    pub(crate) async fn take_over(&self, access: &Access, queue: &Declared) -> Result<()> {
        let owner = access.identity().user().map(ToString::to_string);
        let request = v1::PutQueueRequest { name: queue.native.to_string(), owner, ..Default::default() };
        timeout(PATIENCE, Box::pin(put_queue(self.cluster.node(), access, request))).await??;
        Ok(())
    }

    async fn authorized_targets(
        &self,
        queue: &Declared,
        route: &Route,
        message: &mut Message,
        barred: Barred<'_>,
    ) -> Result<Targets> {
        // Neither the author of a policy nor a publisher may borrow the rights of the owner.
        let own = &queue.own_options;
        let is_declared = own.next_exchange.as_ref() == Some(&route.exchange) && own.dead_letter_key == route.key;
        let is_confined = self.cluster.has_logins() && (!is_declared || route.is_open());
        let check = |topic: &TopicName, virtual_host: Option<&str>| {
            let refusal = match virtual_host {
                None if is_confined => Some(format!(
                    "they reach topic:{topic} only through a named exchange, or by x-dead-letter-routing-key"
                )),
                _ => barred(route, topic, virtual_host),
            };
            refusal.map_or(Ok(()), |reason| Err(Code::AccessRefused.because(&reason)))
        };
        let host = queue.virtual_host.as_str();

        let targets = match self.router.route(host, message, &|target| check(target.topic(), None)).await {
            Err(fault) if fault.code == Code::NotFound => {
                self.metrics.unroutable.inc();
                Vec::new()
            }
            routed => routed?,
        };

        if !route.exchange.is_empty() {
            if targets.is_empty()
                && let Some(reason) = self.unbound.missing_bindings(host)
            {
                return Err(fault!(ResourceLocked, "a letter has no route, and {reason}"));
            }
            return check(&names::topic(host, &route.exchange), Some(host)).map(|()| targets);
        }
        for target in targets.iter().filter(|target| !message.would_circle(&target.name)) {
            // The message has been in its own queue already.
            let is_own = target.id == queue.id;
            check(target.topic(), (is_own || target.belongs_to_host()).then_some(host))?;
        }
        Ok(targets)
    }
}

impl Letter {
    pub(super) fn new(message: Message, reason: &'static str, routes: impl IntoIterator<Item = Route>) -> Self {
        let routes: Vec<_> = routes.into_iter().collect();
        Self { message, reason, is_kept: routes.iter().any(|route| route.keeps_letters), routes }
    }
}
