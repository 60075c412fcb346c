//! Lists the exchanges and bindings that the caller may describe.

use std::collections::HashSet;
use std::sync::Arc;

use serde_json::{Value as Json, json};

use super::{Call, Reply};
use crate::definitions::Binding;
use crate::definitions::export::virtual_hosts;
use crate::definitions::objects::json_of;
use crate::topology::entry::{Declared, Entry, Kind, new_id};
use crate::topology::names;
use crate::wire::fault::Result;

impl Call<'_> {
    pub(super) fn list_exchanges(&self, virtual_host: Option<&str>) -> Result<Reply> {
        let hosts = self.listed_hosts(virtual_host)?;
        let mut exchanges = self.visible_exchanges(&hosts);
        // These exist without an entry.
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

pub(super) fn exchange_object(exchange: &Declared) -> Json {
    let mut object = json_of(exchange);
    object["policy"] = json!(exchange.options().policy);
    object
}

pub(super) fn binding_object(binding: &Binding) -> Json {
    let mut object = binding.json();
    object["properties_key"] = json!(binding.properties_key());
    object
}
