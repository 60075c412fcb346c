//! The calls for one exchange, queue or binding.

use std::sync::Arc;

use super::lists::{binding_object, exchange_object};
use super::{Call, Reply, decoded};
use crate::definitions::Binding;
use crate::definitions::fields::to_object;
use crate::definitions::objects::{read_declaration, read_selector};
use crate::topology::entry::{Declared, Entry, Kind, new_id};
use crate::wire::fault::{Result, ensure, fault};
use crate::wire::field::Short;
use crate::wire::method::Method;

impl Call<'_> {
    pub(super) async fn declare(&self, named: Entry) -> Result<Reply> {
        let wanted = read_declaration(named, &mut self.fields()?)?;
        let is_new = self.hub.log.known(&wanted).is_none();
        let arguments = wanted.table().without(&[]);
        let is_queue = wanted.kind() == Kind::Queue;
        let Entry { virtual_host, name, exchange_type: kind, durable, auto_delete, internal, .. } = wanted;
        let method = if is_queue {
            ensure!(!name.starts_with("amq."), PreconditionFailed, "the prefix 'amq.' is reserved");
            Method::QueueDeclare {
                name,
                passive: false,
                durable,
                exclusive: false,
                auto_delete,
                no_wait: false,
                arguments,
            }
        } else {
            Method::ExchangeDeclare {
                name,
                kind,
                passive: false,
                durable,
                auto_delete,
                internal,
                no_wait: false,
                arguments,
            }
        };
        self.run(&virtual_host, method).await?;
        Ok(Reply::put(is_new))
    }

    pub(super) async fn show_exchange(&self, virtual_host: &str, name: &str) -> Result<Reply> {
        let exchange = self.find(&Kind::Exchange.named(virtual_host, name)).await?;
        Ok(Reply::of(&exchange_object(&exchange)))
    }

    pub(super) async fn delete_exchange(&self, virtual_host: &str, name: &str) -> Result<Reply> {
        self.find(&Kind::Exchange.named(virtual_host, name)).await?;
        let if_unused = self.flag("if-unused")?;
        self.run(virtual_host, Method::ExchangeDelete { name: name.to_owned(), if_unused, no_wait: false }).await
    }

    pub(super) async fn delete_queue(&self, virtual_host: &str, name: &str) -> Result<Reply> {
        self.find(&Kind::Queue.named(virtual_host, name)).await?;
        let if_unused = self.flag("if-unused")?;
        let if_empty = self.flag("if-empty")?;
        self.run(virtual_host, Method::QueueDelete { name: name.to_owned(), if_unused, if_empty, no_wait: false }).await
    }

    pub(super) async fn purge(&self, virtual_host: &str, name: &str) -> Result<Reply> {
        self.run(virtual_host, Method::QueuePurge { name: name.to_owned(), no_wait: false }).await
    }

    pub(super) async fn list_bindings(&self, source: &str, target: &Entry) -> Result<Reply> {
        let bindings = self.bindings(source, target).await?;
        Ok(Reply::of(&bindings.iter().map(|(binding, _)| binding_object(binding)).collect()))
    }

    pub(super) async fn show_binding(&self, source: &str, to: &Entry, properties_key: &str) -> Result<Reply> {
        let bindings = self.bindings_with(source, to, properties_key).await?;
        Ok(Reply::of(&binding_object(&bindings[0].0)))
    }

    pub(super) async fn bind(&self, source: &str, to: &Entry) -> Result<Reply> {
        let binding = read_selector(&mut self.fields()?)?;
        let created = Binding {
            virtual_host: to.virtual_host.clone(),
            source: source.to_owned(),
            destination: to.name.clone(),
            is_to_exchange: to.kind() == Kind::Exchange,
            key: String::from_utf8_lossy(&binding.key).into_owned(),
            arguments: to_object(&binding.arguments),
        };
        let arguments = binding.table().without(&[]);
        let key = Short(binding.key.into());
        let source = source.to_owned();
        let target = to.name.clone();
        let method = match to.kind() {
            Kind::Queue => Method::QueueBind { target, source, key, no_wait: false, arguments },
            _ => Method::ExchangeBind { target, source, key, no_wait: false, arguments },
        };
        self.run(&to.virtual_host, method).await?;
        Ok(Reply { location: Some(created.path()), ..Reply::put(true) })
    }

    pub(super) async fn unbind(&self, source: &str, to: &Entry, properties_key: &str) -> Result<Reply> {
        for (_, entry) in self.bindings_with(source, to, properties_key).await? {
            let key = Short(entry.key.clone().into());
            let arguments = entry.table().without(&[]);
            let source = source.to_owned();
            let target = to.name.clone();
            let method = match to.kind() {
                Kind::Queue => Method::QueueUnbind { target, source, key, arguments },
                _ => Method::ExchangeUnbind { target, source, key, no_wait: false, arguments },
            };
            self.run(&to.virtual_host, method).await?;
        }
        Ok(Reply::DONE)
    }

    /// Returns an exchange or a queue that the caller may describe.
    pub(super) async fn find(&self, wanted: &Entry) -> Result<Arc<Declared>> {
        let channel = self.channel(&wanted.virtual_host).await?;
        if wanted.kind() == Kind::Exchange {
            return channel.exchange(&self.access, wanted.name.clone()).await;
        }
        channel.may_describe(&self.access, wanted).await?;
        // As in a passive declaration, a look at a queue of another protocol does not claim it.
        let unclaimed = || {
            let copied = self.hub.storage.with_copied_name(wanted);
            self.hub.storage.adoptable(&copied.native())?;
            Some(Arc::new(Declared::new(new_id(), Entry { durable: true, ..copied })))
        };
        self.hub.log.known(wanted).or_else(unclaimed).ok_or_else(|| fault!(NotFound, "no {wanted}"))
    }

    pub(super) async fn run(&self, virtual_host: &str, method: Method) -> Result<Reply> {
        let mut channel = self.channel(virtual_host).await?;
        Box::pin(channel.change_topology(&self.access, method)).await?;
        Ok(Reply::DONE)
    }

    /// Returns the bindings between two ends that have a `properties_key`: at least one.
    async fn bindings_with(
        &self,
        source: &str,
        to: &Entry,
        properties_key: &str,
    ) -> Result<Vec<(Binding, Arc<Declared>)>> {
        let mut bindings = self.bindings(source, to).await?;
        // The key is escaped already, and not all tools escape it again for the path.
        if bindings.iter().any(|(binding, _)| binding.properties_key() == properties_key) {
            bindings.retain(|(binding, _)| binding.properties_key() == properties_key);
        } else {
            bindings.retain(|(binding, _)| decoded(&binding.properties_key()).is_ok_and(|key| key == properties_key));
        }
        ensure!(!bindings.is_empty(), NotFound, "no binding from '{source}' to {to} has this key and these arguments");
        Ok(bindings)
    }

    /// Returns the bindings between two ends, each with its entry.
    async fn bindings(&self, source: &str, target: &Entry) -> Result<Vec<(Binding, Arc<Declared>)>> {
        let source = self.find(&Kind::Exchange.named(&target.virtual_host, source)).await?;
        let target = self.find(target).await?;
        let topology = self.hub.log.topology();
        let entries = topology.of(target.id, Kind::Binding).filter(|entry| entry.source == source.id);
        Ok(entries.filter_map(|entry| Some((Binding::of(&topology, entry)?, Arc::clone(entry)))).collect())
    }
}
