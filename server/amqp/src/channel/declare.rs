//! The methods of exchanges and queues, and their permissions. An exchange counts as the topic of its name.

use std::sync::Arc;

use tidelog_broker::access::Access;
use tidelog_broker::access::permission::{
    AlterGroup, AlterTopic, CreateTopic, DeleteGroup, DeleteTopic, DescribeGroup, DescribeTopic, ReadGroup, ReadTopic,
    SeekGroup, WriteTopic,
};
use tidelog_broker::access::permit::Permit;
use tidelog_broker::removal::Removal;
use tidelog_proto::ids::TopicName;
use tidelog_proto::security::{Operation, Resource};

use super::{Channel, unexpected};
use crate::errors::{Retries, unavailable};
use crate::hub::permitted::{MayAlter, MayBind, MayClaim, MayCreate};
use crate::hub::publisher::router::reply_queue;
use crate::session::rights::{access_to, on_queue, on_topic};
use crate::topology::arguments::Options;
use crate::topology::entry::{Declared, Entry, Kind, key_of, new_id};
use crate::topology::names::{self, REPLY_TO};
use crate::topology::routing::check_binding;
use crate::wire::fault::{Code, Fault, Result, ensure, fault};
use crate::wire::field::Short;
use crate::wire::method::Method;
use crate::wire::table::Table;

/// The arguments of the four methods that bind and unbind.
struct Binding {
    source: String,
    target: (Kind, String),
    key: Short,
    arguments: Table,
}

impl Channel {
    /// Runs a method of an exchange or a queue. Returns its flag `no_wait`, and its answer.
    pub(crate) async fn change_topology(&mut self, access: &Access, method: Method) -> Result<(bool, Method)> {
        self.hub.log.catch_up().await?;
        let (binding, is_added, answer) = match method {
            Method::ExchangeDeclare { name, kind, passive, durable, auto_delete, internal, no_wait, arguments } => {
                let named = self.session.named(Kind::Exchange, name);
                let arguments = arguments.bytes().to_vec();
                let wanted = Entry { exchange_type: kind, durable, auto_delete, internal, arguments, ..named };
                self.declare_exchange(&self.in_host(access), wanted, passive).await?;
                return Ok((no_wait, Method::ExchangeDeclareOk));
            }
            Method::ExchangeDelete { name, if_unused, no_wait } => {
                self.delete_exchange(&self.in_host(access), name, if_unused).await?;
                return Ok((no_wait, Method::ExchangeDeleteOk));
            }
            Method::QueueDeclare { name, passive, durable, exclusive, auto_delete, no_wait, arguments } => {
                let named = self.session.named(Kind::Queue, name);
                let arguments = arguments.bytes().to_vec();
                let wanted = Entry { durable, exclusive, auto_delete, arguments, ..named };
                return Ok((no_wait, self.declare_queue(access, wanted, passive).await?));
            }
            Method::QueuePurge { name, no_wait } => {
                self.barrier().await?;
                let queue = self.queue(access, name, &|queue| self.may_purge(access, queue).map(drop)).await?;
                let permit = self.may_purge(access, &queue)?;
                let purged = self.hub.storage.purge(&permit, &queue).await?;
                self.hub.cluster.count_removed(Removal::AmqpPurged, purged);
                return Ok((no_wait, Method::QueuePurgeOk { messages: capped(purged) }));
            }
            Method::QueueDelete { name, if_unused, if_empty, no_wait } => {
                let messages = capped(or_missing(self.delete_queue(access, name, if_unused, if_empty).await)?);
                return Ok((no_wait, Method::QueueDeleteOk { messages }));
            }
            Method::ExchangeBind { target, source, key, no_wait, arguments } => {
                let binding = Binding { source, target: (Kind::Exchange, target), key, arguments };
                (binding, true, (no_wait, Method::ExchangeBindOk))
            }
            Method::ExchangeUnbind { target, source, key, no_wait, arguments } => {
                let binding = Binding { source, target: (Kind::Exchange, target), key, arguments };
                (binding, false, (no_wait, Method::ExchangeUnbindOk))
            }
            Method::QueueBind { target, source, key, no_wait, arguments } => (
                Binding { source, target: (Kind::Queue, target), key, arguments },
                true,
                (no_wait, Method::QueueBindOk),
            ),
            Method::QueueUnbind { target, source, key, arguments } => {
                let binding = Binding { source, target: (Kind::Queue, target), key, arguments };
                (binding, false, (false, Method::QueueUnbindOk))
            }
            method => return Err(unexpected(&method)),
        };
        let changed = self.change_binding(access, binding, is_added).await;
        if is_added { changed } else { or_missing(changed) }.map(|()| answer)
    }

    /// Returns a queue that this connection may use.
    pub(super) async fn queue(&self, access: &Access, name: String, may_claim: MayClaim<'_>) -> Result<Arc<Declared>> {
        let name = if name.is_empty() { self.last_queue.clone() } else { Some(name) };
        let name = name.ok_or_else(|| fault!(NotFound, "no previously declared queue"))?;
        let wanted = self.session.named(Kind::Queue, name);
        self.may_describe(access, &wanted).await?;
        let queue =
            self.hub.queues.find_queue(&wanted, may_claim).await?.ok_or_else(|| fault!(NotFound, "no {wanted}"))?;
        self.check_owner(&queue, queue.exclusive).map(|()| queue)
    }

    /// Like [`Channel::queue`], but a dormant queue is missing, so that no publisher relies on it.
    async fn unexpired_queue(&self, access: &Access, name: String, may_claim: MayClaim<'_>) -> Result<Arc<Declared>> {
        let queue = self.queue(access, name, may_claim).await?;
        ensure!(!self.hub.log.topology().is_dormant(&queue), NotFound, "no {queue}");
        Ok(queue)
    }

    pub(crate) async fn exchange(&self, access: &Access, name: String) -> Result<Arc<Declared>> {
        ensure!(!name.is_empty(), AccessRefused, "operation not permitted on the default exchange");
        let wanted = self.session.named(Kind::Exchange, name);
        on_topic::<DescribeTopic>(&self.in_host(access), &wanted.native())?;
        self.hub.declarations.find_exchange(&wanted).await?.ok_or_else(|| fault!(NotFound, "no {wanted}"))
    }

    async fn declare_exchange(&self, access: &Access, wanted: Entry, is_passive: bool) -> Result<()> {
        loop {
            match self.exchange(access, wanted.name.clone()).await {
                found if is_passive => return found.map(drop),
                Err(fault) if fault.code == Code::NotFound => {}
                found => return wanted.check_same(&*found?),
            }
            check_name(&wanted)?;
            let permit = on_topic::<CreateTopic>(access, &wanted.native())?;
            self.may_pass_on(access, &wanted, &Options::of(&wanted)?)?;
            self.hub.declarations.declare_exchange(&permit, wanted.clone()).await?;
        }
    }

    async fn delete_exchange(&mut self, access: &Access, name: String, if_unused: bool) -> Result<()> {
        ensure!(!name.starts_with("amq."), AccessRefused, "deletion of system exchange '{name}' not allowed");
        let Some(exchange) = or_missing(self.exchange(access, name).await.map(Some))? else { return Ok(()) };
        let permit = on_topic::<DeleteTopic>(access, &exchange.native)?;
        let is_in_use = self.hub.log.topology().is_in_use(exchange.id);
        ensure!(!(if_unused && is_in_use), PreconditionFailed, "{exchange} in use");
        self.await_letters(&exchange).await?;
        self.hub.declarations.delete_exchange(&permit, &exchange).await
    }

    async fn declare_queue(&mut self, access: &Access, mut wanted: Entry, is_passive: bool) -> Result<Method> {
        // A server declares the address of a direct reply to see whether its caller still waits.
        if wanted.name.starts_with(REPLY_TO) {
            let is_gone =
                |it: Arc<Declared>| it.broker() == self.hub.cluster.me() && self.hub.live.exclusive(it.id).is_none();
            ensure!(!reply_queue(&wanted.name).is_some_and(is_gone), NotFound, "no {wanted}");
            return Ok(Method::QueueDeclareOk { name: wanted.name, messages: 0, consumers: 1 });
        }
        self.barrier().await?;
        if wanted.name.is_empty() && !is_passive {
            wanted.name = format!("{}{}", names::GENERATED, key_of(new_id()));
        } else if !is_passive {
            check_name(&wanted)?;
        } else if wanted.name.is_empty() {
            wanted.name = self.last_queue.clone().ok_or_else(|| fault!(NotFound, "no previously declared queue"))?;
        }
        let retries = Retries::new();
        let (messages, consumers) = loop {
            let declared = async {
                self.may_describe(access, &wanted).await?;
                // A passive declaration, or one by a user that may only observe, does not claim a queue of another
                // protocol for this virtual host.
                let copied = self.hub.storage.with_copied_name(&wanted).native();
                if self.hub.cluster.native_queue(&copied).is_some()
                    && self.hub.queues.entry_of_queue(&wanted).await?.is_none()
                    && let Some(native) = self.hub.storage.adoptable(&copied)
                    && (is_passive || !wanted.exclusive && self.is_observer(access, &wanted))
                {
                    if !is_passive {
                        self.may_create(access, &wanted, &Options::of(&wanted)?)?;
                    }
                    return Box::pin(self.hub.native.native_counts(&native)).await;
                }
                let queue = match is_passive {
                    true => self.unexpired_queue(access, wanted.name.clone(), &never_claim).await?,
                    false => self.create_queue(access, &mut wanted).await?,
                };
                self.hub.queues.touch(&queue).await?;
                self.hub.storage.counts(&queue).await
            };
            match declared.await {
                // Another client has deleted it meanwhile.
                Err(fault) if fault.code == Code::NotFound && !is_passive => {
                    retries.after(unavailable(fault.text)).await?;
                }
                counts => break counts?,
            }
        };

        self.last_queue = Some(wanted.name.clone());
        Ok(Method::QueueDeclareOk { name: wanted.name, messages: capped(messages), consumers: capped(consumers) })
    }

    /// Returns the queue that a declaration asks for, and creates it if it is missing.
    async fn create_queue(&self, access: &Access, wanted: &mut Entry) -> Result<Arc<Declared>> {
        let hub = &self.hub;
        let options = Options::of(wanted)?;
        let retries = Retries::new();
        let mut is_permitted = false;
        loop {
            match hub.queues.entry_of_queue(wanted).await? {
                // A client that has lost its broker declares its queue again at another one.
                Some(queue) if queue.exclusive && !hub.cluster.node().is_up(queue.broker()) => {
                    let permit = self.session.rights.on_queue::<AlterGroup>(&self.in_host(access), &queue)?;
                    hub.declarations.remove_lost_queue(&permit, &queue).await?;
                }
                // After a restore, a publisher may use a queue before its application declares the arguments.
                Some(queue)
                    if !wanted.exclusive
                        && wanted.check_same(&queue).is_err()
                        && !self.is_observer(access, &queue)
                        && hub.log.topology().is_replaceable(&queue) =>
                {
                    wanted.native_name.clone_from(&queue.native_name);
                    wanted.creates_topic = false;
                    self.complete_new(wanted)?;
                    let permit = self.may_create(access, wanted, &options)?;
                    hub.declarations.remove_predecessor(&permit, queue.id).await?;
                }
                Some(queue) => {
                    self.check_owner(&queue, wanted.exclusive)?;
                    wanted.check_same(&queue)?;
                    if !hub.queues.open(&queue).await? {
                        // A failed creation removes the entry, which another user may have written.
                        (!is_permitted).then(|| self.may_create(access, &queue, &options)).transpose()?;
                        hub.queues.create_queue(access, &queue).await?;
                    } else if hub.letter_router.depends_on_other_user(access, &queue) {
                        self.take_over(access, &queue).await?;
                    }
                    hub.reconciler.enforce_or_alert(&queue).await?;
                    return Ok(queue);
                }
                None => {
                    let predecessor = match hub.queues.choose_native_name(access, wanted).await {
                        Ok(predecessor) => predecessor,
                        Err(fault) => {
                            retries.after(fault).await?;
                            continue;
                        }
                    };
                    let native = wanted.native();
                    let is_native = hub.cluster.native_queue(&native).is_some();
                    ensure!(!(is_native && wanted.exclusive), ResourceLocked, "{wanted} is not exclusive");
                    wanted.creates_topic = !wanted.exclusive && !is_native && !hub.cluster.has_topic(&native);
                    wanted.is_adopted = is_native && !wanted.auto_delete && options == Options::default();
                    self.complete_new(wanted)?;
                    let permit = self
                        .may_create(access, wanted, &options)
                        .map_err(|fault| self.with_leftover(access, wanted, fault))?;
                    is_permitted = true;
                    if let Some(predecessor) = predecessor {
                        hub.declarations.remove_predecessor(&permit, predecessor).await?;
                        tracing::warn!(queue = %native, "a new AMQP queue inherits the dead letters of a deleted one");
                    }
                    hub.declarations.declare_queue(&permit, &self.session, wanted.clone()).await?;
                }
            }
        }
    }

    /// Gives a new queue its type, and checks it.
    fn complete_new(&self, wanted: &mut Entry) -> Result<()> {
        self.hub.log.topology().choose_type(wanted);
        wanted.check_new()
    }

    /// Names the leftover topic in a refusal, if the rules of the virtual host would have allowed the declaration
    /// without that topic.
    fn with_leftover(&self, access: &Access, wanted: &Entry, fault: Fault) -> Fault {
        let native = wanted.native();
        if fault.code != Code::AccessRefused || wanted.exclusive || self.hub.cluster.native_queue(&native).is_some() {
            return fault;
        }
        let group = Resource::Group(native.as_str());
        let needs_host = !access.may(Operation::Alter, group) && self.in_host(access).may(Operation::Alter, group);
        let letters = names::dead_letters(&native);
        let leftover = [native, letters].into_iter().find(|topic| needs_host && self.hub.cluster.has_topic(topic));
        leftover.map_or(fault, |topic| {
            fault!(
                AccessRefused,
                "a rule for a virtual host does not grant the existing topic {topic}; if a deleted queue has left it, an \
                 admin must run: tidelog topic delete {topic}"
            )
        })
    }

    /// Makes the user who repeats a declaration the owner of the queue, if that user would be allowed to create it.
    async fn take_over(&self, access: &Access, queue: &Declared) -> Result<()> {
        let to_queue = access_to(access, queue);
        // The first check writes no refusal to the audit log, and already excludes most users without the permission.
        if !to_queue.may(Operation::Alter, Resource::Group(queue.native.as_str()))
            || self.may_create(access, queue, &queue.own_options).is_err()
        {
            return Ok(());
        }
        self.hub
            .letter_router
            .take_over(&to_queue, queue)
            .await
            .or_else(|fault| if fault.code == Code::AccessRefused { Ok(()) } else { Err(fault) })
    }

    async fn delete_queue(&mut self, access: &Access, name: String, if_unused: bool, if_empty: bool) -> Result<u64> {
        self.barrier().await?;
        let queue = self.queue(access, name, &|queue| self.may_delete(access, queue).map(drop)).await?;
        let permit = self.may_delete(access, &queue)?;
        self.hub.deleter.delete_checked(&permit, &queue, if_unused, if_empty).await
    }

    async fn change_binding(&mut self, access: &Access, binding: Binding, is_added: bool) -> Result<()> {
        let Binding { source, target: (kind, name), key, arguments } = binding;
        let is_key_implied = name.is_empty() && key.0.is_empty();
        let source = self.exchange(access, source).await?;
        let target = match kind {
            Kind::Queue if is_added => {
                self.unexpired_queue(access, name, &|queue| self.may_bind(access, &source, queue).map(drop)).await?
            }
            Kind::Queue => self.queue(access, name, &never_claim).await?,
            _ => self.exchange(access, name).await?,
        };

        let key = if is_key_implied { target.name.as_bytes() } else { &key.0 }.to_vec();
        let arguments = arguments.bytes().to_vec();
        let entry = Entry { source: source.id, target: target.id, key, arguments, ..Kind::Binding.entry() };
        check_binding(&source, &entry)?;

        // Applications repeat their declarations at each start.
        if self.hub.log.topology().get(entry.binding_id()).is_some() == is_added {
            return Ok(());
        }
        if !is_added {
            let may_alter = self.may_alter(access, &target)?;
            self.await_letters(&source).await?;
            return self.hub.declarations.unbind(may_alter, &entry).await;
        }
        self.hub.declarations.bind(self.may_bind(access, &source, &target)?, source, target, entry).await
    }

    /// Waits until the messages that were rejected so far have passed through an exchange, so that a change of its
    /// bindings cannot lose them.
    async fn await_letters(&mut self, exchange: &Declared) -> Result<()> {
        self.settled().await?;
        Box::pin(self.hub.backlog.await_letters_through(exchange)).await
    }

    fn check_owner(&self, queue: &Declared, is_exclusive: bool) -> Result<()> {
        let is_own = self.session.exclusive_queues.lock().contains(&queue.id);
        ensure!(
            is_own == queue.exclusive && is_own == is_exclusive,
            ResourceLocked,
            "cannot obtain exclusive access to locked {queue}: another connection has declared it, or with another \
             exclusive flag"
        );
        Ok(())
    }

    /// Authorizes the use of a queue's name, whether the queue exists or not.
    pub(crate) async fn may_describe(&self, access: &Access, wanted: &Entry) -> Result<()> {
        if self.hub.log.known(wanted).is_none() {
            self.hub.log.catch_up().await?;
        }
        self.session
            .rights
            .on_queue::<DescribeGroup>(&self.to_queue(access, &wanted.name), &self.entry_named(&wanted.name))
            .map(drop)
    }

    /// Authorizes an alternate or a dead-letter exchange. With the default exchange and no fixed key, the target is
    /// unknown, so each dead letter is checked later.
    fn may_pass_on(&self, access: &Access, wanted: &Entry, options: &Options) -> Result<()> {
        let Some(exchange) = &options.next_exchange else { return Ok(()) };
        self.session.rights.on_topic::<ReadTopic>(&self.in_host(access), wanted, &self.topic_of(wanted))?;
        if !exchange.is_empty() {
            on_topic::<WriteTopic>(&self.in_host(access), &names::topic(&wanted.virtual_host, exchange))?;
        } else if let Some(name) = &options.dead_letter_key {
            // This check also covers a later queue of that name. Each letter for a native queue is checked again.
            let target = self.entry_named(name);
            self.session.rights.on_topic::<WriteTopic>(&self.to_queue(access, name), &target, &target.native())?;
        }
        Ok(())
    }

    fn may_create(&self, caller: &Access, wanted: &Entry, options: &Options) -> Result<MayCreate> {
        let native = wanted.native();
        let ends_by_itself = wanted.auto_delete || options.expires_ms.is_some();
        let is_native = self.hub.cluster.native_queue(&native).is_some();
        // The rules of the virtual host do not apply to an existing topic, such as the dead letters that a deleted
        // queue has left.
        let reuses_letters = options.next_exchange.is_some()
            && !self.hub.deleter.inherits_letters(wanted)
            && !self.hub.cluster.has_topic(&native)
            && self.hub.cluster.has_topic(&names::dead_letters(&native));
        let is_in_host = wanted.exclusive || wanted.creates_topic && !reuses_letters;
        let access = &if is_in_host { self.in_host(caller) } else { caller.clone() };
        if !is_native
            || *options
                != (Options {
                    counts_deliveries: options.counts_deliveries,
                    is_quorum: options.is_quorum,
                    ..Options::default()
                })
        {
            self.session.rights.on_queue::<AlterGroup>(access, wanted)?;
        }

        if is_native {
            let topic = self.hub.cluster.topic_of(native.clone());
            on_topic::<DescribeTopic>(access, &topic)?;
            if !options.configs().is_empty() || options.next_exchange.is_some() {
                on_topic::<ReadTopic>(access, &topic)?;
            }
            let letters = names::dead_letters(&native);
            // The broker will consume the existing dead letters for this user.
            if options.next_exchange.is_some() && self.hub.cluster.native_queue(&letters).is_some() {
                on_queue::<ReadGroup>(access, &letters)?;
                on_topic::<ReadTopic>(access, &self.hub.cluster.topic_of(letters))?;
            }
        } else if !wanted.exclusive {
            self.session.rights.on_topic::<ReadTopic>(access, wanted, &native)?;
            let is_compacted = self.hub.cluster.settings(&native).is_some_and(|topic| topic.cleanup_policy.compacts());
            ensure!(!is_compacted, PreconditionFailed, "{wanted} would lose messages in the compacted topic {native}");
            if options.next_exchange.is_some() {
                on_topic::<CreateTopic>(access, &names::dead_letters(&native))?;
                on_topic::<WriteTopic>(access, &names::dead_letters(&native))?;
            }
        }

        if wanted.creates_topic {
            self.session.rights.on_topic::<CreateTopic>(access, wanted, &native)?;
        } else if is_native && ends_by_itself {
            self.session.rights.on_queue::<DeleteGroup>(access, wanted)?;
        }
        self.may_pass_on(caller, wanted, options).map(|()| MayCreate)
    }

    fn may_purge(&self, access: &Access, queue: &Declared) -> Result<Permit<SeekGroup>> {
        let access = &access_to(access, queue);
        let permit = self.session.rights.on_queue(access, queue)?;
        self.session.rights.on_topic::<ReadTopic>(access, queue, queue.topic())?;
        Ok(permit)
    }

    fn may_delete(&self, access: &Access, queue: &Declared) -> Result<Permit<DeleteGroup>> {
        let access = &access_to(access, queue);
        let permit = self.session.rights.on_queue(access, queue)?;
        if queue.storage.get().is_some_and(|storage| storage.is_own) {
            self.session.rights.on_topic::<DeleteTopic>(access, queue, queue.topic())?;
        }
        Ok(permit)
    }

    fn may_alter(&self, access: &Access, target: &Declared) -> Result<MayAlter> {
        let access = &access_to(access, target);
        match target.kind() {
            Kind::Queue => self.session.rights.on_queue::<AlterGroup>(access, target).map(MayAlter::from),
            _ => on_topic::<AlterTopic>(access, &target.native).map(MayAlter::from),
        }
    }

    fn may_bind(&self, access: &Access, source: &Declared, target: &Declared) -> Result<MayBind> {
        let may_alter = self.may_alter(access, target)?;
        let may_read = on_topic(&self.in_host(access), &source.native)?;
        let may_write = self.session.rights.on_topic(&access_to(access, target), target, target.topic())?;
        Ok((may_alter, may_read, may_write))
    }

    /// Checks whether the caller may neither use nor change a native queue.
    fn is_observer(&self, access: &Access, queue: &Entry) -> bool {
        let may_on_queue = |operation| access.may(operation, Resource::Group(queue.native().as_str()));
        let may_on_topic = |operation| access.may(operation, Resource::Topic(self.topic_of(queue).as_str()));
        let may_consume = may_on_queue(Operation::Read) && may_on_topic(Operation::Read);
        let may_change = may_on_queue(Operation::Alter) || may_on_queue(Operation::Delete);
        !(may_consume || may_change || may_on_topic(Operation::Write))
    }

    /// Returns the topic whose rules apply to the messages of an exchange or a queue, which need not exist.
    fn topic_of(&self, entry: &Entry) -> TopicName {
        let is_stored = entry.kind() == Kind::Queue && !entry.exclusive;
        if is_stored { self.hub.cluster.topic_of(entry.native()) } else { entry.native() }
    }

    fn in_host(&self, access: &Access) -> Access {
        access.in_virtual_host(&self.session.virtual_host)
    }

    /// Returns the access to the queue with a name, which need not exist.
    fn to_queue(&self, access: &Access, name: &str) -> Access {
        if self.hub.storage.is_foreign(&self.session.virtual_host, name) {
            access.clone()
        } else {
            self.in_host(access)
        }
    }

    /// Returns the entry of a queue, or else one with only its name.
    fn entry_named(&self, name: &str) -> Entry {
        let wanted = self.session.named(Kind::Queue, name.to_owned());
        self.hub.log.known(&wanted).map_or(wanted, |queue| Entry::clone(&queue))
    }
}

/// Describes a method for the audit log, which names its resource anyway.
pub(super) fn summary(method: &Method) -> String {
    match method {
        Method::QueueBind { source, key, .. }
        | Method::QueueUnbind { source, key, .. }
        | Method::ExchangeBind { source, key, .. }
        | Method::ExchangeUnbind { source, key, .. } => {
            format!("exchange {source:?}, key {:?}", String::from_utf8_lossy(&key.0))
        }
        Method::QueueDeclare { arguments, .. } | Method::ExchangeDeclare { arguments, .. } => {
            format!("arguments {}", crate::message::json::json(arguments.value()))
        }
        method => method.name().to_owned(),
    }
}

fn check_name(wanted: &Entry) -> Result<()> {
    ensure!(!wanted.name.starts_with("amq."), AccessRefused, "the name of {wanted} contains reserved prefix 'amq.*'");
    Ok(())
}

/// Treats a native queue that no virtual host has as missing.
fn never_claim(queue: &Declared) -> Result<()> {
    Err(fault!(NotFound, "no {queue}"))
}

/// As in RabbitMQ, deleting what is missing succeeds.
fn or_missing<T: Default>(result: Result<T>) -> Result<T> {
    result.or_else(|fault| if fault.code == Code::NotFound { Ok(T::default()) } else { Err(fault) })
}

fn capped(count: u64) -> u32 {
    count.try_into().unwrap_or(u32::MAX)
}
