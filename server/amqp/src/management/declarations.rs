//! The calls that declare, bind and delete, and those that show exchanges and bindings.

use std::collections::HashSet;
use std::sync::Arc;

use serde_json::{Value as Json, json};

use super::{Call, Reply, decoded};
use crate::definitions::Binding;
use crate::definitions::export::virtual_hosts;
use crate::definitions::fields::to_object;
use crate::definitions::objects::{json_of, read_declaration, read_selector};
use crate::topology::entry::{Declared, Entry, Kind, new_id};
use crate::topology::names;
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

    pub(super) fn list_exchanges(&self, virtual_host: Option<&str>) -> Result<Reply> {
        let hosts = self.listed_hosts(virtual_host)?;
        let mut exchanges = self.visible_exchanges(&hosts);
        // The built-in exchanges exist without an entry in the topology.
        for host in &hosts {
            for name in names::BUILT_IN.into_iter().chain([""]) {
                let exchange_type = names::built_in(name).unwrap_or("direct").to_owned();
                let entry = Entry { exchange_type, durable: true, ..Kind::Exchange.named(host, name) };
                if name.is_empty() {
                    exchanges.push(Arc::new(Declared::new(new_id(), entry)));
                } else if self.hub.log.known(&entry).is_none() && self.sees_exchange(&entry) {
                    let exchange = Declared::new(new_id(), entry);
                    self.hub.log.topology().configure(&exchange);
                    exchanges.push(Arc::new(exchange));
                }
            }
        }
        exchanges.sort_by_cached_key(|it| (names::host(&it.virtual_host).to_owned(), it.name.clone()));
        Ok(Reply::of(&exchanges.iter().map(|exchange| exchange_object(exchange)).collect()))
    }

    pub(super) fn list_all_bindings(&self, virtual_host: Option<&str>) -> Result<Reply> {
        Ok(Reply::of(&self.visible_bindings(virtual_host)?.iter().map(binding_object).collect()))
    }

    /// Lists the bindings that lead to an exchange or a queue.
    pub(super) async fn list_bindings_to(&self, target: &Entry) -> Result<Reply> {
        self.find(target).await?;
        let mut bindings = self.visible_bindings(Some(&target.virtual_host))?;
        bindings.retain(|it| it.destination == target.name && it.is_to_exchange == (target.kind() == Kind::Exchange));
        Ok(Reply::of(&bindings.iter().map(binding_object).collect()))
    }

    /// Lists the bindings that begin at an exchange.
    pub(super) async fn list_bindings_from(&self, source: &Entry) -> Result<Reply> {
        self.find(source).await?;
        let mut bindings = self.visible_bindings(Some(&source.virtual_host))?;
        bindings.retain(|it| it.source == source.name);
        Ok(Reply::of(&bindings.iter().map(binding_object).collect()))
    }

    /// Returns an exchange or a queue that the caller may describe.
    pub(super) async fn find(&self, wanted: &Entry) -> Result<Arc<Declared>> {
        let channel = self.channel(&wanted.virtual_host).await?;
        if wanted.kind() == Kind::Exchange {
            return channel.exchange(&self.access, wanted.name.clone()).await;
        }
        channel.may_describe(&self.access, wanted).await?;
        // Like a passive declaration, this call does not claim a queue of another protocol.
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

    /// Returns the bindings between two ends that have this `properties_key`. Fails if there is none.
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

    /// Returns the bindings of which the caller sees both ends. As in RabbitMQ, each queue has one from the default
    /// exchange.
    fn visible_bindings(&self, virtual_host: Option<&str>) -> Result<Vec<Binding>> {
        let exchanges = self.visible_exchanges(&self.listed_hosts(virtual_host)?);
        let queues = self.visible_queues(virtual_host);
        let ends: HashSet<_> = exchanges.iter().chain(&queues).map(|it| it.id).collect();
        let implicit = queues.iter().map(|queue| Binding {
            virtual_host: queue.virtual_host.clone(),
            source: String::new(),
            destination: queue.name.clone(),
            is_to_exchange: false,
            key: queue.name.clone(),
            arguments: serde_json::Map::new(),
        });
        let topology = self.hub.log.topology();
        let declared = topology.all(Kind::Binding).filter(|it| ends.contains(&it.source) && ends.contains(&it.target));
        Ok(implicit.chain(declared.filter_map(|entry| Binding::of(&topology, entry))).collect())
    }

    /// Returns one virtual host, or all that the caller may open.
    fn listed_hosts(&self, only: Option<&str>) -> Result<Vec<String>> {
        if let Some(host) = only {
            self.check_exists(host)?;
            return Ok(vec![host.to_owned()]);
        }
        let all = virtual_hosts(&self.hub.log.topology());
        Ok(all
            .into_values()
            .map(|it| it.virtual_host)
            .filter(|host| self.hub.virtual_hosts.is_admitted(self.rights, host))
            .collect())
    }

    fn visible_exchanges(&self, hosts: &[String]) -> Vec<Arc<Declared>> {
        let hosts: HashSet<_> = hosts.iter().map(|host| names::host(host)).collect();
        let mut exchanges: Vec<_> = self.hub.log.topology().all(Kind::Exchange).cloned().collect();
        exchanges.retain(|it| hosts.contains(names::host(&it.virtual_host)) && self.sees_exchange(it));
        exchanges
    }

    fn sees_exchange(&self, exchange: &Entry) -> bool {
        let name = names::topic(&exchange.virtual_host, &exchange.name);
        self.access.in_virtual_host(&exchange.virtual_host).sees_topic(name.as_str())
    }
}

fn exchange_object(exchange: &Declared) -> Json {
    let mut object = json_of(exchange);
    object["policy"] = json!(exchange.options().policy);
    object
}

fn binding_object(binding: &Binding) -> Json {
    let mut object = binding.json();
    object["properties_key"] = json!(binding.properties_key());
    object
}
