//! The permissions of the methods of exchanges and queues. An exchange counts as the topic of its name.

use tidelog_broker::access::Access;
use tidelog_broker::access::permission::{
    AlterGroup, AlterTopic, CreateTopic, DeleteGroup, DeleteTopic, DescribeGroup, DescribeTopic, ReadGroup, ReadTopic,
    SeekGroup, WriteTopic,
};
use tidelog_broker::access::permit::Permit;
use tidelog_proto::ids::TopicName;
use tidelog_proto::security::{Operation, Resource};

use super::Channel;
use crate::hub::permitted::{MayAlter, MayBind, MayCreate};
use crate::session::rights::{access_to, on_queue, on_topic};
use crate::topology::arguments::Options;
use crate::topology::entry::{Declared, Entry, Kind};
use crate::topology::names;
use crate::wire::fault::{Result, ensure};

impl Channel {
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

    /// Authorizes an alternate or a dead-letter exchange. For the default exchange without a key, each letter is checked.
    pub(super) fn may_pass_on(&self, access: &Access, wanted: &Entry, options: &Options) -> Result<()> {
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

    pub(super) fn may_create(&self, caller: &Access, wanted: &Entry, options: &Options) -> Result<MayCreate> {
        let native = wanted.native();
        let ends_by_itself = wanted.auto_delete || options.expires_ms.is_some();
        let is_native = self.hub.cluster.native_queue(&native).is_some();
        // The rules of the virtual host grant no topic that was there before.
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

    pub(super) fn may_purge(&self, access: &Access, queue: &Declared) -> Result<Permit<SeekGroup>> {
        let access = &access_to(access, queue);
        let permit = self.session.rights.on_queue(access, queue)?;
        self.session.rights.on_topic::<ReadTopic>(access, queue, queue.topic())?;
        Ok(permit)
    }

    pub(super) fn may_delete(&self, access: &Access, queue: &Declared) -> Result<Permit<DeleteGroup>> {
        let access = &access_to(access, queue);
        let permit = self.session.rights.on_queue(access, queue)?;
        if queue.storage.get().is_some_and(|storage| storage.is_own) {
            self.session.rights.on_topic::<DeleteTopic>(access, queue, queue.topic())?;
        }
        Ok(permit)
    }

    pub(super) fn may_alter(&self, access: &Access, target: &Declared) -> Result<MayAlter> {
        let access = &access_to(access, target);
        match target.kind() {
            Kind::Queue => self.session.rights.on_queue::<AlterGroup>(access, target).map(MayAlter::from),
            _ => on_topic::<AlterTopic>(access, &target.native).map(MayAlter::from),
        }
    }

    pub(super) fn may_bind(&self, access: &Access, source: &Declared, target: &Declared) -> Result<MayBind> {
        let may_alter = self.may_alter(access, target)?;
        let may_read = on_topic(&self.in_host(access), &source.native)?;
        let may_write = self.session.rights.on_topic(&access_to(access, target), target, target.topic())?;
        Ok((may_alter, may_read, may_write))
    }

    /// Checks whether the caller may neither use nor change a native queue.
    pub(super) fn is_observer(&self, access: &Access, queue: &Entry) -> bool {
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

    pub(super) fn in_host(&self, access: &Access) -> Access {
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
