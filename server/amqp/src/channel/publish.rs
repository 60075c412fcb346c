//! `basic.publish`: checks a message, and routes it.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;

use tidelog_broker::access::permission::WriteTopic;
use tidelog_broker::access::permit::Permit;
use tidelog_proto::ids::TopicName;
use tidelog_proto::security::{Operation, Resource};
use tokio::time::sleep;

use super::Channel;
use super::confirms::CHECK_INTERVAL;
use super::stall::Stall;
use crate::hub::log;
use crate::hub::publisher::copy::{Destination, Outcome, Sending};
use crate::hub::publisher::router::{Targets, reply_queue};
use crate::message::barred::BarredKeys;
use crate::message::{Message, expiration_ms};
use crate::session::Blocked;
use crate::session::meter::Charge;
use crate::session::rights::on_topic;
use crate::topology::arguments::Overflow;
use crate::topology::entry::{Declared, Kind, Route};
use crate::topology::names::{self, REPLY_TO};
use crate::wire::fault::{Code, Result, ensure, fault};
use crate::wire::field::Short;
use crate::wire::method::Method;
use crate::wire::properties::Property;

/// The most keys in `CC` and `BCC`. Each is routed on its own.
const COPIES_MAX: usize = 1000;

/// With this many bytes in flight, a channel waits before its next copy. A fanout multiplies what the client has sent.
const COPIES_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// The memory of a channel that waits for bindings after its connection has ended, without its messages.
const ORPHAN_BYTES: usize = 16 * 1024;

/// Once pending messages take this multiple of `in_flight_bytes_max`, a waiting channel whose connection has ended
/// drops its messages.
const ORPHAN_FACTOR: u64 = 4;

/// Why publishers wait after a promotion.
const UNBOUND: &str = "the queues of a promoted mirror lack their bindings; see: tidelog cluster health";

impl Channel {
    pub(super) async fn publish(&mut self, mut message: Message, is_mandatory: bool, charge: Charge) -> Result<()> {
        self.hub.metrics.published.inc();
        self.check_properties(&mut message)?;
        self.authorize_names(&message)?;

        let is_confirmed = self.confirms.last_tag.is_some() || self.transaction.is_some();
        if is_confirmed && !self.hub.log.is_caught_up() {
            Box::pin(self.await_topology()).await?;
        }
        if !message.exchange.is_empty() && self.hub.unbound.awaits_bindings(&self.session.virtual_host) {
            Box::pin(self.await_bindings(is_confirmed)).await?;
        }

        // Checked before and after the routing, because the import may end in between.
        let was_importing = self.hub.imports.exchange_awaits_import(&self.session.virtual_host, &message.exchange);
        let rights = &self.session.rights;
        let may_claim =
            |queue: &Declared| on_topic::<WriteTopic>(&rights.access("basic.publish"), queue.topic()).map(drop);
        let targets = self.hub.router.route(&self.session.virtual_host, &mut message, &may_claim).await?;
        let destinations = self.authorize(&message, &targets)?;
        message.barred_keys = self.hub.cluster.has_logins().then(|| self.barred_keys(&message, &targets));

        let is_early = targets.is_empty()
            && !is_mandatory
            && (was_importing
                || self.hub.imports.exchange_awaits_import(&self.session.virtual_host, &message.exchange));
        let is_dropped = targets.is_empty() && !is_mandatory && !message.exchange.is_empty();
        let unbound = is_dropped.then(|| self.hub.unbound.missing_bindings(&self.session.virtual_host)).flatten();
        for queue in &targets {
            self.hub.publisher.check_size(queue, &message)?;
            if queue.own_options.has_two_priorities() && Message::is_urgent(&message.properties()) {
                Box::pin(self.hub.reconciler.enable_priorities(queue)).await?;
            }
        }

        match &mut self.transaction {
            Some(_) if is_early => Err(fault!(PreconditionFailed, "an import has not bound the exchange yet")),
            Some(_) if let Some(reason) = &unbound => Err(fault!(ResourceLocked, "{reason}")),
            Some(_) if targets.is_empty() && !is_mandatory => Ok(()),
            Some(transaction) => transaction.add(&self.session, message, targets, is_mandatory),
            None => {
                if targets.is_empty() && is_mandatory {
                    self.return_unroutable(&message);
                }
                if let Some(reason) = &unbound {
                    self.hub.unbound.log_unbound(&message.exchange, reason);
                }
                if is_early || unbound.is_some() {
                    self.confirms.add_copy(Sending::Ended(Outcome::Refused));
                }
                self.send_copies(&message, &destinations, charge).await
            }
        }
    }

    /// Waits until this broker knows which queues were deleted or replaced while it was paused or cut off.
    pub(super) async fn await_topology(&mut self) -> Result<()> {
        let hub = Arc::clone(&self.hub);
        let mut caught_up = pin!(hub.log.catch_up());
        let mut stall = Stall::default();
        let has_confirms = self.confirms.last_tag.is_some();
        loop {
            tokio::select! {
                biased;
                result = &mut caught_up => return result,
                // Earlier messages are confirmed meanwhile.
                Err(fault) = poll_fn(|context| self.poll_confirms(context)) => return Err(fault),
                () = sleep(CHECK_INTERVAL) => {}
            }
            stall.check_topic(&hub, &self.session, &log::name(), &"the list of queues", has_confirms);
            if let Some(fault) = self.session.failure.get() {
                return Err(fault.clone());
            }
        }
    }

    /// Blocks the connection until the queues of promoted mirrors have their bindings.
    async fn await_bindings(&mut self, is_confirmed: bool) -> Result<()> {
        let _blocked = Blocked::new(&self.session, &self.hub.metrics.blocked_connections, UNBOUND);
        let _gives_way = self.session.rights.origin.socket.as_ref().map(|socket| Arc::clone(&socket.waiting_requests));
        let mut orphaned = None;
        while self.hub.unbound.awaits_bindings(&self.session.virtual_host) {
            self.hub.unbound.report_waiting(&self.session.virtual_host);
            let mut end = self.hub.cluster.protocol().stopping.borrow().then_some("the broker stops");
            if self.session.is_closing() {
                // A publisher without confirms would not publish again, so its messages keep waiting after the
                // connection has ended. They are charged to the memory, because the limit of connections no longer
                // bounds them.
                ensure!(!is_confirmed, ConnectionForced, "a message was not stored, because {UNBOUND}");
                orphaned.get_or_insert_with(|| self.session.pending.charge(ORPHAN_BYTES));
                let total_max = ORPHAN_FACTOR * u64::from(self.hub.cluster.node().config.in_flight_bytes_max);
                end = end.or(self.session.pending.exceeds(0, u64::MAX, total_max).then_some("they fill the memory"));
            }
            if let Some(reason) = end {
                self.drop_reason = (!is_confirmed).then_some(reason);
                return Err(fault!(ConnectionForced, "a message was not stored, because {UNBOUND}"));
            }
            tokio::select! {
                // Earlier messages are confirmed meanwhile.
                Err(fault) = poll_fn(|context| self.poll_confirms(context)) => return Err(fault),
                () = sleep(CHECK_INTERVAL) => {}
            }
            self.check_rights()?;
        }
        Ok(())
    }

    pub(super) async fn send_copies(
        &mut self,
        message: &Message,
        destinations: &[Destination],
        mut charge: Charge,
    ) -> Result<()> {
        for (earlier, to) in destinations.iter().enumerate() {
            let queue = &to.queue;
            if earlier > 0 && !queue.exclusive {
                if self.session.pending.exceeds(u64::MAX, COPIES_BYTES_MAX, 0) {
                    poll_fn(|context| self.poll_confirms(context)).await?;
                    charge = self.session.pending.charge(message.bytes());
                }
                charge.add(message.bytes());
            }
            let has_room = !queue.options().overflow.rejects() || Box::pin(self.has_room(queue, message)).await?;
            if !has_room && queue.options().overflow == Overflow::RejectAsDeadLetter {
                Box::pin(self.hub.letter_publisher.forward_refused(queue, message)).await;
            }
            let copy = if has_room { self.hub.publisher.send(to, message) } else { Sending::Ended(Outcome::Refused) };
            self.confirms.add_copy(copy);
        }
        self.confirms.end_message(charge);
        Ok(())
    }

    /// Checks that a queue has room for a message. Messages in flight may be counted twice, so before it refuses, it
    /// waits for those of this channel and counts again.
    pub(super) async fn has_room(&mut self, queue: &Arc<Declared>, message: &Message) -> Result<bool> {
        if self.hub.publisher.has_room(queue, message).await? {
            return Ok(true);
        }
        poll_fn(|context| self.poll_confirms(context)).await?;
        self.hub.publisher.has_room(queue, message).await
    }

    pub(super) fn return_unroutable(&self, message: &Message) {
        let exchange = message.exchange.clone();
        let key = Short(message.key.clone());
        let method = Method::Return { code: 312, text: "NO_ROUTE".to_owned(), exchange, key };
        self.session.outbox.send(self.number, &method, Some(message));
    }

    /// Checks that the user may write to the exchange, or through the default exchange to each queue.
    pub(super) fn authorize(&mut self, message: &Message, targets: &Targets) -> Result<Vec<Destination>> {
        if !message.exchange.is_empty() {
            self.authorize_dead_letter(message, targets)?;
            let permit = self.check_write(&names::native(&self.session.virtual_host, &message.exchange), true)?;
            return Ok(targets.iter().map(|queue| Destination::new(Arc::clone(queue), Arc::clone(&permit))).collect());
        }
        targets.iter().map(|queue| self.authorize_queue(queue)).collect()
    }

    /// Checks that the user may write to the queues that the keys name, if a dead letter would go there.
    fn authorize_dead_letter(&mut self, message: &Message, targets: &Targets) -> Result<()> {
        if !targets.iter().any(|queue| Route::of(&queue.options()).is_some_and(|route| route.is_open())) {
            return Ok(());
        }
        for key in message.keys() {
            let named = self.session.named(Kind::Queue, String::from_utf8_lossy(key).into_owned());
            // The forwarder itself bars the topics of other protocols.
            let Some(queue) = self.hub.log.known(&named).filter(|it| it.creates_topic || it.exclusive) else {
                continue;
            };
            if targets.iter().all(|target| target.id != queue.id) {
                let usual = self.session.rights.deciding_topic(&queue, &queue.native, Operation::Write);
                self.check_write(usual.as_ref().unwrap_or(&queue.native).as_str(), true)?;
            }
        }
        Ok(())
    }

    /// Returns the keys by which the user could not publish to the default exchange, whether their queues exist or not.
    fn barred_keys(&self, message: &Message, targets: &Targets) -> BarredKeys {
        let host = &self.session.virtual_host;
        let rights = &self.session.rights;
        let further = message.keys_beyond("").filter(|key| targets.iter().all(|target| target.name != *key));
        BarredKeys::of(further.filter(|key| {
            let queue = self.hub.log.topology().named(Kind::Queue, host, key).cloned();
            let usual = queue.and_then(|queue| rights.deciding_topic(&queue, &queue.native, Operation::Write));
            let topic = usual.unwrap_or_else(|| self.hub.storage.topic_of_key(host, key));
            !rights.access("basic.publish").in_virtual_host(host).may(Operation::Write, Resource::Topic(topic.as_str()))
        }))
    }

    fn authorize_queue(&mut self, queue: &Arc<Declared>) -> Result<Destination> {
        if let Some(reply) = Destination::of_reply(queue) {
            return Ok(reply);
        }
        let usual = self.session.rights.deciding_topic(queue, queue.topic(), Operation::Write);
        let permit =
            self.check_write(usual.as_ref().unwrap_or_else(|| queue.topic()).as_str(), queue.belongs_to_host())?;
        Ok(Destination::new(Arc::clone(queue), permit))
    }

    /// Checks the permission for the exchange, or for unknown queues, before routing. The result of routing would
    /// otherwise show an unauthorized user which names exist.
    fn authorize_names(&mut self, message: &Message) -> Result<()> {
        if !message.exchange.is_empty() {
            let native = names::native(&self.session.virtual_host, &message.exchange);
            self.check_write(&native, true)?;
            let topology = self.hub.log.topology();
            let internal = topology
                .named(Kind::Exchange, &self.session.virtual_host, &message.exchange)
                .filter(|exchange| exchange.internal);
            return internal.map_or(Ok(()), |it| Err(fault!(AccessRefused, "cannot publish to internal {it}")));
        }
        for name in message.keys().into_iter().filter_map(|key| str::from_utf8(key).ok()) {
            let virtual_host = &self.session.virtual_host;
            // A known queue is checked after the routing.
            let is_known = self.hub.log.topology().named(Kind::Queue, virtual_host, name).is_some();
            if !is_known && !name.is_empty() && reply_queue(name).is_none() {
                let topic = self.hub.cluster.topic_of(names::topic(virtual_host, name));
                self.check_write(topic.as_str(), !self.hub.storage.is_foreign(virtual_host, name))?;
            }
        }
        Ok(())
    }

    fn check_write(&mut self, topic: &str, is_in_host: bool) -> Result<Arc<Permit<WriteTopic>>> {
        if let Some(permit) = &self.writable
            && permit.target().name.as_str() == topic
            && self.is_writable_in_host == is_in_host
        {
            return Ok(Arc::clone(permit));
        }
        let name = TopicName::new(topic).map_err(|error| Code::AccessRefused.because(&error))?;
        let access = self.session.rights.access("basic.publish");
        let access = if is_in_host { access.in_virtual_host(&self.session.virtual_host) } else { access };
        let permit = Arc::new(on_topic(&access, &name)?);
        self.is_writable_in_host = is_in_host;
        self.writable = Some(Arc::clone(&permit));
        Ok(permit)
    }

    /// Checks the properties that the broker acts on, and fills in the address for a direct reply.
    fn check_properties(&self, message: &mut Message) -> Result<()> {
        let properties = message.properties();
        let rights = &self.session.rights;
        let text = String::from_utf8_lossy;
        if let Some(named) = properties[Property::UserId].map(text) {
            let user = rights.user.as_ref().map_or(&*rights.login, |user| user.as_str());
            ensure!(
                named == user,
                PreconditionFailed,
                "user_id property set to '{named}' but authenticated user was '{user}'"
            );
        }
        if let Some(ms) = properties[Property::Expiration] {
            ensure!(expiration_ms(ms).is_some(), PreconditionFailed, "invalid expiration '{}'", text(ms));
        }

        let mut copies = 0;
        for (name, keys) in properties.headers().filter(|(name, _)| matches!(*name, b"CC" | b"BCC")) {
            copies += keys.items().count();
            let name = text(name);
            let is_valid = keys.0 == b'A' && copies <= COPIES_MAX;
            ensure!(is_valid, PreconditionFailed, "the header {name} must be an array of at most {COPIES_MAX} keys");
        }

        if properties[Property::ReplyTo] == Some(REPLY_TO.as_bytes()) {
            let id =
                self.reply_queue().ok_or_else(|| fault!(PreconditionFailed, "fast reply consumer does not exist"))?;
            let address = self.hub.publisher.reply_address(id);
            message.properties = properties.with(Property::ReplyTo, Some(address.as_bytes())).encode();
        }
        Ok(())
    }
}
