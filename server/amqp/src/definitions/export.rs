//! Writes the topology as a file of definitions.

use std::collections::BTreeMap;

use serde_json::{Value as Json, json};

use super::objects::{Binding, json_of, queue_type};
use crate::topology::arguments::QUEUE_TYPE;
use crate::topology::entry::{Declared, Entry, Kind};
use crate::topology::{Topology, names};

/// Returns an entry for each virtual host that is in use, by what identifies it. Its first spelling counts.
pub(crate) fn virtual_hosts(topology: &Topology) -> BTreeMap<String, Entry> {
    let mut hosts = BTreeMap::from([(String::new(), Kind::VirtualHost.named("/", ""))]);
    for host in topology.all(Kind::VirtualHost) {
        hosts.insert(names::host(&host.virtual_host).to_owned(), Entry::clone(host));
    }
    for entry in [Kind::Policy, Kind::Exchange, Kind::Queue].into_iter().flat_map(|kind| topology.all(kind)) {
        let host = names::host(&entry.virtual_host).to_owned();
        hosts.entry(host).or_insert_with(|| Kind::VirtualHost.named(&entry.virtual_host, ""));
    }
    hosts
}

/// Returns the definitions of one virtual host or of all, sorted so that equal topologies give equal files.
pub(crate) fn definitions(topology: &Topology, only: Option<&str>) -> Json {
    let mut hosts = virtual_hosts(topology);
    hosts.retain(|_, host| only.is_none_or(|name| host.is_in(name)));
    let selected = |objects: &mut dyn Iterator<Item = Json>| {
        let mut list: Vec<Json> = objects.filter_map(|object| in_host(object, &hosts)).collect();
        list.sort_by_cached_key(|it| format!("{} {} {} {it}", it["vhost"], it["name"], it["source"]));
        list
    };
    // No import can declare a name that the broker has chosen.
    let is_lasting = |it: &Declared| !it.exclusive && !it.has_ended() && !it.name.starts_with("amq.gen-");
    let exchanges = topology.all(Kind::Exchange).filter(|it| names::built_in(&it.name).is_none());
    let queues = topology.created_queues().filter(|it| is_lasting(it));
    let bindings = topology.all(Kind::Binding).filter(|it| topology.get(it.target).is_some_and(|it| is_lasting(it)));
    let policies = |is_operator| topology.all(Kind::Policy).filter(move |it| it.is_operator == is_operator);
    json!({
        "product_name": "Tidelog",
        "product_version": env!("CARGO_PKG_VERSION"),
        "vhosts": hosts.values().map(json_of).collect::<Vec<_>>(),
        "policies": selected(&mut policies(false).map(|it| json_of(it))),
        "parameters": selected(&mut policies(true).map(|it| parameter(it))),
        "exchanges": selected(&mut exchanges.map(|it| json_of(it))),
        "queues": selected(&mut queues.map(|it| queue(it))),
        "bindings": selected(&mut bindings.filter_map(|it| Some(Binding::of(topology, it)?.exact_json(it)))),
    })
}

/// Spells the virtual host of an object as `hosts` do; `None` if it is not among them.
fn in_host(mut object: Json, hosts: &BTreeMap<String, Entry>) -> Option<Json> {
    let host = hosts.get(names::host(object["vhost"].as_str()?))?;
    object["vhost"] = json!(host.virtual_host);
    Some(object)
}

/// Names the type, because an import would otherwise choose the default of the virtual host.
fn queue(entry: &Entry) -> Json {
    let mut object = json_of(entry);
    object["arguments"][QUEUE_TYPE] = json!(queue_type(entry));
    object
}

/// RabbitMQ lists an operator policy among its parameters.
fn parameter(policy: &Entry) -> Json {
    let mut value = json_of(policy);
    if let Some(fields) = value.as_object_mut() {
        fields.retain(|key, _| key != "vhost" && key != "name");
    }
    json!({ "component": "operator_policy", "vhost": policy.virtual_host, "name": policy.name, "value": value })
}
