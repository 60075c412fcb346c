//! Chooses the route of a dead letter, and authorizes it.
//!
//! A policy changes the route at once, but its limits last longer: a native queue gets its configs later, and a message
//! keeps its time to live. So a message from before the change takes the former route if the present one has no queue.

use tidelog_proto::ids::TopicName;

use crate::hub::Hub;
use crate::hub::publisher::Targets;
use crate::message::barred::BarredKeys;
use crate::message::{Message, death};
use crate::topology::arguments::Options;
use crate::topology::entry::{Declared, Entry, Kind, Route};
use crate::topology::names;
use crate::wire::fault::{Code, Result, fault};

/// How long after a change a broker that lags behind may still apply the former limits.
const LAG_MS: i64 = 60_000;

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

impl Letter {
    pub(super) fn new(message: Message, reason: &'static str, routes: impl IntoIterator<Item = Route>) -> Self {
        let routes: Vec<_> = routes.into_iter().collect();
        Self { message, reason, is_kept: routes.iter().any(|route| route.keeps_letters), routes }
    }
}

impl Hub {
    /// Checks whether a stored queue has a route for dead letters, or has had one.
    pub(in crate::hub) fn forwards_letters(&self, queue: &Declared) -> bool {
        queue.options().next_exchange.is_some() || self.topology.read().mark(queue.id, Kind::Route).is_some()
    }

    /// Records the route of the options whose limits the native queue has now.
    pub(in crate::hub) async fn record_route(&self, queue: &Declared, options: &Options) -> Result<()> {
        let route = Route::of(options).map(Box::new);
        let last = self.route_mark(queue);
        if route == last.route {
            return Ok(());
        }
        // A mistyped exchange must not displace the route that older messages still need.
        let is_dead_end = last.route.as_ref().is_some_and(|it| {
            !it.keeps_letters
                && !it.exchange.is_empty()
                && self.topology.read().named(Kind::Exchange, &queue.virtual_host, &it.exchange).is_none()
        });
        let former_route = last.former_route.filter(|_| is_dead_end).or(last.route);
        let mark = Entry { target: queue.id, route, former_route, ..Kind::Route.entry() };
        self.write(vec![(Kind::Route.mark_of(queue.id), Some(mark))]).await
    }

    /// Returns the routes of a message that a stored queue has received at `published_ms`.
    pub(super) fn routes_of(&self, queue: &Declared, reason: &str, published_ms: i64) -> Vec<Route> {
        let mark = self.route_mark(queue);
        let present = Route::of(&queue.options());
        let lag_ms = if reason == death::REJECTED { 0 } else { LAG_MS };
        let former = mark.former_route.filter(|_| published_ms <= mark.time_ms + lag_ms);
        let earlier = mark.route.into_iter().chain(former).map(|route| *route);
        let mut routes: Vec<_> = present.into_iter().chain(earlier).collect();
        routes.dedup();
        routes
    }

    /// Returns the message that a letter becomes, and its queues. Fails if it may not reach one of them.
    pub(super) async fn route_letter(
        &self,
        queue: &Declared,
        letter: Letter,
        barred: Barred<'_>,
    ) -> Result<(Message, Targets)> {
        let mut dead = letter.message;
        dead.record_death(&queue.name, letter.reason, self.now_ms());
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
                let is_barred = barred(&Route::default(), &self.topic_of_key(host, key), Some(host)).is_some();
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
            message.barred_keys = self.has_logins().then_some(barred_keys);
            if !targets.is_empty() {
                return Ok((message, targets));
            }
        }
        Ok((dead, Vec::new()))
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
        let is_confined = self.has_logins() && (!is_declared || route.is_open());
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
        let targets = match self.route(host, message, &|target| check(target.topic(), None)).await {
            Err(fault) if fault.code == Code::NotFound => {
                self.metrics.unroutable.inc();
                Vec::new()
            }
            routed => routed?,
        };
        if !route.exchange.is_empty() {
            if targets.is_empty()
                && let Some(reason) = self.missing_bindings(host)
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

    /// Returns the mark `Route` of a queue, or else one with the route of its declaration.
    fn route_mark(&self, queue: &Declared) -> Entry {
        match self.topology.read().mark(queue.id, Kind::Route) {
            Some(mark) => Entry::clone(mark),
            None => Entry { route: Route::of(&queue.own_options).map(Box::new), ..Kind::Route.entry() },
        }
    }
}
